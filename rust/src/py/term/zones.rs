//! The time zones of a compact payload.
//!
//! `times.zone_parts` says what travels of a datetime's zone. Both ends ask it once for each period of a zone, such as
//! its summer time, and then recognize the other datetimes of that period.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::classes::Class;
use crate::etf::compact::{KnownZone, Leaf, Moment, Zone};

type Any<'py> = Bound<'py, PyAny>;

/// What Python knows about time zones.
pub struct ZoneRules {
    fixed: Class,
    /// `None` if a program's test had replaced `ZoneInfo` with a mock. Then Python is asked about each datetime.
    named: Option<NamedZones>,
    zone_parts: Py<PyAny>,
    zone_for: Py<PyAny>,
    zoned_in: Py<PyAny>,
}

struct NamedZones {
    class: Class,
    /// The methods of `ZoneInfo` from which the parts follow.
    questions: [Py<PyAny>; 3],
}

impl NamedZones {
    fn new(class: Any<'_>) -> PyResult<NamedZones> {
        let method = |name| class.getattr(name).map(Bound::unbind);
        Ok(NamedZones {
            questions: [method("utcoffset")?, method("dst")?, method("tzname")?],
            class: Class::new(class)?,
        })
    }
}

impl ZoneRules {
    pub fn load(py: Python<'_>) -> PyResult<ZoneRules> {
        let times = py.import("barrel_p2p.term.times")?;
        let values = py.import("barrel_p2p.term.values")?;
        let named = py.import("zoneinfo")?.getattr("ZoneInfo")?;
        Ok(ZoneRules {
            fixed: Class::new(times.getattr("timezone")?)?,
            named: NamedZones::new(named).ok(),
            zone_parts: times.getattr("zone_parts")?.unbind(),
            zone_for: times.getattr("zone_for")?.unbind(),
            zoned_in: values.getattr("zoned_in")?.unbind(),
        })
    }

    fn period_of<'py>(&self, value: &Any<'py>, tzinfo: &Any<'py>) -> PyResult<Period<'py>> {
        let kind = tzinfo.get_type_ptr();
        if kind == self.fixed.ptr {
            return Ok(Period::Fixed(tzinfo.clone()));
        }
        Ok(match &self.named {
            Some(named) if kind == named.class.ptr => {
                let ask = |i: usize| named.questions[i].bind(value.py()).call1((tzinfo, value));
                Period::Named([tzinfo.clone(), ask(0)?, ask(1)?, ask(2)?])
            }
            _ => Period::Unknown,
        })
    }

    fn parts_of<'py>(&self, value: &Any<'py>) -> PyResult<Any<'py>> {
        self.zone_parts.bind(value.py()).call1((value,))
    }
}

/// Immutable objects from which the parts of a datetime's zone follow.
enum Period<'py> {
    Fixed(Any<'py>),
    /// A `ZoneInfo` and its answers. It has one object for each answer.
    Named([Any<'py>; 4]),
    Unknown,
}

impl Period<'_> {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Period::Fixed(one), Period::Fixed(other)) => one.is(other),
            (Period::Named(one), Period::Named(other)) => {
                one.iter().zip(other).all(|(a, b)| a.is(b))
            }
            _ => false,
        }
    }
}

/// The zones that a sender has named.
#[derive(Default)]
pub struct SentZones<'py>(Vec<SentZone<'py>>);

struct SentZone<'py> {
    known: KnownZone,
    parts: Any<'py>,
    /// Of the last datetime with these parts.
    period: Period<'py>,
}

impl<'py> SentZones<'py> {
    /// `Leaves::write` for a datetime with a `tzinfo`.
    #[inline(never)]
    pub fn write(
        &mut self,
        rules: &ZoneRules,
        value: &Any<'py>,
        tzinfo: &Any<'py>,
        moment: Moment,
        out: &mut Vec<u8>,
    ) -> PyResult<Option<Leaf>> {
        let mut written = |leaf: Leaf| {
            leaf.write(out);
            Ok(Some(leaf))
        };
        let period = rules.period_of(value, tzinfo)?;
        if let Some(sent) = self.0.iter().find(|sent| sent.period.is(&period)) {
            return written(Leaf::Zoned(moment, sent.known));
        }
        let parts = rules.parts_of(value)?;
        if parts.is_none() {
            return written(Leaf::Naive(moment));
        }
        for sent in &mut self.0 {
            if sent.parts.eq(&parts)? {
                sent.period = period;
                return written(Leaf::Zoned(moment, sent.known));
            }
        }
        let (name, abbreviation, standard_s, saving_s) = parts.extract()?;
        let zone = Zone {
            name,
            abbreviation,
            standard_s,
            saving_s,
        };
        if zone == Zone::UTC {
            return written(Leaf::Utc(moment));
        }
        let Some(known) = zone.numbered(self.0.len()) else {
            return Ok(None);
        };
        zone.write(moment, out);
        self.0.push(SentZone {
            known,
            parts,
            period,
        });
        Ok(Some(Leaf::Zoned(moment, known)))
    }
}

/// A zone that a peer has named.
pub struct ReceivedZone<'py> {
    /// `None` if Python has no such offset.
    pub tzinfo: Any<'py>,
    parts: Any<'py>,
    /// Of the last datetime that had these parts here too.
    period: Period<'py>,
}

impl<'py> ReceivedZone<'py> {
    pub fn new(py: Python<'py>, rules: &ZoneRules, zone: Zone<'_>) -> PyResult<Self> {
        let parts = (zone.name, zone.abbreviation, zone.standard_s, zone.saving_s);
        let parts = parts.into_pyobject(py)?;
        let tzinfo = match rules.zone_for.bind(py).call1(&parts) {
            Err(error) if error.is_instance_of::<PyValueError>(py) => py.None().into_bound(py),
            found => found?,
        };
        Ok(ReceivedZone {
            tzinfo,
            parts: parts.into_any(),
            period: Period::Unknown,
        })
    }

    /// What the sender meant by `value`, which has this `tzinfo`. That is another value in the hour that is repeated
    /// in autumn, and if the sender has other rules for the zone.
    #[inline(never)]
    pub fn checked(&mut self, rules: &ZoneRules, value: Any<'py>) -> PyResult<Any<'py>> {
        let period = rules.period_of(&value, &self.tzinfo)?;
        if period.is(&self.period) || rules.parts_of(&value)?.eq(&self.parts)? {
            self.period = period;
            return Ok(value);
        }
        rules.zoned_in.bind(value.py()).call1((value, &self.parts))
    }
}

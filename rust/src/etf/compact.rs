//! Abbreviations in the payload of a message between two nodes of this library.
//!
//! Each abbreviation stands for an ordinary term, and limits count the size of that term. The format and its rules
//! are in `internals/compact.md`.

use super::write;

/// Encloses a term that has abbreviations: `MARK saved:32 term MARK`.
pub const MARK: u8 = 132;
/// Plus the position of an atom in `CONSTANTS`.
pub const CONSTANT: u8 = 133;
pub const LAST_CONSTANT: u8 = 136;
/// `number:128`
pub const UUID: u8 = 137;
/// `exponent:8 is_negative:1 n:7`, and the n bytes of the coefficient, little endian.
pub const DECIMAL: u8 = 138;
/// `date:24`
pub const DATE: u8 = 139;
/// `moment:64`
pub const NAIVE: u8 = 140;
/// `moment:64`
pub const UTC: u8 = 141;
/// `zone:8 moment:64`
pub const ZONED: u8 = 142;
/// `n:8 m:8`, a name of n bytes, an abbreviation of m bytes, `standard_s:32 saving_s:32 moment:64`
pub const NEW_ZONE: u8 = 143;
/// `n:8`, n keys, and a value for each. The keys are atoms or texts, and become the next shape.
pub const NEW_MAP: u8 = 144;
/// Like `NEW_MAP`, but the first two of the n terms are a whole pair: `__struct__` and the name.
pub const NEW_STRUCT: u8 = 145;
/// A new or a known shape follows, without values. It stands for the list of its keys.
pub const KEYS: u8 = 146;
/// Plus the length of a text, and then its bytes.
pub const TEXT: u8 = 160;
pub const LAST_TEXT: u8 = 191;
/// Plus the number of a shape, and then a value for each of its keys.
pub const SHAPE: u8 = 192;

pub const CONSTANTS: [&[u8]; 4] = [b"true", b"false", b"undefined", b"nil"];
pub const MAX_SHAPES: usize = 64;
pub const MAX_KEYS: usize = u8::MAX as usize;
pub const MAX_ZONES: usize = 64;
pub const MAX_TEXT: usize = (LAST_TEXT - TEXT) as usize;
/// The bytes before an enclosed term.
pub const HEADER: usize = 5;

// Sizes in an ordinary term. An atom is a reference to the atom cache, or its text follows.
pub const ATOM_HEAD: usize = 2;
pub const MAP_HEAD: usize = 5;
pub const TEXT_HEAD: usize = 6;
const TUPLE_HEAD: usize = 2;
const SMALL_INTEGER: usize = 2;

/// Encloses the term from `start` to the end of `out`, whose abbreviations have saved so many bytes.
pub fn enclose(out: &mut Vec<u8>, start: usize, saved: u32) {
    write::head(out, MARK, saved);
    out[start..].rotate_right(HEADER);
    out.push(MARK);
}

/// The bytes that a payload claims to save. None for an ordinary term.
#[inline]
pub fn claim(payload: &[u8]) -> Option<usize> {
    match *payload {
        [MARK, a, b, c, d, ..] => Some(u32::from_be_bytes([a, b, c, d]) as usize),
        _ => None,
    }
}

/// A value that is a struct in an ordinary term.
#[derive(Clone, Copy)]
pub enum Leaf {
    Uuid(u128),
    Decimal {
        is_negative: bool,
        coefficient: u64,
        exponent: i8,
    },
    Date(Date),
    Naive(Moment),
    Utc(Moment),
    Zoned(Moment, KnownZone),
}

impl Leaf {
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        match *self {
            Leaf::Uuid(number) => {
                out.push(UUID);
                out.extend_from_slice(&number.to_be_bytes());
            }
            Leaf::Decimal {
                is_negative,
                coefficient,
                exponent,
            } => {
                let n = magnitude_size(coefficient);
                out.extend_from_slice(&[
                    DECIMAL,
                    exponent as u8,
                    u8::from(is_negative) << 7 | n as u8,
                ]);
                out.extend_from_slice(&coefficient.to_le_bytes()[..n]);
            }
            Leaf::Date(date) => {
                out.push(DATE);
                out.extend_from_slice(&date.pack().to_be_bytes()[1..]);
            }
            Leaf::Naive(moment) => {
                out.push(NAIVE);
                moment.write(out);
            }
            Leaf::Utc(moment) => {
                out.push(UTC);
                moment.write(out);
            }
            Leaf::Zoned(moment, zone) => {
                out.extend_from_slice(&[ZONED, zone.number]);
                moment.write(out);
            }
        }
    }

    /// The size of its struct. With `cached`, all atoms are in the atom cache, which gives the least size.
    #[inline]
    pub fn ordinary_size(&self, cached: bool) -> usize {
        let (atoms, values) = match *self {
            Leaf::Uuid(_) => (UUID_ATOMS, TEXT_HEAD + 32),
            Leaf::Decimal {
                is_negative,
                coefficient,
                exponent,
            } => {
                let sign = if is_negative { -1 } else { 1 };
                let coefficient = i32::try_from(coefficient)
                    .map_or(3 + magnitude_size(coefficient), integer_size);
                (
                    DECIMAL_ATOMS,
                    integer_size(sign) + coefficient + integer_size(exponent.into()),
                )
            }
            Leaf::Date(date) => (DATE_ATOMS, date.ordinary_size()),
            Leaf::Naive(moment) => (NAIVE_ATOMS, moment.ordinary_size()),
            Leaf::Utc(moment) => (
                AWARE_ATOMS,
                moment.ordinary_size() + Zone::UTC.ordinary_size(),
            ),
            Leaf::Zoned(moment, zone) => (AWARE_ATOMS, moment.ordinary_size() + zone.ordinary_size),
        };
        let texts = if cached { 0 } else { atoms.bytes };
        MAP_HEAD + ATOM_HEAD * atoms.count + texts + values
    }

    /// The levels of nesting in its struct. The fraction of a second is a tuple.
    pub fn depth(&self) -> u32 {
        match self {
            Leaf::Uuid(_) | Leaf::Decimal { .. } | Leaf::Date(_) => 1,
            Leaf::Naive(_) | Leaf::Utc(_) | Leaf::Zoned(..) => 2,
        }
    }
}

/// Packed as `year:15 month:4 day:5`.
#[derive(Clone, Copy)]
pub struct Date {
    pub year: u16,
    pub month: u8,
    pub day: u8,
}

impl Date {
    fn pack(self) -> u32 {
        u32::from(self.year) << 9 | u32::from(self.month) << 5 | u32::from(self.day)
    }

    /// None unless it is a day of the years 1 to 9999.
    pub fn unpack(bits: u32) -> Option<Date> {
        let (year, month, day) = (bits >> 9, (bits >> 5 & 15) as u8, (bits & 31) as u8);
        let days = match month {
            2 => 28 + u8::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
            4 | 6 | 9 | 11 => 30,
            1..=12 => 31,
            _ => return None,
        };
        let exists = (1..=9999).contains(&year) && (1..=days).contains(&day);
        exists.then_some(Date {
            year: year as u16,
            month,
            day,
        })
    }

    fn ordinary_size(self) -> usize {
        integer_size(self.year.into()) + 2 * SMALL_INTEGER
    }
}

/// Packed as `date:27 hour:5 minute:6 second:6 microsecond:20`.
#[derive(Clone, Copy)]
pub struct Moment {
    pub date: Date,
    pub hour: u8,
    pub minute: u8,
    pub second: u8,
    pub microsecond: u32,
}

impl Moment {
    fn write(self, out: &mut Vec<u8>) {
        let bits = u64::from(self.date.pack()) << 37
            | u64::from(self.hour) << 32
            | u64::from(self.minute) << 26
            | u64::from(self.second) << 20
            | u64::from(self.microsecond);
        out.extend_from_slice(&bits.to_be_bytes());
    }

    /// None unless each field is in its range.
    pub fn unpack(bits: u64) -> Option<Moment> {
        let date = Date::unpack((bits >> 37) as u32)?;
        let hour = (bits >> 32 & 31) as u8;
        let minute = (bits >> 26 & 63) as u8;
        let second = (bits >> 20 & 63) as u8;
        let microsecond = (bits & 0xf_ffff) as u32;
        let exists = hour < 24 && minute < 60 && second < 60 && microsecond < 1_000_000;
        exists.then_some(Moment {
            date,
            hour,
            minute,
            second,
            microsecond,
        })
    }

    fn ordinary_size(self) -> usize {
        let fraction = TUPLE_HEAD + integer_size(self.microsecond as i32) + SMALL_INTEGER;
        self.date.ordinary_size() + 3 * SMALL_INTEGER + fraction
    }
}

/// What Elixir's `DateTime` says about a time zone. So summer and winter are two zones.
#[derive(Clone, Copy, PartialEq)]
pub struct Zone<'a> {
    pub name: &'a str,
    pub abbreviation: &'a str,
    pub standard_s: i32,
    pub saving_s: i32,
}

/// A zone that the payload has named.
#[derive(Clone, Copy)]
pub struct KnownZone {
    pub number: u8,
    ordinary_size: usize,
}

impl Zone<'_> {
    pub const UTC: Zone<'static> = Zone {
        name: "Etc/UTC",
        abbreviation: "UTC",
        standard_s: 0,
        saving_s: 0,
    };

    /// None if the format has no room for the zone.
    pub fn numbered(&self, number: usize) -> Option<KnownZone> {
        let longest = self.name.len().max(self.abbreviation.len());
        let fits = number < MAX_ZONES && longest <= u8::MAX.into();
        fits.then(|| KnownZone {
            number: number as u8,
            ordinary_size: self.ordinary_size(),
        })
    }

    /// Writes the zone with its first moment.
    pub fn write(&self, moment: Moment, out: &mut Vec<u8>) {
        out.extend_from_slice(&[
            NEW_ZONE,
            self.name.len() as u8,
            self.abbreviation.len() as u8,
        ]);
        out.extend_from_slice(self.name.as_bytes());
        out.extend_from_slice(self.abbreviation.as_bytes());
        out.extend_from_slice(&self.standard_s.to_be_bytes());
        out.extend_from_slice(&self.saving_s.to_be_bytes());
        moment.write(out);
    }

    fn ordinary_size(&self) -> usize {
        let texts = 2 * TEXT_HEAD + self.name.len() + self.abbreviation.len();
        texts + integer_size(self.standard_s) + integer_size(self.saving_s)
    }
}

// --- the sizes of the structs in `term/values.py` and `term/times.py` ---------------------------------------

const STRUCT: Atoms = Atoms { count: 0, bytes: 0 }.and(&["__struct__"]);
const DAY: Atoms = STRUCT.and(&["calendar", "Elixir.Calendar.ISO", "year", "month", "day"]);
const MOMENT: Atoms = DAY.and(&["hour", "minute", "second", "microsecond"]);
const UUID_ATOMS: Atoms = STRUCT.and(&["Elixir.BarrelP2p.UUID", "hex"]);
const DECIMAL_ATOMS: Atoms = STRUCT.and(&["Elixir.Decimal", "sign", "coef", "exp"]);
const DATE_ATOMS: Atoms = DAY.and(&["Elixir.Date"]);
const NAIVE_ATOMS: Atoms = MOMENT.and(&["Elixir.NaiveDateTime"]);
const AWARE_ATOMS: Atoms =
    MOMENT
        .and(&["Elixir.DateTime"])
        .and(&["time_zone", "zone_abbr", "utc_offset", "std_offset"]);

/// The atoms of a struct, and the bytes of their texts.
struct Atoms {
    count: usize,
    bytes: usize,
}

impl Atoms {
    const fn and(mut self, mut texts: &[&str]) -> Atoms {
        while let [text, rest @ ..] = texts {
            self.count += 1;
            self.bytes += text.len();
            texts = rest;
        }
        self
    }
}

fn integer_size(value: i32) -> usize {
    match value {
        0..=255 => SMALL_INTEGER,
        _ => 5,
    }
}

fn magnitude_size(value: u64) -> usize {
    8 - value.leading_zeros() as usize / 8
}

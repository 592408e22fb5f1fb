//! Reading the abbreviations of `etf/compact.rs`.

use super::{Reader, KEY_ATOMS_PER_BYTE, KEY_READINGS};
use crate::etf::compact::{self, Date, KnownZone, Leaf, Moment, Zone};
use crate::etf::{tag, Apart, Builder, Fail, Fault};

/// What a compact payload has said so far.
#[derive(Default)]
pub struct Tables {
    shapes: Vec<Shape>,
    zones: Vec<KnownZone>,
}

/// The keys of some maps, by their numbers in the builder.
#[derive(Clone, Copy)]
struct Shape {
    first: usize,
    end: usize,
    is_struct: bool,
    /// Of such a map without its values.
    ordinary_size: usize,
}

impl<'a> Reader<'a> {
    /// The term behind a control term. It may be compact, and it ends with the bytes.
    #[inline]
    pub fn payload<B: Builder>(&mut self, b: &mut B) -> Result<B::Value, Fail> {
        match compact::claim(&self.data[self.pos..]) {
            Some(saved) => self.enclosed(b, saved),
            None => self.term(b),
        }
    }

    #[inline(never)]
    fn enclosed<B: Builder>(&mut self, b: &mut B, saved: usize) -> Result<B::Value, Fail> {
        let at = self.pos;
        self.pos += compact::HEADER;
        let written =
            (self.data.len() - self.pos).saturating_sub(1) + self.apart.map_or(0, Apart::size);
        if written.saturating_add(saved) > self.limits.bytes {
            self.cut = true;
            return Err(self.short(at));
        }
        b.inflated(saved);
        self.key_work += saved * KEY_READINGS;
        self.key_atoms += saved * KEY_ATOMS_PER_BYTE;
        self.savings = saved;
        self.may_abbreviate = true;
        let term = self.term(b)?;
        match self.u8()? {
            compact::MARK => Ok(term),
            _ => Err(Fault::new(at, "a compact term lacks its closing mark")),
        }
    }

    #[inline(never)]
    pub(super) fn short_text<B: Builder>(
        &mut self,
        b: &mut B,
        tag: u8,
        at: usize,
    ) -> Result<B::Value, Fail> {
        self.stands_for(compact::TEXT_HEAD, at)?;
        b.text(self.take((tag - compact::TEXT).into())?)
    }

    #[inline(never)]
    pub(super) fn constant<B: Builder>(
        &mut self,
        b: &mut B,
        tag: u8,
        at: usize,
    ) -> Result<B::Value, Fail> {
        self.stands_for(compact::ATOM_HEAD, at)?;
        b.atom(compact::CONSTANTS[usize::from(tag - compact::CONSTANT)], at)
    }

    #[inline]
    fn tables(&mut self) -> &mut Tables {
        self.tables.get_or_insert_default()
    }

    /// Accounts for the bytes from `at` on, which take at least `size` bytes in an ordinary term.
    #[inline]
    fn stands_for(&mut self, size: usize, at: usize) -> Result<(), Fail> {
        match self.savings.checked_sub(size - (self.pos - at)) {
            Some(left) => self.savings = left,
            None => return Err(Fault::new(at, "the term is larger than it claims")),
        }
        Ok(())
    }

    // --- shapes ---------------------------------------------------------------------------------------------

    /// The builder gets the same calls as for an ordinary map. So it also finds duplicate keys.
    #[inline(never)]
    pub(super) fn shaped<B: Builder>(
        &mut self,
        b: &mut B,
        tag: u8,
        at: usize,
    ) -> Result<B::Value, Fail> {
        let shape = self.shape(b, tag, at)?;
        let whole_pairs = usize::from(shape.is_struct);
        let keys = shape.first + 2 * whole_pairs..shape.end;
        self.enter(keys.len(), at)?;
        let mut pairs = b.map_begin(whole_pairs + keys.len())?;
        if shape.is_struct {
            let key = b.kept(shape.first, at)?;
            let name = b.kept(shape.first + 1, at)?;
            b.map_put(&mut pairs, key, name)?;
        }
        for number in keys {
            let value = self.any(b)?;
            let key = b.kept(number, at)?;
            b.map_put(&mut pairs, key, value)?;
        }
        self.room += 1;
        b.map_end(pairs, at)
    }

    /// A list has the head of a map, and a tail that is as long as the tag `KEYS`.
    #[inline(never)]
    pub(super) fn keys_of_shape<B: Builder>(&mut self, b: &mut B) -> Result<B::Value, Fail> {
        let at = self.pos;
        let tag = self.u8()?;
        let shape = self.shape(b, tag, at)?;
        self.enter(0, at)?;
        let mut items = b.list_begin(shape.end - shape.first)?;
        for number in shape.first..shape.end {
            let key = b.kept(number, at)?;
            b.list_put(&mut items, key)?;
        }
        self.room += 1;
        b.list_end(items)
    }

    #[inline]
    fn shape<B: Builder>(&mut self, b: &mut B, tag: u8, at: usize) -> Result<Shape, Fail> {
        let number = match tag {
            compact::SHAPE.. => usize::from(tag - compact::SHAPE),
            compact::NEW_MAP => self.new_shape(b, false, at)?,
            compact::NEW_STRUCT => self.new_shape(b, true, at)?,
            _ => return Err(Fault::new(at, "expected a shape")),
        };
        let Some(&shape) = self.tables().shapes.get(number) else {
            return Err(Fault::new(at, "unknown shape"));
        };
        self.stands_for(shape.ordinary_size, at)?;
        Ok(shape)
    }

    /// Returns the number of the shape.
    #[inline(never)]
    fn new_shape<B: Builder>(
        &mut self,
        b: &mut B,
        is_struct: bool,
        at: usize,
    ) -> Result<usize, Fail> {
        let n = self.u8()? as usize;
        if self.tables().shapes.len() == compact::MAX_SHAPES {
            return Err(Fault::new(at, "too many shapes"));
        }
        if is_struct && n < 2 {
            return Err(Fault::new(at, "the shape of a struct has no name"));
        }
        self.owe(n, at)?;
        let keys_at = self.pos;
        b.key_begin();
        for _ in 0..n {
            if !is_atom_or_text(&self.data[self.pos..]) {
                return Err(Fault::new(
                    self.pos,
                    "a key of a shape is not an atom or a text",
                ));
            }
            let key = self.any(b)?;
            b.keep(key);
        }
        b.key_end();
        let ordinary_size = compact::MAP_HEAD + self.pos - keys_at;
        let shapes = &mut self.tables().shapes;
        let first = shapes.last().map_or(0, |shape| shape.end);
        shapes.push(Shape {
            first,
            end: first + n,
            is_struct,
            ordinary_size,
        });
        Ok(shapes.len() - 1)
    }

    // --- leaves ---------------------------------------------------------------------------------------------

    #[inline(never)]
    pub(super) fn leaf<B: Builder>(
        &mut self,
        b: &mut B,
        tag: u8,
        at: usize,
    ) -> Result<B::Value, Fail> {
        let leaf = match tag {
            compact::UUID => Leaf::Uuid(u128::from_be_bytes(self.fixed()?)),
            compact::DECIMAL => self.decimal(at)?,
            compact::DATE => Leaf::Date(self.date(at)?),
            compact::NAIVE => Leaf::Naive(self.moment(at)?),
            compact::UTC => Leaf::Utc(self.moment(at)?),
            _ => {
                let zone = match tag {
                    compact::ZONED => self.known_zone(at)?,
                    _ => self.new_zone(b, at)?,
                };
                Leaf::Zoned(self.moment(at)?, zone)
            }
        };
        if self.room < leaf.depth() {
            return Err(self.too_deep(at));
        }
        self.stands_for(leaf.ordinary_size(true), at)?;
        b.leaf(leaf, at)
    }

    fn decimal(&mut self, at: usize) -> Result<Leaf, Fail> {
        let [exponent, head] = self.fixed()?;
        let n = usize::from(head & 127);
        if n > size_of::<u64>() {
            return Err(Fault::new(at, "decimal of more than 8 bytes"));
        }
        let bytes = self.take(n)?.iter().rev();
        Ok(Leaf::Decimal {
            is_negative: head > 127,
            coefficient: bytes.fold(0, |sum, &byte| sum << 8 | u64::from(byte)),
            exponent: exponent as i8,
        })
    }

    fn date(&mut self, at: usize) -> Result<Date, Fail> {
        let [a, b, c] = self.fixed()?;
        Date::unpack(u32::from_be_bytes([0, a, b, c])).ok_or_else(|| Fault::new(at, "no such date"))
    }

    fn moment(&mut self, at: usize) -> Result<Moment, Fail> {
        Moment::unpack(self.u64()?).ok_or_else(|| Fault::new(at, "no such datetime"))
    }

    fn known_zone(&mut self, at: usize) -> Result<KnownZone, Fail> {
        let number = self.u8()? as usize;
        let zone = self.tables().zones.get(number).copied();
        zone.ok_or_else(|| Fault::new(at, "unknown time zone"))
    }

    #[inline(never)]
    fn new_zone<B: Builder>(&mut self, b: &mut B, at: usize) -> Result<KnownZone, Fail> {
        let [n, m] = self.fixed()?;
        let zone = Zone {
            name: self.zone_text(n, at)?,
            abbreviation: self.zone_text(m, at)?,
            standard_s: self.u32()? as i32,
            saving_s: self.u32()? as i32,
        };
        let Some(known) = zone.numbered(self.tables().zones.len()) else {
            return Err(Fault::new(at, "too many time zones"));
        };
        b.keep_zone(zone)?;
        self.tables().zones.push(known);
        Ok(known)
    }

    fn zone_text(&mut self, n: u8, at: usize) -> Result<&'a str, Fail> {
        let text = std::str::from_utf8(self.take(n.into())?);
        text.map_err(|_| Fault::new(at, "time zone is not valid UTF-8"))
    }
}

/// Two such keys are equal in Erlang only if they are equal for every builder.
fn is_atom_or_text(term: &[u8]) -> bool {
    matches!(
        term,
        [
            tag::SMALL_ATOM_UTF8 | tag::ATOM_UTF8 | tag::ATOM_CACHE_REF,
            ..
        ] | [tag::BIT_BINARY, _, _, _, _, 8, ..]
    )
}

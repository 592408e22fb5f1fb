//! Writing the abbreviations of `etf/compact.rs`.

use std::ops::Range;

use pyo3::exceptions::PyException;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyList;

use super::{no_memory, Done, Encoder, Refusal, Step};
use crate::etf::compact::{self, MAX_KEYS, MAX_SHAPES};
use crate::py::term::build::{ITEM, LIST};
use crate::py::term::leaves;
use crate::py::term::object::Obj;
use crate::py::term::plans::Split;
use crate::py::term::zones::SentZones;
use crate::py::threads::{DictPairs, ListItems};

/// Texts, constants and maps stay ordinary within this many bytes. A message that fits into a packet would gain
/// nothing, and a shape takes time unless it repeats.
pub const ORDINARY_START: usize = 1024;

/// The levels that the encoder takes for the struct of a datetime.
const LEAF_DEPTH: u32 = 3;

/// Whether a value was abbreviated. If not, nothing was written.
type Tried = Result<bool, Box<Refusal>>;

/// What a compact payload has said so far.
#[derive(Default)]
pub struct Tables<'py> {
    /// The values with abbreviations in the open ordinary maps. The search for equal keys skips them.
    spans: Vec<Range<usize>>,
    shapes: Vec<Shape>,
    /// The keys and values of the open dicts that have a shape.
    pairs: Vec<(Obj, Obj)>,
    zones: SentZones<'py>,
}

struct Shape {
    owner: Owner,
    /// The map's size in plain ETF, without values.
    ordinary_size: usize,
}

enum Owner {
    /// The structs of a plan, which has one object for its name and one for all keys.
    Plan { name: Obj, keys: Obj },
    /// The dicts with these keys, in this order.
    Dicts { hash: isize, keys: Vec<Obj> },
}

impl<'py> Encoder<'_, 'py> {
    #[inline]
    fn tables(&mut self) -> &mut Tables<'py> {
        self.tables.get_or_insert_default()
    }

    /// Notes that the value of a pair, from `start` on, has abbreviations.
    #[inline(never)]
    pub(super) fn add_span(&mut self, start: usize) {
        let end = self.out.len();
        self.tables().spans.push(start..end);
    }

    /// Those of the open map whose pairs begin at `first`.
    pub(super) fn spans_from(&self, first: usize) -> &[Range<usize>] {
        let spans = self.tables.as_ref().map_or(&[][..], |tables| &tables.spans);
        &spans[spans.partition_point(|span| span.start < first)..]
    }

    #[inline]
    pub(super) fn drop_spans_from(&mut self, first: usize) {
        if let Some(tables) = &mut self.tables {
            while tables.spans.pop_if(|span| span.start >= first).is_some() {}
        }
    }

    /// Whether a leaf may be abbreviated here. Keys are compared as bytes.
    #[inline]
    pub(super) fn abbreviates(&self) -> bool {
        self.compact_from != usize::MAX && self.cost.open_keys == 0
    }

    /// Whether a text, a constant or a map may be abbreviated here.
    #[inline]
    pub(super) fn abbreviates_all(&self) -> bool {
        self.out.len() >= self.compact_from && self.cost.open_keys == 0
    }

    /// Marks the whole term, which begins at `start`, if it has abbreviations.
    #[inline]
    pub(super) fn enclose(&mut self, start: usize) -> Done {
        if self.saved == 0 {
            return Ok(());
        }
        if self.out.try_reserve_exact(compact::HEADER + 1).is_err() {
            return Err(no_memory());
        }
        compact::enclose(self.out, start, self.saved as u32);
        if let Some(apart) = &mut self.apart {
            apart.at += compact::HEADER;
        }
        Ok(())
    }

    /// Accounts for the bytes from `start` on, which take `size` bytes in an ordinary term.
    #[inline]
    fn stands_for(&mut self, size: usize, start: usize) {
        self.saved += size - (self.out.len() - start);
    }

    #[inline]
    pub(super) fn constant(&mut self, text: &[u8]) {
        let number = || compact::CONSTANTS.iter().position(|&each| each == text);
        let Some(number) = self.abbreviates_all().then(number).flatten() else {
            return self.put_atom(text);
        };
        let start = self.out.len();
        self.out.push(compact::CONSTANT + number as u8);
        let uncached = if self.atoms.is_some() { 0 } else { text.len() };
        self.stands_for(compact::ATOM_HEAD + uncached, start);
    }

    /// `text` has at most `MAX_TEXT` bytes.
    #[inline]
    pub(super) fn short_text(&mut self, text: &[u8]) {
        let start = self.out.len();
        self.out.push(compact::TEXT + text.len() as u8);
        self.stands_for(compact::TEXT_HEAD, start);
        self.out.extend_from_slice(text);
    }

    /// `value` has one of the classes of `Leaves`. A class that the program has registered travels as it says.
    #[inline(never)]
    pub(super) fn leaf(&mut self, value: &Bound<'py, PyAny>) -> Tried {
        let classes = self.codec.classes;
        if self.depth_left < LEAF_DEPTH || classes.values.has_class_of(value) {
            return Ok(false);
        }
        let start = self.out.len();
        let zones = &mut self.tables.get_or_insert_default().zones;
        let leaf = match classes.leaves.write(value, zones, self.out) {
            Ok(Some(leaf)) => leaf,
            Ok(None) => return Ok(false),
            // The general way meets the same error, and explains it.
            Err(error) if error.is_instance_of::<PyException>(self.py) => return Ok(false),
            Err(interrupt) => return Err(self.foreign(interrupt)),
        };
        self.stands_for(leaf.ordinary_size(self.atoms.is_some()), start);
        self.cost.memory += leaves::memory_of(&leaf);
        Ok(true)
    }

    // --- shapes ---------------------------------------------------------------------------------------------

    /// Writes all of a struct but its parts.
    #[inline(never)]
    pub(super) unsafe fn struct_shape(&mut self, split: &Split<'py>) -> Tried {
        let shapes = &self.tables().shapes;
        let fits = |shape: &Shape| match &shape.owner {
            Owner::Plan { name, keys } => {
                keys.ptr() == split.keys.as_ptr() && name.ptr() == split.name.as_ptr()
            }
            Owner::Dicts { .. } => false,
        };
        if let Some(number) = shapes.iter().position(fits) {
            self.known_shape(number);
            return Ok(true);
        }
        if shapes.len() == MAX_SHAPES || 2 + split.keys.len() > MAX_KEYS {
            return Ok(false);
        }
        let pair = [self.codec.classes.struct_key.as_ptr(), split.name.as_ptr()];
        let keys = split.keys.iter_borrowed().map(|key| key.as_ptr());
        let terms: Vec<_> = pair.into_iter().chain(keys).collect();
        let owner = Owner::Plan {
            name: Obj::share(split.name.as_ptr()),
            keys: Obj::share(split.keys.as_ptr()),
        };
        self.new_shape(compact::NEW_STRUCT, &terms, owner)?;
        Ok(true)
    }

    /// Writes a whole dict of at most `MAX_KEYS` pairs. `pairs` are those of `original`, or of a copy of it.
    #[inline(never)]
    pub(super) unsafe fn shaped_dict(
        &mut self,
        pairs: &DictPairs,
        original: *mut ffi::PyObject,
    ) -> Tried {
        let first = self.tables().pairs.len();
        let has_shape = self.hold_pairs(pairs) && self.dict_shape(first)?;
        if has_shape {
            let held = first..self.tables().pairs.len();
            self.enter(original)?;
            self.cost.map(held.len());
            for i in held {
                let (key, value) = &self.tables().pairs[i];
                let (key, value) = (key.ptr(), value.ptr());
                self.term(value)
                    .map_err(|refusal| refusal.at(Step::Value(Obj::share(key))))?;
            }
            self.depth_left += 1;
        }
        self.tables().pairs.truncate(first);
        Ok(has_shape)
    }

    /// Writes a list of texts as the keys of a shape.
    #[inline(never)]
    pub(super) unsafe fn names(&mut self, names: &Bound<'py, PyAny>) -> Tried {
        if !names.is_exact_instance_of::<PyList>() {
            return Ok(false);
        }
        let items = ListItems::of(self.py, names.as_ptr());
        let count = items.len() as usize;
        let names = || (0..count).map(|i| items.get(i as isize));
        let are_texts = names().all(|name| ffi::PyUnicode_CheckExact(name) != 0);
        if !are_texts || !(1..=MAX_KEYS).contains(&count) || self.depth_left == 0 {
            return Ok(false);
        }
        let first = self.tables().pairs.len();
        for name in names() {
            let pair = (Obj::share(name), Obj::share(ffi::Py_None()));
            self.tables().pairs.push(pair);
        }
        self.out.push(compact::KEYS);
        let has_shape = self.dict_shape(first)?;
        self.tables().pairs.truncate(first);
        if has_shape {
            self.cost.memory += LIST + ITEM * count;
        } else {
            self.out.pop();
        }
        Ok(has_shape)
    }

    /// Returns whether all keys are atoms or texts. Such keys of a dict differ in Erlang too.
    #[inline(never)]
    unsafe fn hold_pairs(&mut self, pairs: &DictPairs) -> bool {
        for (key, value) in pairs.iter() {
            let kind = ffi::Py_TYPE(key);
            if kind != &raw mut ffi::PyUnicode_Type && kind != self.codec.classes.atom.ptr {
                return false;
            }
            let pair = (Obj::share(key), Obj::share(value));
            self.tables().pairs.push(pair);
        }
        true
    }

    /// Writes the shape of the pairs from `first` on.
    #[inline(never)]
    unsafe fn dict_shape(&mut self, first: usize) -> Tried {
        let Tables { shapes, pairs, .. } = &*self.tables();
        let own_keys = || pairs[first..].iter().map(|(key, _)| key.ptr());
        // A text remembers its hash, so the search is quick even if no two dicts are alike.
        let own_hash = own_keys().fold(0isize, |hash, key| {
            hash.rotate_left(5) ^ ffi::PyObject_Hash(key)
        });
        let fits = |shape: &Shape| match &shape.owner {
            Owner::Dicts { hash, keys } if *hash == own_hash && keys.len() == own_keys().len() => {
                own_keys().zip(keys).all(|(own, key)| is_same_key(own, key))
            }
            _ => false,
        };
        if let Some(number) = shapes.iter().position(fits) {
            self.known_shape(number);
            return Ok(true);
        }
        if shapes.len() == MAX_SHAPES {
            return Ok(false);
        }
        let terms: Vec<_> = own_keys().collect();
        let owner = Owner::Dicts {
            hash: own_hash,
            keys: own_keys().map(|key| Obj::share(key)).collect(),
        };
        self.new_shape(compact::NEW_MAP, &terms, owner)?;
        Ok(true)
    }

    #[inline]
    fn known_shape(&mut self, number: usize) {
        let start = self.out.len();
        self.out.push(compact::SHAPE + number as u8);
        let size = self.tables().shapes[number].ordinary_size;
        self.stands_for(size, start);
    }

    #[inline(never)]
    unsafe fn new_shape(&mut self, tag: u8, terms: &[*mut ffi::PyObject], owner: Owner) -> Done {
        let start = self.out.len();
        self.out.extend_from_slice(&[tag, terms.len() as u8]);
        let keys_at = self.out.len();
        self.cost.open_keys += 1;
        for &key in terms {
            self.term(key)
                .map_err(|refusal| refusal.at(Step::Key(Obj::share(key))))?;
        }
        self.cost.open_keys -= 1;
        let ordinary_size = compact::MAP_HEAD + self.out.len() - keys_at;
        self.stands_for(ordinary_size, start);
        self.tables().shapes.push(Shape {
            owner,
            ordinary_size,
        });
        Ok(())
    }
}

/// # Safety
/// Both are live atoms or texts.
#[inline]
unsafe fn is_same_key(one: *mut ffi::PyObject, other: &Obj) -> bool {
    one == other.ptr()
        || (ffi::Py_TYPE(one) == other.kind() && ffi::PyUnicode_Compare(one, other.ptr()) == 0)
}

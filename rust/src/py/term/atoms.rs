//! The atoms, pids and keys met last: one object each, found by their bytes.
//!
//! All tables are caches of a fixed size, so no peer can fill the memory. Whatever is missing is made anew.

use std::collections::HashMap;

use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyBool;

use super::object::Obj;
use crate::etf::AtomText;

/// Slots of the atoms' first level, which is direct-mapped. A power of two.
const FRONT: usize = 1024;
const PIDS: usize = 1024;
const KEYS: usize = 512;
/// Atoms that are kept. An atom has at most 1,020 bytes, and its object about as many again: 18 MiB at most.
const ATOMS: usize = 8192;

/// The atoms met last. `true`, `false` and the atom of `None` always stay, as the Python constants. So does
/// `__struct__`, which is recognized by its address.
pub struct Atoms {
    /// Slot of the cheap hash -> position in `all` + 1. It is only a hint. A peer that finds collisions only sends us
    /// through `index`, whose hash is keyed.
    front: Box<[u32; FRONT]>,
    index: HashMap<AtomText, u32>,
    /// The constants, followed by a ring: once it is full, a new atom replaces the oldest.
    all: Vec<(AtomText, Py<PyAny>)>,
    constants: usize,
    oldest: usize,
}

impl Atoms {
    pub fn new(py: Python<'_>, none_atom: &str, struct_key: &Py<PyAny>) -> Self {
        let mut atoms = Atoms {
            front: Box::new([0; FRONT]),
            index: HashMap::new(),
            all: Vec::new(),
            constants: 0,
            oldest: 0,
        };
        let truth = |value| PyBool::new(py, value).to_owned().into_any().unbind();
        atoms.push(b"true", truth(true));
        atoms.push(b"false", truth(false));
        atoms.push(none_atom.as_bytes(), py.None());
        atoms.push(b"__struct__", struct_key.clone_ref(py));
        atoms.constants = atoms.all.len();
        atoms
    }

    pub fn len(&self) -> usize {
        self.all.len() - self.constants
    }

    #[inline]
    pub fn find(&mut self, text: &[u8]) -> Option<Obj> {
        let slot = cheap_hash(text) as usize % FRONT;
        if let Some((known, object)) = self.all.get((self.front[slot] as usize).wrapping_sub(1)) {
            if is_same(known, text) {
                // SAFETY: the table holds the object.
                return Some(unsafe { Obj::share(object.as_ptr()) });
            }
        }
        self.find_in_index(text, slot)
    }

    #[inline(never)]
    fn find_in_index(&mut self, text: &[u8], slot: usize) -> Option<Obj> {
        let &position = self.index.get(text)?;
        self.front[slot] = position + 1;
        // SAFETY: the table holds the object.
        Some(unsafe { Obj::share(self.all[position as usize].1.as_ptr()) })
    }

    /// Keeps `object` for `text`, unless there is an object already. The caller drops the result, outside of the table.
    #[must_use]
    pub fn insert(&mut self, text: &[u8], object: Py<PyAny>) -> Option<Py<PyAny>> {
        if self.index.contains_key(text) {
            return Some(object);
        }
        if self.len() < ATOMS {
            self.push(text, object);
            return None;
        }
        let place = self.constants + self.oldest;
        self.oldest = (self.oldest + 1) % ATOMS;
        let text: AtomText = text.into();
        self.index.insert(text.clone(), place as u32);
        let (gone, object) = std::mem::replace(&mut self.all[place], (text, object));
        self.index.remove(&gone);
        Some(object)
    }

    fn push(&mut self, text: &[u8], object: Py<PyAny>) {
        let text: AtomText = text.into();
        self.index.insert(text.clone(), self.all.len() as u32);
        self.all.push((text, object));
    }
}

/// The bytes of a pid, and its object.
type Known = (Box<[u8]>, Py<PyAny>);

/// The pids met last, by their encoding.
pub struct Pids {
    slots: Vec<Option<Known>>,
}

impl Pids {
    pub fn new() -> Self {
        Pids {
            slots: (0..PIDS).map(|_| None).collect(),
        }
    }

    #[inline]
    pub fn find(&self, raw: &[u8]) -> Option<Obj> {
        match &self.slots[Self::slot(raw)] {
            // SAFETY: the table holds the object.
            Some((known, object)) if **known == *raw => {
                Some(unsafe { Obj::share(object.as_ptr()) })
            }
            _ => None,
        }
    }

    /// The caller drops the previous object, outside of the table.
    pub fn insert(&mut self, raw: &[u8], object: Py<PyAny>) -> Option<Known> {
        self.slots[Self::slot(raw)].replace((raw.into(), object))
    }

    #[inline]
    fn slot(raw: &[u8]) -> usize {
        // the last 12 bytes are id, serial and creation, which differ between pids of one node
        let tail = raw.last_chunk::<12>().map_or(0, |tail| {
            let id = u32::from_be_bytes([tail[0], tail[1], tail[2], tail[3]]) as u64;
            let serial = u32::from_be_bytes([tail[4], tail[5], tail[6], tail[7]]) as u64;
            let creation = u32::from_be_bytes([tail[8], tail[9], tail[10], tail[11]]) as u64;
            id ^ serial << 32 ^ creation << 16
        });
        (tail.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % PIDS
    }
}

/// The short texts met last as keys of maps. The dicts of a list then share their keys, and Python hashes each key once.
#[derive(Default)]
pub struct Keys {
    /// Empty until the first key, because many codecs never decode.
    slots: Vec<Option<Key>>,
}

pub struct Key {
    length: u8,
    bytes: [u8; Keys::MAX_BYTES],
    object: Py<PyAny>,
}

impl Keys {
    /// Longer keys are rarely the names of fields.
    pub const MAX_BYTES: usize = 31;

    #[inline]
    pub fn find(&self, text: &[u8]) -> Option<Obj> {
        let key = self.slots.get(Self::slot(text))?.as_ref()?;
        let known = &key.bytes[..key.length as usize];
        // SAFETY: the table holds the object.
        is_same(known, text).then(|| unsafe { Obj::share(key.object.as_ptr()) })
    }

    /// `text` has at most `MAX_BYTES`. The caller drops the previous key, outside of the table.
    pub fn insert(&mut self, text: &[u8], object: Py<PyAny>) -> Option<Key> {
        let mut key = Key {
            length: text.len() as u8,
            bytes: [0; Self::MAX_BYTES],
            object,
        };
        key.bytes[..text.len()].copy_from_slice(text);
        self.slots.resize_with(KEYS, || None);
        self.slots[Self::slot(text)].replace(key)
    }

    #[inline]
    fn slot(text: &[u8]) -> usize {
        cheap_hash(text) as usize % KEYS
    }
}

/// Compares short texts without a call of `memcmp`, which takes longer than the rest of a look-up.
#[inline]
fn is_same(one: &[u8], other: &[u8]) -> bool {
    fn ends<const N: usize>(text: &[u8]) -> [Option<&[u8; N]>; 2] {
        [text.first_chunk(), text.last_chunk()]
    }
    one.len() == other.len()
        && match one.len() {
            1 => one[0] == other[0],
            2..=4 => ends::<2>(one) == ends(other),
            5..=8 => ends::<4>(one) == ends(other),
            9..=16 => ends::<8>(one) == ends(other),
            _ => one == other,
        }
}

/// A hash of a few instructions: length, first and last bytes. Atoms that differ only in the middle share a slot.
#[inline]
fn cheap_hash(text: &[u8]) -> u64 {
    let word = match (text.first_chunk::<8>(), text.last_chunk::<8>()) {
        (Some(first), Some(last)) => {
            u64::from_le_bytes(*first).rotate_left(5) ^ u64::from_le_bytes(*last)
        }
        _ => match (text.first_chunk::<4>(), text.last_chunk::<4>()) {
            (Some(first), Some(last)) => {
                (u32::from_le_bytes(*first) as u64) << 32 | u32::from_le_bytes(*last) as u64
            }
            _ => text.iter().fold(0, |word, &byte| word << 8 | byte as u64),
        },
    };
    (word ^ (text.len() as u64) << 56).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40
}

/// Makes the Python object of a new atom.
pub fn make_atom(py: Python<'_>, class: *mut ffi::PyTypeObject, text: &str) -> PyResult<Py<PyAny>> {
    let text = pyo3::types::PyString::new(py, text);
    // SAFETY: `class` is the Atom class, kept alive by `Classes`.
    let class = unsafe { Bound::from_borrowed_ptr(py, class.cast()) };
    let atom = class.call1((text,))?;
    // SAFETY: a live object. The collector tracks every instance of a class made by a class statement. But an atom
    // holds nothing, and only tuples of untracked objects can be untracked themselves.
    unsafe { ffi::PyObject_GC_UnTrack(atom.as_ptr().cast()) };
    Ok(atom.unbind())
}

#[cfg(test)]
mod tests {
    use super::is_same;

    #[test]
    fn every_byte_of_a_text_is_compared() {
        for length in 0..20 {
            let text = vec![1; length];
            assert!(is_same(&text, &text) && !is_same(&text, &vec![1; length + 1]));
            for at in 0..length {
                let mut other = text.clone();
                other[at] = 2;
                assert!(!is_same(&text, &other));
            }
        }
    }
}

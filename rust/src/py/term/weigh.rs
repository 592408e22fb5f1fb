//! How much memory a term takes.

use std::collections::hash_map::{Entry, HashMap};

use pyo3::exceptions::PyException;
use pyo3::ffi;
use pyo3::prelude::*;

use super::build::{dict_memory, ATOM, INSTANCE, ITEM, LIST, TUPLE};
use super::classes::Slot;
use super::object::Obj;
use super::plans::Splitter;
use super::Codec;
use crate::etf::{tag, MAX_DEPTH};
use crate::py::threads::{DictPairs, ListItems};

/// Whether an encoded fun can be sent.
fn is_new_fun(data: &Obj) -> bool {
    // SAFETY: the type is checked first, and every `bytes` object ends with a zero.
    unsafe {
        ffi::PyBytes_Check(data.ptr()) != 0
            && *ffi::PyBytes_AsString(data.ptr()).cast::<u8>() == tag::NEW_FUN
    }
}

/// Beside the characters of a text, the bytes of a binary and the digits of an integer.
const LEAF: usize = 48;

/// Only larger terms are searched for cycles, so that small messages don't pay for it.
pub const CYCLE_CHECK_BYTES: usize = 64 << 10;

impl Codec {
    /// The bytes of memory that `term` takes, by the measure of the decoder. It stops soon after `limit`. Fails for a fun
    /// that can't be sent, because nobody can pass such a term on.
    pub fn memory_of(
        &self,
        py: Python<'_>,
        term: &Bound<'_, PyAny>,
        limit: usize,
    ) -> PyResult<usize> {
        // SAFETY: `term` is alive.
        let mut todo = vec![unsafe { Obj::share(term.as_ptr()) }];
        // The containers around the current object, each with the index of its first part in `todo`.
        let mut open: Vec<(Obj, usize)> = Vec::new();
        let mut splitter = Splitter::default();
        let mut size = 0;
        while let Some(object) = todo.pop() {
            let index = todo.len();
            size += self.shallow_memory(py, &object, &mut todo, &mut splitter)?;
            if size > limit {
                break;
            }
            if size > CYCLE_CHECK_BYTES && todo.len() > index {
                open.truncate(open.partition_point(|(_, first)| *first <= index));
                let is_cycle = open.iter().any(|(outer, _)| outer.ptr() == object.ptr());
                if is_cycle || open.len() > MAX_DEPTH as usize {
                    return self.memory_of_graph(py, term, limit);
                }
                open.push((object, index));
            }
        }
        Ok(size)
    }

    /// Weighs a value that holds itself, or is very deep. A local message may be one. Each object counts once.
    #[cold]
    fn memory_of_graph(
        &self,
        py: Python<'_>,
        value: &Bound<'_, PyAny>,
        limit: usize,
    ) -> PyResult<usize> {
        // SAFETY: `value` is alive.
        let mut todo = vec![unsafe { Obj::share(value.as_ptr()) }];
        let mut seen = HashMap::new(); // it holds the objects, so that no address is reused
        let mut splitter = Splitter::default();
        let mut size = 0;
        while let Some(object) = todo.pop() {
            if let Entry::Vacant(entry) = seen.entry(object.ptr()) {
                size += self.shallow_memory(py, entry.insert(object), &mut todo, &mut splitter)?;
            }
            if size > limit {
                break;
            }
        }
        Ok(size)
    }

    /// The memory of `object` without its parts, which are added to `todo`.
    #[inline]
    fn shallow_memory<'py>(
        &self,
        py: Python<'py>,
        object: &Obj,
        todo: &mut Vec<Obj>,
        splitter: &mut Splitter<'py>,
    ) -> PyResult<usize> {
        let classes = self.classes;
        let (part, kind) = (object.ptr(), object.kind());
        // SAFETY: `object` is alive, and its type is checked before its use. Each object in `todo` is one more reference.
        Ok(unsafe {
            if kind == classes.atom.ptr {
                ATOM
            } else if ffi::PyTuple_Check(part) != 0 {
                let n = ffi::PyTuple_Size(part);
                todo.extend((0..n).map(|i| Obj::share(ffi::PyTuple_GetItem(part, i))));
                match n {
                    0 => 0, // Python has one
                    _ => TUPLE + ITEM * n as usize,
                }
            } else if kind == &raw mut ffi::PyList_Type {
                let items = ListItems::of(py, part);
                let n = items.len();
                todo.extend((0..n).map(|i| Obj::share(items.get(i))));
                LIST + ITEM * n as usize
            } else if kind == &raw mut ffi::PyLong_Type {
                let mut overflow = 0;
                let value = ffi::PyLong_AsLongLongAndOverflow(part, &mut overflow);
                if overflow != 0 {
                    let bits = Bound::from_borrowed_ptr(py, part).call_method0("bit_length")?;
                    LEAF + bits.extract::<usize>()? / 7
                } else if (0..256).contains(&value) {
                    0 // Python has one object for each
                } else {
                    32
                }
            } else if kind == &raw mut ffi::PyDict_Type {
                let pairs = DictPairs::of(py, part);
                for (key, value) in pairs.iter() {
                    todo.push(Obj::share(key));
                    todo.push(Obj::share(value));
                }
                dict_memory(pairs.len() as usize)
            } else if kind == &raw mut ffi::PyBytes_Type {
                LEAF + ffi::PyBytes_Size(part) as usize
            } else if kind == &raw mut ffi::PyUnicode_Type {
                LEAF + ffi::PyUnicode_GetLength(part) as usize
            } else if kind == &raw mut ffi::PyFloat_Type {
                24
            } else if kind == &raw mut ffi::PyMemoryView_Type {
                // Of bytes, as arrays have it. A released view has no length.
                LEAF + Bound::from_borrowed_ptr(py, part).len().unwrap_or(0)
            } else {
                let slots: &[Slot] = if kind == classes.improper.ptr {
                    &classes.improper_slots
                } else if kind == classes.bit_string.ptr {
                    &classes.bit_slots
                } else if kind == classes.fun.ptr {
                    &classes.fun_slots
                } else if kind == classes.record.ptr {
                    &classes.record_slots
                } else if kind == classes.term_map.ptr {
                    &classes.map_slots
                } else if classes.is_small(part) {
                    &[]
                } else {
                    return self.shallow_memory_of_value(&object.bind(py), todo, splitter);
                };
                for slot in slots {
                    match Obj::new(slot.get(part)) {
                        Ok(field) => {
                            if kind == classes.fun.ptr && !is_new_fun(&field) {
                                let what = "a fun in a format that no node reads any more";
                                return Err(classes.encode_error(py, what.to_owned()));
                            }
                            todo.push(field)
                        }
                        Err(_) => return Err(PyErr::fetch(py)),
                    }
                }
                INSTANCE
            }
        })
    }

    /// The memory of a value without its parts, if it travels as a struct, or not at all.
    fn shallow_memory_of_value<'py>(
        &self,
        value: &Bound<'py, PyAny>,
        todo: &mut Vec<Obj>,
        splitter: &mut Splitter<'py>,
    ) -> PyResult<usize> {
        // SAFETY: the part is alive.
        let share = |part: &Bound<'_, PyAny>| unsafe { Obj::share(part.as_ptr()) };
        if let Some(split) = splitter.split(self.classes, value, true)? {
            todo.extend(split.parts.iter_borrowed().map(|part| share(&part)));
            let pairs = 1 + split.keys.len();
            let atoms = pairs + 1; // the keys and the name
            return Ok(INSTANCE + dict_memory(pairs) + ATOM * atoms);
        }
        match self.classes.values.outgoing(value, true, false) {
            Ok(term) => todo.push(share(&term)),
            Err(error) if error.is_instance_of::<PyException>(value.py()) => {}
            Err(interrupt) => return Err(interrupt),
        }
        Ok(INSTANCE)
    }
}

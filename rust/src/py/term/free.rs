//! Freeing large terms without keeping the event loop waiting.
//!
//! Python frees a list together with all that it holds, in one go. 200,000 small lists take 6 ms.

use pyo3::ffi;
use pyo3::prelude::*;

use super::object::Obj;
use super::pace::{give_way, ITEMS};
use super::Codec;
use crate::py::threads::is_unique;

/// Items that are cut from a long list at once.
const CUT: isize = 4096;

impl Codec {
    /// Frees what nobody else holds of these terms, on another thread than the event loop's. Other threads run every
    /// now and then.
    pub fn free(&self, py: Python<'_>, terms: Vec<Bound<'_, PyAny>>) {
        // SAFETY: references are given up, and `parts` owns them.
        let owned = terms
            .into_iter()
            .map(|term| unsafe { Obj::new(term.into_ptr()) });
        let mut parts: Vec<Obj> = owned.filter_map(Result::ok).collect();
        let mut count = 0usize;
        while let Some(part) = parts.pop() {
            if is_unique(&part.bind(py)) {
                self.unfold(py, part, &mut parts);
            }
            count += 1;
            if count.is_multiple_of(ITEMS) {
                give_way(py);
            }
        }
    }

    /// Frees `whole`, which nobody else holds, and adds its parts to `parts`. A long list is cut from its end.
    fn unfold(&self, py: Python<'_>, whole: Obj, parts: &mut Vec<Obj>) {
        let (object, kind) = (whole.ptr(), whole.kind());
        // SAFETY: the type of each object is checked before its use, and the indices are within its size. A call that
        // makes a new object returns NULL if memory is short. Python then frees the rest in one go.
        unsafe {
            if kind == &raw mut ffi::PyList_Type {
                let n = ffi::PyList_Size(object);
                let from = (n - CUT).max(0);
                let end = (from..n).map(|i| Obj::share(ffi::PyList_GetItem(object, i)));
                let end: Vec<Obj> = end.collect();
                if from > 0 && ffi::PyList_SetSlice(object, from, n, std::ptr::null_mut()) == 0 {
                    parts.push(whole);
                }
                parts.extend(end);
            } else if kind == &raw mut ffi::PyTuple_Type {
                let n = ffi::PyTuple_Size(object);
                if n > CUT {
                    parts.extend(Obj::new(ffi::PySequence_List(object)));
                } else {
                    parts.extend((0..n).map(|i| Obj::share(ffi::PyTuple_GetItem(object, i))));
                }
            } else if kind == &raw mut ffi::PyDict_Type {
                parts.extend(Obj::new(ffi::PyDict_Keys(object)));
                give_way(py);
                parts.extend(Obj::new(ffi::PyDict_Values(object)));
                give_way(py);
            } else if kind == self.classes.improper.ptr {
                parts.extend(Obj::new(self.classes.improper_slots[0].get(object)));
            } else if kind == self.classes.term_map.ptr {
                parts.extend(Obj::new(self.classes.map_slots[0].get(object)));
            }
            drop(PyErr::take(py));
        }
    }
}

//! Keeps objects that are in no cycle away from Python's cycle collector, and times its collections.

use crate::step_clock;
use pyo3::exceptions::PyTypeError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::critical_section::with_critical_section;
use pyo3::types::{PyDict, PyTuple, PyType};
use std::ffi::{c_void, CString};
use std::ptr::null_mut;

/// For `gc.callbacks`. A function in Python would run signal handlers there, where a `KeyboardInterrupt` gets lost.
#[pyfunction]
#[pyo3(signature = (phase, _info, /))]
pub fn time_collection(phase: &str, _info: &Bound<'_, PyAny>) {
    if phase == "start" {
        step_clock::collection_begins();
    } else {
        step_clock::collection_ends();
    }
}

/// Hides a dict or a tuple from the cycle collector, and ignores other objects. Python may show a dict again when it
/// changes. A cycle through the container would never be freed.
#[pyfunction]
#[pyo3(signature = (container, /))]
pub fn untrack(container: &Bound<'_, PyAny>) {
    if container.is_exact_instance_of::<PyDict>() || container.is_exact_instance_of::<PyTuple>() {
        // SAFETY: both types have garbage collection, and free an object whether it is tracked or not.
        let untrack = || unsafe { ffi::PyObject_GC_UnTrack(container.as_ptr().cast()) };
        // Without the GIL, a thread that reads a dict sets a bit in the same byte, under this lock.
        with_critical_section(container, untrack);
    }
}

/// A decorator for a class that has only `__slots__`. It returns a final copy of the class that the collector ignores.
///
/// A class statement can't make such a class. Its instances start no collection, and neither do they keep a tuple or a
/// dict on the collector's lists. A cycle through an instance would never be freed.
#[pyfunction]
#[pyo3(signature = (cls, /))]
pub fn uncollected<'py>(cls: &Bound<'py, PyType>) -> PyResult<Bound<'py, PyAny>> {
    let py = cls.py();
    let slots = cls.getattr("__slots__")?;
    let size: usize = cls.getattr("__basicsize__")?.extract()?;
    // SAFETY: the class is alive.
    let count = unsafe { slots_of(cls.as_type_ptr()) }.count();
    let expected = size_of::<ffi::PyObject>() + count * size_of::<*mut ffi::PyObject>();
    if cls.mro().len() != 2 || slots.len()? != count || size != expected {
        return Err(PyTypeError::new_err(format!("{cls} has more than slots")));
    }
    // The copy points to its name, and to the names of the original's slots, as long as the program runs.
    let name = CString::new(cls.fully_qualified_name()?.to_str()?)?.into_raw();
    std::mem::forget(cls.clone());
    // SAFETY: the members fit the size, `free` fits the members, and zero ends the list.
    let copy = unsafe {
        let members = ffi::PyType_GetSlot(cls.as_type_ptr(), ffi::Py_tp_members);
        let mut parts = [
            (ffi::Py_tp_members, members),
            (ffi::Py_tp_dealloc, free as *mut c_void),
            (0, null_mut()),
        ]
        .map(|(slot, pfunc)| ffi::PyType_Slot { slot, pfunc });
        let mut spec = ffi::PyType_Spec {
            name,
            basicsize: size as _,
            itemsize: 0,
            flags: ffi::Py_TPFLAGS_DEFAULT as _,
            slots: parts.as_mut_ptr(),
        };
        Bound::from_owned_ptr_or_err(py, ffi::PyType_FromSpec(&mut spec))?
    };
    for item in cls.getattr("__dict__")?.call_method0("items")?.try_iter()? {
        let (name, value): (String, Bound<'_, PyAny>) = item?.extract()?;
        if !slots.contains(&name)? {
            copy.setattr(name, value)?;
        }
    }
    Ok(copy)
}

/// Frees an instance of a class that `uncollected` made.
unsafe extern "C" fn free(object: *mut ffi::PyObject) {
    let class = ffi::Py_TYPE(object);
    for slot in slots_of(class) {
        ffi::Py_XDECREF(*object.byte_offset(slot.offset).cast());
    }
    ffi::PyObject_Free(object.cast());
    ffi::Py_DECREF(class.cast());
}

/// The `__slots__` of a class, without those of its bases.
///
/// # Safety
/// The class lives as long as the result.
pub unsafe fn slots_of<'a>(
    class: *mut ffi::PyTypeObject,
) -> impl Iterator<Item = &'a ffi::PyMemberDef> {
    // The members of a class are NULL, or an array whose last entry has no name.
    let first: *const ffi::PyMemberDef = ffi::PyType_GetSlot(class, ffi::Py_tp_members).cast();
    (0..)
        .map_while(move |index| first.wrapping_add(index).as_ref())
        .take_while(|member| !member.name.is_null())
        .filter(|member| member.type_code == ffi::Py_T_OBJECT_EX)
}

//! One owned reference.

use std::ptr::NonNull;

use pyo3::ffi;
use pyo3::prelude::*;

use crate::etf::{Fail, Fault};

/// An owned, non-null reference. A `Result` of it needs half the checks of one with a `Py`. It must be dropped while
/// attached. Builders and encoders see to that: they live no longer than one call from Python.
#[repr(transparent)]
pub struct Obj(NonNull<ffi::PyObject>);

impl Obj {
    /// Takes over a new reference. NULL means that a Python exception is pending.
    ///
    /// # Safety
    /// `new` is NULL or a reference that the caller owns.
    #[inline]
    pub unsafe fn new(new: *mut ffi::PyObject) -> Result<Obj, Fail> {
        match NonNull::new(new) {
            Some(object) => Ok(Obj(object)),
            None => Err(Fault::host()),
        }
    }

    /// One more reference to an object that somebody else holds.
    ///
    /// # Safety
    /// `borrowed` points to a live object.
    #[inline]
    pub unsafe fn share(borrowed: *mut ffi::PyObject) -> Obj {
        ffi::Py_INCREF(borrowed);
        Obj(NonNull::new_unchecked(borrowed))
    }

    #[inline]
    pub fn ptr(&self) -> *mut ffi::PyObject {
        self.0.as_ptr()
    }

    /// Hands the reference over to a function that steals it.
    #[inline]
    pub fn give(self) -> *mut ffi::PyObject {
        let object = self.0.as_ptr();
        std::mem::forget(self);
        object
    }

    #[inline]
    pub fn kind(&self) -> *mut ffi::PyTypeObject {
        // SAFETY: the object is alive.
        unsafe { ffi::Py_TYPE(self.ptr()) }
    }

    /// Whether the cycle collector can ignore this object forever. It is immutable and holds nothing that could be in a
    /// cycle. An empty dict is not tracked either, but it can be filled.
    #[inline]
    pub fn is_plain(&self) -> bool {
        // SAFETY: the object is alive, and the type objects are static.
        unsafe {
            ffi::PyObject_GC_IsTracked(self.ptr()) == 0 && self.kind() != &raw mut ffi::PyDict_Type
        }
    }

    /// Takes a new object that holds only plain ones off the collector's lists. The collector would find that out
    /// itself, but only by walking over the object. With a mailbox full of messages, that walk took a quarter of a
    /// receiver's time.
    #[inline]
    pub fn untrack(&self) {
        // SAFETY: a live object of a type with garbage collection. It may be untracked already.
        unsafe { ffi::PyObject_GC_UnTrack(self.ptr().cast()) }
    }

    /// One more reference, for a table.
    pub fn keep(&self, py: Python<'_>) -> Py<PyAny> {
        // SAFETY: the object is alive.
        unsafe { Bound::from_borrowed_ptr(py, self.ptr()).unbind() }
    }

    #[inline]
    pub fn bind<'a, 'py>(&'a self, py: Python<'py>) -> Borrowed<'a, 'py, PyAny> {
        // SAFETY: our reference outlives the result.
        unsafe { Borrowed::from_ptr(py, self.ptr()) }
    }

    pub fn into_bound(self, py: Python<'_>) -> Bound<'_, PyAny> {
        // SAFETY: the reference is owned and given up here.
        unsafe { Bound::from_owned_ptr(py, self.give()) }
    }
}

impl Drop for Obj {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: we own one reference.
        unsafe { ffi::Py_DECREF(self.ptr()) }
    }
}

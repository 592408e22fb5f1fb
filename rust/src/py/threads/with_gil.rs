//! The GIL keeps other threads away, so nothing is copied or locked.

use super::Object;
use pyo3::ffi;
use pyo3::prelude::*;
use std::cell::UnsafeCell;
use std::marker::PhantomData;
use std::ptr::null_mut;

/// Whether threads take turns in the interpreter.
#[pyfunction]
#[inline]
pub fn has_gil(_py: Python<'_>) -> bool {
    true
}

/// Whether the caller has the only reference to an object.
#[inline]
pub fn is_unique(object: &Bound<'_, PyAny>) -> bool {
    // SAFETY: the object is alive.
    unsafe { ffi::Py_REFCNT(object.as_ptr()) == 1 }
}

/// A value that the attached threads share.
pub struct Attached<T>(UnsafeCell<T>);

// SAFETY: only `with` reaches the value, in a thread that holds the GIL and shows its token.
unsafe impl<T: Send> Sync for Attached<T> {}

impl<T> Attached<T> {
    pub fn new(value: T) -> Self {
        Attached(UnsafeCell::new(value))
    }

    /// `f` must neither detach nor run Python code, which could let another thread in or call this again. It may take a
    /// new reference, but neither drop one nor make an object.
    #[inline]
    pub fn with<R>(&self, _py: Python<'_>, f: impl FnOnce(&mut T) -> R) -> R {
        // SAFETY: we hold the GIL. By the rule above, `f` ends before anybody else can get here.
        f(unsafe { &mut *self.0.get() })
    }
}

/// The items of a list. Each is borrowed until Python code runs.
pub struct ListItems<'py>(Object, PhantomData<Python<'py>>);

impl<'py> ListItems<'py> {
    /// # Safety
    /// `list` is a list that outlives the result.
    #[inline]
    pub unsafe fn of(_py: Python<'py>, list: Object) -> Self {
        Self(list, PhantomData)
    }

    #[inline]
    pub fn len(&self) -> isize {
        // SAFETY: see `of`.
        unsafe { ffi::PyList_Size(self.0) }
    }

    /// Returns NULL, with an exception, if Python code has shortened the list.
    #[inline]
    pub fn get(&self, index: isize) -> Object {
        // SAFETY: see `of`.
        unsafe { ffi::PyList_GetItem(self.0, index) }
    }
}

/// The keys and values of a dict. Each is borrowed until Python code runs.
pub struct DictPairs<'py>(Object, PhantomData<Python<'py>>);

impl<'py> DictPairs<'py> {
    /// # Safety
    /// `dict` is a dict that outlives the result.
    #[inline]
    pub unsafe fn of(_py: Python<'py>, dict: Object) -> Self {
        Self(dict, PhantomData)
    }

    #[inline]
    pub fn len(&self) -> isize {
        // SAFETY: see `of`.
        unsafe { ffi::PyDict_Size(self.0) }
    }

    /// May yield more or fewer pairs than `len` has said, if Python code changes the dict.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Object, Object)> {
        let dict = self.0;
        let mut position = 0;
        let mut key = null_mut();
        let mut value = null_mut();
        std::iter::from_fn(move || {
            // SAFETY: see `of`.
            let is_found = unsafe { ffi::PyDict_Next(dict, &mut position, &mut key, &mut value) };
            (is_found != 0).then_some((key, value))
        })
    }
}

/// One of the `__slots__` of one object.
pub struct SlotPlace<'a, 'py> {
    owner: &'a Bound<'py, PyAny>,
    place: *mut Object,
}

impl<'a, 'py> SlotPlace<'a, 'py> {
    /// # Safety
    /// The class of `owner` has a slot at `offset`.
    #[inline]
    pub unsafe fn new(owner: &'a Bound<'py, PyAny>, offset: isize) -> Self {
        let place = owner.as_ptr().wrapping_byte_offset(offset).cast();
        Self { owner, place }
    }

    #[inline]
    pub fn py(&self) -> Python<'py> {
        self.owner.py()
    }

    /// The address of the value, or of None for an empty slot. It serves only for comparisons.
    #[inline]
    pub fn address(&self) -> Object {
        // SAFETY: the place is within the owner, which is alive.
        unsafe {
            match *self.place {
                empty if empty.is_null() => ffi::Py_None(),
                value => value,
            }
        }
    }

    /// The value, or None for an empty slot.
    #[inline]
    pub fn get(&self) -> Bound<'py, PyAny> {
        // SAFETY: the slot holds the value.
        unsafe { Bound::from_borrowed_ptr(self.py(), self.address()) }
    }

    /// Lends the value to a function that runs no Python code.
    #[inline]
    pub fn lend<R>(&self, read: impl FnOnce(Object) -> R) -> R {
        read(self.address())
    }

    #[inline]
    pub fn set<T>(&self, value: Bound<'py, T>) {
        // SAFETY: the slot owns one reference, or none. A finalizer of the old value finds the new one.
        unsafe { ffi::Py_XDECREF(self.place.replace(value.into_ptr())) }
    }
}

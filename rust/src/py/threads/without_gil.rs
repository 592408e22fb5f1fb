//! Other threads run at the same time, so containers are copied and tables are locked.

use super::Object;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::critical_section::with_critical_section;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Mutex, PoisonError};

/// Whether threads take turns in the interpreter. Any import can turn the GIL on.
#[pyfunction]
pub fn has_gil(py: Python<'_>) -> bool {
    // SAFETY: the name is a C string. The result is NULL, or borrowed from `sys`, which keeps its functions.
    let ask = unsafe {
        let ask = ffi::PySys_GetObject(c"_is_gil_enabled".as_ptr());
        Bound::from_borrowed_ptr_or_opt(py, ask)
    };
    let answer = ask.and_then(|ask| ask.call0().ok());
    answer.is_none_or(|answer| answer.is_truthy().unwrap_or(true))
}

/// Whether the caller has the only reference to an object. A count of 1 is no proof, because it is read in two parts.
#[inline]
pub fn is_unique(object: &Bound<'_, PyAny>) -> bool {
    // SAFETY: the object is alive.
    unsafe { ffi::PyUnstable_Object_IsUniquelyReferenced(object.as_ptr()) != 0 }
}

/// A value that the attached threads share.
pub struct Attached<T>(Mutex<T>);

impl<T> Attached<T> {
    pub fn new(value: T) -> Self {
        Attached(Mutex::new(value))
    }

    /// `f` must neither detach nor run Python code. A collection could then stop this thread, and wait for ever for
    /// another one that wants the mutex. `f` may take a new reference, but neither drop one nor make an object.
    #[inline]
    pub fn with<R>(&self, _py: Python<'_>, f: impl FnOnce(&mut T) -> R) -> R {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The items that a list had at one moment.
pub struct ListItems<'py>(Vec<Bound<'py, PyAny>>);

impl<'py> ListItems<'py> {
    /// # Safety
    /// `list` is a live list.
    #[inline(never)]
    pub unsafe fn of(py: Python<'py>, list: Object) -> Self {
        let item = |index| Bound::from_borrowed_ptr(py, ffi::PyList_GET_ITEM(list, index));
        let take = || (0..ffi::PyList_GET_SIZE(list)).map(item).collect();
        Self(with_critical_section(&Borrowed::from_ptr(py, list), take))
    }

    #[inline]
    pub fn len(&self) -> isize {
        self.0.len() as isize
    }

    #[inline]
    pub fn get(&self, index: isize) -> Object {
        self.0[index as usize].as_ptr()
    }
}

/// The keys and values that a dict had at one moment.
pub struct DictPairs<'py>(Vec<[Bound<'py, PyAny>; 2]>);

impl<'py> DictPairs<'py> {
    /// # Safety
    /// `dict` is a live dict.
    #[inline(never)]
    pub unsafe fn of(py: Python<'py>, dict: Object) -> Self {
        let take = || {
            let mut pairs = Vec::with_capacity(ffi::PyDict_Size(dict) as usize);
            let mut position = 0;
            let mut key = null_mut();
            let mut value = null_mut();
            while ffi::PyDict_Next(dict, &mut position, &mut key, &mut value) != 0 {
                pairs.push([key, value].map(|part| Bound::from_borrowed_ptr(py, part)));
            }
            pairs
        };
        Self(with_critical_section(&Borrowed::from_ptr(py, dict), take))
    }

    #[inline]
    pub fn len(&self) -> isize {
        self.0.len() as isize
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Object, Object)> + use<'_, 'py> {
        let addresses = |[key, value]: &[Bound<'py, PyAny>; 2]| (key.as_ptr(), value.as_ptr());
        self.0.iter().map(addresses)
    }
}

/// One of the `__slots__` of one object. Python's functions for members synchronize it with the interpreter.
pub struct SlotPlace<'a, 'py> {
    owner: &'a Bound<'py, PyAny>,
    offset: isize,
}

impl<'a, 'py> SlotPlace<'a, 'py> {
    /// # Safety
    /// The class of `owner` has a slot at `offset`.
    #[inline]
    pub unsafe fn new(owner: &'a Bound<'py, PyAny>, offset: isize) -> Self {
        Self { owner, offset }
    }

    #[inline]
    pub fn py(&self) -> Python<'py> {
        self.owner.py()
    }

    /// The address of the value, or of None for an empty slot. It serves only for comparisons.
    #[inline]
    pub fn address(&self) -> Object {
        let place = self.owner.as_ptr().wrapping_byte_offset(self.offset);
        // SAFETY: the place is within the owner, which is alive.
        unsafe {
            match AtomicPtr::<ffi::PyObject>::from_ptr(place.cast()).load(Ordering::Relaxed) {
                empty if empty.is_null() => ffi::Py_None(),
                value => value,
            }
        }
    }

    /// The value, or None for an empty slot.
    #[inline]
    pub fn get(&self) -> Bound<'py, PyAny> {
        let py = self.py();
        let none = py.None().into_bound(py);
        if self.address() == none.as_ptr() {
            return none;
        }
        // SAFETY: the member is within the owner. The result is a new reference, or NULL if the slot is empty by now.
        let value = unsafe {
            let value = ffi::PyMember_GetOne(self.owner.as_ptr().cast(), &mut self.member());
            Bound::from_owned_ptr_or_err(py, value)
        };
        value.unwrap_or(none)
    }

    /// Lends the value to a function that runs no Python code.
    #[inline]
    pub fn lend<R>(&self, read: impl FnOnce(Object) -> R) -> R {
        read(self.get().as_ptr())
    }

    #[inline]
    pub fn set<T>(&self, value: Bound<'py, T>) {
        let owner = self.owner.as_ptr().cast();
        // SAFETY: the member is within the owner. The call can't fail, because the member is writable and gets a value.
        unsafe { ffi::PyMember_SetOne(owner, &mut self.member(), value.as_ptr()) };
    }

    #[inline]
    fn member(&self) -> ffi::PyMemberDef {
        ffi::PyMemberDef {
            name: c"slot".as_ptr(),
            type_code: ffi::Py_T_OBJECT_EX,
            offset: self.offset,
            ..Default::default()
        }
    }
}

//! `bytes` objects that the deframer fills, so that the decoder needn't copy a long binary.

use crate::etf::Apart;
use crate::frame::Target;
use bytes::Bytes;
use pyo3::ffi;
use pyo3::prelude::*;
use std::cell::Cell;
use std::sync::Arc;

thread_local! {
    static HAS_GIL: Cell<bool> = const { Cell::new(false) };
}

/// Lets `new_bytes` make objects during `work`. The deframer runs under a lock, so it must never wait for the GIL.
///
/// SAFETY: `work` must not release the GIL.
#[inline]
pub unsafe fn with_gil<T>(_py: Python<'_>, work: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            HAS_GIL.set(false);
        }
    }
    HAS_GIL.set(true);
    let _reset = Reset;
    work()
}

/// A `NewTarget`. Making a `bytes` object runs no Python code, and touches none of its pages but the first and last.
pub fn new_bytes(size: usize) -> Option<Box<dyn Target>> {
    if !HAS_GIL.get() {
        return None;
    }
    // SAFETY: `with_gil` has a proof of the GIL. The result is a new reference or NULL.
    unsafe {
        let object = ffi::PyBytes_FromStringAndSize(std::ptr::null(), size.try_into().ok()?);
        if object.is_null() {
            ffi::PyErr_Clear();
            return None;
        }
        Some(Box::new(Received {
            start: ffi::PyBytes_AsString(object).cast(),
            filled: 0,
            size,
            object: Arc::new(Bound::from_owned_ptr(Python::assume_attached(), object).unbind()),
        }))
    }
}

/// The `bytes` object that has the content, if the content was received into one.
pub fn object_of(apart: &Apart) -> Option<&Py<PyAny>> {
    apart.owner.as_ref()?.downcast_ref()
}

struct Received {
    start: *mut u8,
    filled: usize,
    size: usize,
    object: Arc<Py<PyAny>>,
}

// SAFETY: the memory belongs to the object, which Python doesn't know before `finish`. See also `kept.rs`.
unsafe impl Send for Received {}

impl Target for Received {
    fn fill<'a>(&mut self, data: &'a [u8]) -> &'a [u8] {
        let (taken, rest) = data.split_at(data.len().min(self.size - self.filled));
        // SAFETY: the object has room for `size` bytes.
        unsafe {
            let end = self.start.add(self.filled);
            end.copy_from_nonoverlapping(taken.as_ptr(), taken.len());
        }
        self.filled += taken.len();
        rest
    }

    fn finish(self: Box<Self>, at: usize) -> Apart {
        assert_eq!(self.filled, self.size, "Python would see unwritten memory");
        Apart {
            at,
            owner: Some(self.object.clone()),
            content: Bytes::from_owner(*self),
        }
    }
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the object is held, and these bytes are written.
        unsafe { std::slice::from_raw_parts(self.start, self.filled) }
    }
}

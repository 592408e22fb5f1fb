//! Keeps large tables out of the walks of Python's cycle collector.

use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

/// Hides a dict or a tuple from the cycle collector, and ignores other objects. Python may show a dict again when it
/// changes. A cycle through the container would never be freed.
#[pyfunction]
#[pyo3(signature = (container, /))]
pub fn untrack(container: &Bound<'_, PyAny>) {
    if container.is_exact_instance_of::<PyDict>() || container.is_exact_instance_of::<PyTuple>() {
        // SAFETY: both types have garbage collection, and free an object whether it is tracked or not.
        unsafe { ffi::PyObject_GC_UnTrack(container.as_ptr().cast()) }
    }
}

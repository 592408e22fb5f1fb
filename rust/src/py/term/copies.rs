//! The last step in copying many objects (`term/objects.py`).

use pyo3::exceptions::PyTypeError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyType};

/// A new object for each dict, which becomes its `__dict__`. No code of the class runs.
#[pyfunction]
pub fn objects_with_dicts<'py>(
    kind: &Bound<'py, PyType>,
    dicts: Vec<Bound<'py, PyDict>>,
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    let py = kind.py();
    // SAFETY: both classes are alive.
    let has_plain_new = unsafe {
        let new_of = |class| ffi::PyType_GetSlot(class, ffi::Py_tp_new);
        new_of(kind.as_type_ptr()) == new_of(&raw mut ffi::PyBaseObject_Type)
    };
    if !has_plain_new {
        return Err(PyTypeError::new_err("the class has a __new__ of its own"));
    }
    let make = |dict: Bound<'py, PyDict>| {
        // SAFETY: `object.__new__` needs no more than this allocation, which returns a new reference or NULL.
        unsafe {
            let object = ffi::PyType_GenericAlloc(kind.as_type_ptr(), 0);
            let object = Bound::from_owned_ptr_or_err(py, object)?;
            match ffi::PyObject_GenericSetDict(object.as_ptr(), dict.as_ptr(), std::ptr::null_mut())
            {
                0 => Ok(object),
                _ => Err(PyErr::fetch(py)),
            }
        }
    };
    dicts.into_iter().map(make).collect()
}

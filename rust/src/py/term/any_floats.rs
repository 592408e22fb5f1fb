//! Infinity and NaN. Erlang has neither, so they travel only in replies between Python nodes.

use super::{Codec, Role, Room, Source};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::{intern, PyTraverseError, PyVisit};

/// Marks the part of a message that may have infinity and NaN. Only `value` is sent.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct AnyFloats {
    pub value: Py<PyAny>,
}

#[pymethods]
impl AnyFloats {
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.value)
    }

    #[new]
    fn new(value: Py<PyAny>) -> Self {
        Self { value }
    }
}

impl Codec {
    /// Reads a payload again that `decode_term` has refused with `refusal`. That error stands, unless the payload is the
    /// reply of a Python node. So no peer can put NaN into an argument, and ordinary messages pay nothing.
    #[cold]
    #[inline(never)]
    pub fn decode_as_reply<'py>(
        &self,
        control: &Bound<'py, PyAny>,
        source: Source<'_>,
        offset: usize,
        room: &mut Room,
        refusal: PyErr,
    ) -> PyResult<(Bound<'py, PyAny>, usize)> {
        let py = control.py();
        if !self.compact || !refusal.is_instance_of::<PyValueError>(py) {
            return Err(refusal);
        }
        let (message, end) = self.decode_term(py, source, offset, Role::Reply, room)?;
        let is_reply = py
            .import(intern!(py, "barrel_p2p.distribution.unsent"))?
            .call_method1(intern!(py, "is_reply"), (control, &message))?;
        match is_reply.is_truthy()? {
            true => Ok((message, end)),
            false => Err(refusal),
        }
    }
}

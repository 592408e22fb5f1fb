//! Hashable keys for terms. `term/keys.py` explains their form.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyString, PyTuple};

use super::Codec;
use crate::etf::{tag, write};
use crate::py::collector::untrack;
use crate::py::thread_exit;

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct TermKeys {
    /// It gives one form to the structs that are one value in Python.
    codec: Py<Codec>,
    /// For a term that holds a map with two forms of one value as keys.
    verbatim: Py<Codec>,
}

#[pymethods]
impl TermKeys {
    #[new]
    fn new(codec: Py<Codec>, verbatim: Py<Codec>) -> Self {
        TermKeys { codec, verbatim }
    }

    /// The bytes of a term. They are equal for two values exactly if Erlang sees the same term.
    #[pyo3(signature = (term, /))]
    fn canonical<'py>(&self, term: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(term.py(), &self.bytes_of(term)?))
    }

    /// An atom and a binary are their own keys. The key of another term is a tuple with its canonical bytes.
    #[pyo3(signature = (term, /))]
    fn key<'py>(&self, term: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let py = term.py();
        let atom = self.codec.get().classes.atom.bind(py);
        if term.is_exact_instance_of::<PyBytes>() || term.is_exact_instance(atom) {
            return Ok(term.clone());
        }
        if let Ok(text) = term.cast_exact::<PyString>() {
            return Ok(text.encode_utf8()?.into_any());
        }
        match self.bytes_of(term)?.as_slice() {
            [tag::BINARY, _, _, _, _, data @ ..] => Ok(PyBytes::new(py, data).into_any()),
            [tag::SMALL_ATOM_UTF8, _, text @ ..] | [tag::ATOM_UTF8, _, _, text @ ..] => {
                atom.call1((String::from_utf8_lossy(text),))
            }
            data => {
                let key = PyTuple::new(py, [PyBytes::new(py, data)])?.into_any();
                untrack(&key); // else the garbage collector would walk over each table that gets such a key
                Ok(key)
            }
        }
    }
}

impl TermKeys {
    fn bytes_of(&self, term: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        let py = term.py();
        if let Ok(Ok(number)) = term.cast_exact::<PyInt>().map(|n| n.extract()) {
            let mut out = Vec::with_capacity(16);
            write::integer(&mut out, number);
            return Ok(out);
        }
        thread_exit::guard();
        let codec = self.codec.get();
        match codec.canonical_bytes(py, term, false) {
            Err(error) if codec.classes.is_encode_error(&error, py) => {
                self.verbatim.get().canonical_bytes(py, term, false)
            }
            result => result,
        }
    }
}

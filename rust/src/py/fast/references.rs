//! New references. They are random, because anybody who knows the reference of a call could answer the call.

use super::records::Reference;
use super::slots::Any;
use super::Fast;
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::sync::Mutex;

/// Of the three words of a reference. Older nodes keep only 18 bits of the first word.
const RANDOM_BYTES: usize = 10;
/// References whose random bytes are fetched at once.
const STOCK: usize = 200;

/// Each call returns a reference like `model`, whose last 80 bits are random.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct ReferenceMaker {
    node: Py<PyAny>,
    head: Vec<u8>,
    stock: Mutex<Vec<[u8; RANDOM_BYTES]>>,
}

#[pymethods]
impl ReferenceMaker {
    #[new]
    fn new(model: Any<'_>) -> PyResult<Self> {
        let model = Reference::of(model)?;
        let mut head: Vec<u8> = model._etf().get().extract()?;
        head.truncate(head.len().saturating_sub(RANDOM_BYTES));
        Ok(Self {
            node: model.node().get().unbind(),
            head,
            stock: Mutex::default(),
        })
    }

    fn __call__<'py>(&self, py: Python<'py>) -> PyResult<Any<'py>> {
        Ok(self.make(py)?.clone())
    }
}

impl ReferenceMaker {
    pub fn make<'py>(&self, py: Python<'py>) -> Fast<Reference<'py>> {
        let encoding = PyBytes::new_with(py, self.head.len() + RANDOM_BYTES, |bytes| {
            let (head, tail) = bytes.split_at_mut(self.head.len());
            head.copy_from_slice(&self.head);
            let failed = || PyOSError::new_err("the system gives no random bytes");
            tail.copy_from_slice(&self.random().ok_or_else(failed)?);
            Ok(())
        })?;
        let reference = Reference::blank(py)?;
        reference.node().set(self.node.bind(py).clone());
        reference._etf().set(encoding);
        Ok(reference)
    }

    fn random(&self) -> Option<[u8; RANDOM_BYTES]> {
        let mut stock = self.stock.lock().ok()?;
        if stock.is_empty() {
            let mut fresh = vec![[0; RANDOM_BYTES]; STOCK];
            SystemRandom::new().fill(fresh.as_flattened_mut()).ok()?;
            *stock = fresh;
        }
        stock.pop()
    }
}

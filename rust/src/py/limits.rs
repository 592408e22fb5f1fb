//! The largest messages that a connection sends. distribution/limits.py says where the numbers come from.

use super::errors::error;
use super::message::Payload;
use pyo3::prelude::*;
use pyo3::{PyTraverseError, PyVisit};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

/// Bytes of a frame before its terms, without its length and its atoms. A first fragment has the most.
const HEADER: usize = 19;

/// Marks a message of the library's own services. Only `message` is sent.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct ServiceMessage {
    #[pyo3(get)]
    pub message: Py<PyAny>,
}

#[pymethods]
impl ServiceMessage {
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.message)
    }

    #[new]
    fn new(message: Py<PyAny>) -> Self {
        Self { message }
    }
}

/// A limit in bytes, and its name in error messages.
pub type Limit = (usize, String);

/// The limits for messages of users and of services. Until they are set, only the codec limits a message.
#[derive(Default)]
pub struct SendLimits {
    /// The bytes of the lower limit. Smaller messages need no lock.
    user_bytes: AtomicUsize,
    both: Mutex<Option<(Limit, Limit)>>,
}

impl SendLimits {
    pub fn set(&self, user: Limit, service: Limit) {
        self.user_bytes.store(user.0, Ordering::Relaxed);
        *self.both() = Some((user, service));
    }

    /// Refuses a message whose terms and atoms take `size` bytes, if that exceeds its limit.
    #[inline]
    pub fn check(&self, py: Python<'_>, message: Payload<'_, '_>, size: usize) -> PyResult<()> {
        if size + HEADER <= self.user_bytes.load(Ordering::Relaxed) {
            return Ok(());
        }
        let Some((user, service)) = self.both().clone() else {
            return Ok(());
        };
        let is_service =
            matches!(message, Payload::Term(term) if term.is_exact_instance_of::<ServiceMessage>());
        let (most, name) = if is_service { service } else { user };
        if size + HEADER <= most {
            return Ok(());
        }
        let text = format!("a message of {} bytes exceeds {name}", size + HEADER);
        Err(error(py, "MessageTooLarge", text))
    }

    fn both(&self) -> MutexGuard<'_, Option<(Limit, Limit)>> {
        self.both.lock().unwrap_or_else(|e| e.into_inner())
    }
}

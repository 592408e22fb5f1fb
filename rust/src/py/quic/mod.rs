//! The QUIC carrier for net/quic.py and net/quic_connection.py.
//!
//! Calls come from the event loop's thread. A call that has to wait for the core's mutex releases the GIL. Python
//! objects are made and read only while the mutex is free, because that can run arbitrary code (finalizers).

pub mod connection;
pub mod endpoint;
pub mod stream;

use super::errors::error;
use super::term::Codec;
use crate::py::received::with_gil;
use crate::py::wake::wake;
use crate::quic::core::Core;
use crate::quic::watcher::Shared;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard};

/// The codec of the endpoint, and those of connections whose peers need another one.
pub struct Codecs {
    pub usual: Py<Codec>,
    pub special: Mutex<BTreeMap<u64, Py<Codec>>>,
}

impl Codecs {
    pub fn of(&self, py: Python<'_>, id: u64) -> Py<Codec> {
        self.special().get(&id).unwrap_or(&self.usual).clone_ref(py)
    }

    /// Locked only for a look-up, and never while Python code may run.
    pub fn special(&self) -> MutexGuard<'_, BTreeMap<u64, Py<Codec>>> {
        self.special.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// The core of an endpoint, and the callback that asks the event loop for a flush.
///
/// The callback leads back to the whole node. So a class with a handle must show it to the garbage collector.
pub struct Handle {
    pub shared: Arc<Shared>,
    pub wake: Py<PyAny>,
}

impl Handle {
    pub fn clone_ref(&self, py: Python<'_>) -> Self {
        Self {
            shared: self.shared.clone(),
            wake: self.wake.clone_ref(py),
        }
    }

    /// Runs `step` on the core. While the watcher has the core, this thread waits without the GIL.
    pub fn with_core<T: Send>(
        &self,
        py: Python<'_>,
        step: impl FnOnce(&mut Core) -> T + Send,
    ) -> PyResult<T> {
        let shared = &self.shared;
        let outcome = catch_unwind(AssertUnwindSafe(|| match shared.try_core() {
            // SAFETY: the core knows nothing of Python, so it can't release the GIL.
            Ok(Some(mut core)) => Ok(unsafe { with_gil(py, || step(&mut core)) }),
            Ok(None) => py.detach(|| shared.core().map(|mut core| step(&mut core))),
            Err(poisoned) => Err(poisoned),
        }));
        match outcome {
            Ok(Ok(value)) => Ok(value),
            _ => Err(error(
                py,
                "InternalError",
                "the QUIC core panicked; the transport can't go on",
            )),
        }
    }

    pub fn ask_for_flush(&self, py: Python<'_>) -> PyResult<()> {
        if self.shared.want_flush() {
            wake(py, &self.wake, false)?;
        }
        Ok(())
    }
}

pub fn ip(host: &str) -> PyResult<IpAddr> {
    host.parse()
        .map_err(|_| PyValueError::new_err(format!("{host:?} is not an IP address")))
}

pub fn pair(address: SocketAddr) -> (String, u16) {
    (address.ip().to_string(), address.port())
}

/// A descriptor of our own for the caller's UDP socket.
pub fn duplicate(fd: i32) -> PyResult<UdpSocket> {
    if fd < 0 {
        return Err(PyValueError::new_err("the socket is closed"));
    }
    // SAFETY: the descriptor is not -1, and is borrowed only during the call. If it isn't open, dup fails.
    let socket = unsafe { crate::platform::duplicate(fd) }?;
    Ok(socket.into())
}

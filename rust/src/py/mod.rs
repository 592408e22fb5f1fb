//! The border to Python: the module `barrel_p2p._native`.

mod collector;
mod entries;
mod errors;
mod fast;
mod jenkins;
mod kept;
mod limits;
mod message;
mod quic;
mod received;
mod sql;
mod steps;
mod tcp;
mod tcp_gate;
mod term;
mod thread_exit;
mod tls;
mod waiter;
mod wake;

use crate::quic::options::Options;
use pyo3::exceptions::PyImportError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

/// The codec's tables and the fast path rely on the GIL. A free-threaded Python turns it on for such a module.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    require_gil(py)?;
    term::add_to(module)?;
    module.add_function(wrap_pyfunction!(jenkins::jenkins_mix, module)?)?;
    module.add_function(wrap_pyfunction!(collector::untrack, module)?)?;
    module.add_function(wrap_pyfunction!(collector::uncollected, module)?)?;
    module.add_class::<term::EncodedMessage>()?;
    module.add_class::<limits::ServiceMessage>()?;
    module.add_class::<message::Backlog>()?;
    module.add_class::<message::NoMessage>()?;
    module.add("NO_MESSAGE", message::no_message(py)?)?;
    module.add("PGO", cfg!(pgo))?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    entries::add_to(module)?;
    fast::add_to(module)?;
    module.add_class::<sql::Sqlite>()?;
    module.add_class::<sql::SqlThread>()?;
    module.add("SqlError", py.get_type::<sql::SqlError>())?;
    module.add_class::<steps::StepRunner>()?;
    module.add_class::<waiter::Waiter>()?;
    module.add_function(wrap_pyfunction!(waiter::then_resume, module)?)?;
    module.add_class::<tcp_gate::TcpGate>()?;
    module.add_class::<tcp::DistStream>()?;
    module.add_class::<tls::TlsConfig>()?;
    module.add_class::<tls::TlsSession>()?;
    module.add_class::<quic::endpoint::QuicEndpoint>()?;
    module.add_class::<quic::connection::QuicConnection>()?;
    module.add_class::<quic::stream::QuicStream>()?;
    module.add("QUIC_OPTIONS", PyTuple::new(py, Options::NAMES)?)?;
    for (name, value) in quic::endpoint::EVENTS {
        module.add(*name, *value)?;
    }
    Ok(())
}

/// The user can forbid Python to turn the GIL on.
fn require_gil(py: Python<'_>) -> PyResult<()> {
    match py.import("sys")?.getattr_opt("_is_gil_enabled")? {
        Some(is_enabled) if !is_enabled.call0()?.is_truthy()? => Err(PyImportError::new_err(
            "barrel_p2p needs the GIL: start Python without PYTHON_GIL=0 and without -X gil=0",
        )),
        _ => Ok(()),
    }
}

/// Whether this is Python 3.`minor` or later. One build serves all versions.
#[inline]
fn is_at_least(_py: Python<'_>, minor: u8) -> bool {
    // SAFETY: the interpreter never writes this number.
    let version = unsafe { pyo3::ffi::Py_Version };
    (version >> 16) as u16 >= u16::from_be_bytes([3, minor])
}

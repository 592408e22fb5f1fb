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
mod threads;
mod tls;
mod waiter;
mod wake;

use crate::quic::options::Options;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

#[pymodule(gil_used = false)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    term::add_to(module)?;
    module.add_function(wrap_pyfunction!(jenkins::jenkins_mix, module)?)?;
    module.add_function(wrap_pyfunction!(collector::time_collection, module)?)?;
    module.add_function(wrap_pyfunction!(collector::untrack, module)?)?;
    module.add_function(wrap_pyfunction!(collector::uncollected, module)?)?;
    module.add_function(wrap_pyfunction!(threads::has_gil, module)?)?;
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

/// Whether this is Python 3.`minor` or later. One build serves all versions.
#[inline]
fn is_at_least(_py: Python<'_>, minor: u8) -> bool {
    // SAFETY: the interpreter never writes this number.
    let version = unsafe { pyo3::ffi::Py_Version };
    (version >> 16) as u16 >= u16::from_be_bytes([3, minor])
}

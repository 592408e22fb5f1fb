//! The exceptions of `barrel_p2p.errors`, raised from Rust.

use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use std::io;

/// The exception `name` of `barrel_p2p.errors` with its message.
pub fn error(py: Python<'_>, name: &str, message: impl Into<String>) -> PyErr {
    error_with(py, name, (message.into(),))
}

/// The exception `name` of `barrel_p2p.errors` with any arguments.
pub fn error_with<'py>(py: Python<'py>, name: &str, args: impl PyCallArgs<'py>) -> PyErr {
    let class = py
        .import("barrel_p2p.errors")
        .and_then(|module| module.getattr(name));
    match class.and_then(|class| class.call1(args)) {
        Ok(exception) => PyErr::from_value(exception),
        Err(failure) => failure,
    }
}

/// An OSError with its number. PyO3's own conversion leaves the number out.
pub fn os_error(failure: io::Error) -> PyErr {
    let text = failure.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let code = failure.raw_os_error();
    match crate::platform::CODES_ARE_ERRNO {
        true => PyOSError::new_err((code, text.to_owned())),
        // Python derives `errno` from the fourth argument, `winerror`.
        false => PyOSError::new_err((code, text.to_owned(), None::<String>, code)),
    }
}

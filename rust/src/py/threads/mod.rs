//! All that differs between a Python with the GIL and a free-threaded one.
//!
//! With the GIL, an object can change only while Python code runs or the thread is detached. So containers and slots
//! are read in place. Without it, another thread can change a container and free its parts at any moment. So all parts
//! are taken at once, under the container's lock, with references of our own.
//!
//! That lock is never held while a part is encoded. Python suspends it whenever the thread blocks, and a dict could
//! then yield one key twice.
//!
//! Both files have the same items. A short step on a whole object uses PyO3's `with_critical_section` instead, which
//! costs nothing with the GIL.

#[cfg_attr(Py_GIL_DISABLED, path = "without_gil.rs")]
#[cfg_attr(not(Py_GIL_DISABLED), path = "with_gil.rs")]
mod build;

pub use build::{has_gil, is_unique, Attached, DictPairs, ListItems, SlotPlace};

type Object = *mut pyo3::ffi::PyObject;

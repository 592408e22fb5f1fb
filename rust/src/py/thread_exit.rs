//! Keeps a daemon thread from aborting the program at its exit.
//!
//! Before Python 3.14, a thread that wants the GIL during finalization ends with `pthread_exit`. That can happen in any
//! Python code that we call. glibc then unwinds the stack, which aborts the process at the first frame of Rust. So such a
//! thread sleeps until the process ends instead, as it does from Python 3.14 on. Other systems don't unwind.
//!
//! PyO3 does the same, but only where it takes the GIL itself. A destructor can't do it elsewhere, because the functions
//! of Python's C API are declared not to unwind. So we register a cleanup handler with glibc, once for each thread.

/// Call this before Python code may run below the caller. It lasts for the life of the thread.
#[inline]
pub fn guard() {
    crate::platform::before_forced_unwind(sleep_if_finalizing);
}

extern "C" fn sleep_if_finalizing(_: *mut std::ffi::c_void) {
    // SAFETY: the function doesn't need the GIL.
    while unsafe { pyo3::ffi::Py_IsInitialized() } == 0 {
        std::thread::sleep(std::time::Duration::MAX);
    }
}

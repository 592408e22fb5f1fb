//! A cleanup handler for `pthread_exit`, in which glibc unwinds the stack.

use std::cell::OnceCell;
use std::ffi::{c_int, c_void};

type Routine = extern "C" fn(*mut c_void);
/// Room for `struct _pthread_cleanup_buffer` of pthread.h: three pointers and an int.
type Buffer = [usize; 4];

extern "C" {
    fn _pthread_cleanup_push(buffer: *mut Buffer, routine: Routine, argument: *mut c_void);
    fn _pthread_cleanup_pop(buffer: *mut Buffer, execute: c_int);
}

thread_local! {
    static HANDLER: OnceCell<Handler> = const { OnceCell::new() };
}

/// Runs `routine` if this thread calls `pthread_exit`, before any frame is unwound. A thread keeps its first routine.
#[inline]
pub fn before_forced_unwind(routine: Routine) {
    let _ = HANDLER.try_with(|handler| {
        handler.get_or_init(|| Handler::register(routine));
    });
}

/// glibc runs a handler when it has unwound past the address of its buffer. An address outside of the stack counts
/// as passed, so a handler on the heap runs before the first frame is unwound (`unwind_stop` in nptl/unwind.c).
struct Handler(*mut Buffer);

impl Handler {
    fn register(routine: Routine) -> Self {
        let buffer = Box::into_raw(Box::default());
        // SAFETY: the buffer lives until `drop` has removed it from the list of this thread.
        unsafe { _pthread_cleanup_push(buffer, routine, std::ptr::null_mut()) };
        Self(buffer)
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        // SAFETY: the thread is ending, so all later handlers are gone. `register` has made the box.
        unsafe {
            _pthread_cleanup_pop(self.0, 0);
            drop(Box::from_raw(self.0));
        }
    }
}

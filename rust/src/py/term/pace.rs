//! Lets the event loop have the interpreter while another thread builds or frees a large term.
//!
//! Python would take the interpreter from that thread after 5 ms, and never during a call of the extension.

use crate::py::threads::has_gil;
use pyo3::prelude::*;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The work between two pauses while the event loop is idle. A message of another peer waits this long.
const MIN_WORK: Duration = Duration::from_micros(150);
/// The work between two pauses while the event loop is busy. Python gives its own threads as much.
const MAX_WORK: Duration = Duration::from_millis(5);
/// Long enough for a thread that waits for the interpreter to wake up and take it.
const PAUSE: Duration = Duration::from_micros(50);
/// Items between two readings of the clock. The slowest ones take a microsecond each.
pub const ITEMS: usize = 64;

thread_local! {
    static NEXT_PAUSE: Cell<Instant> = Cell::new(Instant::now() + MIN_WORK);
}

/// Pauses if this thread has worked for long enough since its last pause. The event loop's thread must not call this.
///
/// The thread then works as long as it has waited for the interpreter, so that a busy event loop can't starve it.
#[pyfunction]
#[cold]
#[inline(never)]
pub fn give_way(py: Python<'_>) {
    if Instant::now() < NEXT_PAUSE.get() {
        return;
    }
    // Without the GIL only a collection waits for this thread, and it is enough to detach.
    let pause = if has_gil(py) { PAUSE } else { Duration::ZERO };
    let woken = py.detach(|| {
        std::thread::sleep(pause);
        Instant::now()
    });
    let resumed = Instant::now();
    NEXT_PAUSE.set(resumed + (resumed - woken).clamp(MIN_WORK, MAX_WORK));
}

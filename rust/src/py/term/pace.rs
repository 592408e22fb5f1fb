//! Lets the event loop have the interpreter while another thread builds or frees a large term.
//!
//! Python would take the interpreter from that thread after 5 ms, and never during a call of the extension.

use pyo3::prelude::*;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The work between two pauses. A message of another peer waits this long.
const WORK: Duration = Duration::from_micros(150);
/// Long enough for a thread that waits for the interpreter to wake up and take it.
const PAUSE: Duration = Duration::from_micros(50);
/// Items between two readings of the clock. The slowest ones take a microsecond each.
pub const ITEMS: usize = 64;

thread_local! {
    static PAUSED: Cell<Instant> = Cell::new(Instant::now());
}

/// Pauses if this thread has worked for long enough since its last pause. The event loop's thread must not call this.
#[pyfunction]
#[cold]
#[inline(never)]
pub fn give_way(py: Python<'_>) {
    if PAUSED.get().elapsed() >= WORK {
        py.detach(|| std::thread::sleep(PAUSE));
        PAUSED.set(Instant::now());
    }
}

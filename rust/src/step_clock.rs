//! Times what an event loop runs, to find code that blocks the loop.
//!
//! On a busy machine a thread also waits for a processor core. That is no fault of the code that it runs, so these waits
//! don't count. Linux keeps them for each thread. Elsewhere they are 0.
//!
//! Garbage collections don't count either. They walk over the objects of the whole program, in whichever step they fall.

use crate::platform::{coarse_now, run_queue_delay};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The limit of asyncio's debug mode.
const BLOCKED: Duration = Duration::from_millis(100);
/// Between two readings of the waits, each of which takes some 20 microseconds.
const PERIOD: Duration = Duration::from_millis(100);

/// The clock of one thread, because a thread runs one event loop.
#[derive(Clone, Copy)]
struct Clock {
    begin: Duration,
    /// When the waits of the thread were read last, and what they were.
    read: Duration,
    waited: Duration,
    /// `COLLECTED_NS` at the beginning.
    collected_ns: u64,
}

/// The time of all garbage collections so far. Each one stops all threads, so they share it.
static COLLECTED_NS: AtomicU64 = AtomicU64::new(0);
static COLLECTION_BEGAN_NS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static CLOCK: Cell<Option<Clock>> = const { Cell::new(None) };
}

/// Time from now on.
#[inline]
pub fn start() {
    restart(coarse_now());
}

/// Return the time since the start if that has blocked the loop.
#[inline]
pub fn check() -> Option<Duration> {
    blocked(coarse_now())
}

/// Do `check` and `start` at once.
pub fn lap() -> Option<Duration> {
    let now = coarse_now();
    let took = blocked(now);
    restart(now);
    took
}

pub fn collection_begins() {
    COLLECTION_BEGAN_NS.store(coarse_now().as_nanos() as u64, Relaxed);
}

pub fn collection_ends() {
    let began_ns = COLLECTION_BEGAN_NS.swap(0, Relaxed);
    if began_ns != 0 {
        let took_ns = (coarse_now().as_nanos() as u64).saturating_sub(began_ns);
        COLLECTED_NS.fetch_add(took_ns, Relaxed);
    }
}

#[inline]
fn restart(now: Duration) {
    let collected_ns = COLLECTED_NS.load(Relaxed);
    let clock = match CLOCK.get() {
        Some(clock) if now.saturating_sub(clock.read) < PERIOD => Clock {
            begin: now,
            collected_ns,
            ..clock
        },
        _ => Clock {
            begin: now,
            read: now,
            waited: run_queue_delay(),
            collected_ns,
        },
    };
    CLOCK.set(Some(clock));
}

#[inline]
fn blocked(now: Duration) -> Option<Duration> {
    let clock = CLOCK.get()?;
    let took = now.saturating_sub(clock.begin);
    if took < BLOCKED {
        return None;
    }
    let collected = Duration::from_nanos(COLLECTED_NS.load(Relaxed) - clock.collected_ns);
    let own = took.saturating_sub(collected);
    let waited = run_queue_delay().saturating_sub(clock.waited);
    (own.saturating_sub(waited) >= BLOCKED).then_some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_lap_blocks() {
        start();
        assert_eq!(check(), None);
        std::thread::sleep(2 * BLOCKED);
        assert!(lap().is_some_and(|took| took >= BLOCKED));
        assert_eq!(check(), None);
    }
}

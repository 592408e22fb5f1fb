//! Times what an event loop runs, to find code that blocks the loop.
//!
//! On a busy machine a thread also waits for a processor core. That is no fault of the code that it runs, so these waits
//! don't count. Linux keeps them for each thread. Elsewhere they are 0.

use crate::platform::{coarse_now, run_queue_delay};
use std::cell::Cell;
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
}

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

#[inline]
fn restart(now: Duration) {
    let clock = match CLOCK.get() {
        Some(clock) if now.saturating_sub(clock.read) < PERIOD => Clock {
            begin: now,
            ..clock
        },
        _ => Clock {
            begin: now,
            read: now,
            waited: run_queue_delay(),
        },
    };
    CLOCK.set(Some(clock));
}

#[inline]
fn blocked(now: Duration) -> Option<Duration> {
    let clock = CLOCK.get()?;
    let took = now.saturating_sub(clock.begin);
    (took >= BLOCKED
        && took.saturating_sub(run_queue_delay().saturating_sub(clock.waited)) >= BLOCKED)
        .then_some(took)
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

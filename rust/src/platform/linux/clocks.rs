//! The clocks of `step_clock`.

use crate::platform::is_linux;
use std::time::Duration;

/// The time of the kernel's last tick, which is at most 10 ms ago. The exact time costs more.
#[inline]
pub fn coarse_now() -> Duration {
    // SAFETY: zero is a valid time, and the function only writes to it.
    unsafe {
        let mut time = std::mem::zeroed();
        libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &mut time);
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
}

/// How long this thread has waited for a core so far.
#[cold]
pub fn run_queue_delay() -> Duration {
    if !is_linux() {
        return Duration::ZERO;
    }
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = text
        .split(' ')
        .nth(1)
        .and_then(|number| number.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

//! How many bytes may wait in the kernel before it can send them. Nothing can pass them.
//!
//! The kernel's own bound is megabytes, which a slow link needs seconds for. A small fixed bound would starve a fast
//! link whenever the event loop is busy. So the bound follows the rate of the connection.

use crate::platform::{self, RawFd};

/// The bound is what the connection sends in this time: two of the longest slices of the event loop (`net/inbox.py`).
const MICROSECONDS: u64 = 20_000;
const LEAST: u32 = 4 << 10;
const MOST: u32 = 1 << 30;

/// Gives the socket a bound for its present rate, and returns it.
pub fn adjust(fd: RawFd) -> usize {
    let bound = match platform::tcp_bytes_within(fd, MICROSECONDS) {
        Some(bytes) => bytes.clamp(LEAST.into(), MOST.into()) as u32,
        None => MOST,
    };
    platform::limit_unsent(fd, bound);
    bound as usize
}

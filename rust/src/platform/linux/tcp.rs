//! The rate of a TCP connection, and the bound for its unsent bytes.

use super::set_option;
use crate::platform::{is_linux, RawFd};

/// How many bytes the connection can send in that time, at its present rate.
pub fn tcp_bytes_within(fd: RawFd, microseconds: u64) -> Option<u64> {
    if !is_linux() {
        return None;
    }
    // SAFETY: all fields are integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = size_of_val(&info) as libc::socklen_t;
    let place = std::ptr::from_mut(&mut info).cast();
    // SAFETY: `info` has that size. After a failure, its fields stay 0.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, place, &mut size) };
    let window = u64::from(info.tcpi_snd_cwnd) * u64::from(info.tcpi_snd_mss);
    window
        .saturating_mul(microseconds)
        .checked_div(info.tcpi_rtt.into())
}

/// Bounds the bytes that wait in the kernel. After a failure, messages only wait longer.
pub fn limit_unsent(fd: RawFd, bytes: u32) {
    if is_linux() {
        set_option(fd, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, &bytes);
    }
}

/// After a send with this flag, the kernel begins a new buffer. It checks `limit_unsent` only then, and a buffer can
/// take 64 KiB.
pub fn end_of_buffer_flag() -> i32 {
    match is_linux() {
        true => libc::MSG_EOR,
        false => 0,
    }
}

//! The only module that knows the operating system. `support/platform` is its counterpart in Python.
//!
//! Each pair of modules offers the same names:
//!
//! - `unix` and `windows` have what a node can't do without: handles, wake-ups, polling and error numbers.
//! - `linux` has what makes a node faster, or tells it sooner of a dead peer. `portable` does without.

#[cfg(unix)]
mod unix;
#[cfg(unix)]
pub use unix::*;

#[cfg(windows)]
mod windows;
#[cfg(windows)]
pub use windows::*;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub use linux::*;

#[cfg(not(target_os = "linux"))]
mod portable;
#[cfg(not(target_os = "linux"))]
pub use portable::*;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use glibc::before_forced_unwind;

/// Only glibc unwinds the stack of a thread that exits.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn before_forced_unwind(_routine: extern "C" fn(*mut std::ffi::c_void)) {}

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

/// The number of a socket, as Python's `fileno` returns it. A handle of Windows has only 32 significant bits.
pub type RawFd = i32;

/// Only Linux doubles the size of a socket's buffer, for its own overhead, and reports the doubled number.
pub const BUFFER_FACTOR: usize = if cfg!(target_os = "linux") { 2 } else { 1 };

/// How long a `Notice` counts. Every node pings a peer on another machine each second, and looks soon after that.
pub const NOTICE_LIFE: Duration = Duration::from_secs(3);

/// False on other systems. Tests set `_BARREL_PORTABLE=1` to run the code for those systems on Linux.
#[inline]
pub fn is_linux() -> bool {
    static PORTABLE: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("_BARREL_PORTABLE").is_some_and(|value| value == "1"));
    cfg!(target_os = "linux") && !*PORTABLE
}

/// Waits until one of the sockets has something to read. False if `time` passed before that.
pub fn wait_readable(fds: impl IntoIterator<Item = RawFd>, time: Option<Duration>) -> bool {
    // Rounded up, or else the last part of a millisecond would be spent in a busy loop.
    let milliseconds = time.map_or(-1, |time| time.as_nanos().div_ceil(1_000_000) as i32);
    poll(fds.into_iter(), milliseconds)
}

/// An entry of a UDP socket's error queue.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub enum Report {
    Unreachable(Option<SocketAddr>),
    Other,
}

/// The ports in question after some reports of `ClosedPorts`.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub enum Closed {
    These(Vec<u16>),
    /// The kernel lost reports, so any port may be closed.
    Any,
}

impl Closed {
    pub fn may_include(&self, port: u16) -> bool {
        match self {
            Closed::These(ports) => ports.contains(&port),
            Closed::Any => true,
        }
    }
}

//! What only Linux has.

mod clocks;
mod closed_ports;
mod notices;
mod tcp;
mod udp;

pub use clocks::{coarse_now, run_queue_delay};
pub use closed_ports::ClosedPorts;
pub use notices::Notice;
pub use tcp::{end_of_buffer_flag, limit_unsent, tcp_bytes_within};
pub use udp::{next_report, route_mtu, send_many, tune_udp};

/// False if the kernel refuses.
fn set_option<T>(fd: super::RawFd, level: i32, option: i32, value: &T) -> bool {
    let size = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel reads `size` bytes of the value, and copies what a filter points to.
    unsafe { libc::setsockopt(fd, level, option, (&raw const *value).cast(), size) == 0 }
}

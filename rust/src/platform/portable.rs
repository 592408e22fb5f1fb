//! The names of `linux` on other systems. Each answer sends its caller down a path that works everywhere.

use super::{Closed, RawFd, Report};
use quinn_udp::UdpSocketState;
use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub fn coarse_now() -> Duration {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}

pub fn run_queue_delay() -> Duration {
    Duration::ZERO
}

pub fn tcp_bytes_within(_fd: RawFd, _microseconds: u64) -> Option<u64> {
    None
}

/// The kernel keeps its own bound.
pub fn limit_unsent(_fd: RawFd, _bytes: u32) {}

pub fn end_of_buffer_flag() -> i32 {
    0
}

pub fn tune_udp(_socket: &UdpSocket, _state: &UdpSocketState) {}

/// The caller sends the datagrams one by one.
pub fn send_many(_fd: RawFd, _datagrams: &mut [IoSlice<'_>], _to: Option<SocketAddr>) -> usize {
    0
}

pub fn route_mtu(_peer: SocketAddr) -> Option<u64> {
    None
}

/// There is no error queue.
pub fn next_report(_fd: RawFd) -> Option<Report> {
    None
}

/// Only Linux has names of sockets that need no file. Elsewhere each node waits for a report of its own.
pub enum Notice {}

impl Notice {
    pub fn post(_subject: u128) -> Option<Self> {
        None
    }

    pub fn is_posted(_subject: u128) -> bool {
        false
    }
}

/// Only Linux reports the closed sockets of other programs.
pub enum ClosedPorts {}

impl ClosedPorts {
    pub fn open() -> Option<Self> {
        None
    }

    pub fn fd(&self) -> RawFd {
        match *self {}
    }

    pub fn watch(&mut self, _peer: SocketAddr, _local: SocketAddr) -> bool {
        match *self {}
    }

    pub fn moved(&mut self, _from: u16, _to: u16) {
        match *self {}
    }

    pub fn forget(&mut self, _port: u16) {
        match *self {}
    }

    pub fn closed(&mut self) -> Closed {
        match *self {}
    }
}

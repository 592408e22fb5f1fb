//! Sockets on Linux and macOS.

use super::RawFd;
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd};

/// One end of a `socket_pair`.
pub type PairedSocket = std::os::unix::net::UnixStream;

/// With these flags, a call on a stream neither blocks nor raises a signal.
pub const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
pub const RECEIVE_FLAGS: i32 = libc::MSG_DONTWAIT;

/// How a call on a connected UDP socket fails after a packet has met a closed port.
pub const PORT_UNREACHABLE: ErrorKind = ErrorKind::ConnectionRefused;

/// Whether the codes of `io::Error` are those of C's `errno`.
pub const CODES_ARE_ERRNO: bool = true;

/// Two connected, blocking sockets. A thread wakes an event loop through them.
pub fn socket_pair() -> io::Result<(PairedSocket, PairedSocket)> {
    PairedSocket::pair()
}

/// A socket that shares its address with no other socket.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?; // whatever `net.ipv6.bindv6only` says
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

pub fn fd_of(socket: &impl AsRawFd) -> RawFd {
    socket.as_raw_fd()
}

/// Takes over a socket.
///
/// # Safety
///
/// `fd` is open, and nobody else closes it.
pub unsafe fn adopt(fd: RawFd) -> Socket {
    Socket::from_raw_fd(fd)
}

/// A second descriptor of a socket.
///
/// # Safety
///
/// `fd` isn't negative.
pub unsafe fn duplicate(fd: RawFd) -> io::Result<Socket> {
    BorrowedFd::borrow_raw(fd)
        .try_clone_to_owned()
        .map(Socket::from)
}

/// Whether the descriptor was closed behind our back. No report from the network gives these errors.
pub fn is_no_socket(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBADF | libc::ENOTSOCK))
}

pub fn is_out_of_buffers(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
}

pub(super) fn poll(fds: impl Iterator<Item = RawFd>, milliseconds: i32) -> bool {
    let entry = |fd| libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    };
    let mut entries: Vec<_> = fds.map(entry).collect();
    // SAFETY: the pointer and the count describe the vector.
    unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as _, milliseconds) > 0 }
}

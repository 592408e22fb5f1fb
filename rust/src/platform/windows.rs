//! Sockets on Windows. `unix.rs` says what each name is for.
//!
//! std and socket2 create and duplicate sockets with `WSA_FLAG_NO_HANDLE_INHERIT`, so no child keeps a port open.

use super::RawFd;
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::windows::io::{AsRawSocket, BorrowedSocket, FromRawSocket};
use windows_sys::Win32::Networking::WinSock::{
    setsockopt, WSAPoll, POLLRDNORM, SOCKET, SOL_SOCKET, SO_EXCLUSIVEADDRUSE, WSAEBADF, WSAENOBUFS,
    WSAENOTSOCK, WSAPOLLFD,
};

/// Python's `select` takes no pipes or events here.
pub type PairedSocket = TcpStream;

/// There is no SIGPIPE, and only the mode of a socket decides whether a call blocks.
pub const SEND_FLAGS: i32 = 0;
pub const RECEIVE_FLAGS: i32 = 0;

/// Each ICMP report fails one read with WSAECONNRESET, even on a listening socket. The socket stays usable.
pub const PORT_UNREACHABLE: ErrorKind = ErrorKind::ConnectionReset;

pub const CODES_ARE_ERRNO: bool = false;

/// A connection over loopback. Unlike on Unix, a byte may still be on its way when its write has returned.
pub fn socket_pair() -> io::Result<(PairedSocket, PairedSocket)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let dialed = TcpStream::connect(listener.local_addr()?)?;
    dialed.set_nodelay(true)?;
    // Other programs may have connected first. Our connection is in the backlog behind theirs.
    loop {
        let (accepted, from) = listener.accept()?;
        if from == dialed.local_addr()? {
            accepted.set_nodelay(true)?;
            return Ok((accepted, dialed));
        }
    }
}

pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?; // the default of Linux and macOS
    }
    make_exclusive(&socket)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// By default, a second socket may bind 127.0.0.1 while the first has 0.0.0.0 with the same port (Microsoft, "Using
/// SO_REUSEADDR and SO_EXCLUSIVEADDRUSE"). It would take a node's packets, and a living peer's port would look free.
fn make_exclusive(socket: &Socket) -> io::Result<()> {
    let handle = socket.as_raw_socket() as SOCKET;
    let on: i32 = 1;
    let value = (&raw const on).cast();
    let size = size_of_val(&on) as i32;
    // SAFETY: the pointer and the size are those of a live local.
    match unsafe { setsockopt(handle, SOL_SOCKET, SO_EXCLUSIVEADDRUSE, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

pub fn fd_of(socket: &impl AsRawSocket) -> RawFd {
    socket.as_raw_socket() as RawFd
}

/// # Safety
///
/// `fd` is open, and nobody else closes it.
pub unsafe fn adopt(fd: RawFd) -> Socket {
    Socket::from_raw_socket(fd as _)
}

/// # Safety
///
/// `fd` isn't negative.
pub unsafe fn duplicate(fd: RawFd) -> io::Result<Socket> {
    BorrowedSocket::borrow_raw(fd as _)
        .try_clone_to_owned()
        .map(Socket::from)
}

pub fn is_no_socket(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(WSAEBADF | WSAENOTSOCK))
}

pub fn is_out_of_buffers(error: &io::Error) -> bool {
    error.raw_os_error() == Some(WSAENOBUFS)
}

/// A timeout ends at a tick of the system's timer, by default every 15.6 ms. Without a socket, the call doesn't wait.
pub(super) fn poll(fds: impl Iterator<Item = RawFd>, milliseconds: i32) -> bool {
    let entry = |fd| WSAPOLLFD {
        fd: fd as SOCKET,
        events: POLLRDNORM,
        revents: 0,
    };
    let mut entries: Vec<_> = fds.map(entry).collect();
    // SAFETY: the pointer and the count describe the vector.
    unsafe { WSAPoll(entries.as_mut_ptr(), entries.len() as u32, milliseconds) > 0 }
}

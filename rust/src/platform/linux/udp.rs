//! Batches of datagrams, the error queue, and the MTU of a route.

use super::set_option;
use crate::platform::{is_linux, RawFd, Report};
use quinn_udp::UdpSocketState;
use socket2::{Domain, SockAddr, Socket, Type};
use std::io::IoSlice;
use std::mem;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

/// Chooses what the kernel tells a socket besides its datagrams.
pub fn tune_udp(socket: &UdpSocket, state: &UdpSocketState) {
    if !is_linux() {
        return;
    }
    // Without this, a listening socket never hears of a dead peer.
    let _ = state.enable_transport_errors(socket.into());
    // quinn-udp asks for details that nobody reads here. The kernel would take time to collect them.
    set_option(
        socket.as_raw_fd(),
        libc::SOL_SOCKET,
        libc::SO_TIMESTAMPNS,
        &0,
    );
    set_option(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_RECVTOS, &0);
}

/// Sends with one system call, and returns how many of the first datagrams left. A connected socket needs no `to`.
pub fn send_many(fd: RawFd, datagrams: &mut [IoSlice<'_>], to: Option<SocketAddr>) -> usize {
    let address = to.map(SockAddr::from);
    let header = |vector: &mut IoSlice<'_>| {
        // SAFETY: this is a C struct of integers and pointers, for which all zeroes is a valid value.
        let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
        header.msg_hdr.msg_iov = std::ptr::from_mut(vector).cast();
        header.msg_hdr.msg_iovlen = 1;
        if let Some(address) = &address {
            header.msg_hdr.msg_name = address.as_ptr().cast_mut().cast();
            header.msg_hdr.msg_namelen = address.len();
        }
        header
    };
    let mut headers: Vec<_> = datagrams.iter_mut().map(header).collect();
    // SAFETY: the headers point to `datagrams` and `address`, which outlive the call. An `IoSlice` is an `iovec`.
    let sent = unsafe { libc::sendmmsg(fd, headers.as_mut_ptr(), headers.len() as _, 0) };
    usize::try_from(sent).unwrap_or(0)
}

/// Linux tells the MTU of a route only to a connected socket (`IP_MTU`, ip(7)). Connecting sends nothing.
pub fn route_mtu(mut peer: SocketAddr) -> Option<u64> {
    if !is_linux() {
        return None;
    }
    peer.set_ip(peer.ip().to_canonical());
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM, None).ok()?;
    socket.connect(&peer.into()).ok()?;
    let (level, name) = match peer {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU),
    };
    let mut mtu: libc::c_int = 0;
    let mut size = std::mem::size_of_val(&mtu) as libc::socklen_t;
    let fd = socket.as_raw_fd();
    // SAFETY: the pointer and the size are those of a live local.
    let result = unsafe { libc::getsockopt(fd, level, name, (&raw mut mtu).cast(), &mut size) };
    (result == 0 && mtu > 0).then_some(mtu as u64)
}

/// Reads one entry of the error queue. quinn-udp's own reader drops the destination that failed. A listening socket
/// with many peers needs the destination.
pub fn next_report(fd: RawFd) -> Option<Report> {
    let mut data = [0u8; 64];
    // The items have the alignment of cmsghdr.
    let mut control = [0u64; 64];
    // SAFETY: this is a C struct of integers, for which all zeroes is a valid value.
    let mut name: libc::sockaddr_storage = unsafe { mem::zeroed() };
    // SAFETY: the same holds for a struct with pointers.
    let mut header: libc::msghdr = unsafe { mem::zeroed() };
    let mut vector = libc::iovec {
        iov_base: data.as_mut_ptr().cast(),
        iov_len: data.len(),
    };
    header.msg_name = (&raw mut name).cast();
    header.msg_namelen = mem::size_of_val(&name) as _;
    header.msg_iov = &mut vector;
    header.msg_iovlen = 1;
    header.msg_control = control.as_mut_ptr().cast();
    header.msg_controllen = mem::size_of_val(&control) as _;
    // SAFETY: every pointer in `header` points to a live local of the length given beside it.
    let read = unsafe { libc::recvmsg(fd, &mut header, libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT) };
    if read < 0 {
        return None;
    }
    // SAFETY: the kernel filled `header`, CMSG_* stay inside msg_controllen, and the reads may be unaligned.
    unsafe {
        let mut message = libc::CMSG_FIRSTHDR(&header);
        while !message.is_null() {
            let kind = ((*message).cmsg_level, (*message).cmsg_type);
            let v4 = kind == (libc::SOL_IP, libc::IP_RECVERR);
            let v6 = kind == (libc::SOL_IPV6, libc::IPV6_RECVERR);
            if v4 || v6 {
                let error: libc::sock_extended_err =
                    std::ptr::read_unaligned(libc::CMSG_DATA(message).cast());
                let icmp = matches!(
                    error.ee_origin,
                    libc::SO_EE_ORIGIN_ICMP | libc::SO_EE_ORIGIN_ICMP6
                );
                if icmp && error.ee_errno == libc::ECONNREFUSED as u32 {
                    // The address of the report's sender follows the error, within this message (SO_EE_OFFENDER).
                    let mut sender: libc::sockaddr_storage = mem::zeroed();
                    let start = libc::CMSG_LEN(mem::size_of_val(&error) as _) as usize;
                    let size = ((*message).cmsg_len as usize).saturating_sub(start);
                    std::ptr::copy_nonoverlapping(
                        message.cast::<u8>().add(start),
                        (&raw mut sender).cast::<u8>(),
                        size.min(mem::size_of_val(&sender)),
                    );
                    return Some(closed_port(socket_address(&name), socket_address(&sender)));
                }
            }
            message = libc::CMSG_NXTHDR(&header, message);
        }
    }
    Some(Report::Other)
}

/// Only the peer's own host knows that nobody listens. A firewall on the way sends the same report about a living peer.
fn closed_port(peer: Option<SocketAddr>, sender: Option<SocketAddr>) -> Report {
    match (peer, sender) {
        (Some(peer), Some(sender)) if peer.ip().to_canonical() != sender.ip().to_canonical() => {
            Report::Other
        }
        _ => Report::Unreachable(peer),
    }
}

fn socket_address(storage: &libc::sockaddr_storage) -> Option<SocketAddr> {
    match i32::from(storage.ss_family) {
        libc::AF_INET => {
            // SAFETY: the family says that the storage holds a sockaddr_in.
            let v4: &libc::sockaddr_in = unsafe { &*(&raw const *storage).cast() };
            let ip = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
            Some((ip, u16::from_be(v4.sin_port)).into())
        }
        libc::AF_INET6 => {
            // SAFETY: the family says that the storage holds a sockaddr_in6.
            let v6: &libc::sockaddr_in6 = unsafe { &*(&raw const *storage).cast() };
            let ip = Ipv6Addr::from(v6.sin6_addr.s6_addr);
            Some((ip, u16::from_be(v6.sin6_port)).into())
        }
        _ => None,
    }
}

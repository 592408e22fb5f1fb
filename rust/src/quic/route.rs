//! The size of the packets that this host can send to a peer. A later hop may be narrower: QUIC's probes find that out.

use crate::platform::is_linux;
use std::net::SocketAddr;

/// The headers of IPv6 and UDP. IPv4 takes less, but a connection may move from one to the other.
const HEADERS: u64 = 48;
/// The UDP payload that every path must carry (RFC 9000, section 14).
const MIN_PAYLOAD: u64 = 1200;
pub const ETHERNET_PAYLOAD: u16 = 1452;
/// The largest frames of common switches. A virtual interface may claim 64 KB, which no wire behind it carries.
const JUMBO_MTU: u64 = 9216;
const LINUX_LOOPBACK_MTU: u64 = 65_536;
const MACOS_LOOPBACK_MTU: u64 = 16_384;

/// The largest UDP payload for a peer on this host, up to `most`.
pub fn local_payload(peer: SocketAddr, most: u64) -> u16 {
    let usual = match is_linux() {
        true => LINUX_LOOPBACK_MTU,
        false => MACOS_LOOPBACK_MTU,
    };
    let payload = mtu(peer).unwrap_or(usual).saturating_sub(HEADERS);
    payload.min(most).clamp(MIN_PAYLOAD, 65_000) as u16
}

/// The largest UDP payload that is worth a probe, for a peer on another host.
pub fn remote_payload(peer: SocketAddr) -> u16 {
    match mtu(peer) {
        Some(mtu) => (mtu.clamp(MIN_PAYLOAD + HEADERS, JUMBO_MTU) - HEADERS) as u16,
        None => ETHERNET_PAYLOAD,
    }
}

/// Linux tells the MTU of a route only to a connected socket (`IP_MTU`, ip(7)). Connecting sends nothing.
#[cfg(target_os = "linux")]
fn mtu(mut peer: SocketAddr) -> Option<u64> {
    use socket2::{Domain, Socket, Type};
    use std::os::fd::AsRawFd;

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

#[cfg(not(target_os = "linux"))]
fn mtu(_peer: SocketAddr) -> Option<u64> {
    None
}

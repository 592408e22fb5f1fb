//! The size of the packets that this host can send to a peer. A later hop may be narrower: QUIC's probes find that out.

use crate::platform::{is_linux, route_mtu};
use std::net::SocketAddr;

/// The headers of IPv6 and UDP. IPv4 takes less, but a connection may move from one to the other.
const HEADERS: u64 = 48;
/// The UDP payload that every path must carry (RFC 9000, section 14).
const MIN_PAYLOAD: u64 = 1200;
pub const ETHERNET_PAYLOAD: u16 = 1452;
/// The largest frames of common switches. A virtual interface may claim 64 KB, which no wire behind it carries.
const JUMBO_MTU: u64 = 9216;
const LINUX_LOOPBACK_MTU: u64 = 65_536;
/// The narrowest loopback among the other systems.
const MACOS_LOOPBACK_MTU: u64 = 16_384;

/// The largest UDP payload for a peer on this host, up to `most`.
pub fn local_payload(peer: SocketAddr, most: u64) -> u16 {
    let usual = match is_linux() {
        true => LINUX_LOOPBACK_MTU,
        false => MACOS_LOOPBACK_MTU,
    };
    let payload = route_mtu(peer).unwrap_or(usual).saturating_sub(HEADERS);
    payload.min(most).clamp(MIN_PAYLOAD, 65_000) as u16
}

/// The largest UDP payload that is worth a probe, for a peer on another host.
pub fn remote_payload(peer: SocketAddr) -> u16 {
    match route_mtu(peer) {
        Some(mtu) => (mtu.clamp(MIN_PAYLOAD + HEADERS, JUMBO_MTU) - HEADERS) as u16,
        None => ETHERNET_PAYLOAD,
    }
}

//! Where a connection is, and whether the path of its last move works.

use super::Connection;
use crate::quic::route::ETHERNET_PAYLOAD;
use crate::quic::Event;
use quinn_proto::{ConnectionEvent, Transmit};
use std::net::{IpAddr, SocketAddr};

/// Bytes that a peer must have sent before we follow it to another address. We then send one packet there, of up to
/// 1500 bytes, before the peer has proven the address. Three times is what RFC 9000 allows (section 8). A peer that
/// moves answers that packet with 1200 bytes.
const FOLLOW_COST: usize = 500;
/// Bytes of a peer that count for this: enough for 16 addresses.
const MAX_CREDIT: usize = 16 * FOLLOW_COST;

impl Connection {
    /// Whether the datagram that quinn has just built may leave. An address that may be forged gets at most three times
    /// the bytes that came from it (RFC 9000, section 8.1). quinn always lets it have one whole datagram more.
    ///
    /// quinn also probes the MTU of such an address, and `FOLLOW_COST` doesn't pay for a jumbo frame. It retries the probe.
    pub fn may_send(&self, transmit: &Transmit) -> bool {
        let size = transmit.segment_size.unwrap_or(transmit.size);
        if size > usize::from(self.quic.current_mtu().max(ETHERNET_PAYLOAD)) {
            let responses = self.quic.stats().frame_rx.path_response;
            if self.path.responses_before_move == Some(responses) {
                return false;
            }
        }
        self.path.first_datagram.is_none_or(|first| {
            let stats = self.quic.stats();
            stats.udp_tx.bytes <= 3 * (first + stats.udp_rx.bytes)
        })
    }

    /// Passes a datagram of `size` bytes to quinn. After a valid packet from another address, quinn sends at least 1200
    /// bytes there. A member could write the address of a victim on small packets, so each address has a price. Packets
    /// of peers that can't pay are dropped, as if they were lost.
    pub fn take(&mut self, event: ConnectionEvent, from: SocketAddr, size: usize) {
        self.path.credit = (self.path.credit + size).min(MAX_CREDIT);
        let peer = self.quic.remote_address();
        if self.is_dialer || from == peer {
            self.quic.handle_event(event);
        } else if self.path.credit >= FOLLOW_COST {
            let challenges = self.quic.stats().frame_rx.path_challenge;
            self.quic.handle_event(event);
            let challenged = self.quic.stats().frame_rx.path_challenge != challenges;
            if challenged || self.quic.remote_address() != peer {
                self.path.credit -= FOLLOW_COST;
            }
        }
    }

    /// Notes that a datagram came, to the connection's current socket or to an old one. True if that proves the path of
    /// the last move.
    pub fn note_path(&mut self, current: bool, frames_before: Option<u64>) -> bool {
        let peer = self.quic.remote_address();
        if peer != self.path.peer {
            self.path.peer = peer;
            self.path.responses_before_move = Some(self.quic.stats().frame_rx.path_response);
            self.path.moves += 1;
        }
        // A valid packet that came to the new socket was sent to its address. So the peer knows it, and both ways work.
        let proven = self.path.unproven
            && current
            && frames_before.is_some_and(|before| before != self.frames_received());
        if proven {
            self.path.unproven = false;
            self.path.moves += 1;
            self.events.push_back(Event::Moved { id: self.id() });
        }
        proven
    }

    /// Whether a packet to `ip` has reached a listener on all interfaces at another address than the last one.
    pub fn is_new_local_ip(&self, ip: IpAddr) -> bool {
        self.quic.local_ip().is_some() && ip != self.path.local.ip()
    }

    /// Lets a datagram leave from the address that the peer uses now. quinn knows only that of the first packet.
    pub fn with_present_source(&self, mut transmit: Transmit) -> Transmit {
        transmit.src_ip = transmit.src_ip.and(Some(self.path.local.ip()));
        transmit
    }

    /// Whether the peer's transport parameters forbid moving.
    pub fn forbids_migration(&self) -> bool {
        const DISABLE_ACTIVE_MIGRATION: u64 = 0x0c;
        let parameters = self.quic.crypto_session().transport_parameters();
        let Ok(Some(parameters)) = parameters else {
            return false;
        };
        // quinn has no access to this field, but it writes the parameters as it read them.
        let mut encoded = Vec::new();
        parameters.write(&mut encoded);
        let mut rest = &encoded[..];
        while let (Some(id), Some(length)) = (take_varint(&mut rest), take_varint(&mut rest)) {
            if id == DISABLE_ACTIVE_MIGRATION {
                return true;
            }
            let Some(after) = rest.get(length as usize..) else {
                break;
            };
            rest = after;
        }
        false
    }

    pub fn frames_received(&self) -> u64 {
        let frames = self.quic.stats().frame_rx;
        frames.acks + frames.ping + frames.stream + frames.crypto + frames.max_data
    }
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let first = *rest.first()?;
    let length = 1 << (first >> 6);
    let bytes = rest.get(..length)?;
    *rest = &rest[length..];
    let high = u64::from(first & 0x3f);
    Some(bytes[1..].iter().fold(high, |v, b| v << 8 | u64::from(*b)))
}

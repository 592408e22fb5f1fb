//! Decides who gets a handshake over TCP. Addresses have a budget and strangers have places, as over QUIC
//! (`quic/gate.rs`). The kernel has proven the address, and without TLS a handshake costs little. So there is no Retry
//! and no rate for all handshakes.

use crate::budget::Budget;
use crate::places::{Place, Places};
use std::net::IpAddr;
use std::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The connection got this number.
    Accept(u64),
    /// The connection got a number, and this other connection has lost its place.
    AcceptInsteadOf(u64, u64),
    /// All places are taken, and nobody has to give way to this address.
    RefuseLoad,
    /// Too many handshakes of this address have failed.
    RefuseAddress,
}

pub struct Gate {
    addresses: Budget,
    strangers: Places,
    last: u64,
}

impl Gate {
    pub fn new(places: usize, burst: u64, per_second: u64) -> Self {
        Self {
            addresses: Budget::new(burst, per_second),
            strangers: Places::new(places),
            last: 0,
        }
    }

    pub fn admit(&mut self, from: IpAddr, now: Instant) -> Verdict {
        if self.addresses.share_left(from, now) == 0.0 {
            return Verdict::RefuseAddress;
        }
        let place = self.strangers.find(from);
        if place == Place::None {
            return Verdict::RefuseLoad;
        }
        self.addresses.begin(from, now);
        self.last += 1;
        self.strangers.take(self.last, from, true);
        if let Place::InsteadOf(id) = place {
            self.strangers.leave(id);
            return Verdict::AcceptInsteadOf(self.last, id);
        }
        Verdict::Accept(self.last)
    }

    /// The peer has shown who it is.
    pub fn known(&mut self, id: u64, now: Instant) {
        if let Some(source) = self.strangers.leave(id) {
            self.addresses.succeeded(source, now);
        }
    }

    /// The connection has ended.
    pub fn gone(&mut self, id: u64) {
        self.strangers.leave(id);
    }
}

//! The connection ids that a node gives out. It knows them again after a restart, so that stale packets get a
//! stateless reset and foreign packets get no answer.
//!
//! quinn's generator for this has only 24 random bits, and quinn doesn't check whether the id of a Retry is in use.
//! If it is, the dialer's packets go to another connection until the dial times out. With 3,000 connections, 24
//! bits would lose one Retry in a thousand.

use aws_lc_rs::hmac;
use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid, RandomConnectionIdGenerator};
use std::time::Duration;

/// A short header doesn't say how long its id is, so all releases use the same length.
const LENGTH: usize = 8;
/// An id begins with this many random bytes. The rest is their signature.
const NONCE_LENGTH: usize = 5;

pub struct ConnectionIds {
    key: hmac::Key,
    nonces: RandomConnectionIdGenerator,
}

impl ConnectionIds {
    pub fn new(reset_key: &hmac::Key) -> Self {
        let secret = hmac::sign(reset_key, b"connection ids");
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()),
            nonces: RandomConnectionIdGenerator::new(NONCE_LENGTH),
        }
    }

    fn signed(&self, nonce: &[u8]) -> ConnectionId {
        let signature = hmac::sign(&self.key, nonce);
        let bytes = [nonce, signature.as_ref()].concat();
        ConnectionId::new(&bytes[..LENGTH])
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let nonce = self.nonces.generate_cid();
        self.signed(&nonce)
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let nonce = id.get(..NONCE_LENGTH).ok_or(InvalidCid)?;
        if self.signed(nonce) == *id {
            return Ok(());
        }
        Err(InvalidCid)
    }

    fn cid_len(&self) -> usize {
        LENGTH
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    fn ids(secret: &[u8]) -> ConnectionIds {
        ConnectionIds::new(&hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    #[test]
    fn ids_hardly_ever_repeat() {
        const COUNT: usize = 50_000;
        let mut ids = ids(b"ours");
        let distinct: HashSet<_> = (0..COUNT).map(|_| ids.generate_cid()).collect();
        // 24 random bits repeat 75 times. With 40, one run in 10^13 has more than three repeats.
        assert!(COUNT - distinct.len() <= 3);
    }

    #[test]
    fn a_restarted_node_knows_its_own_ids_and_no_others() {
        let id = ids(b"ours").signed(b"nonce");
        assert!(ids(b"ours").validate(&id).is_ok());
        assert!(ids(b"theirs").validate(&id).is_err());
        let fresh = ids(b"ours").generate_cid();
        assert!(ids(b"ours").validate(&fresh).is_ok());
    }

    #[test]
    fn an_upgraded_node_knows_the_ids_of_its_last_life() {
        // Peers still send the ids of the last release, so their form must not change.
        let id = ConnectionId::new(&[0x6e, 0x6f, 0x6e, 0x63, 0x65, 0x47, 0xc2, 0x47]);
        assert!(ids(&[b'k'; 64]).validate(&id).is_ok());
        assert!(ids(b"theirs").validate(&id).is_err());
    }
}

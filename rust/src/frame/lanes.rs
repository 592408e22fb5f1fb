//! Lanes let some messages pass others. Over QUIC each lane is a stream, and streams have no order among each other.
//!
//! Between nodes of this library, *fences* restore as much order as is needed. A fence is a frame with the body
//! `0 lane:8 position:64`. The frames behind it wait until that other lane has been delivered up to that byte. No term
//! begins with 0, and a fence names only bytes that were sent before it, so two lanes never wait for each other.

use super::{RawMessage, NORMAL, VERSION};
use crate::etf::tag::{NEW_PID, SMALL_ATOM_UTF8, SMALL_INTEGER, SMALL_TUPLE};
use bytes::BufMut;
use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Its messages pass nothing.
    Main,
    /// For the few messages that keep a cluster together. They pass all others.
    Urgent,
    /// For short messages that need not wait for a long one. `distribution/passing.py` chooses them.
    Passing,
}

impl Lane {
    pub const ALL: [Self; 3] = [Self::Main, Self::Urgent, Self::Passing];
    pub const COUNT: usize = Self::ALL.len();
}

/// The size in bytes from which others may pass a message. It takes a tenth of a second at 10 Mbit/s.
pub const LONG: usize = 128 << 10;
/// Added to the result of `send` after a long message. The caller then needs no second check for short messages.
pub const WAS_LONG: usize = 1 << (usize::BITS - 2);

/// Whether a message may join those that wait in the passing lane. More would only make that lane slow, too.
pub fn may_pass(size: usize, waiting: usize) -> bool {
    size < LONG && waiting < 2 * LONG
}

/// Bytes of a frame before its terms. Peers that know fences send no fragments.
const HEAD: usize = 4 + 3;
const FENCE: u8 = 0;
pub const FENCE_SIZE: usize = HEAD + 10;
const REG_SEND: u8 = 6;
const SERVICE_PREFIX: &[u8] = b"barrel_p2p_";

/// Appends a fence to `out`.
pub fn fence(out: &mut Vec<u8>, lane: Lane, position: u64) {
    out.put_u32(FENCE_SIZE as u32 - 4);
    out.put_slice(&[VERSION, NORMAL, 0, FENCE, lane as u8]);
    out.put_u64(position);
}

/// Puts the messages of a peer's lanes into an order that its fences allow.
#[derive(Default)]
pub struct Merger {
    delivered: [u64; Lane::COUNT],
    /// A fence, and what was read with it. The caller bounds this: it doesn't read a lane that `is_held`.
    held: [VecDeque<RawMessage>; Lane::COUNT],
}

impl Merger {
    pub fn is_held(&self, lane: Lane) -> bool {
        !self.held[lane as usize].is_empty()
    }

    /// `batch[from..]` has just come on `lane`. Takes out what must wait, and appends what waits no longer. An error
    /// says how the peer broke the rules.
    pub fn merge(
        &mut self,
        lane: Lane,
        batch: &mut Vec<RawMessage>,
        from: usize,
    ) -> Result<(), String> {
        let new = &batch[from..];
        if lane == Lane::Urgent && !new.iter().all(is_for_service) {
            // This lane is read while a mailbox is full, so it must not lead to one.
            batch.truncate(from);
            return Err("an urgent message that is not for a service".into());
        }
        if self.held.iter().all(VecDeque::is_empty) && !new.iter().any(is_fence) {
            self.delivered[lane as usize] += new.iter().map(length).sum::<u64>();
            return Ok(());
        }
        self.held[lane as usize].extend(batch.drain(from..));
        while self.release(batch)? {}
        Ok(())
    }

    /// Lets each lane go on up to a closed fence. True if one did.
    fn release(&mut self, batch: &mut Vec<RawMessage>) -> Result<bool, String> {
        let before = self.delivered;
        for (lane, held) in self.held.iter_mut().enumerate() {
            while let Some(message) = held.front() {
                if is_fence(message) && !is_open(message, &self.delivered)? {
                    break;
                }
                self.delivered[lane] += length(message);
                batch.extend(held.pop_front().filter(|message| !is_fence(message)));
            }
        }
        Ok(self.delivered != before)
    }
}

fn length(message: &RawMessage) -> u64 {
    (HEAD + message.size()) as u64
}

fn is_fence(message: &RawMessage) -> bool {
    message.body.first() == Some(&FENCE)
}

fn is_open(fence: &RawMessage, delivered: &[u64]) -> Result<bool, String> {
    let read = || {
        let (lane, position) = fence.body[1..].split_first()?;
        let position = u64::from_be_bytes(position.try_into().ok()?);
        Some(*delivered.get(usize::from(*lane))? >= position)
    };
    read().ok_or_else(|| "a fence without a lane and a position".into())
}

/// Whether the control term is `{REG_SEND, Pid, '', Name}`, with a name of the library.
fn is_for_service(message: &RawMessage) -> bool {
    fn atom(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.strip_prefix(&[SMALL_ATOM_UTF8])?.split_first()?;
        rest.split_at_checked(usize::from(*length))
    }
    let name = || {
        let start = [SMALL_TUPLE, 4, SMALL_INTEGER, REG_SEND, NEW_PID];
        let (_node, rest) = atom(message.body.strip_prefix(&start)?)?;
        let (_unused, rest) = atom(rest.get(12..)?)?;
        Some(atom(rest)?.0)
    };
    name().is_some_and(|name| name.starts_with(SERVICE_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: &[u8]) -> RawMessage {
        RawMessage {
            body: body.to_vec().into(),
            tagged: false,
            atoms: Vec::new(),
            apart: None,
        }
    }

    fn to(name: &str) -> RawMessage {
        let mut body = b"\x68\x04\x61\x06\x58\x77\x03a@h123456789012\x77\x00\x77".to_vec();
        body.push(name.len() as u8);
        body.extend(name.bytes());
        message(&body)
    }

    fn fence_at(lane: Lane, position: u64) -> RawMessage {
        let mut frame = Vec::new();
        fence(&mut frame, lane, position);
        message(&frame[HEAD..])
    }

    #[test]
    fn a_message_waits_for_the_urgent_one_that_was_sent_before_it() {
        let (mut merger, urgent) = (Merger::default(), to("barrel_p2p_news"));
        let fence = fence_at(Lane::Urgent, length(&urgent));
        let mut batch = vec![to("before"), fence, to("after")];
        merger.merge(Lane::Main, &mut batch, 0).unwrap();
        assert_eq!(batch, [to("before")]);
        assert!(merger.is_held(Lane::Main));
        batch.push(urgent.clone());
        merger.merge(Lane::Urgent, &mut batch, 1).unwrap();
        assert_eq!(batch, [to("before"), urgent, to("after")]);
        assert!(!merger.is_held(Lane::Main));
    }

    #[test]
    fn two_lanes_that_wait_in_turn_are_merged_in_the_order_of_sending() {
        let (first, passing, last) = (to("first"), to("passing"), to("last"));
        let wait = fence_at(Lane::Main, length(&first));
        let back = fence_at(Lane::Passing, length(&wait) + length(&passing));
        let (mut merger, mut batch) = (Merger::default(), vec![wait, passing.clone()]);
        merger.merge(Lane::Passing, &mut batch, 0).unwrap();
        assert_eq!(batch, []);
        batch.extend([first.clone(), back, last.clone()]);
        merger.merge(Lane::Main, &mut batch, 0).unwrap();
        assert_eq!(batch, [first, passing, last]);
    }

    #[test]
    fn only_services_get_urgent_messages() {
        let whole = to("barrel_p2p_news").body;
        let cut = (0..whole.len()).map(|end| message(&whole[..end]));
        for bad in cut.chain([to("orders"), fence_at(Lane::Main, 0)]) {
            let mut batch = vec![bad];
            let merged = Merger::default().merge(Lane::Urgent, &mut batch, 0);
            assert!(merged.is_err() && batch.is_empty());
        }
    }

    #[test]
    fn a_broken_fence_is_an_error() {
        for body in [&[0][..], &[0, 1, 0], &[0, 9, 0, 0, 0, 0, 0, 0, 0, 0]] {
            let merged = Merger::default().merge(Lane::Main, &mut vec![message(body)], 0);
            assert!(merged.is_err());
        }
    }
}

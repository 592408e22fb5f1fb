//! Flow control for each stream, between two nodes of this library.
//!
//! QUIC's own flow control can't slow the sender down, because `unread.rs` takes all bytes from quinn at once. So the
//! nodes exchange credits, as `kind:2 stream:62 bytes:64`. Credits travel on stream 0, which such nodes don't use after
//! the handshake.
//!
//! Grants and releases are differences, not offsets. So both sides agree on the limit even if the two cross on the way.

use bytes::Buf;

pub const STREAM: u64 = 0;
/// Part of the protocol. It is the default of `stream_receive_window`.
pub const WINDOW: u64 = 8 << 20;
/// Part of the protocol. It is one read of a program, and all streams that a peer may open by default take 60 MiB of it.
pub const BASE_WINDOW: u64 = 256 << 10;
/// The bytes that a reader takes between two credits. quinn updates its windows at the same fraction.
const STEP: u64 = WINDOW / 8;
const SIZE: usize = 16;
const STREAM_BITS: u32 = 62;

/// What limits the sender of a stream.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum FlowControl {
    /// Only QUIC's windows, as with Erlang.
    #[default]
    Quic,
    /// A lane of messages stays within `WINDOW` of what the receiver has read. A user stream begins with `BASE_WINDOW`,
    /// and `grants/ledger.rs` decides about the rest.
    Credits,
}

/// `Read` is for lanes of messages, and the others are for user streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The receiver has read `bytes` in all.
    Read = 0,
    /// The receiver raises the limit by `bytes`.
    Grant = 1,
    /// The receiver asks for one `Release`, as soon as the sender has room that it can't use.
    Recall = 2,
    /// The sender lowers its limit by `bytes`.
    Release = 3,
}

const KINDS: [Kind; 4] = [Kind::Read, Kind::Grant, Kind::Recall, Kind::Release];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Credit {
    pub kind: Kind,
    pub stream: u64,
    pub bytes: u64,
}

impl Credit {
    pub fn new(kind: Kind, stream: u64, bytes: u64) -> Self {
        Self {
            kind,
            stream,
            bytes,
        }
    }

    pub fn encode(self) -> Vec<u8> {
        let head = (self.kind as u64) << STREAM_BITS | self.stream;
        [head.to_be_bytes(), self.bytes.to_be_bytes()].concat()
    }
}

/// Finds the credits in the bytes of stream 0.
#[derive(Default)]
pub struct Decoder {
    incomplete: Vec<u8>,
}

impl Decoder {
    pub fn feed(&mut self, bytes: &[u8], credits: &mut Vec<Credit>) {
        self.incomplete.extend_from_slice(bytes);
        let mut rest = &self.incomplete[..];
        while rest.len() >= SIZE {
            let head = rest.get_u64();
            let kind = KINDS[(head >> STREAM_BITS) as usize];
            let stream = head % (1 << STREAM_BITS);
            credits.push(Credit::new(kind, stream, rest.get_u64()));
        }
        self.incomplete = rest.to_vec();
    }
}

/// The receiver's side of one lane of messages.
#[derive(Default)]
pub struct Reporter {
    reported: u64,
}

impl Reporter {
    pub fn take_due(&mut self, stream: u64, read: u64) -> Option<Credit> {
        if read - self.reported < STEP {
            return None;
        }
        self.reported = read;
        Some(Credit::new(Kind::Read, stream, read))
    }
}

/// How much room a sender needs.
#[derive(Clone, Copy)]
pub enum Demand {
    Idle,
    /// It can send `usable` bytes before a new grant could reach it.
    Busy {
        usable: u64,
    },
}

/// The sender's side of one stream.
#[derive(Default)]
pub struct Allowance {
    pub sent: u64,
    limit: u64,
}

impl Allowance {
    pub fn new(flow: FlowControl, first_window: u64) -> Self {
        let limit = match flow {
            FlowControl::Quic => u64::MAX,
            FlowControl::Credits => first_window,
        };
        Self { sent: 0, limit }
    }

    /// The bytes that may be sent now.
    pub fn left(&self) -> usize {
        usize::try_from(self.limit - self.sent).unwrap_or(usize::MAX)
    }

    pub fn raise(&mut self, credit: Credit) {
        let limit = match credit.kind {
            Kind::Read => credit.bytes.saturating_add(WINDOW),
            Kind::Grant => self.limit.saturating_add(credit.bytes),
            Kind::Recall | Kind::Release => return,
        };
        self.limit = limit.min(self.sent + WINDOW).max(self.limit);
    }

    /// Answers a recall: gives up the room beyond `BASE_WINDOW` that the sender can't use, and returns its size.
    ///
    /// A busy sender with nothing to spare leaves the recall open. An empty release would tell the ledger that it is
    /// idle, so its loan would shrink although it uses all of it.
    pub fn release(&mut self, demand: Demand) -> Option<u64> {
        let room = self.limit - self.sent;
        let unused = match demand {
            Demand::Idle => room.saturating_sub(BASE_WINDOW),
            Demand::Busy { usable } => room
                .checked_sub(usable.max(BASE_WINDOW))
                .filter(|&unused| unused >= BASE_WINDOW)?,
        };
        self.limit -= unused;
        Some(unused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credits_arrive_in_pieces_of_any_size() {
        let sent = KINDS.map(|kind| Credit::new(kind, u64::MAX >> 2, !(kind as u64)));
        let bytes = sent.map(Credit::encode).concat();
        for size in 1..=bytes.len() {
            let mut decoder = Decoder::default();
            let mut credits = Vec::new();
            for piece in bytes.chunks(size) {
                decoder.feed(piece, &mut credits);
            }
            assert_eq!(credits, sent);
        }
    }

    #[test]
    fn no_credit_takes_room_away_or_gives_more_than_the_window() {
        let mut allowance = Allowance::new(FlowControl::Credits, WINDOW);
        allowance.sent = WINDOW;
        for (read, left) in [(0, 0), (100, 100), (7, 100), (u64::MAX, WINDOW)] {
            allowance.raise(Credit::new(Kind::Read, 4, read));
            assert_eq!(allowance.left() as u64, left);
        }
    }
}

//! The number of a stream says what the stream is for, as in Erlang's quic_dist.
//!
//! Stream 0 and the first unidirectional stream of each side authenticate. The distribution uses sixteen bidirectional
//! streams of each side (QUIC_DIST_DATA_STREAMS): the dialer's even ones below 68, and the acceptor's odd ones below
//! 65. All later bidirectional streams are user streams.

use crate::frame::lanes::Lane;
use quinn_proto::{StreamId, VarInt};

/// The bidirectional streams of a dialer that are no user streams. An acceptor has one less.
pub const RESERVED_STREAMS: u64 = 17;

/// Stream 0, and the first unidirectional stream of either side.
pub fn is_handshake(stream: u64) -> bool {
    matches!(stream, 0 | 2 | 3)
}

/// The bidirectional streams above those of the distribution. A unidirectional one has no way back.
pub fn is_user(stream: u64) -> bool {
    stream & 2 == 0 && stream >= if stream & 1 == 0 { 68 } else { 65 }
}

/// The stream on which a node of this library sends a lane: its first data streams, in order.
pub fn of_lane(lane: Lane, is_dialer: bool) -> u64 {
    4 * lane as u64 + if is_dialer { 4 } else { 1 }
}

pub fn stream_id(id: u64) -> StreamId {
    VarInt::from_u64(id).unwrap_or(VarInt::MAX).into()
}

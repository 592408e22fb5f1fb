//! Our streams of messages, one for each lane. They move the messages that `send` queued into QUIC.

use crate::frame::lanes::Lane;
use crate::quic::channel::Channel;
use crate::quic::credit::{Allowance, FlowControl, WINDOW};
use crate::quic::reason::CloseReason;
use crate::quic::stream_id::stream_id;
use crate::quic::streams::QUANTUM;
use bytes::{Buf, Bytes};
use quinn_proto::{StreamId, WriteError};

/// Bytes that QUIC may hold of a lane beside the main one. They come out of the slack of quinn's send window.
const SIDE_WINDOW: usize = 256 << 10;

pub struct MessageStream {
    lane: Lane,
    pub id: StreamId,
    pub allowance: Allowance,
    /// Frames that QUIC had no room for.
    rest: Bytes,
    blocked: bool,
}

impl MessageStream {
    pub fn new(quic: &mut quinn_proto::Connection, lane: Lane, id: u64, flow: FlowControl) -> Self {
        if lane == Lane::Urgent {
            // Fails only if the stream has ended, which `write` reports.
            let _ = quic.send_stream(stream_id(id)).set_priority(1);
        }
        Self {
            lane,
            id: stream_id(id),
            allowance: Allowance::new(flow, WINDOW),
            rest: Bytes::new(),
            blocked: false,
        }
    }

    /// QUIC has room again.
    pub fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Moves encoded messages into QUIC.
    pub fn write(
        &mut self,
        quic: &mut quinn_proto::Connection,
        channel: &Channel,
        window: usize,
        lost: &mut Option<CloseReason>,
    ) {
        let held = &channel.held[self.lane as usize];
        let window = match self.lane {
            Lane::Main => window,
            _ => window.min(SIDE_WINDOW),
        };
        // While QUIC has no room, messages gather in the channel's one buffer. A blocked stream is not tried again,
        // because quinn would then announce it with a frame that Erlang's stack mishandles on a young stream.
        while !self.blocked {
            let room = window
                .saturating_sub(held.level())
                .min(self.allowance.left());
            if self.rest.is_empty() && room > 0 {
                self.rest = channel.next_piece(self.lane);
            }
            if room == 0 || self.rest.is_empty() {
                break; // acknowledgements and credits make room
            }
            let piece = self.rest.len().min(room).min(QUANTUM);
            let mut chunk = held.count(self.rest.slice(..piece), None);
            let mut send = quic.send_stream(self.id);
            match send.write_chunks(std::slice::from_mut(&mut chunk)) {
                Ok(written) => {
                    self.rest.advance(written.bytes);
                    self.allowance.sent += written.bytes as u64;
                    channel.written(self.lane, written.bytes);
                }
                Err(WriteError::Blocked) => self.blocked = true,
                Err(_) => {
                    lost.get_or_insert_with(|| {
                        CloseReason::new("protocol", "the stream of our messages is closed")
                    });
                    break;
                }
            }
        }
    }
}

//! Reading. Events go to the event loop in batches, and messages are deframed only at that time.

use super::{Budget, Connection, Reading};
use crate::frame::lanes::Lane;
use crate::frame::RawMessage;
use crate::quic::options::Options;
use crate::quic::stream_id::{is_handshake, of_lane, stream_id};
use crate::quic::Event;
use quinn_proto::ReadError;
use std::time::Instant;

/// Bytes read from a stream at once, so that a batch ends near its bound.
const READ_SIZE: usize = 32 << 10;

impl Connection {
    /// Whether `collect` has something.
    pub fn has_news(&self) -> bool {
        !self.events.is_empty() || self.lost.is_some() || self.next_readable().is_some()
    }

    /// The place in `readable` of the stream whose turn it is.
    fn next_readable(&self) -> Option<usize> {
        let is_urgent = |stream: &u64| self.lane_of(*stream) == Some(Lane::Urgent);
        let urgent = self.readable.iter().position(is_urgent);
        // Even a paused receiver gets the messages that came before the end, because nobody will resume it.
        match self.reading {
            Reading::Nothing if self.lost.is_none() => None,
            Reading::Urgent if self.lost.is_none() => urgent,
            _ => urgent.or((!self.readable.is_empty()).then_some(0)),
        }
    }

    /// The lane that a stream of the peer carries. The streams of other peers have no special meaning.
    fn lane_of(&self, stream: u64) -> Option<Lane> {
        self.merger.as_ref()?;
        let mut lanes = Lane::ALL.into_iter();
        lanes.find(|lane| of_lane(*lane, !self.is_dialer) == stream)
    }

    /// Moves events into `out`, within the budget. The rest stays for the next call.
    pub fn collect(
        &mut self,
        now: Instant,
        options: &Options,
        budget: &mut Budget,
        out: &mut Vec<Event>,
    ) {
        out.extend(self.events.drain(..));
        self.read_streams(now, options, budget, out);
        out.extend(self.events.drain(..));
        if self.readable.is_empty() {
            if let Some(reason) = self.lost.take() {
                if !self.quic.is_closed() {
                    self.close(now, 0, &reason.text.clone(), reason.clone());
                    self.lost = None;
                }
                self.user.close(&mut self.quic, out);
                out.push(Event::Closed {
                    id: self.id(),
                    reason,
                });
            }
        }
    }

    /// Does the same as `collect` for a broken connection.
    pub fn report_breakdown(&mut self, out: &mut Vec<Event>) {
        out.extend(self.events.drain(..));
        if let Some(reason) = self.lost.take() {
            out.push(Event::Closed {
                id: self.id(),
                reason,
            });
        }
    }

    fn read_streams(
        &mut self,
        now: Instant,
        options: &Options,
        budget: &mut Budget,
        out: &mut Vec<Event>,
    ) {
        let mut batch = Vec::new();
        while budget.messages > 0 && budget.bytes > 0 {
            let next = self.next_readable();
            let Some(stream) = next.and_then(|at| self.readable.remove(at)) else {
                break;
            };
            let result = if self.deframer.is_none() {
                self.read_handshake(stream, options)
            } else if is_handshake(stream) {
                self.read_control(stream);
                Ok(())
            } else {
                self.read_messages(stream, budget, &mut batch)
            };
            if let Err(text) = result {
                self.fail(now, &text);
            }
        }
        if !batch.is_empty() {
            out.push(Event::Messages {
                id: self.id(),
                batch,
            });
        }
    }

    /// Reports the bytes of the handshake, up to the budget of an unauthenticated peer.
    fn read_handshake(&mut self, stream: u64, options: &Options) -> Result<(), String> {
        let id = self.id();
        let (mut data, mut fin) = (Vec::new(), false);
        if let Ok(mut chunks) = self.quic.recv_stream(stream_id(stream)).read(true) {
            loop {
                let allowed = options
                    .unauthenticated_bytes
                    .saturating_sub(self.unauthenticated_bytes);
                match chunks.next(allowed as usize + 1) {
                    Ok(Some(chunk)) => {
                        self.unauthenticated_bytes += chunk.bytes.len() as u64;
                        if self.unauthenticated_bytes > options.unauthenticated_bytes {
                            return Err(format!(
                                "more than {} bytes before the distribution started",
                                options.unauthenticated_bytes
                            ));
                        }
                        data.extend_from_slice(&chunk.bytes);
                    }
                    Ok(None) | Err(ReadError::Reset(_)) => {
                        fin = true;
                        break;
                    }
                    Err(ReadError::Blocked) => break,
                }
            }
            self.unflushed |= chunks.finalize().should_transmit();
        }
        if fin || !data.is_empty() {
            self.events.push_back(Event::Stream {
                id,
                stream,
                data,
                fin,
            });
        }
        Ok(())
    }

    fn read_messages(
        &mut self,
        stream: u64,
        budget: &mut Budget,
        batch: &mut Vec<RawMessage>,
    ) -> Result<(), String> {
        let (lane, held) = (self.lane_of(stream), self.held_lanes());
        let Some(deframer) = &mut self.deframer else {
            return Ok(());
        };
        let Some(unread) = self.unread.get_mut(&stream) else {
            return Ok(());
        };
        let mut more = true;
        let mut has_ended = false;
        let mut merger = self.merger.as_mut().zip(lane);
        while budget.messages > 0 && budget.bytes > 0 {
            if merger.as_ref().is_some_and(|(m, lane)| m.is_held(*lane)) {
                more = false; // until another lane opens the fence
                break;
            }
            let size = READ_SIZE.max(deframer.missing(stream));
            let Some(chunk) = unread.next(&mut self.quic, size) else {
                has_ended = unread.end().is_some();
                more = false;
                break;
            };
            let count = batch.len();
            budget.bytes = budget.bytes.saturating_sub(chunk.len());
            self.message_bytes += chunk.len() as u64;
            let fed = deframer.feed(stream, chunk, batch);
            budget.messages = budget.messages.saturating_sub(batch.len() - count);
            if let Some((merger, lane)) = &mut merger {
                merger.merge(*lane, batch, count)?;
            }
            fed?;
        }
        self.due_credits.extend(unread.take_report());
        self.unflushed |= unread.settle() || !self.due_credits.is_empty();
        if has_ended {
            // The end of a data stream means nothing, as in Erlang. The peer has more of them.
            self.unread.remove(&stream);
        }
        if more {
            self.mark_readable(stream);
        }
        for (lane, is_held) in Lane::ALL.into_iter().zip(self.held_lanes()) {
            if held[lane as usize] && !is_held {
                self.mark_readable(of_lane(lane, !self.is_dialer));
            }
        }
        Ok(())
    }

    /// For each lane of the peer, whether it waits at a fence.
    fn held_lanes(&self) -> [bool; Lane::COUNT] {
        Lane::ALL.map(|lane| self.merger.as_ref().is_some_and(|m| m.is_held(lane)))
    }
}

//! Sends and receives the credits of `credit.rs`. Neither waits for the event loop, nor for a paused receiver.

use super::Connection;
use crate::quic::credit::{self, Credit};
use crate::quic::stream_id::stream_id;

impl Connection {
    pub(super) fn write_credits(&mut self) {
        self.user.answer_recalls(&self.quic);
        self.due_credits.append(&mut self.user.due_credits);
        for credit in std::mem::take(&mut self.due_credits) {
            if self.credit_decoder.is_some() {
                self.write(credit::STREAM, &credit.encode(), false);
            }
        }
    }

    /// Reads a stream of the handshake after its end. Like Erlang, we drop ticks and all other bytes but credits.
    pub(super) fn read_control(&mut self, stream: u64) {
        let mut credits = Vec::new();
        if let Ok(mut chunks) = self.quic.recv_stream(stream_id(stream)).read(true) {
            while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
                if let (credit::STREAM, Some(decoder)) = (stream, &mut self.credit_decoder) {
                    decoder.feed(&chunk.bytes, &mut credits);
                }
            }
            self.unflushed |= chunks.finalize().should_transmit();
        }
        for credit in credits {
            self.credited(credit);
        }
    }

    fn credited(&mut self, credit: Credit) {
        let id = stream_id(credit.stream);
        match self.messages.iter_mut().find(|lane| lane.id == id) {
            Some(lane) => lane.allowance.raise(credit),
            None => self.user.credited(credit),
        }
        self.unflushed = true;
    }
}

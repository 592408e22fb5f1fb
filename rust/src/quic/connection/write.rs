//! Writing. Queued bytes go into QUIC, as far as their share of the send window has room.

use super::{Connection, Phase};
use crate::quic::meter::Meter;
use crate::quic::options::{varint, Options};
use crate::quic::route::ETHERNET_PAYLOAD;
use crate::quic::stream_id::stream_id;
use crate::quic::Event;
use bytes::Bytes;
use quinn_proto::{Dir, StreamId};

impl Connection {
    /// Queues bytes, and the end if `fin`, on a stream of ours that is no data stream.
    pub fn write(&mut self, stream: u64, data: &[u8], fin: bool) {
        let out = self.outgoing.entry(stream).or_default();
        if !data.is_empty() {
            out.chunks.push_back(Bytes::copy_from_slice(data));
        }
        out.fin |= fin;
        self.unflushed = true;
    }

    /// Bytes that `write` queued and QUIC has not taken.
    pub fn unwritten(&self) -> usize {
        let chunks = self.outgoing.values().flat_map(|out| &out.chunks);
        chunks.map(Bytes::len).sum::<usize>() + self.user.queued()
    }

    /// Bytes of messages that QUIC has taken, and the peer has not acknowledged.
    pub fn unacknowledged(&self) -> usize {
        self.channel.held.iter().map(Meter::level).sum()
    }

    pub fn reset(&mut self, stream: u64, code: u64) {
        self.outgoing.remove(&stream);
        if let Some(id) = self.sendable(stream) {
            // Fails only if the stream has ended already.
            let _ = self.quic.send_stream(id).reset(varint(code));
        }
        self.unflushed = true;
    }

    /// Gives QUIC as much as it takes of everything queued. `Writable` may follow.
    pub fn write_streams(&mut self, options: &Options) {
        self.channel
            .dirty
            .store(false, std::sync::atomic::Ordering::Release);
        if self.phase == Phase::Closed {
            return;
        }
        self.write_credits();
        self.write_handshake();
        let window = self.message_window(options);
        // The main lane comes last, because it may use up the peer's credit.
        for messages in self.messages.iter_mut().rev() {
            messages.write(&mut self.quic, &self.channel, window, &mut self.lost);
        }
        if !self.same_host {
            let window = self.quic.congestion_state().window();
            self.channel.fit_to_path(window, self.quic.rtt());
        }
        if self.channel.end_congestion() {
            self.events.push_back(Event::Writable { id: self.id() });
        }
        self.user
            .pump(&mut self.quic, self.same_host, options, &mut self.events);
    }

    /// Bytes of messages that QUIC may hold. The Erlang library takes only short packets, and reads them slowly. On this
    /// host, a whole `local_window` of them would only wait in its socket.
    fn message_window(&self, options: &Options) -> usize {
        let short = (options.local_mtu / 2).min(2 * u64::from(ETHERNET_PAYLOAD));
        let slow = self.same_host && u64::from(self.quic.current_mtu()) < short;
        let most = if slow {
            options.local_window / 2
        } else {
            u64::MAX
        };
        options.send_window.min(most) as usize
    }

    /// Whether the peer has finished TLS too. A dialer learns that from HANDSHAKE_DONE (RFC 9001, section 4.1.2).
    ///
    /// A dialer's first bytes wait for it, because erlang_quic 3 loses bytes that it reads together with the end of TLS.
    fn has_peer_ended_tls(&self) -> bool {
        match self.phase {
            Phase::Handshaking | Phase::Closed => false,
            Phase::Unauthenticated if self.is_dialer => {
                self.quic.stats().frame_rx.handshake_done > 0
            }
            Phase::Unauthenticated | Phase::Distribution => true,
        }
    }

    fn write_handshake(&mut self) {
        if !self.has_peer_ended_tls() {
            return;
        }
        let mut done = Vec::new();
        for (stream, out) in &mut self.outgoing {
            let mut send = self.quic.send_stream(stream_id(*stream));
            while let Some(chunk) = out.chunks.front_mut() {
                match send.write(chunk) {
                    Ok(n) if n == chunk.len() => drop(out.chunks.pop_front()),
                    Ok(n) => drop(chunk.split_to(n)),
                    Err(_) => break,
                }
            }
            if out.chunks.is_empty() {
                if out.fin {
                    // Fails only if the stream was stopped or reset.
                    let _ = send.finish();
                }
                done.push(*stream);
            }
        }
        for stream in done {
            self.outgoing.remove(&stream);
        }
    }

    /// The id of a stream that we may send on.
    fn sendable(&self, stream: u64) -> Option<StreamId> {
        let id = stream_id(stream);
        let ours = id.initiator() == self.quic.side();
        (id.dir() == Dir::Bi || ours).then_some(id)
    }
}

//! Outgoing datagrams. Queued bytes go into QUIC, and QUIC's packets go to the socket.

use super::endpoint::Endpoint;
use super::{guarded, Core};
use crate::quic::connection::Connection;
use crate::quic::options::Options;
use crate::quic::socket::{Packet, MAX_SEND};
use std::time::Instant;

/// Long packets that share a system call. The receiver then wakes and acknowledges less often.
const BATCH: usize = 8;
/// Unacknowledged bytes of messages from which packets leave in batches. With less, the receiver would wait for the batch
/// with nothing to do. Batches slow streams and smaller messages down.
const BULK: usize = BATCH * MAX_SEND;

impl Core {
    /// Writes everything queued, as far as QUIC and the kernel take it.
    pub fn flush(&mut self, now: Instant, dirty: Vec<u64>) {
        for id in dirty {
            if let Some(connection) = self.connection(id) {
                connection.unflushed = true;
            }
        }
        self.blocked.retain(|fd| {
            self.endpoints.get_mut(fd).is_some_and(|endpoint| {
                endpoint.socket.send_blocked();
                endpoint.socket.is_blocked()
            })
        });
        self.pass_on_grants();
        loop {
            for id in self.schedule.take_active() {
                self.flush_one(id, now);
            }
            // A flush can end streams, whose loans go to others.
            if !self.pass_on_grants() {
                break;
            }
        }
    }

    /// Hands the ledger's credits to their connections. True if there were any.
    fn pass_on_grants(&mut self) -> bool {
        let due = self.grants.take_due();
        for (id, credit) in &due {
            if let Some(connection) = self.connection(*id) {
                guarded(connection, |c| c.user.pass_on(&mut c.quic, *credit));
                connection.unflushed = true;
            }
        }
        !due.is_empty()
    }

    /// Sends what one connection has, and notes what it waits for.
    fn flush_one(&mut self, id: u64, now: Instant) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let fd = connection.fd;
        if let Some(endpoint) = self.endpoints.get_mut(&fd).filter(|_| connection.unflushed) {
            guarded(connection, |connection| {
                let (packet, spare) = (&mut self.packet, &mut self.spare_packets);
                transmit(connection, endpoint, packet, spare, now, &self.options);
            });
            if endpoint.socket.is_blocked() {
                self.blocked.insert(fd);
            }
        }
        self.schedule.settle(connection);
        if connection.is_over() {
            self.forget(id, now);
        }
    }
}

/// Writes streams into QUIC and packets to the socket until nothing more can be sent now.
fn transmit(
    connection: &mut Connection,
    endpoint: &mut Endpoint,
    packet: &mut Vec<u8>,
    spare: &mut Vec<Vec<u8>>,
    now: Instant,
    options: &Options,
) {
    connection.unflushed = false;
    loop {
        connection.write_streams(options);
        let mut sent = false;
        let bulk = connection.unacknowledged() >= BULK;
        let mut batch = Vec::new();
        while !endpoint.socket.is_blocked() {
            let mtu = usize::from(connection.quic.current_mtu());
            let segments = match connection.path.first_datagram {
                None => (MAX_SEND / mtu).clamp(1, endpoint.socket.max_segments()),
                Some(_) => 1, // `may_send` decides about each datagram
            };
            packet.clear();
            let Some(transmit) = connection.poll_transmit(now, segments, packet) else {
                break;
            };
            if !connection.may_send(&transmit) {
                continue;
            }
            let transmit = connection.with_present_source(transmit);
            sent = true;
            if bulk && segments == 1 {
                let data = std::mem::replace(packet, spare.pop().unwrap_or_default());
                batch.push(Packet { transmit, data });
                if batch.len() == BATCH {
                    endpoint.socket.send_all(&mut batch, spare);
                }
            } else {
                endpoint.socket.send(transmit, &packet[..]);
            }
        }
        if bulk {
            endpoint.socket.send_all(&mut batch, spare);
        }
        exchange(connection, &mut endpoint.quinn);
        connection.poll(now, options);
        // Sending may have made room in QUIC for more of what is queued.
        if !(sent && connection.unflushed) || endpoint.socket.is_blocked() {
            break;
        }
        connection.unflushed = false;
    }
    connection.unflushed |= endpoint.socket.is_blocked();
    connection.timer = connection.quic.poll_timeout();
}

/// Carries events between a connection and its quinn endpoint.
fn exchange(connection: &mut Connection, endpoint: &mut quinn_proto::Endpoint) {
    while let Some(event) = connection.quic.poll_endpoint_events() {
        if connection.drained {
            continue; // Its handle may belong to another connection by now.
        }
        connection.drained = event.is_drained();
        if let Some(event) = endpoint.handle_event(connection.handle, event) {
            connection.quic.handle_event(event);
            connection.unflushed = true;
        }
    }
}

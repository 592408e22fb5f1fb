//! Everything that one transport owns: its sockets, quinn endpoints and connections, driven from outside.
//!
//! A turn begins with `receive`, which hands datagrams to the connections (`arrivals`), or with `drive`, which runs
//! what is due (`timers`). Both return events. `flush` sends (`flush`), and `rearm` says when to call `drive` again. In
//! between, the application calls `commands` and `migration`. `schedule` knows which connections need attention.

mod arrivals;
mod commands;
mod config;
mod connection_ids;
mod endpoint;
mod flush;
mod left;
mod migration;
mod schedule;
mod timers;

pub use config::{Identity, SetupError};
pub use migration::MoveError;

use super::arena::Arena;
use super::channel::Channel;
use super::connection::{Budget, Connection};
use super::gate::{Gate, TurnedAway};
use super::grants::Grants;
use super::options::{Options, Place};
use super::socket::{Socket, MAX_SEND};
use super::{Event, Link};
use crate::platform::{ClosedPorts, Notice, RawFd, NOTICE_LIFE};
use config::Configs;
use endpoint::Endpoint;
use left::LeftSockets;
use quinn_proto::{ConnectionHandle, EndpointEvent};
use schedule::Schedule;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::Arc;
use std::time::Instant;

pub struct Core {
    options: Options,
    configs: Configs,
    /// The receive buffer that the kernel gives a socket.
    socket_buffer: usize,
    gate: Gate,
    grants: Grants,
    listener: Option<RawFd>,
    /// By the descriptors of their sockets.
    endpoints: BTreeMap<RawFd, Endpoint>,
    left: LeftSockets,
    /// Reports peers on this host that have ended. None if the system gives no reports.
    ports: Option<ClosedPorts>,
    /// The notices of connections that have ended, each with its expiry. Other nodes may not have looked yet.
    notices: VecDeque<(Instant, Notice)>,
    /// Endpoints whose sockets have packets that the kernel had no room for.
    blocked: BTreeSet<RawFd>,
    /// Sockets that the event loop must forget.
    detached: Vec<RawFd>,
    connections: BTreeMap<u64, Connection>,
    next_id: u64,
    schedule: Schedule,
    /// The latest time at which the event loop will call `drive`, as we last told it.
    armed: Option<Instant>,
    arena: Arena,
    packet: Vec<u8>,
    /// Buffers for a batch of packets. There are none before the first batch.
    spare_packets: Vec<Vec<u8>>,
}

impl Core {
    pub fn new(
        identity: &Identity<'_>,
        listen: Option<SocketAddr>,
        options: Options,
    ) -> Result<Self, SetupError> {
        let buffer = options.socket_buffer as usize;
        let socket = listen
            .map(|address| Socket::bind(address, buffer))
            .transpose()
            .map_err(SetupError::Bind)?;
        let granted = socket.as_ref().map_or(buffer, Socket::receive_buffer);
        let configs = Configs::new(identity, &options).map_err(SetupError::Identity)?;
        let listener = socket.as_ref().map(Socket::fd);
        let mut endpoints = BTreeMap::new();
        if let Some(socket) = socket {
            let fd = socket.fd();
            let endpoint = Endpoint::new(socket, &configs, true).map_err(SetupError::Bind)?;
            endpoints.insert(fd, endpoint);
        }
        Ok(Self {
            gate: Gate::new(&options),
            grants: Grants::new(options.max_unread_bytes),
            socket_buffer: granted,
            ports: (options.watch_ports != 0).then(ClosedPorts::open).flatten(),
            options,
            configs,
            listener,
            endpoints,
            left: LeftSockets::default(),
            notices: VecDeque::new(),
            blocked: BTreeSet::new(),
            detached: Vec::new(),
            connections: BTreeMap::new(),
            next_id: 1,
            schedule: Schedule::default(),
            armed: None,
            arena: Arena::default(),
            packet: Vec::with_capacity(MAX_SEND + 2048),
            spare_packets: Vec::new(),
        })
    }

    pub fn listener(&self) -> Option<(RawFd, SocketAddr)> {
        let fd = self.listener?;
        Some((fd, self.endpoints.get(&fd)?.address))
    }

    /// The socket on which the kernel reports that peers have ended. Call `receive` when it is readable.
    pub fn ports_fd(&self) -> Option<RawFd> {
        self.ports.as_ref().map(ClosedPorts::fd)
    }

    /// How many dialers got no handshake, by reason.
    pub fn turned_away(&self) -> &TurnedAway {
        self.gate.turned_away()
    }

    /// Inbound connections whose peers have not shown who they are.
    pub fn strangers(&self) -> usize {
        self.gate.strangers()
    }

    /// Reads what arrived on one socket, and adds the events to `out`. It fails only if the descriptor is no socket
    /// any more. The events then wait for `drive`.
    pub fn receive(&mut self, fd: RawFd, now: Instant, out: &mut Vec<Event>) -> io::Result<()> {
        if self.ports_fd() == Some(fd) {
            self.ask_closed();
        } else {
            self.read_socket(fd, now)?;
        }
        self.collect(now, out);
        Ok(())
    }

    /// Runs timers that are due, and continues with what the last batch left.
    pub fn drive(&mut self, now: Instant, out: &mut Vec<Event>) {
        self.armed = None;
        self.run_timers(now);
        self.collect(now, out);
    }

    /// The watcher's turn: does everything but report events.
    pub fn stand_in(&mut self, now: Instant, dirty: Vec<u64>) {
        let fds: Vec<RawFd> = self.fds().collect();
        for fd in fds {
            // The event loop will find a broken socket itself.
            let _ = self.read_socket(fd, now);
        }
        self.run_timers(now);
        self.flush(now, dirty);
    }

    pub fn fds(&self) -> impl Iterator<Item = RawFd> + '_ {
        self.endpoints.keys().copied().chain(self.left.fds())
    }

    pub fn is_idle(&self) -> bool {
        self.endpoints.is_empty()
    }

    /// Whether there are events for the event loop.
    pub fn has_news(&self) -> bool {
        self.schedule.has_ready() || !self.detached.is_empty()
    }

    fn add_connection(
        &mut self,
        fd: RawFd,
        handle: ConnectionHandle,
        quic: quinn_proto::Connection,
        local: SocketAddr,
        place: Place,
    ) -> Link {
        let id = self.next_id;
        self.next_id += 1;
        let high_water = self.options.send_high_water as usize;
        let low_water = self.options.send_low_water as usize;
        let channel = Arc::new(Channel::new(id, high_water, low_water));
        let mut connection = Connection::new(channel.clone(), fd, handle, quic, local, place);
        let link = Link {
            channel,
            fd,
            is_dialer: connection.is_dialer,
            peer: connection.path.peer,
            local,
        };
        self.schedule.touch(&mut connection);
        self.connections.insert(id, connection);
        if let Some(endpoint) = self.endpoints.get_mut(&fd) {
            endpoint.ids.insert(handle, id);
        }
        link
    }

    /// Where a peer is. If possible, the kernel reports its end from now on: see `unwatch`.
    fn place(&mut self, peer: SocketAddr, local: Option<SocketAddr>) -> Place {
        if !is_same_host(peer.ip(), local.map(|local| local.ip())) {
            return Place::Remote;
        }
        let watched = self.ports.as_mut().zip(local);
        if watched.is_some_and(|(ports, local)| ports.watch(peer, local)) {
            Place::Watched
        } else {
            Place::Local
        }
    }

    /// There is no connection to this peer after all.
    fn unwatch(&mut self, place: Place, peer: SocketAddr) {
        if let (Some(ports), Place::Watched) = (&mut self.ports, place) {
            ports.forget(peer.port());
        }
    }

    /// Takes quinn's events of one connection.
    fn pump(&mut self, id: u64, now: Instant) {
        if let Some(connection) = self.connections.get_mut(&id) {
            guarded(connection, |c| c.poll(now, &self.options));
            self.schedule.mark(connection);
        }
    }

    /// Moves events of the ready connections into `out`, one connection after the other, until the batch is full.
    fn collect(&mut self, now: Instant, out: &mut Vec<Event>) {
        let before = out.len();
        out.extend(self.detached.drain(..).map(|fd| Event::Detached { fd }));
        let mut budget = Budget {
            messages: self.options.batch_messages as usize,
            bytes: self.options.batch_bytes as usize,
        };
        for _ in 0..self.schedule.ready() {
            if budget.messages == 0 || budget.bytes == 0 {
                break;
            }
            let Some(connection) = self.schedule.next_ready(&mut self.connections) else {
                continue;
            };
            guarded(connection, |c| {
                c.collect(now, &self.options, &mut budget, out)
            });
            if connection.broken {
                connection.report_breakdown(out);
            }
            if connection.is_over() {
                let id = connection.id();
                self.forget(id, now);
            } else {
                self.schedule.mark(connection);
            }
        }
        for event in &out[before..] {
            match event {
                Event::Connected { id, .. } => self.gate.proved(*id, now),
                Event::Closed { id, reason } if reason.gave_way() => self.gate.known(*id, now),
                Event::Closed { id, .. } => drop(self.gate.gone(*id)),
                _ => {}
            }
        }
    }

    /// Drops a connection that is over. If it had a socket of its own, the event loop is told to forget it.
    fn forget(&mut self, id: u64, now: Instant) {
        let Some(mut connection) = self.connections.remove(&id) else {
            return;
        };
        self.schedule.forget(&mut connection);
        if let Some(notice) = connection.sharing.notice.take() {
            self.notices.push_back((now + NOTICE_LIFE, notice));
        }
        if let (Some(ports), Some(port)) = (&mut self.ports, connection.watched) {
            ports.forget(port);
        }
        let fd = connection.fd;
        let Some(endpoint) = self.endpoints.get_mut(&fd) else {
            return;
        };
        // quinn reuses the handle of a drained connection, which may still have had events to report.
        if endpoint.ids.get(&connection.handle) == Some(&id) {
            endpoint.ids.remove(&connection.handle);
        }
        if !connection.drained {
            let gone = EndpointEvent::drained();
            endpoint.quinn.handle_event(connection.handle, gone);
        }
        if !endpoint.is_listener {
            self.detached.push(fd);
            self.detached.extend(self.left.abandon(fd));
        }
    }
}

/// Runs one step of a connection. A panic costs only this connection.
fn guarded(connection: &mut Connection, step: impl FnOnce(&mut Connection)) {
    if connection.broken {
        return;
    }
    if catch_unwind(AssertUnwindSafe(|| step(connection))).is_err() {
        connection.break_down();
    }
}

/// Whether an address belongs to this host. Packets then never leave it, and ICMP errors come from our own kernel.
fn is_same_host(peer: IpAddr, local: Option<IpAddr>) -> bool {
    peer.to_canonical().is_loopback()
        || local.map(|ip| ip.to_canonical()) == Some(peer.to_canonical())
}

//! Commands of the application, to the endpoint or to one connection.

use super::endpoint::Endpoint;
use super::left::LeftSockets;
use super::schedule::Schedule;
use super::Core;
use crate::frame::{Deframer, Limits, NewTarget};
use crate::platform::RawFd;
use crate::quic::channel::Form;
use crate::quic::connection::{Connection, Phase};
use crate::quic::credit::FlowControl;
use crate::quic::options::Options;
use crate::quic::reason::CloseReason;
use crate::quic::socket::Socket;
use crate::quic::streams::UserStreams;
use crate::quic::Link;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::Instant;

impl Core {
    /// Dials. The handshake starts with the next `flush`. A socket of the caller's is used as it is, bound and perhaps
    /// connected.
    pub fn connect(
        &mut self,
        peer: SocketAddr,
        server_name: &str,
        given: Option<UdpSocket>,
        now: Instant,
    ) -> io::Result<Link> {
        let socket = Socket::dial(given, peer, peer, self.options.socket_buffer as usize)?;
        let fd = socket.fd();
        let mut endpoint = Endpoint::new(socket, &self.configs, false)?;
        let local = endpoint.address;
        let place = self.place(peer, Some(local));
        let transport = self.options.transport(place, peer, self.socket_buffer);
        let config = self.configs.client(transport);
        let (handle, quic) = match endpoint.quinn.connect(now, config, peer, server_name) {
            Ok(connection) => connection,
            Err(error) => {
                self.unwatch(place, peer);
                return Err(io::Error::new(ErrorKind::InvalidInput, error));
            }
        };
        self.endpoints.insert(fd, endpoint);
        Ok(self.add_connection(fd, handle, quic, local, place))
    }

    /// Sets the certificate of future connections. Existing ones keep theirs.
    pub fn set_certificate(
        &mut self,
        certificate: &[u8],
        private_key: &[u8],
    ) -> Result<(), String> {
        self.configs
            .set_certificate(certificate, private_key, &self.options)?;
        if let Some(listener) = self.listener.and_then(|fd| self.endpoints.get_mut(&fd)) {
            listener.configure(false, &self.configs);
        }
        Ok(())
    }

    /// A connection to work with. The next flush looks at it.
    pub fn connection(&mut self, id: u64) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(&id)?;
        self.schedule.touch(connection);
        Some(connection)
    }

    /// From now on messages are read and written. A `python_peer` reads frames of any size well, so it gets no
    /// fragments. It also knows lanes, fences and the credits of `credit.rs`.
    pub fn start_dist(
        &mut self,
        id: u64,
        fragments: bool,
        python_peer: bool,
        max_streams: Option<u64>,
        max_frame: usize,
        new_target: NewTarget,
    ) -> Result<(), String> {
        let limits = Limits {
            max_frame,
            max_held: (self.options.max_unfinished as usize).max(max_frame),
            max_sequences: self.options.max_sequences as usize,
            fragments,
            atom_cache: false,
        };
        let connection = self
            .connections
            .get_mut(&id)
            .ok_or("the connection is closed")?;
        let now = Instant::now();
        let form = Form {
            header: fragments,
            split: fragments && !python_peer,
            fences: fragments && python_peer,
        };
        let flow = match python_peer {
            true => FlowControl::Credits,
            false => FlowControl::Quic,
        };
        let deframer = Deframer::new(limits).with_targets(new_target);
        connection.start_dist(
            now,
            deframer,
            form,
            flow,
            max_streams,
            self.grants.clone(),
            &self.options,
        )?;
        self.schedule.touch(connection);
        self.gate.known(id, now);
        Ok(())
    }

    /// Does something to the user streams of a connection, if it still exists. The next flush sends the result.
    pub fn with_streams<T>(
        &mut self,
        id: u64,
        step: impl FnOnce(&mut UserStreams, &mut quinn_proto::Connection, &Options) -> T,
    ) -> Option<T> {
        let connection = self.connections.get_mut(&id)?;
        if connection.phase != Phase::Distribution {
            return None;
        }
        connection.unflushed = true;
        self.schedule.touch(connection);
        let result = step(&mut connection.user, &mut connection.quic, &self.options);
        Some(result)
    }

    /// Closes the socket of a dialed connection after `Detached`. The event loop must have stopped watching it.
    pub fn release(&mut self, fd: RawFd) {
        if self.left.remove(fd) {
            return;
        }
        let endpoint = self.endpoints.get(&fd);
        if endpoint.is_some_and(|e| e.ids.is_empty() && !e.is_listener) {
            self.endpoints.remove(&fd);
        }
    }

    /// Closes all connections, sends their close frames, and closes all sockets.
    pub fn close(&mut self, now: Instant, code: u64, text: &str) {
        for connection in self.connections.values_mut() {
            connection.close(now, code, text, CloseReason::new("local", text));
        }
        self.flush(now, self.connections.keys().copied().collect());
        self.connections.clear();
        self.schedule = Schedule::default();
        self.blocked.clear();
        self.endpoints.clear();
        self.left = LeftSockets::default();
        self.ports = None;
        self.notices.clear();
    }
}

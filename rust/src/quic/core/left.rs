//! Sockets that connections moved away from. Packets that still come there belong to the connection.

use crate::platform::RawFd;
use crate::quic::socket::Socket;
use std::collections::BTreeMap;
use std::time::Instant;

/// Old sockets of one connection that are still read. Older ones are given up at once.
const MAX_LEFT: usize = 8;

#[derive(Default)]
pub struct LeftSockets(BTreeMap<RawFd, Left>);

struct Left {
    socket: Socket,
    /// The key of the endpoint that the socket belonged to.
    endpoint: RawFd,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The new path is not proven yet, so the connection may come back.
    Needed,
    /// Read until then, because packets are still on their way.
    Lingering(Instant),
    /// The event loop was told to forget this socket.
    Offered,
}

impl LeftSockets {
    /// A connection left `socket`. Its endpoint now has the key `endpoint`.
    pub fn leave(&mut self, socket: Socket, endpoint: RawFd) {
        let old = socket.fd();
        for earlier in self.of(old) {
            earlier.endpoint = endpoint;
        }
        let left = Left {
            socket,
            endpoint,
            state: State::Needed,
        };
        self.0.insert(old, left);
    }

    /// Removes and returns the socket that a connection may come back to.
    pub fn take_back(&mut self, endpoint: RawFd) -> Option<Socket> {
        let mut mine = self.0.iter().filter(|(_, l)| l.endpoint == endpoint);
        let fd = *mine.find(|(_, left)| left.state == State::Needed)?.0;
        self.0.remove(&fd).map(|left| left.socket)
    }

    /// The new path works. The old socket is only needed for packets that are on their way.
    pub fn linger(&mut self, endpoint: RawFd, until: Instant) {
        for left in self.of(endpoint) {
            if left.state == State::Needed {
                left.state = State::Lingering(until);
            }
        }
    }

    /// Keeps few sockets, however often a connection moves.
    pub fn limit(&mut self, endpoint: RawFd, now: Instant) {
        let mut lingering: Vec<_> = self
            .of(endpoint)
            .filter_map(|left| Some((left.until()?, left)))
            .collect();
        lingering.sort_by_key(|(until, _)| *until);
        let surplus = (lingering.len() + 1).saturating_sub(MAX_LEFT);
        for (_, left) in lingering.into_iter().take(surplus) {
            left.state = State::Lingering(now);
        }
    }

    /// The sockets that nobody needs any more. Each is reported once.
    pub fn expire(&mut self, now: Instant) -> impl Iterator<Item = RawFd> + '_ {
        let all = self.0.values_mut();
        all.filter(move |left| left.until().is_some_and(|until| until <= now))
            .map(Left::offer)
    }

    /// The sockets of a connection that is over. Each is reported once.
    pub fn abandon(&mut self, endpoint: RawFd) -> impl Iterator<Item = RawFd> + '_ {
        self.of(endpoint)
            .filter(|left| left.state != State::Offered)
            .map(Left::offer)
    }

    /// When `expire` has something.
    pub fn next_due(&self) -> Option<Instant> {
        self.0.values().filter_map(Left::until).min()
    }

    /// The socket with the descriptor `fd`, and the key of its endpoint.
    pub fn get_mut(&mut self, fd: RawFd) -> Option<(&mut Socket, RawFd)> {
        self.0
            .get_mut(&fd)
            .map(|left| (&mut left.socket, left.endpoint))
    }

    /// Closes a socket. False if it is not here.
    pub fn remove(&mut self, fd: RawFd) -> bool {
        self.0.remove(&fd).is_some()
    }

    pub fn fds(&self) -> impl Iterator<Item = RawFd> + '_ {
        self.0.keys().copied()
    }

    fn of(&mut self, endpoint: RawFd) -> impl Iterator<Item = &mut Left> {
        self.0
            .values_mut()
            .filter(move |left| left.endpoint == endpoint)
    }
}

impl Left {
    fn until(&self) -> Option<Instant> {
        match self.state {
            State::Lingering(until) => Some(until),
            _ => None,
        }
    }

    fn offer(&mut self) -> RawFd {
        self.state = State::Offered;
        self.socket.fd()
    }
}

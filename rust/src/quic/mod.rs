//! The QUIC carrier: sockets, TLS, quinn-proto connections, and a thread that stands in for a blocked event loop.
//!
//! `core::Core` owns everything and is driven from outside. Call `receive` when a socket is readable, `drive` when a
//! timer is due, and `flush` to write what is queued.
//!
//! The core lives behind the one mutex of `watcher::Shared`. The watcher thread takes that mutex only while the event
//! loop is blocked. `Channel` is the part of a connection that `send` uses without the mutex.

pub mod arena;
pub mod channel;
pub mod congestion;
pub mod connection;
pub mod core;
pub mod credit;
pub mod gate;
pub mod grants;
pub mod loss_tolerant;
mod meter;
pub mod options;
pub mod preamble;
pub mod reason;
mod route;
pub mod socket;
pub mod stream_id;
pub mod streams;
pub mod tls;
mod unread;
pub mod watcher;

use crate::frame::RawMessage;
use bytes::Bytes;
use reason::CloseReason;
use std::net::SocketAddr;
use std::sync::Arc;

/// An event at an endpoint. The events of one connection come in order.
pub enum Event {
    /// A peer dialed us. Its TLS handshake is under way.
    Accepted { link: Link },
    /// The TLS handshake is complete. The dialer gets the acceptor's leaf certificate (DER).
    Connected {
        id: u64,
        certificate: Option<Vec<u8>>,
        /// The protocol that the acceptor has chosen.
        alpn: Vec<u8>,
    },
    /// Bytes of the authentication streams or of stream 0, before the distribution starts.
    Stream {
        id: u64,
        stream: u64,
        data: Vec<u8>,
        fin: bool,
    },
    /// Distribution messages, in the order of each stream.
    Messages { id: u64, batch: Vec<RawMessage> },
    /// The send queue fell to the low-water mark after it had reached the high one.
    Writable { id: u64 },
    /// The peer opened a user stream, and its tag is complete.
    StreamOpened { id: u64, stream: u64, tag: Vec<u8> },
    /// Something came on a user stream whose reader had found nothing.
    StreamReadable { id: u64, stream: u64 },
    /// The queue of a user stream fell to the low-water mark after it had reached the high one.
    StreamWritable { id: u64, stream: u64 },
    /// The peer takes nothing more from us on this stream.
    StreamStopped { id: u64, stream: u64, code: u64 },
    /// The peer has received everything that we wrote on this stream, and its end.
    StreamFinished { id: u64, stream: u64 },
    /// The peer allows more streams than before.
    StreamsAvailable { id: u64 },
    /// The unread bytes of a user stream whose connection ended. `Closed` follows.
    StreamRest {
        id: u64,
        stream: u64,
        rest: Found,
        account: Option<grants::Account>,
    },
    /// The new path of a connection works.
    Moved { id: u64 },
    /// The last event of a connection.
    Closed { id: u64, reason: CloseReason },
    /// A dialed connection no longer needs this socket. Stop watching the socket, then call `release`.
    Detached { fd: i32 },
}

/// The result of `UserStreams::read`.
#[derive(Debug, Default)]
pub struct Found {
    pub chunks: Vec<Bytes>,
    pub end: Option<End>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The peer's half is complete.
    Finished,
    Reset(u64),
    /// Nothing can be read any more. The stream was stopped, or is unknown.
    Closed,
}

/// The fixed properties of one connection, and its send buffer.
#[derive(Clone)]
pub struct Link {
    pub channel: Arc<channel::Channel>,
    pub fd: i32,
    pub is_dialer: bool,
    pub peer: SocketAddr,
    pub local: SocketAddr,
}

//! One QUIC connection: quinn-proto's state machine, and what the distribution makes of its streams.
//!
//! Until `start_dist`, only the streams of the handshake are read. The rest waits in quinn's buffers, bounded by the
//! small window of an unauthenticated connection.

mod credits;
mod messages;
mod path;
mod read;
mod stall;
mod stats;
mod suspicion;
mod timers;
mod write;

pub use stats::Stats;

use super::channel::{Channel, Form};
use super::credit::{self, FlowControl};
use super::grants::Grants;
use super::options::{varint, Options, Place};
use super::reason::{close_reason, CloseReason};
use super::stream_id::{is_handshake, is_user, of_lane};
use super::streams::UserStreams;
use super::unread::{Quota, Unread};
use super::Event;
use crate::frame::lanes::{Lane, Merger};
use crate::frame::Deframer;
use crate::platform::RawFd;
use bytes::Bytes;
use messages::MessageStream;
use quinn_proto::crypto::rustls::HandshakeData;
use quinn_proto::{ConnectionError, Dir, StreamEvent};
use rustls::pki_types::CertificateDer;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

pub struct Connection {
    pub channel: Arc<Channel>,
    /// The key of its socket and quinn endpoint.
    pub fd: RawFd,
    pub handle: quinn_proto::ConnectionHandle,
    pub quic: quinn_proto::Connection,
    pub is_dialer: bool,
    pub same_host: bool,
    /// The peer's port, if the kernel reports its end.
    pub watched: Option<u16>,
    /// We check the peer's port ourselves: see `has_lost_its_port`.
    probes_port: bool,
    pub phase: Phase,
    pub reading: Reading,
    /// There may be something to send.
    pub unflushed: bool,
    pub scheduled: Scheduled,
    pub drained: bool,
    /// The connection may go as soon as what is queued was sent: see `give_up`.
    pub given_up: bool,
    /// A step of this connection panicked, so quinn's state must not be touched again.
    pub broken: bool,
    /// When the TLS handshake must be complete. Dialers have a timeout of their own.
    pub handshake_deadline: Option<Instant>,
    /// When quinn wants to be called.
    pub timer: Option<Instant>,
    suspicion: Option<suspicion::Suspicion>,
    pub sharing: suspicion::Sharing,
    stall: stall::Stall,
    /// When the last packet came.
    heard: Instant,
    /// Acknowledgements that will leave without a delay: see `end_silence`.
    quick_acks: u8,
    events: VecDeque<Event>,
    lost: Option<CloseReason>,
    /// Streams with something to read.
    readable: VecDeque<u64>,
    /// Streams that wait for `start_dist`.
    deferred: Vec<u64>,
    /// What has arrived on the peer's data streams.
    unread: BTreeMap<u64, Unread>,
    quota: Quota,
    /// Only if both sides send credits.
    credit_decoder: Option<credit::Decoder>,
    due_credits: Vec<credit::Credit>,
    deframer: Option<Deframer>,
    /// Only if the peer sends in lanes.
    merger: Option<Merger>,
    unauthenticated_bytes: u64,
    /// Bytes that were read from the peer's data streams.
    message_bytes: u64,
    /// Bytes to write on the streams of the handshake.
    outgoing: BTreeMap<u64, Outgoing>,
    /// One for each lane, while the distribution runs.
    messages: Vec<MessageStream>,
    pub user: UserStreams,
    pub path: Path,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Handshaking,
    Unauthenticated,
    Distribution,
    Closed,
}

/// Which messages of the peer are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    All,
    Urgent,
    Nothing,
}

/// The addresses of a connection, and the state of its last move.
pub struct Path {
    pub local: SocketAddr,
    pub peer: SocketAddr,
    /// How often either end changed its address, by an active migration or behind a NAT.
    pub moves: u64,
    /// We moved, and nothing valid has come to the new socket yet.
    pub unproven: bool,
    /// The size of a dialer's first datagram, as long as its address may be forged: see `may_send`.
    pub first_datagram: Option<u64>,
    /// Bytes of the peer that let us follow it to another address: see `take`.
    pub credit: usize,
    /// The PATH_RESPONSE frames that had come before the peer's last move: see `may_send`.
    responses_before_move: Option<u64>,
}

/// Bytes to write on one stream of the handshake.
#[derive(Default)]
pub struct Outgoing {
    chunks: VecDeque<Bytes>,
    fin: bool,
}

/// The lists of the core's schedule that this connection is in.
#[derive(Default)]
pub struct Scheduled {
    pub active: bool,
    pub ready: bool,
    pub due: Option<Instant>,
}

/// The messages and bytes that one call of `collect` may still take.
pub struct Budget {
    pub messages: usize,
    pub bytes: usize,
}

impl Connection {
    pub fn new(
        channel: Arc<Channel>,
        fd: RawFd,
        handle: quinn_proto::ConnectionHandle,
        quic: quinn_proto::Connection,
        local: SocketAddr,
        place: Place,
    ) -> Self {
        let is_dialer = quic.side().is_client();
        let peer = quic.remote_address();
        Self {
            user: UserStreams::new(channel.id, is_dialer),
            path: Path {
                local,
                peer,
                moves: 0,
                unproven: false,
                first_datagram: None,
                credit: 0,
                responses_before_move: None,
            },
            channel,
            fd,
            handle,
            is_dialer,
            quic,
            same_host: place != Place::Remote,
            watched: (place == Place::Watched).then_some(peer.port()),
            // An address of this host may lead elsewhere, such as into a container. Its port is then free from the start.
            probes_port: place == Place::Local && !is_dialer && !suspicion::is_port_free(peer),
            phase: Phase::Handshaking,
            reading: Reading::All,
            unflushed: true,
            scheduled: Scheduled::default(),
            drained: false,
            given_up: false,
            broken: false,
            handshake_deadline: None,
            timer: None,
            suspicion: None,
            sharing: suspicion::Sharing::default(),
            stall: stall::Stall::default(),
            heard: Instant::now(),
            quick_acks: 0,
            events: VecDeque::new(),
            lost: None,
            readable: VecDeque::new(),
            deferred: Vec::new(),
            unread: BTreeMap::new(),
            quota: Quota::default(),
            credit_decoder: None,
            due_credits: Vec::new(),
            deframer: None,
            merger: None,
            unauthenticated_bytes: 0,
            message_bytes: 0,
            outgoing: BTreeMap::new(),
            messages: Vec::new(),
        }
    }

    pub fn id(&self) -> u64 {
        self.channel.id
    }

    pub fn push(&mut self, event: Event) {
        self.events.push_back(event);
    }

    // --- what the application asks for -----------------------------------------------------------------------------

    pub fn open(&mut self, dir: Dir) -> Option<u64> {
        self.quic.streams().open(dir).map(u64::from)
    }

    /// From now on data streams are deframed, and `Channel` takes messages.
    #[allow(clippy::too_many_arguments)]
    pub fn start_dist(
        &mut self,
        now: Instant,
        deframer: Deframer,
        form: Form,
        flow: FlowControl,
        max_streams: Option<u64>,
        grants: Grants,
        options: &Options,
    ) -> Result<(), String> {
        if self.phase != Phase::Unauthenticated {
            return Err(format!(
                "start_dist on a connection that is {:?}",
                self.phase
            ));
        }
        // Stream 0 belongs to the handshake. All of our data streams are reserved now, so that user streams get higher
        // numbers. Reserving sends nothing.
        let streams = Lane::ALL.map(|lane| (lane, of_lane(lane, self.is_dialer)));
        let mut opened = None;
        while let Some(id) = self.open(Dir::Bi) {
            opened = Some(id);
            if is_user(id + 4) {
                break;
            }
        }
        if streams.iter().any(|(_, id)| opened < Some(*id)) {
            return Err("the peer lets us open too few data streams".into());
        }
        self.messages = streams
            .map(|(lane, id)| MessageStream::new(&mut self.quic, lane, id, flow))
            .into();
        let window = options.stream_receive_window;
        self.quota = Quota::new(window, window * Lane::COUNT as u64);
        self.credit_decoder = (flow != FlowControl::Quic).then(credit::Decoder::default);
        self.user
            .start(&mut self.quic, flow, max_streams, grants, options);
        self.merger = form.fences.then(Merger::default);
        self.deframer = Some(deframer);
        self.phase = Phase::Distribution;
        self.quic.set_receive_window(varint(options.receive_window));
        self.channel.open(form);
        for stream in std::mem::take(&mut self.deferred) {
            self.stream_has_data(stream, now, options);
        }
        self.unflushed = true;
        Ok(())
    }

    /// Closes the connection. `Closed` will report `reason`.
    pub fn close(&mut self, now: Instant, code: u64, text: &str, reason: CloseReason) {
        if self.phase == Phase::Closed {
            return;
        }
        // A close frame must fit into one packet with room to spare.
        let cut = (0..=text.len().min(512))
            .rev()
            .find(|n| text.is_char_boundary(*n));
        let text = Bytes::copy_from_slice(&text.as_bytes()[..cut.unwrap_or(0)]);
        self.quic.close(now, varint(code), text);
        self.readable.clear();
        self.end(reason);
    }

    /// The peer broke a rule, so its connection ends here.
    pub fn fail(&mut self, now: Instant, text: &str) {
        self.close(now, 0, text, CloseReason::new("protocol", text));
    }

    /// Lets an ended connection of a stranger go at once, without QUIC's closing period of three seconds. Otherwise a
    /// peer that begins and ends connections could make us keep hundreds. Late packets get a stateless reset, or find
    /// a closed port.
    pub fn give_up(&mut self) {
        self.given_up = true;
    }

    /// Whether nobody needs this connection any more.
    pub fn is_over(&self) -> bool {
        !self.has_news() && (self.drained || (self.given_up && !self.unflushed))
    }

    /// Reports the end after a panic. quinn's half is left alone until its endpoint goes.
    pub fn break_down(&mut self) {
        self.broken = true;
        self.timer = None;
        self.readable.clear();
        self.end(CloseReason::new(
            "transport",
            "internal error: a step of this connection panicked, please report it",
        ));
        self.drained = true;
    }

    // --- what happened ---------------------------------------------------------------------------------------------

    /// Whether the other end has not authenticated yet.
    fn is_stranger(&self) -> bool {
        matches!(self.phase, Phase::Handshaking | Phase::Unauthenticated)
    }

    /// Takes quinn's events. Afterwards `has_news` says whether `collect` has something.
    pub fn poll(&mut self, now: Instant, options: &Options) {
        let mut last_readable = None;
        while let Some(event) = self.quic.poll() {
            match event {
                // quinn reports each frame, but the first report has taken them all.
                quinn_proto::Event::Stream(StreamEvent::Readable { id })
                    if last_readable.replace(id) == Some(id) => {}
                quinn_proto::Event::Connected => self.connected(),
                quinn_proto::Event::ConnectionLost { reason } => {
                    if self.is_stranger() && !self.is_dialer && is_by_peer(&reason) {
                        self.give_up();
                    }
                    self.end(close_reason(reason));
                }
                quinn_proto::Event::Stream(event) => self.stream_event(event, now, options),
                _ => {}
            }
        }
    }

    fn connected(&mut self) {
        self.phase = Phase::Unauthenticated;
        self.handshake_deadline = None;
        self.path.first_datagram = None;
        self.unflushed = true;
        let certificate = self.quic.crypto_session().peer_identity();
        let certificate = certificate
            .and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok())
            .and_then(|chain| chain.first().map(|leaf| leaf.to_vec()));
        let handshake = self.quic.crypto_session().handshake_data();
        let alpn = handshake
            .and_then(|data| data.downcast::<HandshakeData>().ok())
            .and_then(|data| data.protocol);
        self.events.push_back(Event::Connected {
            id: self.id(),
            certificate,
            alpn: alpn.unwrap_or_default(),
        });
    }

    fn stream_event(&mut self, event: StreamEvent, now: Instant, options: &Options) {
        match event {
            StreamEvent::Opened { dir } => {
                while let Some(id) = self.quic.streams().accept(dir) {
                    self.stream_has_data(id.into(), now, options);
                }
            }
            StreamEvent::Readable { id } => self.stream_has_data(id.into(), now, options),
            StreamEvent::Writable { id } => {
                match self.messages.iter_mut().find(|m| m.id == id) {
                    Some(messages) => messages.unblock(),
                    None => self.user.writable(id.into()),
                }
                self.unflushed = true;
            }
            StreamEvent::Stopped { id, .. } if self.messages.iter().any(|m| m.id == id) => {
                self.lost.get_or_insert_with(|| {
                    CloseReason::new("protocol", "the peer stopped the stream of our messages")
                });
            }
            StreamEvent::Stopped { id, error_code } => {
                self.outgoing.remove(&id.into());
                let events = &mut self.events;
                self.user
                    .stopped(&mut self.quic, id.into(), error_code.into(), events);
                self.unflushed = true;
            }
            StreamEvent::Finished { id } => {
                self.outgoing.remove(&id.into());
                self.user.finished(id.into(), &mut self.events);
            }
            StreamEvent::Available { dir: Dir::Bi } => {
                self.events
                    .push_back(Event::StreamsAvailable { id: self.id() });
            }
            StreamEvent::Available { .. } => {}
        }
    }

    fn stream_has_data(&mut self, stream: u64, now: Instant, options: &Options) {
        match self.phase {
            Phase::Closed => {}
            Phase::Distribution if is_user(stream) => {
                self.user
                    .arrived(&mut self.quic, stream, now, options, &mut self.events);
                self.unflushed = true;
            }
            Phase::Distribution if is_handshake(stream) => self.read_control(stream),
            Phase::Distribution => {
                let entry = self.unread.entry(stream);
                let unread = entry.or_insert_with(|| Unread::new(stream, &self.quota, None));
                unread.fill(&mut self.quic);
                self.mark_readable(stream);
            }
            _ if is_handshake(stream) => self.mark_readable(stream),
            _ if self.deferred.contains(&stream) => {}
            _ => self.deferred.push(stream),
        }
    }

    fn mark_readable(&mut self, stream: u64) {
        if !self.readable.contains(&stream) {
            self.readable.push_back(stream);
        }
    }

    fn end(&mut self, reason: CloseReason) {
        if self.phase == Phase::Closed {
            return; // such as a reset by a peer that is told of our close, and has forgotten the connection
        }
        if self.is_dialer && self.is_stranger() {
            self.give_up(); // a failed dial must not keep its socket, or retries use up the descriptors
        }
        self.phase = Phase::Closed;
        self.handshake_deadline = None;
        self.channel.close();
        self.outgoing.clear();
        self.messages.clear();
        self.suspicion = None;
        self.unflushed = true;
        self.lost.get_or_insert(reason);
    }
}

fn is_by_peer(reason: &ConnectionError) -> bool {
    matches!(
        reason,
        ConnectionError::ApplicationClosed(_) | ConnectionError::ConnectionClosed(_)
    )
}

//! Options of an endpoint with their defaults, and the transport settings that follow from them.

use super::congestion::{LocalWindow, Observed};
use super::loss_tolerant::LossTolerant;
use super::route;
use crate::budget::{ADDRESS_BURST, ADDRESS_PER_SECOND};
use quinn_proto::{congestion, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

macro_rules! options {
    ($($(#[doc = $doc:literal])* $name:ident = $default:expr;)*) => {
        /// The options of an endpoint. All are non-negative integers, and units stand last in the name.
        #[derive(Debug, Clone)]
        pub struct Options { $($(#[doc = $doc])* pub $name: u64,)* }

        impl Default for Options {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Options {
            /// Sets the option called `name`. False if there is none.
            #[must_use]
            pub fn set(&mut self, name: &str, value: u64) -> bool {
                match name {
                    $(stringify!($name) => self.$name = value,)*
                    _ => return false,
                }
                true
            }

            pub const NAMES: &'static [&'static str] = &[$(stringify!($name),)*];
        }
    };
}

options! {
    /// A connection without any packet for this long is dead. 60 s is Erlang's net_ticktime.
    idle_timeout_ms = 60_000;
    /// A PING is sent after this long without a packet. It is at most a third of Erlang's tick interval.
    keep_alive_ms = 10_000;
    /// The keep-alive for peers on this host, where a killed process must be noticed within a second.
    local_keep_alive_ms = 650;
    /// The keep-alive if the kernel reports the end of a peer's process: see `platform::ClosedPorts`.
    watched_keep_alive_ms = 10_000;
    /// 0: ask peers on this host for signs of life, even if the kernel can report their end.
    watch_ports = 1;
    /// How long the kernel must say "port unreachable" before a peer on this host is dead. It leaves a
    /// peer time to move to a new socket, and keeps detection below a second.
    unreachable_ms = 250;
    /// How long a peer on another host must be silent after a report, or three round trips if they take longer. Anybody
    /// can forge such a report, so a living peer must have time to answer.
    far_unreachable_ms = 700;
    /// Unread bytes accepted on each stream. Erlang advertises 4 MiB and slides up to 8.
    stream_receive_window = super::credit::WINDOW;
    /// Unread bytes accepted on each connection, all streams together. Two unread lanes leave room for urgent messages.
    receive_window = 20 << 20;
    /// Unread bytes accepted before the distribution starts: more than one frame of an Erlang peer (64 KiB).
    unauthenticated_window = 256 << 10;
    /// Bytes read from a peer before the distribution starts. A full authentication takes less than 1 KiB.
    unauthenticated_bytes = 64 << 10;
    /// Inbound connections that have not started the distribution. From half of this number on, peers must prove their
    /// address (Retry). From this number on, they are refused or take the place of another peer (`gate.rs`).
    max_unauthenticated = 256;
    /// TLS handshakes that all dialers together may begin. Each takes 150 us of CPU, and some 2 ms more if the dialer
    /// goes on to authenticate. That is half a core at most.
    handshakes_per_second = 256;
    /// Packets that may begin a connection and are read, and answered if necessary. Each takes some 10 us, so all take
    /// a quarter of a core at most.
    first_packets_per_second = 25_000;
    /// Refused dialers that are told so. The others get no answer. It is low because refusals of forged
    /// packets go to third parties.
    refusals_per_second = 64;
    /// Handshakes that an address may have begun at once without success.
    address_burst = ADDRESS_BURST;
    /// Handshakes of an address that may fail in the long run.
    address_per_second = ADDRESS_PER_SECOND;
    /// Bytes given to QUIC and not acknowledged: of all messages, and of each user stream. It must not exceed Erlang's
    /// stream window (4 MiB). A stream is then never blocked before its first frame is acknowledged; Erlang's stack
    /// would break.
    send_window = 4 << 20;
    /// The send window of all user streams of a connection. Without a share of their own, bulk would block messages.
    streams_send_window = 8 << 20;
    /// That window for a peer on this host. More than the event loops take in a turn gains nothing there, and a message
    /// waits behind all of it.
    local_streams_send_window = 128 << 10;
    /// Writers of a user stream wait when this many bytes are queued on it.
    stream_high_water = 1 << 20;
    /// Writers continue when the queue has fallen to this.
    stream_low_water = 256 << 10;
    /// The budget for unread bytes of all user streams: see `grants/ledger.rs`.
    max_unread_bytes = 512 << 20;
    /// User streams of a peer without grants that may have a whole window waiting in quinn, without taking room from
    /// the messages. Erlang lets a peer open 100 streams and uses 17 itself.
    roomy_streams = 64;
    /// User streams of a peer whose tag is incomplete. More are refused. The Erlang library has the same number.
    max_preambles = 64;
    /// A tag must be complete within this time. The Erlang library has no limit; this is its auth_handshake_timeout.
    preamble_timeout_ms = 10_000;
    /// How long a connection still reads its old socket after the new path works, because packets to the old address
    /// are on their way. It is several round trips round the world.
    linger_ms = 1_000;
    /// 1 tells peers not to move (disable_active_migration of RFC 9000). For tests.
    refuse_migration = 0;
    /// A connection is congested when this many bytes are queued. `Writable` follows.
    send_high_water = 1 << 20;
    /// A congested connection is writable again when its queue has fallen to this.
    send_low_water = 256 << 10;
    /// A peer that dialed us must finish the TLS handshake within this time: the Erlang library's
    /// auth_handshake_timeout.
    handshake_timeout_ms = 10_000;
    /// Streams that a peer may have open, unless `start_dist` allows more. Erlang opens 17 at once, and user streams come
    /// on top.
    max_bidi_streams = 256;
    /// Only one is used, for authentication.
    max_uni_streams = 4;
    /// Bytes of unfinished frames and fragmented messages on each connection.
    max_unfinished = 256 << 20;
    /// Fragmented messages in progress on each connection. Erlang has one for each sending process.
    max_sequences = 4096;
    /// Messages of one batch, so that the loop stays fair to others.
    batch_messages = 1000;
    /// Bytes of messages of one batch, for the same reason.
    batch_bytes = 1 << 20;
    /// The socket buffers that we ask the kernel for. It may grant less (net.core.rmem_max).
    socket_buffer = 4 << 20;
    /// UDP payload for peers on this host, if loopback takes it whole. Erlang's stack advertises 1452 and gets that.
    local_mtu = 64_000;
    /// Bytes in flight to a peer on this host, but at most half of the socket's buffer. A loop that stalls takes
    /// this much in each turn.
    local_window = 2 << 20;
    /// The congestion controller for peers on other hosts. 0: `loss_tolerant.rs`. 1: CUBIC. 2 and 3: quinn's BBR and
    /// NewReno, which no option of a node selects.
    congestion_control = 0;
    /// How often the watcher checks an idle event loop. 0: no watcher.
    watcher_ms = 50;
}

/// Where a peer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// On this host, and the kernel reports the end of its socket.
    Watched,
    /// On this host.
    Local,
    Remote,
}

impl Options {
    /// The transport settings for a peer.
    pub fn transport(
        &self,
        place: Place,
        peer: SocketAddr,
        socket_buffer: usize,
    ) -> TransportConfig {
        let mut config = TransportConfig::default();
        let idle = self.idle_timeout_ms.max(1);
        let local = place != Place::Remote;
        let keep_alive = match place {
            Place::Watched => self.watched_keep_alive_ms,
            Place::Local => self.local_keep_alive_ms.min(self.keep_alive_ms),
            Place::Remote => self.keep_alive_ms,
        };
        config
            .max_concurrent_bidi_streams(varint(self.max_bidi_streams))
            .max_concurrent_uni_streams(varint(self.max_uni_streams))
            .stream_receive_window(varint(self.stream_receive_window))
            .receive_window(varint(self.unauthenticated_window))
            // quinn has one window for all streams. Meters keep each share below it; the rest is slack.
            .send_window(self.send_window + self.streams_send_window + (1 << 20))
            .max_idle_timeout(Some(IdleTimeout::from(varint(idle))))
            .keep_alive_interval(match keep_alive {
                0 => None,
                ms => Some(Duration::from_millis(ms.min(idle / 3).max(1))),
            })
            // Erlang's stack loses a retransmitted frame that overlaps delivered data (Erlang-0.1.0). A late
            // retransmission is therefore better than a needless one, and the defaults of 3 packets and 9/8 RTT are too
            // eager.
            .packet_threshold(32)
            .time_threshold(2.0)
            .datagram_receive_buffer_size(None);
        let mut mtu = MtuDiscoveryConfig::default();
        if local {
            let size = route::local_payload(peer, self.local_mtu);
            config.initial_mtu(size);
            mtu.upper_bound(size);
            let window = self.local_window.min(socket_buffer as u64 / 2);
            config.congestion_controller_factory(Observed::factory(LocalWindow {
                max: window.max(4 * u64::from(size)),
            }));
        } else {
            mtu.upper_bound(route::remote_payload(peer));
            config.congestion_controller_factory(self.controller_between_hosts());
        }
        config.mtu_discovery_config(Some(mtu));
        config
    }

    fn controller_between_hosts(&self) -> Arc<dyn congestion::ControllerFactory + Send + Sync> {
        const INITIAL_WINDOW: u64 = 128 << 10; // as in Erlang
        let mut cubic = congestion::CubicConfig::default();
        cubic.initial_window(INITIAL_WINDOW);
        match self.congestion_control {
            0 => Observed::factory(LossTolerant(Arc::new(cubic))),
            1 => Observed::factory(cubic),
            2 => {
                let mut bbr = congestion::BbrConfig::default();
                bbr.initial_window(INITIAL_WINDOW);
                Observed::factory(bbr)
            }
            _ => {
                let mut reno = congestion::NewRenoConfig::default();
                reno.initial_window(INITIAL_WINDOW);
                Observed::factory(reno)
            }
        }
    }
}

pub fn varint(value: u64) -> VarInt {
    VarInt::from_u64(value).unwrap_or(VarInt::MAX)
}

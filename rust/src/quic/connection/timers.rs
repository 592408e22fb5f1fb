//! The timers of a connection: the end of the handshake, tags of user streams, and QUIC's own timer.
//!
//! One more timer watches a peer whose port the kernel calls unreachable, and another probes a broken path (`stall`).

use super::{Connection, Phase, Suspicion};
use crate::quic::options::Options;
use crate::quic::reason::CloseReason;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How often we ask a suspected peer for a sign of life.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// After this long without a packet, a connection is idle.
const SILENCE: Duration = Duration::from_secs(1);
/// Enough for what a neighbour sends at one beat: heartbeats, shuffles and digests.
const QUICK_ACKS: u8 = 4;
/// How long quinn delays an acknowledgement, in the hope for data that it can share a packet with.
const ACK_DELAY: Duration = Duration::from_millis(25);

impl Connection {
    /// The next time at which `run_timers` is needed.
    pub fn next_due(&self) -> Option<Instant> {
        if self.broken {
            return None;
        }
        let probe = self.suspicion.as_ref().map(|s| s.next_probe);
        let mine = [self.timer, probe, self.handshake_deadline];
        mine.into_iter()
            .chain([self.user.next_deadline(), self.stall.next_probe])
            .flatten()
            .min()
    }

    /// Does what is due.
    pub fn run_timers(&mut self, now: Instant, options: &Options) {
        if self.has_lost_its_port(now) {
            self.suspect(now);
        }
        self.check_suspicion(now, options);
        self.check_stall(now);
        if self.handshake_deadline.is_some_and(|limit| limit <= now) {
            let text = "no TLS handshake within handshake_timeout_ms";
            self.close(now, 0, text, CloseReason::new("timeout", text));
        }
        if self.user.next_deadline().is_some_and(|at| at <= now) {
            self.unflushed |= self.user.expire(&mut self.quic, now);
        }
        if self.timer.is_some_and(|timer| timer <= now) {
            self.quic.handle_timeout(now);
            self.unflushed = true;
        }
    }

    /// Acknowledges the first messages after a silence with the next flush. An idle node would otherwise have to wake again
    /// for that, and seldom has data to send by then.
    pub fn end_silence(&mut self, now: Instant) {
        if now.saturating_duration_since(std::mem::replace(&mut self.heard, now)) >= SILENCE {
            self.quick_acks = QUICK_ACKS;
        }
        let ack = now + ACK_DELAY;
        // No other timer of quinn ends then or earlier, so none ends too early.
        if self.quick_acks > 0 && self.quic.poll_timeout() == Some(ack) {
            self.quick_acks -= 1;
            self.quic.handle_timeout(ack);
        }
    }

    /// Notes that the kernel called this peer unreachable. One report is only a suspicion. The peer may have moved to
    /// another socket, a packet crossed its restart, or somebody forged the report. The peer is asked for a sign of life.
    /// It is dead if the reports go on for `unreachable_ms` and nothing valid arrives.
    pub fn suspect(&mut self, now: Instant) {
        let frames_then = self.frames_received();
        match &mut self.suspicion {
            Some(suspicion) => suspicion.reports += 1,
            None => {
                self.suspicion = Some(Suspicion {
                    since: now,
                    reports: 1,
                    frames_then,
                    next_probe: now + PROBE_INTERVAL,
                });
            }
        }
    }

    /// Only Linux tells a listening socket of closed ports, and sandboxes such as gVisor don't. We can still find out
    /// for a silent peer on this host: its port is closed if we can bind it.
    fn has_lost_its_port(&self, now: Instant) -> bool {
        let is_silent = now.saturating_duration_since(self.heard) >= PROBE_INTERVAL;
        let is_open = self.phase != Phase::Closed;
        self.probes_port && is_silent && is_open && is_port_free(self.quic.remote_address())
    }

    /// Clears, probes or confirms a suspicion.
    fn check_suspicion(&mut self, now: Instant, options: &Options) {
        let frames = self.frames_received();
        let handshaking = self.phase == Phase::Handshaking;
        let unreachable = if self.same_host {
            Duration::from_millis(options.unreachable_ms)
        } else {
            let patience = Duration::from_millis(options.far_unreachable_ms);
            patience.max(self.quic.rtt() * 3)
        };
        // A NAT that has forgotten a dialer closes its port too. Only the dialer's next ping shows the new port.
        let keep_alive = Duration::from_millis(options.keep_alive_ms);
        let may_have_nat = !self.same_host && self.quic.side().is_server();
        let awaits_ping = may_have_nat && now < self.heard + keep_alive + unreachable;
        let Some(suspicion) = &mut self.suspicion else {
            return;
        };
        if frames != suspicion.frames_then {
            self.suspicion = None;
        } else if (handshaking && (self.same_host || suspicion.reports >= 2))
            || (suspicion.reports >= 3 && now >= suspicion.since + unreachable && !awaits_ping)
        {
            let text = if handshaking {
                "nobody listens on that port (the machine says: port unreachable)"
            } else {
                "the machine says that the peer's port is closed; its process has ended"
            };
            self.close(now, 0, "", CloseReason::new("unreachable", text));
        } else if now >= suspicion.next_probe {
            suspicion.next_probe = now + PROBE_INTERVAL;
            self.quic.ping();
            self.unflushed = true;
        }
    }
}

pub(super) fn is_port_free(mut address: SocketAddr) -> bool {
    address.set_ip(address.ip().to_canonical());
    crate::platform::bind_udp(address).is_ok()
}

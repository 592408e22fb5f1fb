//! Finds out that a peer's process has ended, from the reports that its port is closed.
//!
//! A report is only a suspicion. The peer may have moved to another socket, a packet crossed its restart, or somebody
//! forged the report. So the peer is asked for a sign of life, and any valid packet clears it.
//!
//! Another machine rations its reports, so one must do, and the nodes of this machine share it (`platform::Notice`).

use super::{Connection, Phase};
use crate::platform::Notice;
use crate::quic::options::Options;
use crate::quic::reason::CloseReason;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How often we ask a suspected peer for a sign of life.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A migration causes a report too, so a peer on this host needs several.
const MIN_REPORTS: u32 = 3;
/// Unanswered probes that confirm a single report. Time alone would also pass while this process is paused.
const MIN_PROBES: u32 = 7;
/// How often a connection whose packets go unanswered looks for a notice.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub struct Suspicion {
    since: Instant,
    reports: u32,
    probes: u32,
    frames_then: u64,
    next_probe: Instant,
}

/// What a connection to another machine shares with the other nodes of this machine.
#[derive(Default)]
pub struct Sharing {
    /// Stands for the peer's run, and is the same on all nodes.
    pub subject: Option<u128>,
    /// Ours, from a report until the peer answers.
    pub notice: Option<Notice>,
    next_look: Option<Instant>,
}

impl Connection {
    /// Notes that the kernel has called this peer unreachable.
    pub fn take_report(&mut self, now: Instant) {
        self.suspect(now);
        let subject = self.sharing.subject.filter(|_| !self.same_host);
        if let Some(notice) = subject.and_then(Notice::post) {
            self.sharing.notice = Some(notice);
        }
    }

    pub fn clear_suspicion(&mut self) {
        self.suspicion = None;
        self.sharing.notice = None;
    }

    pub(super) fn next_suspicion_check(&self) -> Option<Instant> {
        let probe = self.suspicion.as_ref().map(|s| s.next_probe);
        probe.or(self.sharing.next_look)
    }

    /// Begins, probes, clears or confirms a suspicion.
    pub(super) fn check_suspicion(&mut self, now: Instant, options: &Options) {
        if self.has_lost_its_port(now) || self.look_for_notice(now) {
            self.suspect(now);
        }
        let Some(suspicion) = &self.suspicion else {
            return;
        };
        if self.frames_received() != suspicion.frames_then {
            self.clear_suspicion();
        } else if self.is_confirmed(suspicion, now, options) {
            let text = if self.phase == Phase::Handshaking {
                "nobody listens on that port (the machine says: port unreachable)"
            } else {
                "the machine says that the peer's port is closed; its process has ended"
            };
            self.close(now, 0, "", CloseReason::new("unreachable", text));
        } else if let Some(suspicion) = self.suspicion.as_mut().filter(|s| s.next_probe <= now) {
            suspicion.next_probe = now + PROBE_INTERVAL;
            suspicion.probes += 1;
            self.quic.ping();
            self.unflushed = true;
        }
    }

    fn suspect(&mut self, now: Instant) {
        let frames_then = self.frames_received();
        let suspicion = self.suspicion.get_or_insert(Suspicion {
            since: now,
            reports: 0,
            probes: 0,
            frames_then,
            next_probe: now + PROBE_INTERVAL,
        });
        suspicion.reports += 1;
    }

    fn is_confirmed(&self, suspicion: &Suspicion, now: Instant, options: &Options) -> bool {
        let is_dialing = self.phase == Phase::Handshaking;
        let has_reports = suspicion.reports >= MIN_REPORTS;
        if self.same_host {
            let patience = Duration::from_millis(options.unreachable_ms);
            return is_dialing || (has_reports && now >= suspicion.since + patience);
        }
        if is_dialing {
            return suspicion.reports >= 2;
        }
        let patience = Duration::from_millis(options.far_unreachable_ms).max(self.quic.rtt() * 3);
        // A NAT that has forgotten a dialer closes its port too. Only the dialer's next ping shows the new port.
        let keep_alive = Duration::from_millis(options.keep_alive_ms);
        let awaits_ping = !self.is_dialer && now < self.heard + keep_alive + patience;
        let has_evidence = has_reports || suspicion.probes >= MIN_PROBES;
        has_evidence && now >= suspicion.since + patience && !awaits_ping
    }

    /// Only Linux tells a listening socket of closed ports, and sandboxes such as gVisor don't. We can still find out
    /// for a silent peer on this host: its port is closed if we can bind it.
    fn has_lost_its_port(&self, now: Instant) -> bool {
        let is_silent = now.saturating_duration_since(self.heard) >= PROBE_INTERVAL;
        let is_open = self.phase != Phase::Closed;
        self.probes_port && is_silent && is_open && is_port_free(self.quic.remote_address())
    }

    /// Whether another node of this machine has a report about the peer. A connection that answers never looks.
    fn look_for_notice(&mut self, now: Instant) -> bool {
        let is_unanswered = self.stall.next_probe.is_some();
        if !is_unanswered || self.same_host || self.suspicion.is_some() {
            self.sharing.next_look = None;
            return false;
        }
        if self.sharing.next_look.is_some_and(|at| now < at) {
            return false;
        }
        self.sharing.next_look = Some(now + LOOK_INTERVAL);
        let is_silent = now.saturating_duration_since(self.heard) >= LOOK_INTERVAL;
        is_silent && self.sharing.subject.is_some_and(Notice::is_posted)
    }
}

pub(super) fn is_port_free(mut address: SocketAddr) -> bool {
    address.set_ip(address.ip().to_canonical());
    crate::platform::bind_udp(address).is_ok()
}

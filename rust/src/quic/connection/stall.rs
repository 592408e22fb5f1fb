//! Probes for a path that has stopped carrying our packets, so that traffic resumes soon after the path heals.
//!
//! quinn doubles its probe timeout after each unanswered probe, up to 65,536 times. After an outage of 20 s, the next
//! probe can be 20 s away. Nothing else leaves meanwhile, not even a keep-alive, because lost packets fill the
//! congestion window. quinn has no setting for this. So we send one packet past the window each second. Its
//! acknowledgement makes quinn reset the timeout and retransmit.
//!
//! The first acknowledgement after an outage may be that of a packet from before it. quinn then takes the outage for
//! the round trip, and delays its probes and paces its packets accordingly. So we discard that measurement.
//! A handshake that spans a freeze of the peer has the same effect, and a retransmission would come after its deadline.

use super::{Connection, Phase};
use crate::quic::congestion::Observed;
use quinn_proto::{FrameStats, Transmit};
use std::time::{Duration, Instant};

/// The time between two probes, unless two round trips take longer.
const INTERVAL: Duration = Duration::from_secs(1);
/// With this probe, the path counts as unknown. It may come back narrower, and our probes have the full size. They also
/// postpone quinn's own probes, which are small.
const FORGET_PATH: u32 = 3;

#[derive(Default)]
pub struct Stall {
    /// Acknowledgements of new packets, and frames that asked for an acknowledgement, at the last check.
    answered: u64,
    asked: u64,
    /// Probes since the last acknowledgement.
    probes: u32,
    pub next_probe: Option<Instant>,
    send_probe: bool,
    /// A measurement was discarded. The next one counts, because the path may really be slow.
    has_discarded: bool,
}

impl Connection {
    /// Starts, continues or ends the probes. It runs only when a timer is due, so it costs a healthy path next to
    /// nothing. On a broken path, quinn's first probe timeouts are such timers.
    pub(super) fn check_stall(&mut self, now: Instant) {
        let answered = Observed::look(self.quic.congestion_state()).acknowledgements;
        let asked = ack_eliciting(&self.quic.stats().frame_tx);
        let next = now + INTERVAL.max(2 * self.quic.rtt());
        let stall = &mut self.stall;
        let is_answered = answered != stall.answered;
        let is_doubtful = stall.probes >= FORGET_PATH && self.quic.rtt() > INTERVAL;
        if self.phase != Phase::Distribution {
            *stall = Stall::default();
        } else if is_answered && is_doubtful && !stall.has_discarded && !self.same_host {
            self.quic.path_changed(now);
            stall.has_discarded = true;
            stall.next_probe = Some(now + INTERVAL);
            stall.send_probe = true;
            self.unflushed = true;
        } else if is_answered {
            *stall = Stall::default();
        } else if stall.next_probe.is_some_and(|at| at <= now) {
            stall.next_probe = Some(next);
            stall.probes += 1;
            stall.send_probe = true;
            self.unflushed = true;
            if stall.probes == FORGET_PATH && !self.same_host {
                self.quic.path_changed(now);
            }
        } else if asked != stall.asked {
            stall.next_probe.get_or_insert(next);
        }
        stall.asked = asked;
        // `path_changed` makes a new controller, which counts from zero.
        stall.answered = match stall.probes {
            FORGET_PATH.. => Observed::look(self.quic.congestion_state()).acknowledgements,
            _ => answered,
        };
    }

    /// Discards a long round trip that the handshake has measured. If the path is really that slow, the handshake repeats
    /// some packets needlessly, and the first measurement after it counts.
    pub fn discard_freeze(&mut self, now: Instant) {
        let is_early = matches!(self.phase, Phase::Handshaking | Phase::Unauthenticated);
        if is_early && self.quic.rtt() > INTERVAL {
            self.quic.path_changed(now);
        }
    }

    /// quinn's next datagrams, at most `segments`, or the probe if that is due.
    pub fn poll_transmit(
        &mut self,
        now: Instant,
        segments: usize,
        packet: &mut Vec<u8>,
    ) -> Option<Transmit> {
        if !std::mem::take(&mut self.stall.send_probe) {
            return self.quic.poll_transmit(now, segments, packet);
        }
        self.quic.ping();
        let _open = Observed::open_window(self.quic.congestion_state());
        self.quic.poll_transmit(now, 1, packet)
    }
}

/// Counts the frames that a probe of quinn can consist of. The peer must acknowledge each.
fn ack_eliciting(sent: &FrameStats) -> u64 {
    let probes = sent.ping + sent.immediate_ack;
    let streams = sent.stream + sent.reset_stream + sent.stop_sending;
    let credit = sent.max_data + sent.max_stream_data + sent.max_streams_bidi;
    probes + streams + credit + sent.new_connection_id + sent.retire_connection_id
}

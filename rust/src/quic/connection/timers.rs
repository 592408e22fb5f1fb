//! The timers of a connection: the end of the handshake, tags of user streams, and QUIC's own timer.
//!
//! One more timer watches a peer whose port may be closed (`suspicion`), and another probes a broken path (`stall`).

use super::Connection;
use crate::quic::options::Options;
use crate::quic::reason::CloseReason;
use std::time::{Duration, Instant};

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
        let suspicion = self.next_suspicion_check();
        let mine = [self.timer, suspicion, self.handshake_deadline];
        mine.into_iter()
            .chain([self.user.next_deadline(), self.stall.next_probe])
            .flatten()
            .min()
    }

    /// Does what is due.
    pub fn run_timers(&mut self, now: Instant, options: &Options) {
        self.check_stall(now);
        self.check_suspicion(now, options);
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
}

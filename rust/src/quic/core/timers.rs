//! Running timers that are due, and telling the event loop when to come back.

use super::{guarded, Core};
use std::time::{Duration, Instant};

/// How soon to try again when the kernel had no room for a packet.
const RETRY: Duration = Duration::from_millis(1);
/// A timer of the event loop that comes this much too early is moved. It would wake an idle node for nothing.
const EARLY: Duration = Duration::from_millis(500);

impl Core {
    /// When to call `drive`, if the event loop must be told. Timers move with every packet, mostly to a slightly later
    /// time. Calling `drive` too early costs less than telling the loop each time.
    pub fn rearm(&mut self, now: Instant) -> Option<Instant> {
        let next = self.next_timeout(now)?;
        if self
            .armed
            .is_some_and(|armed| armed <= next && next < armed + EARLY)
        {
            return None;
        }
        self.armed = Some(next);
        Some(next)
    }

    fn next_timeout(&self, now: Instant) -> Option<Instant> {
        if self.has_news() {
            return Some(now);
        }
        let retry = (!self.blocked.is_empty()).then(|| now + RETRY);
        self.timer().into_iter().chain(retry).min()
    }

    /// The earliest timer of all connections.
    pub fn timer(&self) -> Option<Instant> {
        let notice = self.notices.front().map(|(expiry, _)| *expiry);
        let timers = [self.schedule.next_due(), self.left.next_due(), notice];
        timers.into_iter().flatten().min()
    }

    pub(super) fn run_timers(&mut self, now: Instant) {
        while let Some(connection) = self.schedule.pop_due(&mut self.connections, now) {
            let id = connection.id();
            self.run_timers_of(id, now);
        }
        self.detached.extend(self.left.expire(now));
        self.notices.retain(|(expiry, _)| now < *expiry);
    }

    pub(super) fn run_timers_of(&mut self, id: u64, now: Instant) {
        if let Some(connection) = self.connections.get_mut(&id) {
            guarded(connection, |c| c.run_timers(now, &self.options));
            self.pump(id, now);
        }
    }
}

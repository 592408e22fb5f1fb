//! Which connections need attention, so that nobody has to walk over all of them.
//!
//! Each connection can be in three lists, and knows in which (`Scheduled`):
//!
//! - `active`: something was done to it, so the next flush looks at it;
//! - `ready`: it has something to report, and waits for its turn;
//! - `due`: it waits for a time.

use crate::quic::connection::Connection;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

#[derive(Default)]
pub struct Schedule {
    active: Vec<u64>,
    ready: VecDeque<u64>,
    due: BTreeSet<(Instant, u64)>,
}

impl Schedule {
    /// The next flush looks at this connection.
    pub fn touch(&mut self, connection: &mut Connection) {
        if !std::mem::replace(&mut connection.scheduled.active, true) {
            self.active.push(connection.id());
        }
    }

    /// Touches a connection, which also gets its turn if it has something to report.
    pub fn mark(&mut self, connection: &mut Connection) {
        self.touch(connection);
        self.queue(connection);
    }

    fn queue(&mut self, connection: &mut Connection) {
        if !connection.scheduled.ready && connection.has_news() {
            connection.scheduled.ready = true;
            self.ready.push_back(connection.id());
        }
    }

    /// The connections for this flush. Call `settle` for each.
    pub fn take_active(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.active)
    }

    /// The flush has finished with a connection. Notes what the connection waits for now.
    pub fn settle(&mut self, connection: &mut Connection) {
        connection.scheduled.active = false;
        if connection.unflushed && !connection.broken {
            self.touch(connection);
        }
        self.queue(connection);
        self.set_due(connection, connection.next_due());
    }

    fn set_due(&mut self, connection: &mut Connection, next: Option<Instant>) {
        let before = std::mem::replace(&mut connection.scheduled.due, next);
        if before != next {
            let id = connection.id();
            before.map(|at| self.due.remove(&(at, id)));
            next.map(|at| self.due.insert((at, id)));
        }
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// How many connections have something to report.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// The connection whose turn it is to report. None if it is gone.
    pub fn next_ready<'a>(
        &mut self,
        connections: &'a mut BTreeMap<u64, Connection>,
    ) -> Option<&'a mut Connection> {
        let connection = connections.get_mut(&self.ready.pop_front()?)?;
        connection.scheduled.ready = false;
        Some(connection)
    }

    /// When the first connection is due.
    pub fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Removes the first connection that is due from the timetable, until the next flush.
    pub fn pop_due<'a>(
        &mut self,
        connections: &'a mut BTreeMap<u64, Connection>,
        now: Instant,
    ) -> Option<&'a mut Connection> {
        let (at, id) = *self.due.first()?;
        if at > now {
            return None;
        }
        self.due.pop_first();
        let connection = connections.get_mut(&id)?;
        connection.scheduled.due = None;
        Some(connection)
    }

    /// The connection is over. `next_ready` skips it.
    pub fn forget(&mut self, connection: &mut Connection) {
        self.set_due(connection, None);
    }
}

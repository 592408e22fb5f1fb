//! Decides how much each stream may send to this node. It knows neither QUIC nor time.
//!
//! 1. A receiver never grants more than it can buffer.
//! 2. A stream that is being read makes progress, whatever other streams do.
//! 3. Unread bytes have one budget for the whole node, besides `BASE_WINDOW` for each stream.
//! 4. While the budget has room, a writer can be `WINDOW` ahead of a reader that hasn't begun.
//!
//! The window of a stream is `BASE_WINDOW` plus a *loan* from the budget. A stream that carries bulk borrows as much as
//! it can, before its writer needs it, because asking would cost a round trip. Grants slide the window as the program
//! reads.
//!
//! A receiver can't take a grant back, since the bytes may be on their way. So while a stream waits for a loan, the
//! other loans are *recalled*, and each writer *releases* the room that it can't use. A busy writer keeps what its path
//! can carry. It is recalled again, and gives up the rest once it is idle.

use crate::quic::credit::{Credit, Kind, BASE_WINDOW, WINDOW};
use std::collections::{BTreeMap, BTreeSet};

const MAX_LOAN: u64 = WINDOW - BASE_WINDOW;
/// A stream carries bulk after this many bytes. They fit into the first congestion window, so the loan doesn't delay
/// slow start. Loans also grow by at least this much, so that short reads don't cause a grant each.
pub const STEP: u64 = BASE_WINDOW / 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub connection: u64,
    pub stream: u64,
}

#[derive(Default)]
pub struct Ledger {
    budget: u64,
    /// The sum of all loans.
    lent: u64,
    entries: BTreeMap<Key, Entry>,
    opened: u64,
    /// Streams that want a larger loan.
    waiting: BTreeMap<Rank, Key>,
    /// Streams whose writers may have room that they don't use.
    recallable: BTreeSet<Key>,
    due: Vec<(u64, Credit)>,
}

/// Streams that are being read borrow first, and older streams before younger ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unread: bool,
    number: u64,
}

/// `read`, `received` and `limit` count bytes from the start of the stream. `limit <= read + BASE_WINDOW + loan`.
struct Entry {
    number: u64,
    read: u64,
    received: u64,
    limit: u64,
    loan: u64,
    writer: Writer,
    /// The writer has got a grant since the last recall, or may have kept room when it answered.
    may_have_room: bool,
    /// While a recall is open: the least limit that its release may leave. Later bytes can overtake the release.
    recall_floor: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// It needs no loan until `received` has reached `until`.
    Idle {
        until: u64,
    },
    Busy,
    Finished,
}

impl Ledger {
    pub fn new(budget: u64) -> Self {
        Self {
            budget,
            ..Self::default()
        }
    }

    pub fn open(&mut self, key: Key) {
        self.opened += 1;
        self.entries.entry(key).or_insert(Entry {
            number: self.opened,
            read: 0,
            received: 0,
            limit: BASE_WINDOW,
            loan: 0,
            writer: Writer::Idle { until: STEP },
            may_have_room: false,
            recall_floor: None,
        });
    }

    /// `total` bytes have arrived so far. If the stream `is_complete`, no more will.
    pub fn received(&mut self, key: Key, total: u64, is_complete: bool) {
        self.change(key, |entry| {
            entry.received = total;
            if is_complete {
                entry.writer = Writer::Finished;
                entry.recall_floor = None;
                entry.limit = entry.limit.min(total);
            }
        });
        self.rebalance();
    }

    /// The program has read `total` bytes so far.
    pub fn read(&mut self, key: Key, total: u64) {
        self.change(key, |entry| entry.read = total);
        self.rebalance();
    }

    /// The writer has answered a recall, and lowered its limit by `bytes`.
    pub fn released(&mut self, key: Key, bytes: u64) {
        self.change(key, |entry| {
            if let Some(floor) = entry.recall_floor.take() {
                let unused = entry.limit.saturating_sub(floor.max(entry.received));
                let released = bytes.min(unused);
                entry.limit -= released;
                entry.may_have_room |= released > 0;
                let until = entry.limit.min(entry.received + STEP);
                entry.writer = Writer::Idle { until };
            }
        });
        self.rebalance();
    }

    /// The stream's buffer is gone.
    pub fn close(&mut self, key: Key) {
        if let Some(entry) = self.entries.remove(&key) {
            self.lent -= entry.loan;
            self.waiting.remove(&entry.rank());
            self.recallable.remove(&key);
            self.rebalance();
        }
    }

    /// How many bytes of the stream may have arrived by now.
    pub fn limit(&self, key: Key) -> u64 {
        self.entries.get(&key).map_or(0, |entry| entry.limit)
    }

    pub fn lent(&self) -> u64 {
        self.lent
    }

    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The grants and recalls to send, in order, each with its connection.
    pub fn take_due(&mut self) -> Vec<(u64, Credit)> {
        std::mem::take(&mut self.due)
    }

    /// Lends what is free. If that isn't enough, recalls the loans.
    fn rebalance(&mut self) {
        while let Some((_, &key)) = self.waiting.first_key_value() {
            let free = self.budget - self.lent;
            let wanted = MAX_LOAN - self.entries[&key].loan;
            if free < wanted.min(STEP) {
                self.recall_all();
                return;
            }
            self.change(key, |entry| entry.loan += wanted.min(free));
        }
    }

    fn recall_all(&mut self) {
        while let Some(key) = self.recallable.pop_first() {
            self.change(key, |entry| {
                entry.may_have_room = false;
                entry.recall_floor = Some(entry.received + BASE_WINDOW);
            });
            self.send(key, Kind::Recall, 0);
        }
    }

    /// Changes an entry, grants what follows from that, and updates the sum and the two indexes.
    fn change(&mut self, key: Key, step: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        let old_loan = entry.loan;
        self.waiting.remove(&entry.rank());
        step(entry);
        entry.review_loan();
        let granted = entry.slide_window(entry.loan > old_loan);
        self.lent = self.lent - old_loan + entry.loan;
        if entry.writer == Writer::Busy && entry.loan < MAX_LOAN {
            self.waiting.insert(entry.rank(), key);
        }
        match entry.is_recallable() {
            true => self.recallable.insert(key),
            false => self.recallable.remove(&key),
        };
        if granted > 0 {
            self.send(key, Kind::Grant, granted);
        }
    }

    fn send(&mut self, key: Key, kind: Kind, bytes: u64) {
        let credit = Credit::new(kind, key.stream, bytes);
        self.due.push((key.connection, credit));
    }
}

impl Entry {
    fn rank(&self) -> Rank {
        Rank {
            is_unread: self.read < STEP,
            number: self.number,
        }
    }

    /// Only a busy writer keeps the room that reading has freed.
    fn review_loan(&mut self) {
        match self.writer {
            Writer::Busy => {}
            Writer::Idle { until } if self.received >= until => self.writer = Writer::Busy,
            _ => self.loan = self.limit.saturating_sub(self.read + BASE_WINDOW),
        }
    }

    /// Raises the limit, and returns by how much. Like quinn, it waits until an eighth of the window has been read.
    fn slide_window(&mut self, has_grown: bool) -> u64 {
        let window = BASE_WINDOW + self.loan;
        let room = self.read + window - self.limit;
        if self.writer == Writer::Finished || (room < window / 8 && !has_grown) {
            return 0;
        }
        self.limit += room;
        self.may_have_room = true;
        room
    }

    fn is_recallable(&self) -> bool {
        let may_have_loaned_room = self.loan > 0 && self.may_have_room;
        may_have_loaned_room && self.recall_floor.is_none() && self.writer != Writer::Finished
    }
}

//! One budget for the unread bytes of all user streams of a node. `ledger` does the accounting, and this file shares it
//! among the connections.

mod ledger;
#[cfg(test)]
mod tests;

pub use ledger::Key;

use super::credit::Credit;
use ledger::Ledger;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone, Default)]
pub struct Grants(Arc<Mutex<Ledger>>);

impl Grants {
    pub fn new(budget: u64) -> Self {
        Self(Arc::new(Mutex::new(Ledger::new(budget))))
    }

    pub fn open(&self, key: Key) -> Account {
        self.ledger().open(key);
        Account {
            grants: self.clone(),
            key,
        }
    }

    pub fn released(&self, key: Key, bytes: u64) {
        self.ledger().released(key, bytes);
    }

    pub fn lent(&self) -> u64 {
        self.ledger().lent()
    }

    pub fn has_due(&self) -> bool {
        self.ledger().has_due()
    }

    pub fn take_due(&self) -> Vec<(u64, Credit)> {
        self.ledger().take_due()
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// A stream's entry in the ledger. Dropping it repays the loan, so no way of ending a stream can leak the budget.
pub struct Account {
    grants: Grants,
    key: Key,
}

impl Account {
    pub fn limit(&self) -> u64 {
        self.grants.ledger().limit(self.key)
    }

    pub fn received(&self, total: u64, is_complete: bool) {
        self.grants.ledger().received(self.key, total, is_complete);
    }

    pub fn read(&self, total: u64) {
        self.grants.ledger().read(self.key, total);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.grants.ledger().close(self.key);
    }
}

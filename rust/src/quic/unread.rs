//! The bytes of a stream that have arrived, and that nobody has read yet.
//!
//! They can't wait in quinn. It closes the connection if a stream holds more than 1,024 chunks that it hasn't merged, and
//! it doesn't merge short frames with the long ones between them (`assembler.rs` of quinn-proto 0.11.19). So we take
//! each frame at once, even one behind a lost packet.
//!
//! quinn then lets the peer send more, so `credit.rs` slows the sender down instead. A peer without grants may send
//! more than there is room for. It fills this buffer first, and then quinn's window.

use super::credit::{Credit, Reporter};
use super::grants::Account;
use super::stream_id::stream_id;
use super::End;
use bytes::{Buf, Bytes};
use quinn_proto::{Chunk, Chunks, Connection, ReadError};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

/// The code of a reset that keeps the unread bytes: see `streams.rs`. It is far from the codes that programs choose.
pub const CUT: u64 = 0x2B5D_9E37_79B9_7F49;
/// A chunk keeps its datagram of up to 64 KiB alive. So shorter chunks are copied if the reader lags.
const SHORT: usize = 16 << 10;
/// The reader lags if it has left this many chunks when more arrive.
const LAG: usize = 32;
/// The memory that a chunk behind a gap takes beside its bytes, here and in quinn.
const GAP_COST: usize = 128;
/// The bytes that a reader gets at once from a stream without room.
const OVERDRAFT: usize = 64 << 10;

/// The memory that some streams of one connection share. Unlike the budget of `grants`, it also counts `GAP_COST`.
#[derive(Clone, Default)]
pub struct Quota {
    per_stream: usize,
    total: usize,
    used: Arc<AtomicUsize>,
}

impl Quota {
    pub fn new(per_stream: u64, total: u64) -> Self {
        Self {
            per_stream: per_stream as usize,
            total: total as usize,
            used: Arc::default(),
        }
    }
}

/// Once a stream has one of these, nobody else may read the stream from quinn.
pub struct Unread {
    stream: u64,
    quota: Quota,
    /// Our part of `quota.used`.
    charged: usize,
    /// Only user streams have one.
    account: Option<Account>,
    /// All bytes that quinn has given us, and all that the reader has taken.
    received: u64,
    read: u64,
    /// The oldest bytes.
    merged: VecDeque<Bytes>,
    /// The bytes behind those, as they came.
    fresh: VecDeque<Bytes>,
    /// The offset at which `fresh` ends.
    contiguous: u64,
    /// Chunks behind a gap, by offset.
    early: BTreeMap<u64, Bytes>,
    /// quinn has bytes that we had no room for.
    is_full: bool,
    end: Option<End>,
    reporter: Reporter,
    wants_transmit: bool,
}

impl Unread {
    pub fn new(stream: u64, quota: &Quota, account: Option<Account>) -> Self {
        Self {
            stream,
            quota: quota.clone(),
            charged: 0,
            account,
            received: 0,
            read: 0,
            merged: VecDeque::new(),
            fresh: VecDeque::new(),
            contiguous: 0,
            early: BTreeMap::new(),
            is_full: false,
            end: None,
            reporter: Reporter::default(),
            wants_transmit: false,
        }
    }

    /// Takes what has arrived from quinn, as far as the quota and the account allow.
    pub fn fill(&mut self, quic: &mut Connection) {
        self.is_full = false;
        if self.end.is_some() {
            return;
        }
        let mut receive = quic.recv_stream(stream_id(self.stream));
        let Ok(mut chunks) = receive.read(false) else {
            self.end = Some(End::Closed);
            return;
        };
        match self.take_chunks(&mut chunks) {
            Ok(()) | Err(ReadError::Blocked) => {}
            Err(ReadError::Reset(code)) if u64::from(code) == CUT => {
                self.end = Some(End::Reset(CUT))
            }
            Err(ReadError::Reset(code)) => self.discard(End::Reset(code.into())),
        }
        self.wants_transmit |= chunks.finalize().should_transmit();
        if let Some(account) = &self.account {
            account.received(self.received, self.end.is_some());
        }
    }

    /// The next bytes, at most `max`. None if there are none now. `end` then says whether more can come.
    pub fn next(&mut self, quic: &mut Connection, max: usize) -> Option<Bytes> {
        if self.is_full {
            self.fill(quic);
        }
        self.pop(max)
    }

    pub fn end(&self) -> Option<End> {
        self.end
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// The connection has ended. The bytes that are unread now count against the budget while the result lives.
    pub fn take_account(&mut self) -> Option<Account> {
        let account = self.account.take()?;
        account.received(self.received, true);
        Some(account)
    }

    /// Drops all bytes, because nobody will read them.
    pub fn discard(&mut self, end: End) {
        self.merged.clear();
        self.fresh.clear();
        self.early.clear();
        self.release(self.charged);
        self.account = None;
        self.end = Some(end);
    }

    /// Call this after reading. Returns whether QUIC has something to send.
    pub fn settle(&mut self) -> bool {
        if let Some(account) = &self.account {
            account.read(self.read);
        }
        std::mem::take(&mut self.wants_transmit)
    }

    /// The next credit for the sender of a lane of messages.
    pub fn take_report(&mut self) -> Option<Credit> {
        self.reporter.take_due(self.stream, self.read)
    }

    fn take_chunks(&mut self, chunks: &mut Chunks<'_>) -> Result<(), ReadError> {
        let mut lags = self.fresh.len() >= LAG;
        let limit = self.account.as_ref().map_or(u64::MAX, Account::limit);
        loop {
            let mut room =
                usize::try_from(limit.saturating_sub(self.received)).unwrap_or(usize::MAX);
            if room == 0 || !self.has_room() {
                // Asking for 0 bytes takes nothing, but shows the lowest offset.
                if chunks.next(0)?.is_some_and(|next| !self.needs(&next)) {
                    self.is_full = true;
                    return Ok(());
                }
                room = OVERDRAFT;
            }
            let Some(chunk) = chunks.next(room)? else {
                self.end = Some(End::Finished);
                return Ok(());
            };
            if std::mem::take(&mut lags) {
                self.merge();
            }
            self.received += chunk.bytes.len() as u64;
            self.insert(chunk);
        }
    }

    fn has_room(&self) -> bool {
        let quota = &self.quota;
        self.charged < quota.per_stream && quota.used.load(Ordering::Relaxed) < quota.total
    }

    /// A reader gets its next chunk even if other streams, or early chunks, have used up the quota.
    fn needs(&self, chunk: &Chunk) -> bool {
        self.merged.is_empty() && self.fresh.is_empty() && chunk.offset <= self.contiguous
    }

    fn insert(&mut self, chunk: Chunk) {
        if chunk.offset > self.contiguous {
            self.charge(chunk.bytes.len() + GAP_COST);
            let copy = Bytes::copy_from_slice(&chunk.bytes);
            self.early.insert(chunk.offset, copy);
            return;
        }
        self.append(chunk.offset, chunk.bytes);
        while let Some(first) = self.early.first_entry() {
            if *first.key() > self.contiguous {
                break;
            }
            let (offset, bytes) = first.remove_entry();
            self.release(bytes.len() + GAP_COST);
            self.append(offset, bytes);
        }
    }

    fn append(&mut self, offset: u64, mut bytes: Bytes) {
        let known = (self.contiguous - offset) as usize;
        if known < bytes.len() {
            bytes.advance(known);
            self.contiguous += bytes.len() as u64;
            self.charge(bytes.len());
            self.fresh.push_back(bytes);
        }
    }

    /// Moves `fresh` to `merged`, and copies neighbouring short chunks into one.
    fn merge(&mut self) {
        let are_short = |a: &Bytes, b: &Bytes| a.len() < SHORT && b.len() < SHORT;
        for run in self.fresh.make_contiguous().chunk_by(are_short) {
            match run {
                [long] if long.len() >= SHORT => self.merged.push_back(long.clone()),
                _ => self
                    .merged
                    .extend(run.chunks(LAG).map(|some| Bytes::from(some.concat()))),
            }
        }
        self.fresh.clear();
    }

    fn pop(&mut self, max: usize) -> Option<Bytes> {
        let queue = match self.merged.is_empty() {
            true => &mut self.fresh,
            false => &mut self.merged,
        };
        let mut bytes = queue.pop_front()?;
        if bytes.len() > max {
            queue.push_front(bytes.split_off(max));
        }
        self.release(bytes.len());
        self.read += bytes.len() as u64;
        Some(bytes)
    }

    fn charge(&mut self, bytes: usize) {
        self.charged += bytes;
        self.quota.used.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&mut self, bytes: usize) {
        self.charged -= bytes;
        self.quota.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.release(self.charged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_come_out_in_order_and_give_their_quota_back() {
        let content: Bytes = (0..60_000).map(|n| (n % 251) as u8).collect();
        let cuts = [0, 1, 60, 1000, 30_000, 30_001, 31_000, 60_000];
        let quota = Quota::new(1 << 20, 1 << 20);
        for stride in 1..7 {
            let mut unread = Unread::new(0, &quota, None);
            let mut read = Vec::new();
            for turn in 0..7 {
                let at = (turn * stride + 2) % 7;
                let bytes = content.slice(cuts[at]..cuts[at + 1]);
                unread.insert(Chunk {
                    offset: cuts[at] as u64,
                    bytes,
                });
                read.extend(unread.pop(7));
                if turn % 3 == 2 {
                    unread.merge();
                }
            }
            read.extend(std::iter::from_fn(|| unread.pop(5000)));
            assert!(read.concat() == content);
            assert_eq!(quota.used.load(Ordering::Relaxed), 0);
        }
    }

    #[test]
    fn tiny_chunks_behind_gaps_use_up_the_quota_until_their_stream_ends() {
        let quota = Quota::new(1 << 20, 100 * GAP_COST as u64);
        let mut gapped = Unread::new(0, &quota, None);
        let other = Unread::new(4, &quota, None);
        for n in 1..=100 {
            gapped.insert(Chunk {
                offset: 2 * n,
                bytes: Bytes::from_static(b"x"),
            });
        }
        assert!(!other.has_room());
        drop(gapped);
        assert!(other.has_room());
    }
}

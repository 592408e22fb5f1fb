//! The bytes of a frame that is not complete yet.
//!
//! Long chunks are kept as they came, which saves a copy. A short chunk would keep its whole packet in memory, so short
//! chunks are gathered. So memory stays in proportion to the bytes that arrived. A frame that turns out to be
//! mostly one binary goes on as a `Landing`.

use super::landing::{Landing, NewTarget};
use super::{append, be32, no_memory, reserve};
use crate::etf::Apart;
use bytes::Bytes;

/// Chunks of at least half a packet are kept. A packet has up to 64 KiB.
const KEEP: usize = 32 << 10;
/// The minimum size of the first part, in bytes. That part shows where a long binary begins.
const START: usize = 4 << 10;
/// Each growth may copy the gathered bytes. So they grow by this factor, but by at most `LEAP` or their own size.
const GROWTH: usize = 16;
const LEAP: usize = 1 << 20;
/// A long binary gets its memory once one in so many bytes of its frame have arrived, and not for a claimed length.
const LANDING_FRACTION: usize = 8;
/// Kept chunks leave at least `SPARE - 2 * STEP` bytes of memory to the rest of the node, because each fills half of its
/// buffer or more. Most allocations of a node are small, and abort the process if they fail.
const SPARE: usize = 2 << 20;
/// The number of bytes between two checks of the spare memory. Rare checks cost little.
const STEP: usize = 512 << 10;

pub struct Arriving {
    parts: Vec<Bytes>,
    /// What came after `parts`.
    gathered: Vec<u8>,
    len: usize,
    /// None once the frame was searched for a long binary.
    new_target: Option<NewTarget>,
    /// It replaces `parts` and `gathered`.
    landing: Option<Landing>,
}

impl Arriving {
    pub fn new(new_target: Option<NewTarget>) -> Self {
        Self {
            parts: Vec::new(),
            gathered: Vec::new(),
            len: 0,
            new_target,
            landing: None,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The memory of the gathered bytes.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.gathered.capacity()
    }

    /// The length of the payload, once its four bytes have arrived.
    pub fn claimed(&self) -> Option<usize> {
        self.start().get(..4).map(be32)
    }

    /// The bytes that complete the frame. 0 if its length is unknown.
    pub fn missing(&self) -> usize {
        self.claimed().map_or(0, |length| 4 + length - self.len)
    }

    fn start(&self) -> &[u8] {
        match &self.landing {
            Some(landing) => landing.start(),
            None => self.parts.first().map_or(&self.gathered[..], |part| part),
        }
    }

    pub fn push(&mut self, chunk: Bytes) -> Result<(), String> {
        if let Some(landing) = &mut self.landing {
            self.len += chunk.len();
            return landing.push(&chunk);
        }
        self.store(chunk)?;
        let whole = self.len + self.missing();
        if whole >= KEEP && self.len >= whole / LANDING_FRACTION {
            self.try_landing(whole)?;
        }
        Ok(())
    }

    fn try_landing(&mut self, whole: usize) -> Result<(), String> {
        let Some(new_target) = self.new_target.take() else {
            return Ok(());
        };
        let Some(mut landing) = Landing::begin(self.start(), whole, new_target) else {
            return Ok(());
        };
        if whole > SPARE && !is_memory_left() {
            return Err(no_memory(whole));
        }
        self.close_gathered();
        for part in self.parts.drain(..).skip(1) {
            landing.push(&part)?;
        }
        self.landing = Some(landing);
        Ok(())
    }

    fn store(&mut self, mut chunk: Bytes) -> Result<(), String> {
        let before = self.len;
        self.len += chunk.len();
        if chunk.len() >= KEEP {
            if self.len / STEP > before / STEP && !is_memory_left() {
                return Err(no_memory(self.len));
            }
            if self.parts.is_empty() && !self.gathered.is_empty() {
                let more = START.saturating_sub(self.gathered.len());
                append(&mut self.gathered, &chunk.split_to(more))?;
            }
            self.close_gathered();
            self.parts.push(chunk);
            return Ok(());
        }
        if self.gathered.capacity() - self.gathered.len() < chunk.len() {
            self.grow(chunk.len())?;
        }
        self.gathered.extend_from_slice(&chunk);
        Ok(())
    }

    /// Makes room for a chunk that `len` counts already, and for those that will follow it.
    fn grow(&mut self, chunk: usize) -> Result<(), String> {
        let whole = self.claimed().map_or(0, |length| 4 + length);
        let gathered = self.gathered.len();
        let ahead = (gathered * GROWTH).min(gathered.max(LEAP));
        let more = chunk + ahead.min(whole.saturating_sub(self.len));
        let room = self.gathered.try_reserve_exact(more);
        room.map_err(|_| no_memory(self.len))
    }

    /// The complete frame. The content of a long binary may lie apart.
    pub fn finish(mut self) -> Result<(Bytes, Option<Apart>), String> {
        if let Some(landing) = self.landing {
            let (frame, apart) = landing.finish();
            return Ok((frame, Some(apart)));
        }
        self.close_gathered();
        if self.parts.len() == 1 {
            return Ok((self.parts.remove(0), None));
        }
        Ok((join(&self.parts)?, None))
    }

    fn close_gathered(&mut self) {
        if !self.gathered.is_empty() {
            self.parts.push(std::mem::take(&mut self.gathered).into());
        }
    }
}

fn is_memory_left() -> bool {
    let mut spare = Vec::<u8>::new();
    let is_left = spare.try_reserve_exact(SPARE).is_ok();
    std::hint::black_box(&mut spare); // else the compiler may leave out the allocation
    is_left
}

fn join(parts: &[Bytes]) -> Result<Bytes, String> {
    let mut joined = Vec::new();
    reserve(&mut joined, parts.iter().map(Bytes::len).sum())?;
    parts.iter().for_each(|part| joined.extend_from_slice(part));
    Ok(joined.into())
}

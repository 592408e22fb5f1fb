//! The bytes of a frame that is not complete yet.
//!
//! Long chunks are kept as they came, which saves a copy. A short chunk would keep its whole packet in memory, so short
//! chunks are gathered. So memory stays in proportion to the bytes that arrived.

use super::{append, be32, no_memory, reserve, NORMAL, PASS_THROUGH, VERSION};
use crate::etf::count::unfinished_binary;
use crate::etf::Apart;
use bytes::Bytes;
use std::ops::Range;

/// Chunks of at least half a packet are kept. A packet has up to 64 KiB.
const KEEP: usize = 32 << 10;
/// The minimum size of the first part, in bytes. That part shows where a long binary begins.
const START: usize = 1 << 10;
/// Each growth may copy the gathered bytes. So they grow by this factor, but by at most `LEAP` or their own size.
const GROWTH: usize = 16;
const LEAP: usize = 1 << 20;
/// The most terms before a long binary, and bytes behind it. The rest of the message is then quick to decode.
const AROUND: usize = 4 << 10;
/// Kept chunks leave at least `SPARE - 2 * STEP` bytes of memory to the rest of the node, because each fills half of its
/// buffer or more. Most allocations of a node are small, and abort the process if they fail.
const SPARE: usize = 2 << 20;
/// The number of bytes between two checks of the spare memory. Rare checks cost little.
const STEP: usize = 512 << 10;

#[derive(Default)]
pub struct Arriving {
    parts: Vec<Bytes>,
    /// What came after `parts`.
    gathered: Vec<u8>,
    len: usize,
}

impl Arriving {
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
        let start = self.parts.first().map_or(&self.gathered[..], |part| part);
        start.get(..4).map(be32)
    }

    pub fn push(&mut self, mut chunk: Bytes) -> Result<(), String> {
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

    /// The complete frame. If most of it is the content of one binary, that content stays in its parts.
    pub fn finish(mut self) -> Result<(Bytes, Option<Apart>), String> {
        self.close_gathered();
        if self.parts.len() == 1 {
            return Ok((self.parts.remove(0), None));
        }
        let Some((terms, content)) = self.long_binary() else {
            return Ok((join(&self.parts)?, None));
        };
        let around = self
            .slices(0..content.start)
            .chain(self.slices(content.end..self.len));
        let frame = join(&around.collect::<Vec<_>>())?;
        let apart = Apart {
            at: content.start - terms,
            parts: self.slices(content).collect(),
        };
        Ok((frame, Some(apart)))
    }

    fn close_gathered(&mut self) {
        if !self.gathered.is_empty() {
            self.parts.push(std::mem::take(&mut self.gathered).into());
        }
    }

    /// Where the terms begin, and where the content of a binary lies that makes up most of the frame.
    fn long_binary(&self) -> Option<(usize, Range<usize>)> {
        let start = self.parts.first()?;
        let terms = match start.get(4..7)? {
            [VERSION, NORMAL, 0] => 7,
            [PASS_THROUGH, VERSION, _] => 5,
            _ => return None, // a fragment, or terms with references to the atom cache
        };
        let (begin, size) = unfinished_binary(start, terms, AROUND)?;
        let behind = self.len.checked_sub(begin + size)?;
        (behind <= AROUND).then_some((terms, begin..begin + size))
    }

    fn slices(&self, range: Range<usize>) -> impl Iterator<Item = Bytes> + '_ {
        let mut start = 0;
        self.parts.iter().filter_map(move |part| {
            let end = start + part.len();
            let (from, to) = (range.start.max(start), range.end.min(end));
            let slice = (from < to).then(|| part.slice(from - start..to - start));
            start = end;
            slice
        })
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

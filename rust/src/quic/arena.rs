//! Room for received datagrams.
//!
//! The kernel writes into buffers that are used again and again. Short datagrams are copied out of them. A long datagram
//! is lent with its buffer, which comes back when QUIC and the decoder have dropped all slices of it. This saves a copy.
//! It also saves page faults: a message of 1 MiB would otherwise come in megabytes of new memory, which the C library
//! gives back to the kernel after each message.
//!
//! Short datagrams that the kernel has coalesced are lent too, but only in the `KEPT` buffers. QUIC limits the memory of
//! a connection by the sizes of its datagrams, and doesn't know that one of them holds a whole buffer.

use bytes::{Bytes, BytesMut};
use quinn_udp::RecvMeta;
use std::collections::VecDeque;
use std::io::IoSliceMut;

/// The kernel coalesces datagrams (GRO) to at most one IP packet of 64 KiB.
const BUFFER: usize = 65_536;
/// Buffers of one batch.
pub const BUFFERS: usize = 8;
/// Shorter datagrams would waste most of a buffer.
const LONG: usize = BUFFER / 2;
/// Lent buffers that are kept for reuse: a whole `local_window`, and two messages of 1 MiB. Others are freed.
const KEPT: usize = 64;

/// The buffers of an endpoint, shared by all its sockets.
pub struct Arena {
    buffers: [BytesMut; BUFFERS],
    meta: [RecvMeta; BUFFERS],
    /// The unused ends of lent buffers. They can be extended to the whole buffer once the datagram is gone.
    lent: VecDeque<BytesMut>,
}

impl Default for Arena {
    fn default() -> Self {
        Self {
            buffers: std::array::from_fn(|_| BytesMut::zeroed(BUFFER)),
            meta: [RecvMeta::default(); BUFFERS],
            lent: VecDeque::new(),
        }
    }
}

impl Arena {
    /// Where the next batch goes.
    pub fn room(&mut self) -> ([IoSliceMut<'_>; BUFFERS], &mut [RecvMeta; BUFFERS]) {
        let buffers = self
            .buffers
            .each_mut()
            .map(|buffer| IoSliceMut::new(buffer));
        (buffers, &mut self.meta)
    }

    /// Takes the datagrams of the last batch, which filled `count` buffers.
    pub fn take(&mut self, count: usize) -> Vec<(RecvMeta, BytesMut)> {
        let mut datagrams = Vec::with_capacity(count);
        for i in 0..count {
            let meta = self.meta[i];
            let stride = meta.stride.max(1);
            if let Some(mut lent) = self.lend(i, meta.len, stride) {
                while lent.len() > stride {
                    datagrams.push((meta, lent.split_to(stride)));
                }
                datagrams.push((meta, lent));
            } else {
                let each = self.buffers[i][..meta.len].chunks(stride);
                datagrams.extend(each.map(|datagram| (meta, BytesMut::from(datagram))));
            }
        }
        datagrams
    }

    /// The first `size` bytes of a buffer, which are datagrams of `stride` bytes. None if they must be copied.
    fn lend(&mut self, i: usize, size: usize, stride: usize) -> Option<BytesMut> {
        if size < LONG {
            return None;
        }
        let next = match self.returned() {
            Some(buffer) => buffer,
            None if stride >= LONG || self.lent.len() < KEPT => new_buffer()?,
            None => return None,
        };
        let mut buffer = std::mem::replace(&mut self.buffers[i], next);
        let datagram = buffer.split_to(size);
        if self.lent.len() < KEPT {
            buffer.clear();
            self.lent.push_back(buffer);
        }
        Some(datagram)
    }

    /// A lent buffer that nobody uses any more. Mostly the oldest one is free first.
    fn returned(&mut self) -> Option<BytesMut> {
        for _ in 0..self.lent.len() {
            let mut buffer = self.lent.pop_front()?;
            if buffer.try_reclaim(BUFFER) {
                // SAFETY: this is the whole buffer again, all of which was initialized by `zeroed`.
                unsafe { buffer.set_len(BUFFER) };
                return Some(buffer);
            }
            self.lent.push_back(buffer);
        }
        None
    }
}

fn new_buffer() -> Option<BytesMut> {
    let mut buffer = Vec::new();
    buffer.try_reserve_exact(BUFFER).ok()?;
    buffer.resize(BUFFER, 0);
    Some(Bytes::from(buffer).into()) // without a copy
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(arena: &mut Arena, byte: u8, len: usize, stride: usize) -> Vec<BytesMut> {
        let (mut buffers, meta) = arena.room();
        buffers[0][..len].fill(byte);
        (meta[0].len, meta[0].stride) = (len, stride);
        arena.take(1).into_iter().map(|(_, d)| d).collect()
    }

    #[test]
    fn a_lent_buffer_is_used_again_only_when_its_datagram_is_gone() {
        let mut arena = Arena::default();
        let mut first = receive(&mut arena, 1, 60_000, 60_000);
        let place = first[0].as_ptr();
        let slice = first.remove(0).freeze().slice(100..200);
        let others: Vec<_> = (2..12)
            .map(|byte| receive(&mut arena, byte, 60_000, 60_000).remove(0))
            .collect();
        assert_eq!(slice[..], [1; 100]);
        assert!((2..)
            .zip(&others)
            .all(|(byte, other)| other[..] == [byte; 60_000]));
        drop(slice);
        let places: Vec<_> = (0..2)
            .map(|_| receive(&mut arena, 0, 60_000, 60_000).remove(0))
            .collect();
        assert_eq!(places[1].as_ptr(), place);
        assert!(arena.lent.len() <= KEPT);
    }

    #[test]
    fn short_datagrams_are_copied() {
        let mut arena = Arena::default();
        assert_eq!(receive(&mut arena, 7, 1200, 1200)[0][..], [7; 1200]);
        assert_eq!(receive(&mut arena, 7, 3000, 1400)[2][..], [7; 200]);
        assert!(arena.lent.is_empty());
    }

    #[test]
    fn coalesced_datagrams_hold_only_the_kept_buffers() {
        let mut arena = Arena::default();
        let mut held = Vec::new();
        for byte in 0..2 * KEPT as u8 {
            let mut datagrams = receive(&mut arena, byte, 50_000, 1400);
            assert_eq!(datagrams.len(), 36);
            assert_eq!(datagrams[35][..], [byte; 1000]);
            held.push(datagrams.remove(35));
        }
        assert!((0..)
            .zip(&held)
            .all(|(byte, last)| last[..] == [byte; 1000]));
        let (lent, copied) = held.split_at_mut(KEPT);
        arena.lent.clear(); // so that each datagram has the last reference to its buffer
        assert!(lent.iter_mut().all(|last| last.try_reclaim(LONG)));
        assert!(!copied.iter_mut().any(|last| last.try_reclaim(LONG)));
    }
}

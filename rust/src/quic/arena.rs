//! Room for received datagrams.
//!
//! The kernel writes into buffers that are used again and again. Short datagrams are copied out of them. A long datagram
//! is lent with its buffer, which comes back when QUIC and the decoder have dropped all slices of it. This saves a copy.
//! It also saves page faults: a message of 1 MiB would otherwise come in megabytes of new memory, which the C library
//! gives back to the kernel after each message.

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
            if meta.len >= LONG && meta.stride >= meta.len {
                datagrams.extend(self.lend(i, meta.len).map(|datagram| (meta, datagram)));
            } else {
                let each = self.buffers[i][..meta.len].chunks(meta.stride.max(1));
                datagrams.extend(each.map(|datagram| (meta, BytesMut::from(datagram))));
            }
        }
        datagrams
    }

    /// None if there is no memory for another buffer. The datagram is then lost, and QUIC asks for it again.
    fn lend(&mut self, i: usize, size: usize) -> Option<BytesMut> {
        let next = self.returned().or_else(new_buffer)?;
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
    fn coalesced_and_short_datagrams_are_copied() {
        let mut arena = Arena::default();
        let datagrams = receive(&mut arena, 7, 50_000, 1400);
        assert_eq!(datagrams.len(), 36);
        assert_eq!(datagrams[35][..], [7; 1000]);
        assert_eq!(receive(&mut arena, 7, 1200, 1200)[0][..], [7; 1200]);
        assert!(arena.lent.is_empty());
    }
}

//! Writing frames, and splitting long ones into fragments.
//!
//! QUIC encodes a message into its frame, and `split` moves the pieces in place, so a large message is never in memory
//! twice. TCP can't: its header lists the cached atoms, and is known only afterwards. So `write` copies the message.

use super::{FIRST_FRAGMENT, NEXT_FRAGMENT, NORMAL, PASS_THROUGH, VERSION};
use bytes::{Buf, BufMut};

/// Bytes of terms in one fragment, as in OTP. Only nodes of this library get long frames over QUIC. The Erlang library
/// copies the whole frame each time more of it arrives, so a frame of 4 MiB keeps it busy for 11 s.
pub const FRAGMENT: usize = 64 * 1024;

/// Starts a frame in `out`. The control term and the message term follow, then `finish`.
pub fn begin(out: &mut Vec<u8>, fragments: bool) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    match fragments {
        true => out.extend_from_slice(&[VERSION, NORMAL, 0]),
        false => out.extend_from_slice(&[PASS_THROUGH, VERSION]),
    }
    start
}

/// Writes the length of the frame that began at `start`. `apart` bytes of it are not in `out`. False if the length exceeds
/// 32 bits.
#[must_use]
pub fn finish(out: &mut [u8], start: usize, apart: usize) -> bool {
    match u32::try_from(out.len() - start - 4 + apart) {
        Ok(length) => {
            out[start..start + 4].copy_from_slice(&length.to_be_bytes());
            true
        }
        Err(_) => false,
    }
}

/// Splits a long frame that began at `start` into fragments with the id `sequence`, in place. The control term ends at
/// `control_end`. It must be whole in the first fragment.
pub fn split(out: &mut Vec<u8>, start: usize, control_end: usize, sequence: u64) {
    const NORMAL_HEAD: usize = 4 + 3;
    const FIRST_HEAD: usize = 4 + 19;
    const NEXT_HEAD: usize = 4 + 18;
    let body = start + NORMAL_HEAD;
    let first = (control_end - body).max(FRAGMENT);
    let end = out.len();
    if end - body <= first {
        return;
    }
    let more = (end - body - first).div_ceil(FRAGMENT);
    out.resize(end + FIRST_HEAD - NORMAL_HEAD + more * NEXT_HEAD, 0);
    // Pieces move towards the end, so the last one goes first.
    for piece in (0..=more).rev() {
        let (from, to, tag, head) = match piece {
            0 => (body, body + first, FIRST_FRAGMENT, FIRST_HEAD),
            n => {
                let from = body + first + (n - 1) * FRAGMENT;
                (from, end.min(from + FRAGMENT), NEXT_FRAGMENT, NEXT_HEAD)
            }
        };
        let at = match piece {
            0 => start,
            n => start + FIRST_HEAD + first + (n - 1) * (NEXT_HEAD + FRAGMENT),
        };
        out.copy_within(from..to, at + head);
        let length = (head - 4 + to - from) as u32; // at most a control term and FRAGMENT
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        out[at + 4..at + 6].copy_from_slice(&[VERSION, tag]);
        out[at + 6..at + 14].copy_from_slice(&sequence.to_be_bytes());
        out[at + 14..at + 22].copy_from_slice(&((more - piece + 1) as u64).to_be_bytes());
        if piece == 0 {
            out[at + 22] = 0; // no atom cache entries
        }
    }
}

/// Appends a message behind a distribution header to `out`, in fragments if it is large. `header` is the header from
/// its count byte on. The first `whole` bytes of `body`, the control term, stay in the first fragment. Without
/// `sequence` the message is sent whole; header and body must then fit a 32-bit length. Fragments have up to `fragment` bytes.
pub fn write(
    out: &mut Vec<u8>,
    header: &[u8],
    mut body: impl Buf,
    whole: usize,
    sequence: Option<u64>,
    fragment: usize,
) {
    let fragment = fragment.min(FRAGMENT);
    let (first, size) = (fragment.max(whole), body.remaining());
    match sequence {
        Some(sequence) if size > first => {
            let count = 1 + (size - first).div_ceil(fragment);
            out.reserve(size + header.len() + 22 * count);
            let (mut kind, mut header, mut part) = (FIRST_FRAGMENT, header, first);
            for number in (1..=count as u64).rev() {
                out.put_u32((18 + header.len() + part) as u32);
                out.put_slice(&[VERSION, kind]);
                out.put_u64(sequence);
                out.put_u64(number);
                out.put_slice(header);
                out.put((&mut body).take(part));
                (kind, header, part) = (NEXT_FRAGMENT, &[], fragment.min(body.remaining()));
            }
        }
        _ => {
            out.put_u32((2 + header.len() + size) as u32);
            out.put_slice(&[VERSION, NORMAL]);
            out.put_slice(header);
            out.put(body);
        }
    }
}

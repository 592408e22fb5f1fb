//! Framing of the Erlang distribution on a data stream: bytes in, whole messages out.
//!
//! A stream is a sequence of frames `length:32 | payload`. A length of 0 is a tick. The payload depends on which of the
//! flags FRAGMENTS and DIST_HDR_ATOM_CACHE the two nodes negotiated:
//!
//! | negotiated | payload                                                                            |
//! |------------|------------------------------------------------------------------------------------|
//! | one        | `131 68 atoms` control \[message\]: the terms carry no version byte of their own   |
//! | FRAGMENTS  | `131 69 seq:64 n:64 atoms` first part, then `131 70 seq:64 n-1:64` ... down to n=1 |
//! | none       | `112 131` control \[`131` message\]                                                |
//!
//! `atom_cache.rs` describes `atoms`. Distribution over QUIC never uses the cache, so there `atoms` is a single 0. A
//! claimed length is never trusted: buffers grow with the bytes that arrived.

mod arriving;
pub mod atom_cache;
mod landing;
pub mod lanes;
#[cfg(test)]
mod tests;
mod write;

pub use landing::{NewTarget, Target};
pub use write::{begin, finish, split, write};

use crate::etf::{Apart, AtomText};
use arriving::Arriving;
use atom_cache::ReceiveCache;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

const VERSION: u8 = 131;
const NORMAL: u8 = 68;
const FIRST_FRAGMENT: u8 = 69;
const NEXT_FRAGMENT: u8 = 70;
const PASS_THROUGH: u8 = 112;

/// Bounds on what a peer can make us hold.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The largest frame, and the largest message made of fragments, in bytes.
    pub max_frame: usize,
    /// Bytes of incomplete frames and messages of one connection.
    pub max_held: usize,
    /// Fragmented messages in progress on one connection. Erlang has one for each sending process and channel.
    pub max_sequences: usize,
    /// Whether FRAGMENTS was negotiated. Both sides must then use the matching form.
    pub fragments: bool,
    /// Whether DIST_HDR_ATOM_CACHE was negotiated.
    pub atom_cache: bool,
}

impl Limits {
    /// Whether messages have a distribution header.
    pub fn header(&self) -> bool {
        self.fragments || self.atom_cache
    }
}

/// Offsets in all bytes that a sender has queued on one connection.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The bytes before this offset hold up nothing any more.
    pub taken: u64,
    pub last_long_start: u64,
    pub end: u64,
}

/// One control message with its optional payload, still encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawMessage {
    /// The control term. The bytes behind it, if any, are the message term.
    pub body: Bytes,
    /// Whether each term starts with the version byte 131.
    pub tagged: bool,
    /// The atoms that references to the atom cache stand for.
    pub atoms: Vec<AtomText>,
    /// The content of a long binary that `body` lacks.
    pub apart: Option<Box<Apart>>,
}

impl RawMessage {
    pub fn size(&self) -> usize {
        self.body.len() + self.apart.as_ref().map_or(0, |apart| apart.size())
    }
}

/// Turns the data streams of one connection into messages.
pub struct Deframer {
    limits: Limits,
    /// For each stream: the start of an incomplete frame, with its length prefix.
    streams: BTreeMap<u64, Arriving>,
    /// For each stream and sequence id: a fragmented message in progress.
    fragments: HashMap<(u64, u64), Partial>,
    held: usize,
    cache: Option<ReceiveCache>,
    new_target: Option<NewTarget>,
}

struct Partial {
    last: u64,
    body: Vec<u8>,
    /// From the first fragment. Later messages may give the slots of the cache to other atoms.
    atoms: Vec<AtomText>,
}

impl Partial {
    /// Atoms count too, even those that the cache shares: a header of 300 bytes can name 255 long ones.
    fn held(&self) -> usize {
        let atoms: usize = self.atoms.iter().map(|text| 32 + text.len()).sum();
        self.body.len() + atoms
    }
}

impl Deframer {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            streams: BTreeMap::new(),
            fragments: HashMap::new(),
            held: 0,
            cache: limits.atom_cache.then(ReceiveCache::new),
            new_target: None,
        }
    }

    /// Lets long binaries arrive in memory that the decoder can use as it is.
    pub fn with_targets(mut self, new_target: NewTarget) -> Self {
        self.new_target = Some(new_target);
        self
    }

    /// Takes the next bytes of `stream` and appends the messages they complete to `out`. An error says how the peer
    /// broke the framing, for the close reason and the log. The messages already in `out` are still good, but the
    /// deframer must not be fed again.
    pub fn feed(
        &mut self,
        stream: u64,
        chunk: Bytes,
        out: &mut Vec<RawMessage>,
    ) -> Result<(), String> {
        let frame = self.streams.get_mut(&stream);
        if let Some(frame) = frame.filter(|frame| chunk.len() < frame.missing()) {
            // Nearly all packets of a long frame take this way.
            let size = chunk.len();
            frame.push(chunk)?;
            return self.hold(size);
        }
        let mut at = match self.streams.remove(&stream) {
            None => 0,
            Some(frame) => match self.complete(stream, frame, &chunk, out)? {
                Some(used) => used,
                None => return Ok(()),
            },
        };
        // Frames that lie whole in the chunk become slices of it, without a copy.
        while let Some(prefix) = chunk.get(at..at + 4) {
            let length = self.allowed(be32(prefix))?;
            if chunk.len() - at - 4 < length {
                break;
            }
            if length > 0 {
                self.payload(stream, chunk.slice(at + 4..at + 4 + length), out)?;
            }
            at += 4 + length;
        }
        if at < chunk.len() {
            self.hold(chunk.len() - at)?;
            let mut frame = Arriving::new(self.new_target);
            frame.push(chunk.slice(at..))?;
            self.streams.insert(stream, frame);
        }
        Ok(())
    }

    /// How many more bytes of `stream` complete the frame in progress. 0 if its length is unknown.
    pub fn missing(&self, stream: u64) -> usize {
        self.streams.get(&stream).map_or(0, Arriving::missing)
    }

    /// Bytes held for incomplete frames and messages.
    #[cfg(test)]
    fn held(&self) -> usize {
        self.held
    }

    /// Continues an incomplete frame. Returns how much of `chunk` it took, or None if it took everything.
    fn complete(
        &mut self,
        stream: u64,
        mut frame: Arriving,
        chunk: &Bytes,
        out: &mut Vec<RawMessage>,
    ) -> Result<Option<usize>, String> {
        let before = frame.len();
        let mut at = 4usize.saturating_sub(before).min(chunk.len());
        frame.push(chunk.slice(..at))?;
        if let Some(length) = frame.claimed() {
            let whole = 4 + self.allowed(length)?;
            let take = (whole - frame.len()).min(chunk.len() - at);
            frame.push(chunk.slice(at..at + take))?;
            at += take;
            if frame.len() == whole {
                self.held -= before;
                if whole > 4 {
                    let (frame, apart) = frame.finish()?;
                    self.payload(stream, frame.slice(4..), out)?;
                    if let (Some(apart), Some(message)) = (apart, out.last_mut()) {
                        message.apart = Some(Box::new(apart));
                    }
                }
                return Ok(Some(at));
            }
        }
        self.hold(frame.len() - before)?;
        self.streams.insert(stream, frame);
        Ok(None)
    }

    fn payload(
        &mut self,
        stream: u64,
        payload: Bytes,
        out: &mut Vec<RawMessage>,
    ) -> Result<(), String> {
        let kind = (payload[0], payload.get(1).copied());
        let fragmented = matches!(kind, (VERSION, Some(FIRST_FRAGMENT | NEXT_FRAGMENT)));
        match kind {
            _ if fragmented && !self.limits.fragments => {
                Err("fragment although fragments were not negotiated".into())
            }
            (VERSION, Some(NORMAL)) if !self.limits.header() => {
                Err("frame with a distribution header although it was not negotiated".into())
            }
            (VERSION, Some(NORMAL)) => {
                let (atoms, at) = self.atoms(&payload, 2)?;
                out.push(RawMessage {
                    body: payload.slice(at..),
                    tagged: false,
                    atoms,
                    apart: None,
                });
                Ok(())
            }
            (VERSION, Some(FIRST_FRAGMENT)) => self.first_fragment(stream, payload, out),
            (VERSION, Some(NEXT_FRAGMENT)) => self.next_fragment(stream, payload, out),
            (PASS_THROUGH, Some(VERSION)) if self.limits.header() => {
                Err("pass-through frame although distribution headers were negotiated".into())
            }
            (PASS_THROUGH, Some(VERSION)) => {
                out.push(RawMessage {
                    body: payload.slice(1..),
                    tagged: true,
                    atoms: Vec::new(),
                    apart: None,
                });
                Ok(())
            }
            (a, Some(b)) => Err(format!("unknown frame header {a} {b}")),
            (a, None) => Err(format!("frame of the single byte {a}")),
        }
    }

    fn first_fragment(
        &mut self,
        stream: u64,
        payload: Bytes,
        out: &mut Vec<RawMessage>,
    ) -> Result<(), String> {
        let (sequence, number) = fragment_ids(&payload)?;
        let (atoms, at) = self.atoms(&payload, 18)?;
        if number == 0 {
            return Err("fragment number 0".into());
        }
        if self.fragments.contains_key(&(stream, sequence)) {
            return Err(format!("fragment sequence {sequence} started twice"));
        }
        if number == 1 {
            out.push(RawMessage {
                body: payload.slice(at..),
                tagged: false,
                atoms,
                apart: None,
            });
            return Ok(());
        }
        if self.fragments.len() >= self.limits.max_sequences {
            return Err(format!(
                "more than {} fragmented messages at once",
                self.limits.max_sequences
            ));
        }
        let partial = Partial {
            last: number,
            body: payload[at..].to_vec(),
            atoms,
        };
        self.hold(partial.held())?;
        self.fragments.insert((stream, sequence), partial);
        Ok(())
    }

    fn next_fragment(
        &mut self,
        stream: u64,
        payload: Bytes,
        out: &mut Vec<RawMessage>,
    ) -> Result<(), String> {
        let (sequence, number) = fragment_ids(&payload)?;
        let rest = &payload[18..];
        self.hold(rest.len())?;
        let Some(partial) = self.fragments.get_mut(&(stream, sequence)) else {
            return Err(format!("fragment of the unknown sequence {sequence}"));
        };
        if number == 0 || number != partial.last - 1 {
            let expected = partial.last - 1;
            return Err(format!(
                "fragment {number} of sequence {sequence} where {expected} was due"
            ));
        }
        if partial.body.len() + rest.len() > self.limits.max_frame {
            return Err(format!(
                "fragmented message larger than {} bytes",
                self.limits.max_frame
            ));
        }
        partial.last = number;
        append(&mut partial.body, rest)?;
        if number == 1 {
            if let Some(done) = self.fragments.remove(&(stream, sequence)) {
                self.held -= done.held();
                out.push(RawMessage {
                    body: Bytes::from(done.body),
                    tagged: false,
                    atoms: done.atoms,
                    apart: None,
                });
            }
        }
        Ok(())
    }

    /// The atoms of the distribution header whose count byte is at `at`, and the position behind the header.
    fn atoms(&mut self, payload: &[u8], at: usize) -> Result<(Vec<AtomText>, usize), String> {
        match (&mut self.cache, payload.get(at)) {
            (Some(cache), _) => cache.read(payload, at),
            (None, Some(0)) => Ok((Vec::new(), at + 1)),
            (None, Some(n)) => Err(format!(
                "distribution header with {n} atom cache entries; none can be in use"
            )),
            (None, None) => Err("distribution header cut off".into()),
        }
    }

    fn allowed(&self, length: usize) -> Result<usize, String> {
        if length > self.limits.max_frame {
            return Err(format!(
                "frame of {length} bytes, more than the {} allowed",
                self.limits.max_frame
            ));
        }
        Ok(length)
    }

    fn hold(&mut self, more: usize) -> Result<(), String> {
        self.held += more;
        if self.held > self.limits.max_held {
            return Err(format!(
                "more than {} bytes of unfinished messages",
                self.limits.max_held
            ));
        }
        Ok(())
    }
}

fn be32(prefix: &[u8]) -> usize {
    u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize
}

/// Appends bytes of a message, which a peer can make as long as the limit. Without memory for it the peer loses its
/// connection, while a plain `extend_from_slice` would abort the process.
fn append(message: &mut Vec<u8>, more: &[u8]) -> Result<(), String> {
    reserve(message, more.len())?;
    message.extend_from_slice(more);
    Ok(())
}

fn reserve(message: &mut Vec<u8>, more: usize) -> Result<(), String> {
    let size = message.len() + more;
    message.try_reserve(more).map_err(|_| no_memory(size))
}

fn no_memory(size: usize) -> String {
    format!("this node has not enough memory for a message of {size} bytes or more")
}

fn fragment_ids(payload: &[u8]) -> Result<(u64, u64), String> {
    let id = |range| {
        payload
            .get(range)
            .and_then(|b: &[u8]| b.try_into().ok())
            .map(u64::from_be_bytes)
    };
    match (id(2..10), id(10..18)) {
        (Some(sequence), Some(number)) => Ok((sequence, number)),
        _ => Err(format!(
            "fragment header cut off after {} bytes",
            payload.len()
        )),
    }
}

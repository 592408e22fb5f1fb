//! A frame that is mostly one binary. The content of that binary goes straight to the memory in which it will stay.

use super::{append, NORMAL, PASS_THROUGH, VERSION};
use crate::etf::count::unfinished_binary;
use crate::etf::Apart;
use bytes::Bytes;

/// The most terms before a long binary. The search for it ends there.
const TERMS_BEFORE: usize = 4 << 10;

/// The memory for the content of one binary.
pub trait Target: Send {
    /// Appends as much of `data` as the binary still lacks, and returns the rest.
    fn fill<'a>(&mut self, data: &'a [u8]) -> &'a [u8];
    /// The complete content, which belongs at the position `at` of its message.
    fn finish(self: Box<Self>, at: usize) -> Apart;
}

/// Makes a target for this many bytes. With None, the binary stays in its frame.
pub type NewTarget = fn(usize) -> Option<Box<dyn Target>>;

pub struct Landing {
    /// The frame without the content of the binary.
    frame: Vec<u8>,
    target: Box<dyn Target>,
    /// Where the content belongs, counted from the first term.
    at: usize,
}

impl Landing {
    /// Takes the `start` of a frame of `whole` bytes, if it ends within a binary that makes up half of the frame.
    pub fn begin(start: &[u8], whole: usize, new_target: NewTarget) -> Option<Self> {
        let terms = match start.get(4..7)? {
            [VERSION, NORMAL, 0] => 7,
            [PASS_THROUGH, VERSION, _] => 5,
            _ => return None, // a fragment, or terms with references to the atom cache
        };
        let (begin, size) = unfinished_binary(start, terms, TERMS_BEFORE)?;
        if size < whole / 2 || begin + size > whole {
            return None;
        }
        let mut frame = Vec::new();
        append(&mut frame, &start[..begin]).ok()?;
        let mut target = new_target(size)?;
        target.fill(&start[begin..]);
        let at = begin - terms;
        Some(Self { frame, target, at })
    }

    pub fn start(&self) -> &[u8] {
        &self.frame
    }

    pub fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        let behind = self.target.fill(chunk);
        append(&mut self.frame, behind)
    }

    pub fn finish(self) -> (Bytes, Apart) {
        (self.frame.into(), self.target.finish(self.at))
    }
}

//! The bytes that wait for a socket. Some frames may pass others, but only between two frames.
//!
//! A long message consists of fragments, and Erlang's protocol allows other frames between them.

/// Larger buffers are freed once they are empty.
const KEEP: usize = 1 << 20;

#[derive(Default)]
pub struct Outbox {
    main: Vec<u8>,
    /// How much of `main` the socket has taken.
    written: usize,
    /// A place in `main` where a frame begins. It catches up with `written` only when it is needed.
    boundary: usize,
    /// Frames that pass those in `main`.
    ahead: Vec<u8>,
    ahead_written: usize,
    /// Such frames that came while `ahead` was being written. A frame of `main` gets a turn in between, so that they
    /// can't stop a long message for ever.
    later: Vec<u8>,
    /// `end` when the first of them came. No frame behind that place may get the turn.
    later_since: u64,
    /// All bytes of `main` that the socket has ever taken.
    pub taken: u64,
}

impl Outbox {
    pub fn len(&self) -> usize {
        self.main.len() - self.written + self.len_ahead()
    }

    pub fn len_ahead(&self) -> usize {
        self.ahead.len() - self.ahead_written + self.later.len()
    }

    /// All bytes that were ever appended to `main`.
    pub fn end(&self) -> u64 {
        self.taken + (self.main.len() - self.written) as u64
    }

    /// False if there is no memory for the additional `bytes`.
    pub fn reserve(&mut self, bytes: usize) -> bool {
        self.main.try_reserve(bytes).is_ok()
    }

    /// The buffer to append frames to.
    pub fn main(&mut self) -> &mut Vec<u8> {
        if self.written > KEEP && self.written > self.main.len() / 2 {
            self.find_boundary(self.written);
            self.main.drain(..self.written);
            self.boundary -= std::mem::take(&mut self.written);
        }
        &mut self.main
    }

    /// The buffer to append frames to that pass the others.
    pub fn ahead(&mut self) -> &mut Vec<u8> {
        if self.ahead_written == 0 {
            self.find_boundary(self.written);
            return &mut self.ahead;
        }
        if self.later.is_empty() {
            self.later_since = self.end();
        }
        &mut self.later
    }

    /// Appends bytes that are no frames.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.main.extend_from_slice(bytes);
        self.boundary = self.main.len();
    }

    /// The bytes to write now.
    pub fn next(&self) -> &[u8] {
        match self.ahead.is_empty() {
            true => &self.main[self.written..],
            false if self.written < self.boundary => &self.main[self.written..self.boundary],
            false => &self.ahead[self.ahead_written..],
        }
    }

    /// Records that the socket took the first `bytes` of `next`.
    pub fn advance(&mut self, bytes: usize) {
        if self.ahead.is_empty() || self.written < self.boundary {
            self.written += bytes;
            self.taken += bytes as u64;
            if self.written == self.main.len() {
                (self.written, self.boundary) = (0, 0);
                empty(&mut self.main);
            }
        } else {
            self.ahead_written += bytes;
            if self.ahead_written == self.ahead.len() {
                self.ahead_written = 0;
                empty(&mut self.ahead);
                std::mem::swap(&mut self.ahead, &mut self.later);
                if !self.ahead.is_empty() && self.taken < self.later_since {
                    self.find_boundary(self.written + 1);
                }
            }
        }
    }

    /// Moves `boundary` to the first one at `from` or behind it.
    fn find_boundary(&mut self, from: usize) {
        while self.boundary < from {
            let prefix = self.main[self.boundary..].first_chunk();
            let length = prefix.map_or(0, |prefix| u32::from_be_bytes(*prefix));
            self.boundary = self.main.len().min(self.boundary + 4 + length as usize);
        }
    }
}

fn empty(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > KEEP {
        *buffer = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(byte: u8, length: usize) -> Vec<u8> {
        [&(length as u32).to_be_bytes()[..], &vec![byte; length]].concat()
    }

    fn write(outbox: &mut Outbox, wire: &mut Vec<u8>, mut bytes: usize) {
        while bytes > 0 && outbox.len() > 0 {
            let taken = outbox.next().len().min(bytes);
            wire.extend_from_slice(&outbox.next()[..taken]);
            outbox.advance(taken);
            bytes -= taken;
        }
    }

    #[test]
    fn a_frame_passes_at_the_next_boundary_wherever_the_socket_stopped() {
        let parts = [b"handshake".to_vec(), frame(1, 5), frame(0, 0), frame(2, 7)];
        for stop in 0..=parts.concat().len() {
            let (mut outbox, mut wire) = (Outbox::default(), Vec::new());
            outbox.raw(&parts[0]);
            outbox.main().extend(parts[1..].concat());
            write(&mut outbox, &mut wire, stop);
            outbox.ahead().extend(frame(9, 3));
            write(&mut outbox, &mut wire, usize::MAX);
            let place = (1..).find(|n| parts[..*n].concat().len() >= stop).unwrap();
            let mut expected = parts.to_vec();
            expected.insert(place, frame(9, 3));
            assert_eq!(wire, expected.concat(), "{stop}");
        }
    }

    #[test]
    fn earlier_frames_get_turns_between_passing_ones_and_later_frames_do_not() {
        let (mut outbox, mut wire) = (Outbox::default(), Vec::new());
        outbox.main().extend(frame(1, 1));
        outbox.ahead().extend(frame(7, 1));
        write(&mut outbox, &mut wire, 1);
        outbox.ahead().extend(frame(8, 1));
        write(&mut outbox, &mut wire, 10);
        outbox.ahead().extend(frame(9, 1));
        outbox.main().extend(frame(2, 1));
        write(&mut outbox, &mut wire, usize::MAX);
        assert_eq!(wire, [7, 1, 8, 9, 2].map(|byte| frame(byte, 1)).concat());
    }

    #[test]
    fn boundaries_stay_known_when_written_bytes_are_dropped() {
        let (mut outbox, mut wire) = (Outbox::default(), Vec::new());
        outbox
            .main()
            .extend([frame(1, KEEP), frame(2, 100)].concat());
        write(&mut outbox, &mut wire, KEEP + 50);
        outbox.main().extend(frame(3, 1));
        outbox.ahead().extend(frame(9, 3));
        write(&mut outbox, &mut wire, usize::MAX);
        assert!(wire == [frame(1, KEEP), frame(2, 100), frame(9, 3), frame(3, 1)].concat());
    }
}

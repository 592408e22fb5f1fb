//! The send buffers of a connection, one for each lane. `send` fills them, and the endpoint empties them.

use super::connection::Stats;
use super::meter::Meter;
use crate::burst::{completes_burst, BURST};
use crate::etf::Apart;
use crate::frame::lanes::{self, Lane};
use crate::frame::Progress;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

const OPENING: u8 = 0;
const OPEN: u8 = 1;
const CLOSED: u8 = 2;
/// Flags of an open channel.
const HEADER: u8 = 4;
const SPLIT: u8 = 8;
const FENCES: u8 = 16;

/// Smaller buffers are copied into QUIC, and reused. Larger ones are handed over.
const COPY_BELOW: usize = 4 << 10;

/// Added to the result of `send` if the sender must wait, although the queue may be below the high-water mark.
pub const PATH_FULL: usize = lanes::WAS_LONG >> 1;
/// A backlog that takes less time delays nobody much. On a short path, it bridges the pauses of a busy sender.
const MIN_BACKLOG_TIME: Duration = Duration::from_millis(20);
/// A short burst suspends nobody, even after an outage has shrunk the congestion window to two packets.
const MIN_BACKLOG: usize = 64 << 10;

/// Encoded frames on their way to QUIC. It is never locked while code of the application may run.
pub struct Channel {
    pub id: u64,
    high_water: usize,
    low_water: usize,
    /// See `fit_to_path`.
    max_backlog: AtomicUsize,
    /// An empty buffer to encode the next message into.
    spare: Mutex<Vec<u8>>,
    state: AtomicU8,
    staging: [Mutex<Staging>; Lane::COUNT],
    queued: [AtomicUsize; Lane::COUNT],
    /// Bytes that QUIC holds of each lane.
    pub held: [Meter; Lane::COUNT],
    sequence: AtomicU64,
    /// The main lane reached the high-water mark or `max_backlog`, and `Writable` was not reported yet.
    congested: AtomicBool,
    /// The endpoint knows that there is something to flush.
    pub dirty: AtomicBool,
    /// The counters of the connection, once it is gone.
    pub last_stats: OnceLock<Stats>,
}

#[derive(Default)]
struct Staging {
    /// Long binaries, each with the bytes before it.
    pieces: VecDeque<Bytes>,
    /// The frames behind them.
    buffer: Vec<u8>,
    /// All bytes that were ever queued.
    position: u64,
    /// Where the last long message begins.
    before_long: u64,
    /// The lane that the last fence waits for, and where the fence ends.
    last_fence: Option<(Lane, u64)>,
}

/// Whether a channel takes messages, and in which form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Opening,
    Open(Form),
    Closed,
}

/// The form of frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Form {
    /// Messages have a distribution header.
    pub header: bool,
    /// Long messages are split into fragments.
    pub split: bool,
    /// The peer tells lanes apart, and knows fences.
    pub fences: bool,
}

impl Channel {
    pub fn new(id: u64, high_water: usize, low_water: usize) -> Self {
        Self {
            id,
            high_water,
            low_water,
            max_backlog: AtomicUsize::new(usize::MAX),
            spare: Mutex::default(),
            state: AtomicU8::new(OPENING),
            staging: Default::default(),
            queued: Default::default(),
            held: Default::default(),
            sequence: AtomicU64::new(1),
            congested: AtomicBool::new(false),
            dirty: AtomicBool::new(false),
            last_stats: OnceLock::new(),
        }
    }

    pub fn state(&self) -> State {
        match self.state.load(Ordering::Acquire) {
            OPENING => State::Opening,
            CLOSED => State::Closed,
            flags => State::Open(Form {
                header: flags & HEADER != 0,
                split: flags & SPLIT != 0,
                fences: flags & FENCES != 0,
            }),
        }
    }

    pub fn open(&self, form: Form) {
        let flag = |set: bool, value: u8| if set { value } else { 0 };
        let flags = flag(form.header, HEADER) | flag(form.split, SPLIT) | flag(form.fences, FENCES);
        self.state.store(OPEN | flags, Ordering::Release);
    }

    /// Drops what was queued. Nothing is taken any more.
    pub fn close(&self) {
        self.state.store(CLOSED, Ordering::Release);
        for lane in Lane::ALL {
            *self.staging(lane) = Staging::default();
            self.queued[lane as usize].store(0, Ordering::Relaxed);
        }
    }

    /// Bytes of frames that QUIC has not taken yet.
    pub fn queued(&self) -> usize {
        Lane::ALL.map(|lane| self.queued_in(lane)).iter().sum()
    }

    pub fn queued_in(&self, lane: Lane) -> usize {
        self.queued[lane as usize].load(Ordering::Relaxed)
    }

    /// Bytes of the main lane that the peer has not acknowledged. A new message waits behind them.
    fn backlog(&self) -> usize {
        self.queued_in(Lane::Main) + self.held[Lane::Main as usize].level()
    }

    /// Bounds the backlog in time. One congestion window is in flight, and the next one is ready.
    pub fn fit_to_path(&self, window: u64, round_trip: Duration) {
        let windows = MIN_BACKLOG_TIME.div_duration_f64(round_trip).max(2.0);
        let bytes = (window as f64 * windows) as usize;
        self.max_backlog
            .store(bytes.max(MIN_BACKLOG), Ordering::Relaxed);
    }

    fn exceeds_path(&self) -> bool {
        self.backlog() > self.max_backlog.load(Ordering::Relaxed)
    }

    /// Whether senders must wait for the path. If so, `Writable` follows.
    pub fn is_path_full(&self) -> bool {
        self.congested.load(Ordering::Relaxed) && self.exceeds_path()
    }

    /// An empty buffer for the frames of one message. They can't be encoded into their lane, because encoding may run
    /// code of the application, such as a finalizer. That code may send and flush.
    pub fn new_frames(&self) -> Vec<u8> {
        std::mem::take(&mut self.spare())
    }

    /// Queues the frames of one message, whose long binary may lie apart. Returns the depth of the queue, and whether
    /// another burst is complete.
    pub fn push(&self, lane: Lane, mut frames: Vec<u8>, apart: Option<Apart>) -> (usize, bool) {
        let mut staging = self.staging(lane);
        if self.state() == State::Closed {
            return (0, false);
        }
        let size = frames.len();
        let added = size + apart.as_ref().map_or(0, Apart::size);
        if size < BURST && staging.buffer.try_reserve(size).is_ok() {
            staging.buffer.append(&mut frames);
            *self.spare() = frames;
        } else {
            let earlier = std::mem::replace(&mut staging.buffer, frames);
            if !earlier.is_empty() {
                staging.pieces.push_back(earlier.into());
            }
        }
        let start = staging.buffer.len() - size;
        if added >= lanes::LONG {
            staging.before_long = staging.position;
        }
        staging.position += added as u64;
        let burst = match apart {
            // Only a short rest is worth a copy, so that later messages can follow it in one buffer.
            Some(apart) if size - apart.at >= COPY_BELOW => {
                let mut front = Bytes::from(std::mem::take(&mut staging.buffer));
                let behind = front.split_off(start + apart.at);
                staging.pieces.extend([front, apart.content, behind]);
                true
            }
            Some(apart) => {
                let behind = staging.buffer.split_off(start + apart.at);
                let front = std::mem::replace(&mut staging.buffer, behind);
                staging.pieces.push_back(front.into());
                staging.pieces.push_back(apart.content);
                true
            }
            None => completes_burst(staging.buffer.len(), added),
        };
        let queued = self.queued[lane as usize].fetch_add(added, Ordering::Relaxed) + added;
        if lane == Lane::Main && (queued >= self.high_water || self.exceeds_path()) {
            self.congested.store(true, Ordering::Relaxed);
        }
        (queued, burst)
    }

    /// How many bytes were ever queued in a lane.
    pub fn position(&self, lane: Lane) -> u64 {
        self.staging(lane).position
    }

    /// How far the peer has acknowledged the main lane.
    pub fn progress(&self) -> Progress {
        let staging = self.staging(Lane::Main);
        Progress {
            taken: staging.position.saturating_sub(self.backlog() as u64),
            last_long_start: staging.before_long,
            end: staging.position,
        }
    }

    /// Lets the later messages of `lane` wait at the peer until `other` was delivered up to `position`.
    pub fn fence(&self, lane: Lane, other: Lane, position: u64) {
        let mut staging = self.staging(lane);
        if self.state() == State::Closed {
            return;
        }
        let is_last = staging.last_fence == Some((other, staging.position));
        match staging.buffer.len().checked_sub(lanes::FENCE_SIZE) {
            // Otherwise a fence for each passing message would pile up behind a long one.
            Some(start) if is_last => staging.buffer.truncate(start),
            _ => {
                staging.position += lanes::FENCE_SIZE as u64;
                self.queued[lane as usize].fetch_add(lanes::FENCE_SIZE, Ordering::Relaxed);
            }
        }
        lanes::fence(&mut staging.buffer, other, position);
        staging.last_fence = Some((other, staging.position));
    }

    /// The id of the next fragmented message. Never 0: a fragment with that id crashes the Erlang VM (seen with OTP
    /// 27).
    pub fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes the next bytes for QUIC. They are empty if there are no more.
    pub fn next_piece(&self, lane: Lane) -> Bytes {
        if self.queued_in(lane) == 0 {
            return Bytes::new();
        }
        let mut staging = self.staging(lane);
        if let Some(piece) = staging.pieces.pop_front() {
            return piece;
        }
        if staging.buffer.len() >= COPY_BELOW {
            return std::mem::take(&mut staging.buffer).into();
        }
        let piece = Bytes::copy_from_slice(&staging.buffer);
        staging.buffer.clear();
        piece
    }

    /// Notes that QUIC took `bytes`.
    pub fn written(&self, lane: Lane, bytes: usize) {
        self.queued[lane as usize].fetch_sub(bytes, Ordering::Relaxed);
    }

    /// True, once, when a congested channel has room again.
    pub fn end_congestion(&self) -> bool {
        self.queued_in(Lane::Main) <= self.low_water
            && !self.exceeds_path()
            && self.congested.swap(false, Ordering::Relaxed)
    }

    fn spare(&self) -> MutexGuard<'_, Vec<u8>> {
        self.spare.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn staging(&self, lane: Lane) -> MutexGuard<'_, Staging> {
        // A panic can't break the buffers.
        self.staging[lane as usize]
            .lock()
            .unwrap_or_else(|e| e.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_wait_at_two_windows_unless_the_path_is_short() {
        const WINDOW: usize = 100_000;
        for (round_trip_ms, windows) in [(150, 2), (10, 2), (4, 5)] {
            let channel = Channel::new(1, 1 << 20, 1 << 20);
            channel.fit_to_path(WINDOW as u64, Duration::from_millis(round_trip_ms));
            channel.push(Lane::Main, vec![0; windows * WINDOW - 10], None);
            assert!(!channel.is_path_full());
            channel.push(Lane::Main, vec![0; 20], None);
            let in_flight = channel.held[0].count(channel.next_piece(Lane::Main), None);
            channel.written(Lane::Main, in_flight.len());
            assert!(channel.is_path_full() && !channel.end_congestion());
            drop(in_flight);
            assert!(channel.end_congestion() && !channel.end_congestion());
        }
    }
}

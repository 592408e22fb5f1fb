//! The socket of a distribution channel over TCP: its send queue, and ticks.
//!
//! The event loop's thread reads and flushes a link. The ticker's thread writes only when nothing was sent for a while.
//! That happens when the loop is blocked or has nothing to say.

pub mod gate;
mod outbox;
pub mod ticker;
pub mod tls;
mod unsent;

use crate::burst::completes_burst;
use crate::frame::lanes::{may_pass, LONG};
use crate::frame::Progress;
use crate::platform::{self, RawFd};
use outbox::Outbox;
use socket2::Socket;
use std::io;
use std::net::Shutdown;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A zero length: no message, only a sign of life.
const TICK: [u8; 4] = [0; 4];
/// A longer queue is worth two system calls for `unsent::adjust`.
const LONG_QUEUE: usize = 128 << 10;

/// The result of `Link::flush`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flushed {
    /// The socket has no room. Flush again when it is writable.
    pub blocked: bool,
    /// The queue fell to the low-water mark after it had reached the high one.
    pub relieved: bool,
    /// The socket takes nothing any more. Reading it tells why.
    pub broken: bool,
}

/// A connected, non-blocking socket and its send queue.
pub struct Link {
    socket: Socket,
    queue: Mutex<Queue>,
    queued: AtomicUsize,
    high_water: usize,
    low_water: usize,
    tick_every: Duration,
    origin: Instant,
    /// Milliseconds since `origin`.
    sent_at: AtomicU64,
    received_at: AtomicU64,
    bytes_sent: AtomicU64,
    bytes_received: AtomicU64,
}

#[derive(Default)]
struct Queue {
    outbox: Outbox,
    tls: Option<Box<tls::Session>>,
    /// The last result of `unsent::adjust`, or 0.
    unsent: usize,
    /// Where the last long message begins.
    before_long: u64,
    congested: bool,
    /// A flush was asked for, or the loop waits for the socket to become writable.
    awaited: bool,
    /// The socket had no room at the last flush.
    blocked: bool,
    broken: bool,
    closed: bool,
}

impl Queue {
    /// Bytes that the socket has not taken yet.
    fn len(&self) -> usize {
        self.outbox.len() + self.tls.as_ref().map_or(0, |tls| tls.sealed.len())
    }

    /// The bytes to write now. TLS encrypts them as late as possible, so that other frames can still pass.
    fn next(&mut self) -> &[u8] {
        let Some(tls) = &mut self.tls else {
            return self.outbox.next();
        };
        if tls.sealed.is_empty() {
            let plain = self.outbox.next();
            let size = plain.len().min(self.unsent).min(tls::SEAL);
            tls.seal(&plain[..size]);
            self.outbox.advance(size);
        }
        &tls.sealed
    }

    /// Records that the socket took the first `bytes` of `next`.
    fn advance(&mut self, bytes: usize) {
        match &mut self.tls {
            Some(tls) => drop(tls.sealed.drain(..bytes)),
            None => self.outbox.advance(bytes),
        }
    }

    fn clear(&mut self) {
        self.outbox = Outbox::default();
        if let Some(tls) = &mut self.tls {
            tls.sealed = Vec::new();
        }
    }
}

/// The result of `Link::push`.
#[derive(Debug, Default, Clone, Copy)]
pub struct Pushed {
    pub queued: usize,
    /// The caller has to ask for a flush.
    pub first: bool,
    /// Another burst is complete and may leave at once.
    pub burst: bool,
    /// Other messages may pass this one.
    pub long: bool,
}

impl Link {
    pub fn new(socket: Socket, high_water: usize, low_water: usize, tick_every: Duration) -> Self {
        Self {
            socket,
            queue: Mutex::default(),
            queued: AtomicUsize::new(0),
            high_water,
            low_water,
            tick_every,
            origin: Instant::now(),
            sent_at: AtomicU64::new(0),
            received_at: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
            bytes_received: AtomicU64::new(0),
        }
    }

    /// Sends and receives through `session` from now on.
    pub fn encrypt(&self, session: tls::Session) {
        self.queue().tls = Some(Box::new(session));
    }

    /// Bytes that the socket has not taken yet.
    pub fn queued(&self) -> usize {
        self.queued.load(Ordering::Relaxed)
    }

    /// Makes room in the queue. False if there is no memory, in which case `push` would abort the process.
    pub fn reserve(&self, bytes: usize) -> bool {
        self.queue().outbox.reserve(bytes)
    }

    /// Lets `write` append whole frames to the queue.
    pub fn push(&self, write: impl FnOnce(&mut Vec<u8>)) -> Pushed {
        self.add(|outbox| write(outbox.main()))
    }

    /// Lets `write` append whole frames that pass those of `push`.
    pub fn push_ahead(&self, write: impl FnOnce(&mut Vec<u8>)) -> Pushed {
        self.add(|outbox| write(outbox.ahead()))
    }

    /// Whether a message of that size may pass all that lies behind the place `after`, and would pass nothing else.
    pub fn may_pass(&self, size: usize, after: u64) -> bool {
        let outbox = &self.queue().outbox;
        outbox.taken >= after && may_pass(size, outbox.len_ahead())
    }

    /// How far the socket has taken the bytes of `push`.
    pub fn progress(&self) -> Progress {
        let queue = self.queue();
        Progress {
            taken: queue.outbox.taken,
            last_long_start: queue.before_long,
            end: queue.outbox.end(),
        }
    }

    /// The most bytes in a fragment of a message of that size. A passing message waits for the end of a fragment.
    pub fn fragment(&self, size: usize) -> usize {
        match size < LONG {
            true => usize::MAX,
            false => unsent::adjust(self.fd()),
        }
    }

    /// Queues bytes that are no frames. Nothing passes them. With TLS they are records already.
    pub fn push_raw(&self, mut bytes: &[u8]) -> Pushed {
        if let Some(tls) = &mut self.queue().tls {
            tls.sealed.extend_from_slice(std::mem::take(&mut bytes));
        }
        self.add(|outbox| outbox.raw(bytes))
    }

    fn add(&self, write: impl FnOnce(&mut Outbox)) -> Pushed {
        let mut queue = self.queue();
        if queue.closed || queue.broken {
            return Pushed::default();
        }
        let (before, start) = (queue.len(), queue.outbox.end());
        write(&mut queue.outbox);
        let queued = queue.len();
        let added = queued - before;
        let long = added >= LONG && queue.outbox.end() > start;
        if long {
            queue.before_long = start;
        }
        self.queued.store(queued, Ordering::Relaxed);
        queue.congested |= queued >= self.high_water;
        Pushed {
            queued,
            first: !std::mem::replace(&mut queue.awaited, true),
            burst: !queue.blocked && completes_burst(queued, added),
            long,
        }
    }

    /// Writes as much as the socket takes.
    pub fn flush(&self) -> Flushed {
        let mut queue = self.queue();
        self.flush_queue(&mut queue);
        let blocked = queue.len() > 0;
        queue.awaited = blocked;
        queue.blocked = blocked;
        let relieved = queue.congested && self.queued() <= self.low_water;
        queue.congested &= !relieved;
        Flushed {
            blocked,
            relieved,
            broken: queue.broken,
        }
    }

    /// Sends a tick if nothing was sent for `tick_every`. Returns the time until the next tick is due.
    fn tick_if_due(&self) -> Duration {
        let silent = self
            .now()
            .saturating_sub(self.sent_at.load(Ordering::Relaxed));
        match self.tick_every.checked_sub(Duration::from_millis(silent)) {
            Some(left) if !left.is_zero() => left,
            _ => {
                self.tick();
                self.tick_every
            }
        }
    }

    /// Sends a tick, unless other bytes are waiting: they are a sign of life too.
    pub fn tick(&self) {
        let mut queue = self.queue();
        if queue.closed || queue.broken {
            return;
        }
        if queue.len() == 0 {
            queue.outbox.main().extend_from_slice(&TICK);
        }
        self.flush_queue(&mut queue);
    }

    /// Reads what has arrived into `buffer`, up to its capacity. Ok(0) is the end of the stream.
    pub fn receive(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let n = self.read_socket(buffer)?;
        let mut queue = self.queue();
        let Some(tls) = queue.tls.as_mut().filter(|_| n > 0) else {
            return Ok(n);
        };
        let plain = tls.open(buffer);
        *buffer = plain.map_err(|e| io::Error::other(format!("TLS: {e}")))?;
        match buffer.len() {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            n => Ok(n),
        }
    }

    fn read_socket(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        buffer.clear();
        let room = buffer.spare_capacity_mut();
        let n = self.socket.recv_with_flags(room, platform::RECEIVE_FLAGS)?;
        // SAFETY: the call has filled that many bytes.
        unsafe { buffer.set_len(n) };
        self.received_at.store(self.now(), Ordering::Relaxed);
        self.bytes_received.fetch_add(n as u64, Ordering::Relaxed);
        Ok(n)
    }

    /// Bytes sent and received so far.
    pub fn carried(&self) -> (u64, u64) {
        (
            self.bytes_sent.load(Ordering::Relaxed),
            self.bytes_received.load(Ordering::Relaxed),
        )
    }

    /// How long ago the last bytes came.
    pub fn silent_for(&self) -> Duration {
        Duration::from_millis(
            self.now()
                .saturating_sub(self.received_at.load(Ordering::Relaxed)),
        )
    }

    /// Ends the connection in both directions and drops what is queued.
    pub fn close(&self) {
        let mut queue = self.queue();
        if !std::mem::replace(&mut queue.closed, true) {
            queue.clear();
            self.queued.store(0, Ordering::Relaxed);
            // An error means that the connection has ended already.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    pub fn is_closed(&self) -> bool {
        self.queue().closed
    }

    pub fn fd(&self) -> RawFd {
        platform::fd_of(&self.socket)
    }

    fn flush_queue(&self, queue: &mut Queue) {
        if queue.len() > queue.unsent.min(LONG_QUEUE) {
            queue.unsent = unsent::adjust(self.fd());
        }
        while queue.len() > 0 && !queue.broken && !queue.closed {
            let unsent = queue.unsent;
            let rest = queue.next();
            let mut flags = platform::SEND_FLAGS;
            if rest.len() > unsent {
                flags |= platform::end_of_buffer_flag();
            }
            let rest = &rest[..rest.len().min(unsent)];
            match self.socket.send_with_flags(rest, flags) {
                Ok(n) => {
                    queue.advance(n);
                    self.sent_at.store(self.now(), Ordering::Relaxed);
                    self.bytes_sent.fetch_add(n as u64, Ordering::Relaxed);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => queue.broken = true,
            }
        }
        if queue.broken {
            queue.clear();
        }
        self.queued.store(queue.len(), Ordering::Relaxed);
    }

    fn now(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // A panic can't break the queue. The next flush sends what is left.
        self.queue.lock().unwrap_or_else(|e| e.into_inner())
    }
}

#[cfg(test)]
mod tests;

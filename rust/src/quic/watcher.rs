//! The mutex around the core, and the thread that stands in for a blocked event loop.
//!
//! Code of the application may block the loop for many seconds. Peers would then see neither acknowledgements nor
//! keep-alives, and declare a healthy node dead. So a thread checks whether the loop still runs: every few milliseconds
//! while there is traffic, else `watcher_ms` after anything happened. It sleeps while nothing happens.
//!
//! The thread does the I/O itself if the loop is stuck while a socket is readable, a timer is overdue or a send is
//! waiting. It receives, acknowledges, and sends what is already encoded. It never runs code of the application. New
//! messages stay encoded in the receive buffers, bounded by flow control, until the loop comes back.

use super::core::Core;
use crate::platform::{fd_of, socket_pair, wait_readable, PairedSocket, RawFd};
use std::io::{self, Read, Write};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

/// A timer this late means that the loop is stuck, not merely busy.
const OVERDUE: Duration = Duration::from_millis(30);
/// How often the thread checks while there is traffic. A loop that stalls for some milliseconds in each turn must not
/// let the socket's buffer overflow.
const BUSY: Duration = Duration::from_millis(4);

/// This many calls of the loop between two checks are no traffic yet. Keep-alives and gossip make some tens a second.
const QUIET: u64 = 16;

/// The core of an endpoint, shared by the event loop's thread and the watcher.
pub struct Shared {
    core: Mutex<Core>,
    /// Connections with newly encoded messages.
    dirty: Mutex<Vec<u64>>,
    /// The loop was asked for a flush that has not happened yet.
    flush_wanted: AtomicBool,
    /// The number of calls of the event loop.
    visits: AtomicU64,
    /// The watcher sleeps until something happens. The next call of the loop has to wake it.
    asleep: AtomicBool,
    /// The watcher may be in a `poll` of the sockets.
    polls: AtomicBool,
    stopped: AtomicBool,
    /// None after `stop`. Python may keep a closed connection for long, and must not keep descriptors with it.
    /// The watcher has a reference of its own, so it never holds this lock when the process forks.
    pipes: Mutex<Option<Arc<Pipes>>>,
    rung: AtomicBool,
    stood_in: AtomicU64,
}

struct Pipes {
    /// The watcher waits for this. Others write to `nudge` to wake it.
    nudged: PairedSocket,
    nudge: PairedSocket,
    /// The loop watches this. The watcher writes to `bell` when there are events.
    alarm: PairedSocket,
    bell: PairedSocket,
}

/// A step panicked while it held the core, so the core can't be trusted any more.
#[derive(Debug)]
pub struct Poisoned;

impl Shared {
    pub fn new(core: Core) -> io::Result<Self> {
        let (alarm, bell) = pipe()?;
        let (nudged, nudge) = pipe()?;
        Ok(Self {
            core: Mutex::new(core),
            dirty: Mutex::new(Vec::new()),
            flush_wanted: AtomicBool::new(false),
            visits: AtomicU64::new(0),
            asleep: AtomicBool::new(false),
            polls: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            pipes: Mutex::new(Some(Arc::new(Pipes {
                nudged,
                nudge,
                alarm,
                bell,
            }))),
            rung: AtomicBool::new(false),
            stood_in: AtomicU64::new(0),
        })
    }

    /// Readable when the watcher has events for the loop. Call `drive` then. -1 after `stop`.
    pub fn alarm_fd(&self) -> RawFd {
        let pipes = self.pipes();
        pipes.as_ref().map_or(-1, |pipes| fd_of(&pipes.alarm))
    }

    fn pipes(&self) -> MutexGuard<'_, Option<Arc<Pipes>>> {
        self.pipes.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// How often the watcher stood in for the loop.
    pub fn stood_in(&self) -> u64 {
        self.stood_in.load(Ordering::Relaxed)
    }

    /// The core, unless the watcher has it at the moment.
    pub fn try_core(&self) -> Result<Option<MutexGuard<'_, Core>>, Poisoned> {
        match self.core.try_lock() {
            Ok(core) => Ok(Some(core)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Poisoned(_)) => Err(Poisoned),
        }
    }

    pub fn core(&self) -> Result<MutexGuard<'_, Core>, Poisoned> {
        self.core.lock().map_err(|_| Poisoned)
    }

    /// Notes that the event loop is alive.
    pub fn visit(&self) {
        self.visits.fetch_add(1, Ordering::SeqCst);
        self.rouse();
    }

    /// Wakes the watcher if it sleeps until something happens.
    fn rouse(&self) {
        if self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst) {
            if let Some(pipes) = &*self.pipes() {
                let _ = (&pipes.nudge).write(&[1]);
            }
        }
    }

    /// Notes that a connection has messages to flush. True if the loop must be asked for a flush.
    pub fn mark_dirty(&self, id: u64) -> bool {
        self.dirty().push(id);
        self.want_flush()
    }

    /// True if the loop must be asked for a flush.
    pub fn want_flush(&self) -> bool {
        let first = !self.flush_wanted.swap(true, Ordering::SeqCst);
        if first {
            self.rouse();
        }
        first
    }

    /// The connections to flush. From now on, a send asks for a flush again.
    pub fn begin_flush(&self) -> Vec<u64> {
        self.flush_wanted.store(false, Ordering::Release);
        std::mem::take(&mut self.dirty())
    }

    /// Silences the alarm. Only the holder of the core may answer or ring. Otherwise this could read a new byte with an
    /// old one while `rung` is still set. Then nobody would ever ring again.
    pub fn answer(&self, _core: &mut Core) {
        if !self.rung.load(Ordering::Acquire) {
            return;
        }
        // The byte may still be on its way. It then wakes the loop once more, and that answer must read it.
        if self
            .pipes()
            .as_ref()
            .is_some_and(|pipes| drain(&pipes.alarm))
        {
            self.rung.store(false, Ordering::Release);
        }
    }

    fn ring(&self, pipes: &Pipes, _core: &mut Core) {
        if !self.rung.swap(true, Ordering::AcqRel) {
            // Fails only if the pipe is full, and then the loop wakes anyway.
            let _ = (&pipes.bell).write(&[1]);
        }
    }

    fn dirty(&self) -> MutexGuard<'_, Vec<u64>> {
        self.dirty.lock().unwrap_or_else(|e| e.into_inner())
    }

    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        if let Some(pipes) = self.pipes().take() {
            let _ = (&pipes.nudge).write(&[1]);
        }
    }

    /// Call this after `stop`. The kernel keeps a closed socket bound while a thread polls it, and a node that starts
    /// again at once needs the port. The wait is bounded, because a forked child has no watcher.
    pub fn wait_for_sockets(&self) {
        let until = Instant::now() + Duration::from_secs(1);
        while self.polls.load(Ordering::SeqCst) && Instant::now() < until {
            thread::sleep(Duration::from_micros(50));
        }
    }

    /// False if the watcher has to end.
    fn pause(&self, pipes: &Pipes, time: Duration) -> bool {
        let until = Instant::now() + time;
        while !self.stopped.load(Ordering::SeqCst) {
            let rest = until.saturating_duration_since(Instant::now());
            if rest.is_zero() {
                return true;
            }
            wait_readable([fd_of(&pipes.nudged)], Some(rest));
            drain(&pipes.nudged);
        }
        false
    }

    /// Sleeps until a socket is readable, a timer is overdue or the event loop does something. `seen`: its calls so far.
    fn sleep(&self, pipes: &Pipes, seen: u64) {
        let (mut fds, timer) = match self.try_core() {
            Ok(Some(core)) => (core.fds().collect::<Vec<_>>(), core.timer()),
            _ => return, // the loop has the core
        };
        fds.push(fd_of(&pipes.nudged));
        self.polls.store(true, Ordering::SeqCst);
        self.asleep.store(true, Ordering::SeqCst);
        let untouched = self.visits.load(Ordering::SeqCst) == seen
            && !self.flush_wanted.load(Ordering::SeqCst)
            && !self.stopped.load(Ordering::SeqCst);
        if untouched {
            let until = timer.map(|timer| timer + OVERDUE);
            let time = until.map(|until| until.saturating_duration_since(Instant::now()));
            wait_readable(fds, time);
        }
        self.polls.store(false, Ordering::SeqCst);
        self.asleep.store(false, Ordering::SeqCst);
    }

    /// Stands in for the loop if there is work that the loop should have done. True if there was.
    fn stand_in(&self, pipes: &Pipes) -> bool {
        let Ok(Some(mut core)) = self.try_core() else {
            return false; // the loop has the core
        };
        if core.is_idle() {
            return false;
        }
        let now = Instant::now();
        let overdue = core.timer().is_some_and(|timer| timer + OVERDUE <= now);
        if !overdue && self.dirty().is_empty() && !readable(core.fds()) {
            return false;
        }
        let dirty = std::mem::take(&mut *self.dirty());
        self.stood_in.fetch_add(1, Ordering::Relaxed);
        core.stand_in(now, dirty);
        if core.has_news() {
            self.ring(pipes, &mut core);
        }
        true
    }
}

/// Starts the watcher of an endpoint. It ends with `Shared::stop`.
pub fn start(shared: &Arc<Shared>, interval: Duration) -> io::Result<()> {
    let Some(pipes) = shared.pipes().clone() else {
        return Ok(());
    };
    let shared = shared.clone();
    thread::Builder::new()
        .name("barrel-quic-watcher".into())
        .spawn(move || {
            // A panic poisons the core, and the loop's next call reports it.
            let _ = catch_unwind(AssertUnwindSafe(|| watch(&shared, &pipes, interval)));
        })
        .map(|_| ())
}

fn watch(shared: &Shared, pipes: &Pipes, interval: Duration) {
    let mut seen = shared.visits.load(Ordering::SeqCst);
    let mut pause = interval;
    // After a long sleep, the loop probably had only one thing to do. Waiting for a second quiet pause costs a waking.
    let mut rested = false;
    while shared.pause(pipes, pause) {
        let visits = shared.visits.load(Ordering::SeqCst);
        let busy = visits - seen > QUIET || (visits == seen && shared.stand_in(pipes));
        let began = Instant::now();
        if (visits == seen || rested) && !busy && pause == interval {
            shared.sleep(pipes, visits);
        }
        rested = began.elapsed() >= interval;
        seen = visits;
        pause = if busy { BUSY } else { pause * 2 }.min(interval);
    }
}

fn pipe() -> io::Result<(PairedSocket, PairedSocket)> {
    let (reader, writer) = socket_pair()?;
    reader.set_nonblocking(true)?;
    writer.set_nonblocking(true)?;
    Ok((reader, writer))
}

/// False if there was nothing to read.
fn drain(mut reader: &PairedSocket) -> bool {
    let mut has_read = false;
    while reader.read(&mut [0; 64]).is_ok_and(|n| n > 0) {
        has_read = true;
    }
    has_read
}

/// Whether one of the sockets has something to read.
fn readable(fds: impl Iterator<Item = RawFd>) -> bool {
    wait_readable(fds, Some(Duration::ZERO))
}

//! One thread that ticks for all links of the process, so that a blocked event loop doesn't make a healthy node look
//! dead.

use super::Link;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

#[derive(Default)]
struct Ticker {
    links: Vec<Weak<Link>>,
    thread: Option<Thread>,
}

/// The ticker, and the id of its process. A forked child needs its own: it lacks the thread, which may even have held
/// the ticker's lock. This outer lock is never held during a fork, because `os.fork` waits for all attached threads.
static CURRENT: Mutex<Option<(u32, &Mutex<Ticker>)>> = Mutex::new(None);

fn of_this_process() -> &'static Mutex<Ticker> {
    let mut current = CURRENT.lock().unwrap_or_else(|e| e.into_inner());
    let process = std::process::id();
    match *current {
        Some((owner, ticker)) if owner == process => ticker,
        _ => {
            let ticker = Box::leak(Box::default());
            *current = Some((process, ticker));
            ticker
        }
    }
}

/// Sends ticks on `link` when they are due, as long as it lives. The thread ends with the last link.
pub fn watch(link: &Arc<Link>) -> std::io::Result<()> {
    let shared = of_this_process();
    let mut ticker = shared.lock().unwrap_or_else(|e| e.into_inner());
    ticker.links.push(Arc::downgrade(link));
    match &ticker.thread {
        Some(thread) => thread.unpark(),
        None => {
            let builder = thread::Builder::new().name("barrel_p2p tick".into());
            ticker.thread = Some(builder.spawn(|| run(shared))?.thread().clone());
        }
    }
    Ok(())
}

fn run(ticker: &Mutex<Ticker>) {
    while let Some(pause) = round(ticker) {
        thread::park_timeout(pause);
    }
}

/// Sends the ticks that are due. Returns the time until the next one, or None if no link is left.
fn round(ticker: &Mutex<Ticker>) -> Option<Duration> {
    let mut ticker = ticker.lock().unwrap_or_else(|e| e.into_inner());
    let mut next = None;
    ticker.links.retain(|link| match link.upgrade() {
        Some(link) if !link.is_closed() => {
            let due = link.tick_if_due();
            next = Some(next.map_or(due, |next: Duration| next.min(due)));
            true
        }
        _ => false,
    });
    if next.is_none() {
        ticker.thread = None;
    }
    next
}

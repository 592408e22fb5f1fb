//! A thread that runs scripts in their order, and makes a socket readable after each.

use super::{Database, Error, Outcome, Statement};
use crate::platform::{fd_of, socket_pair, PairedSocket, RawFd};
use std::io::{self, Read, Write};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::{Arc, Mutex};

type Done = Result<Vec<Outcome>, Error>;

/// The thread ends when this is dropped, after the scripts that it has.
pub struct Thread {
    scripts: Sender<(Arc<Database>, Vec<Statement>)>,
    done: Mutex<Receiver<Done>>,
    bell: Arc<Bell>,
}

/// Both ends live as long as the thread, because a write without a reader would raise SIGPIPE.
struct Bell {
    reader: PairedSocket,
    writer: PairedSocket,
}

impl Thread {
    pub fn spawn() -> io::Result<Self> {
        let (reader, writer) = socket_pair()?;
        reader.set_nonblocking(true)?;
        let bell = Arc::new(Bell { reader, writer });
        let (scripts, waiting) = channel::<(Arc<Database>, Vec<Statement>)>();
        let (finished, done) = channel();
        let ringing = bell.clone();
        std::thread::Builder::new()
            .name("barrel_p2p sql".into())
            .spawn(move || {
                for (database, script) in waiting {
                    if finished.send(database.run(&script)).is_ok() {
                        let _ = (&ringing.writer).write_all(&[0]);
                    }
                }
            })?;
        Ok(Thread {
            scripts,
            done: Mutex::new(done),
            bell,
        })
    }

    pub fn submit(&self, database: Arc<Database>, script: Vec<Statement>) -> io::Result<()> {
        self.scripts
            .send((database, script))
            .map_err(|_| io::Error::other("the thread for SQL has ended"))
    }

    /// The result of the oldest script, if that has ended.
    pub fn take(&self) -> Option<Done> {
        (&self.bell.reader).read_exact(&mut [0]).ok()?;
        self.done
            .lock()
            .unwrap_or_else(|e| e.into_inner())
            .try_recv()
            .ok()
    }

    /// The first is readable while `take` has a result.
    pub fn descriptors(&self) -> (RawFd, RawFd) {
        (fd_of(&self.bell.reader), fd_of(&self.bell.writer))
    }
}

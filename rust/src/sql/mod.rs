//! Runs scripts of SQL statements in SQLite. The tables and their rules are in Python.

pub mod thread;

use rusqlite::types::ValueRef;
use rusqlite::{ffi, params_from_iter, Connection, OpenFlags, Row, Rows, MAIN_DB};
use std::path::Path;
use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

pub use rusqlite::types::Value;

/// More than the different statements of any store.
const CACHED_STATEMENTS: usize = 32;
/// A batch of a scan ends with the row that takes it beyond this size in memory.
const SCAN_BYTES: usize = 256 << 10;

/// A statement, which runs once for each list of parameters.
pub struct Statement {
    pub sql: String,
    pub parameters: Vec<Vec<Value>>,
    /// The script ends at the first run that changes no row. A transaction stays open.
    pub must_change: bool,
}

/// What all runs of a statement have returned, and how many rows they have changed.
pub struct Outcome {
    pub rows: Vec<Vec<Value>>,
    pub changes: u64,
}

pub struct Error {
    /// SQLite's primary result code.
    pub code: i32,
    pub text: String,
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let code = error
            .sqlite_error()
            .map_or(ffi::SQLITE_ERROR, |cause| cause.extended_code.get() & 0xFF);
        Error {
            code,
            text: error.to_string(),
        }
    }
}

/// A connection, which one thread at a time can use.
pub struct Database(Mutex<Option<Open>>);

struct Open {
    /// Borrows the connection, so it must be dropped first.
    scan: Option<Scan>,
    connection: Box<Connection>,
}

// SAFETY: the scan moves only together with its connection, and a connection may move between threads.
unsafe impl Send for Open {}

/// A query whose rows are read in batches.
struct Scan {
    /// It has ended the last batch, and comes in place of the next one.
    failure: Option<rusqlite::Error>,
    /// Borrows the statement, so it must be dropped first.
    rows: Rows<'static>,
    _statement: Box<rusqlite::Statement<'static>>,
}

impl Scan {
    fn next_rows(&mut self) -> rusqlite::Result<Vec<Vec<Value>>> {
        let mut batch = Vec::new();
        if self.failure.is_none() {
            self.failure = self.fill(&mut batch).err();
        }
        if batch.is_empty() {
            return self.failure.take().map_or(Ok(batch), Err);
        }
        Ok(batch)
    }

    fn fill(&mut self, batch: &mut Vec<Vec<Value>>) -> rusqlite::Result<()> {
        let mut bytes = 0;
        while bytes < SCAN_BYTES {
            let Some(row) = self.rows.next()? else { break };
            let row = values(row)?;
            bytes += row.iter().map(size).sum::<usize>();
            batch.push(row);
        }
        Ok(())
    }
}

fn size(value: &Value) -> usize {
    let content = match value {
        Value::Text(text) => text.len(),
        Value::Blob(bytes) => bytes.len(),
        _ => 0,
    };
    size_of::<Value>() + content
}

impl Database {
    /// Opens a file, or a database in memory. `patience` is how long a statement waits for another program's lock.
    pub fn open(path: Option<&Path>, read_only: bool, patience: Duration) -> Result<Self, Error> {
        let access = if read_only {
            OpenFlags::SQLITE_OPEN_READ_ONLY
        } else {
            OpenFlags::SQLITE_OPEN_READ_WRITE
        };
        let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Box::new(Connection::open_with_flags(
            path.unwrap_or(Path::new(":memory:")),
            flags,
        )?);
        connection.busy_timeout(patience)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        Ok(Database(Mutex::new(Some(Open {
            scan: None,
            connection,
        }))))
    }

    /// Returns an outcome for each statement that was reached. An error rolls the open transaction back.
    pub fn run(&self, script: &[Statement]) -> Result<Vec<Outcome>, Error> {
        self.with(|open| {
            run(&open.connection, script).inspect_err(|_| {
                if !open.connection.is_autocommit() {
                    let _ = open.connection.execute_batch("ROLLBACK"); // the first error says more
                }
            })
        })
    }

    /// Begins a query for `next_rows`, and ends the one before it.
    pub fn begin_scan(&self, sql: &str) -> Result<(), Error> {
        self.with(|open| {
            open.scan = None;
            // SAFETY: both boxes keep their addresses, and the order of the fields drops each borrower before its
            // lender. Nothing else touches the statement, and the connection is borrowed mutably only without a scan.
            let connection: &'static Connection =
                unsafe { NonNull::from(&*open.connection).as_ref() };
            let mut statement = Box::new(connection.prepare(sql)?);
            let rows = unsafe { NonNull::from(&mut *statement).as_mut() }.query([])?;
            open.scan = Some(Scan {
                failure: None,
                rows,
                _statement: statement,
            });
            Ok(())
        })
    }

    /// Returns no rows at the end. All rows before a damaged one come before its error.
    pub fn next_rows(&self) -> Result<Vec<Vec<Value>>, Error> {
        self.with(|open| match &mut open.scan {
            Some(scan) => scan.next_rows(),
            None => Ok(Vec::new()),
        })
    }

    pub fn end_scan(&self) {
        if let Some(open) = self.lock().as_mut() {
            open.scan = None;
        }
    }

    pub fn in_transaction(&self) -> bool {
        self.lock()
            .as_ref()
            .is_some_and(|open| !open.connection.is_autocommit())
    }

    /// The content, as a file would have it.
    pub fn serialize(&self) -> Result<Vec<u8>, Error> {
        // SAFETY: SQLite returns null, or `size` bytes that are ours to free. The method of rusqlite would borrow the
        // connection mutably, which a scan forbids.
        self.with(|open| unsafe {
            let mut size = 0;
            let start =
                ffi::sqlite3_serialize(open.connection.handle(), MAIN_DB.as_ptr(), &mut size, 0);
            if start.is_null() {
                return Ok(Vec::new());
            }
            let content = std::slice::from_raw_parts(start, size as usize).to_vec();
            ffi::sqlite3_free(start.cast());
            Ok(content)
        })
    }

    /// Replaces a database in memory by what `serialize` has returned.
    pub fn deserialize(&self, content: &[u8]) -> Result<(), Error> {
        self.with(|open| {
            open.scan = None;
            open.connection
                .deserialize_read_exact(MAIN_DB, content, content.len(), false)
        })
    }

    pub fn close(&self) {
        *self.lock() = None;
    }

    fn with<T>(&self, work: impl FnOnce(&mut Open) -> rusqlite::Result<T>) -> Result<T, Error> {
        match self.lock().as_mut() {
            Some(open) => Ok(work(open)?),
            None => Err(Error {
                code: ffi::SQLITE_MISUSE,
                text: "the database is closed".into(),
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Open>> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }
}

fn run(connection: &Connection, script: &[Statement]) -> rusqlite::Result<Vec<Outcome>> {
    let mut outcomes = Vec::with_capacity(script.len());
    for statement in script {
        let mut prepared = connection.prepare_cached(&statement.sql)?;
        let mut outcome = Outcome {
            rows: Vec::new(),
            changes: 0,
        };
        for parameters in &statement.parameters {
            let before = connection.total_changes();
            let mut rows = prepared.query(params_from_iter(parameters))?;
            while let Some(row) = rows.next()? {
                outcome.rows.push(values(row)?);
            }
            let changes = connection.total_changes() - before;
            if statement.must_change && changes == 0 {
                outcomes.push(outcome);
                return Ok(outcomes);
            }
            outcome.changes += changes;
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

fn values(row: &Row<'_>) -> rusqlite::Result<Vec<Value>> {
    let value = |column| {
        Ok(match row.get_ref(column)? {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => Value::Integer(number),
            ValueRef::Real(number) => Value::Real(number),
            // Damage can turn any bytes into a text. The caller's checksum notices that.
            ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
        })
    };
    (0..row.as_ref().column_count()).map(value).collect()
}

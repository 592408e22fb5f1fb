//! `QuicStream`: one user stream.

use super::Handle;
use crate::py::kept::keep;
use crate::quic::grants::Account;
use crate::quic::options::Options;
use crate::quic::streams::UserStreams;
use crate::quic::{End, Found};
use bytes::Bytes;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyBufferError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::{PyTraverseError, PyVisit};

/// Copying fewer bytes costs less than keeping the object alive until the peer has acknowledged it.
const COPY_BELOW: usize = 8 << 10;

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct QuicStream {
    pub handle: Handle,
    pub connection: u64,
    #[pyo3(get)]
    pub id: u64,
}

#[pymethods]
impl QuicStream {
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.handle.wake)
    }

    /// Queues bytes. Returns how many are now queued on the stream. A large `bytes` object is not copied.
    fn write(&self, data: &Bound<'_, PyAny>) -> PyResult<usize> {
        let py = data.py();
        let data = take(data)?;
        let id = self.id;
        let queued = self.step(py, move |streams, _, options| {
            streams.write(id, data, options)
        })?;
        Ok(queued.unwrap_or(0))
    }

    /// Reads up to `max` bytes that have arrived. STREAM_READABLE follows if there are none. Also returns how the
    /// stream ended: None if it is open, -1 if it is complete, -2 if it is unknown or was stopped, else the code of the
    /// peer's reset.
    fn read<'py>(
        &self,
        py: Python<'py>,
        max: usize,
    ) -> PyResult<(Bound<'py, PyBytes>, Option<i64>)> {
        let (connection, id) = (self.connection, self.id);
        let read = self.handle.with_core(py, |core| {
            let connection = core.connection(connection)?;
            let (read, transmit) = connection.user.read(&mut connection.quic, id, max);
            connection.unflushed |= transmit;
            Some((read, transmit))
        })?;
        let (read, transmit) = read.unwrap_or_else(|| {
            let closed = Found {
                end: Some(End::Closed),
                ..Found::default()
            };
            (closed, false)
        });
        if transmit {
            self.handle.ask_for_flush(py)?;
        }
        found(py, read)
    }

    /// Ends our half after what is queued. STREAM_FINISHED follows when the peer has received everything.
    fn finish(&self, py: Python<'_>) -> PyResult<()> {
        let id = self.id;
        self.step(py, |streams, _, _| streams.finish(id)).map(drop)
    }

    /// Like `finish`, but the peer's reader gets a reset with the code `CUT` in place of the end.
    fn cut(&self, py: Python<'_>) -> PyResult<()> {
        let id = self.id;
        self.step(py, |streams, _, _| streams.cut(id)).map(drop)
    }

    /// Ends our half at once.
    fn reset(&self, py: Python<'_>, code: u64) -> PyResult<()> {
        let id = self.id;
        self.step(py, |streams, quic, _| streams.reset(quic, id, code))
            .map(drop)
    }

    /// Tells the peer that we read nothing more of its half.
    fn stop(&self, py: Python<'_>, code: u64) -> PyResult<()> {
        let id = self.id;
        self.step(py, |streams, quic, _| streams.stop(quic, id, code))
            .map(drop)
    }

    /// Refuses a stream that the peer opened. Both halves end with code 0x100.
    fn refuse(&self, py: Python<'_>) -> PyResult<()> {
        let id = self.id;
        self.step(py, |streams, quic, _| streams.refuse(quic, id))
            .map(drop)
    }
}

impl QuicStream {
    fn step<T: Send>(
        &self,
        py: Python<'_>,
        step: impl FnOnce(&mut UserStreams, &mut quinn_proto::Connection, &Options) -> T + Send,
    ) -> PyResult<Option<T>> {
        let id = self.connection;
        let result = self
            .handle
            .with_core(py, |core| core.with_streams(id, step))?;
        self.handle.ask_for_flush(py)?;
        Ok(result)
    }
}

/// While this lives, the unread bytes of a stream whose connection has ended still count against the budget.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct Loan {
    pub _account: Option<Account>,
}

/// Makes Python objects of what was read, with one copy.
pub fn found(py: Python<'_>, found: Found) -> PyResult<(Bound<'_, PyBytes>, Option<i64>)> {
    let end = found.end.map(|end| match end {
        End::Finished => -1,
        End::Closed => -2,
        End::Reset(code) => i64::try_from(code).unwrap_or(i64::MAX),
    });
    let bytes = match &found.chunks[..] {
        [] => PyBytes::new(py, b""),
        [one] => PyBytes::new(py, one),
        many => {
            let total = many.iter().map(Bytes::len).sum();
            PyBytes::new_with(py, total, |mut out| {
                for chunk in many {
                    let (here, rest) = out.split_at_mut(chunk.len());
                    here.copy_from_slice(chunk);
                    out = rest;
                }
                Ok(())
            })?
        }
    };
    Ok((bytes, end))
}

/// The bytes of a Python object. A large `bytes` object is kept, because it never changes. Everything else is copied.
fn take(data: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    if let Ok(bytes) = data.cast_exact::<PyBytes>() {
        let whole = bytes.as_bytes();
        return Ok(if whole.len() < COPY_BELOW {
            Bytes::copy_from_slice(whole)
        } else {
            keep(bytes)
        });
    }
    let buffer = PyBuffer::<u8>::get(data)?;
    if !buffer.is_c_contiguous() {
        return Err(PyBufferError::new_err("the buffer is not contiguous"));
    }
    Ok(buffer.to_vec(data.py())?.into())
}

//! `QuicEndpoint`: drives the core, and turns its events into Python objects.

use super::connection::QuicConnection;
use super::stream::{found, Loan};
use super::{duplicate, ip, pair, Codecs, Handle};
use crate::frame::RawMessage;
use crate::py::errors::{error, os_error};
use crate::py::message::deliver;
use crate::py::term::Codec;
use crate::quic::core::{Core, Identity, SetupError};
use crate::quic::options::Options;
use crate::quic::reason::CloseReason;
use crate::quic::watcher::{self, Shared};
use crate::quic::{Event, Link};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use pyo3::{PyTraverseError, PyVisit};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

macro_rules! events {
    ($($name:ident = $value:literal,)*) => {
        $(pub const $name: u8 = $value;)*
        /// The kinds of events, which come first in their tuples.
        pub const EVENTS: &[(&str, u8)] = &[$((stringify!($name), $name),)*];
    };
}

events! {
    ACCEPTED = 0,
    CONNECTED = 1,
    STREAM = 2,
    MESSAGES = 3,
    WRITABLE = 4,
    CLOSED = 5,
    DETACHED = 6,
    STREAM_OPENED = 7,
    STREAM_READABLE = 8,
    STREAM_WRITABLE = 9,
    STREAM_STOPPED = 10,
    STREAM_FINISHED = 11,
    STREAMS_AVAILABLE = 12,
    STREAM_REST = 13,
    MOVED = 14,
}

/// All QUIC sockets and connections of one transport.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct QuicEndpoint {
    handle: Handle,
    codecs: Arc<Codecs>,
    listen: Option<(i32, SocketAddr)>,
}

#[pymethods]
impl QuicEndpoint {
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.handle.wake)
    }

    #[new]
    #[pyo3(signature = (codec, wake, *, certificate, private_key, reset_key, alpns, listen=None, options=None))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        py: Python<'_>,
        codec: Py<Codec>,
        wake: Py<PyAny>,
        certificate: Vec<u8>,
        private_key: Vec<u8>,
        reset_key: Vec<u8>,
        alpns: Vec<Vec<u8>>,
        listen: Option<(String, u16)>,
        options: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Self> {
        let options = read_options(options)?;
        let interval = Duration::from_millis(options.watcher_ms);
        let address = listen
            .map(|(host, port)| Ok::<_, PyErr>(SocketAddr::new(ip(&host)?, port)))
            .transpose()?;
        let identity = Identity {
            certificate: &certificate,
            private_key: &private_key,
            reset_key: &reset_key,
            alpns: &alpns,
        };
        let core = Core::new(&identity, address, options).map_err(|e| match e {
            SetupError::Identity(text) => error(py, "ConfigError", text),
            SetupError::Bind(e) => os_error(e),
        })?;
        let listen = core.listener();
        let shared = Arc::new(Shared::new(core)?);
        if !interval.is_zero() {
            watcher::start(&shared, interval)?;
        }
        let codecs = Arc::new(Codecs {
            usual: codec,
            special: Mutex::default(),
        });
        Ok(Self {
            handle: Handle { shared, wake },
            codecs,
            listen,
        })
    }

    /// The address of the listening socket, with its real port.
    #[getter]
    fn listen_address(&self) -> Option<(String, u16)> {
        self.listen.map(|(_, address)| pair(address))
    }

    #[getter]
    fn listen_fd(&self) -> Option<i32> {
        self.listen.map(|(fd, _)| fd)
    }

    /// Readable when the watcher has events. Call `drive` then.
    #[getter]
    fn alarm_fd(&self) -> i32 {
        self.handle.shared.alarm_fd()
    }

    /// Readable when a peer on this host may have ended. Call `receive` then. None if the system doesn't tell.
    #[getter]
    fn ports_fd(&self, py: Python<'_>) -> PyResult<Option<i32>> {
        self.handle.with_core(py, |core| core.ports_fd())
    }

    /// How often the watcher stood in for the event loop.
    #[getter]
    fn stood_in(&self) -> u64 {
        self.handle.shared.stood_in()
    }

    /// How many dialers got no handshake, by reason.
    fn turned_away(&self, py: Python<'_>) -> PyResult<BTreeMap<&'static str, u64>> {
        let counts = self
            .handle
            .with_core(py, |core| core.turned_away().by_reason())?;
        Ok(counts.into())
    }

    /// Inbound connections whose peers have not shown who they are.
    fn strangers(&self, py: Python<'_>) -> PyResult<usize> {
        self.handle.with_core(py, |core| core.strangers())
    }

    /// Dials. `fd` is a UDP socket to use; the caller still has to close it.
    #[pyo3(signature = (host, port, server_name, fd=None))]
    fn connect(
        slf: &Bound<'_, Self>,
        host: &str,
        port: u16,
        server_name: &str,
        fd: Option<i32>,
    ) -> PyResult<QuicConnection> {
        let this = slf.get();
        let peer = SocketAddr::new(ip(host)?, port);
        let given = fd.map(duplicate).transpose()?;
        let link = this.handle.with_core(slf.py(), |core| {
            core.connect(peer, server_name, given, Instant::now())
        })?;
        Ok(this.connection(slf.py(), link.map_err(os_error)?))
    }

    /// Sets the certificate of future connections. Call `drive` first, and handle its events.
    fn set_certificate(
        &self,
        py: Python<'_>,
        certificate: &[u8],
        private_key: &[u8],
    ) -> PyResult<()> {
        self.handle
            .with_core(py, |core| core.set_certificate(certificate, private_key))?
            .map_err(|text| error(py, "ConfigError", text))
    }

    /// Reads a readable socket. Returns events. Call `flush` once they are handled: sends don't ask for it until then.
    fn receive<'py>(&self, py: Python<'py>, fd: i32) -> PyResult<Bound<'py, PyList>> {
        self.handle.shared.visit();
        let (events, result) = self.handle.with_core(py, |core| {
            let mut events = Vec::new();
            let result = core.receive(fd, Instant::now(), &mut events);
            (events, result)
        })?;
        result?;
        self.report(py, events)
    }

    /// Runs due timers and continues with what was left. Returns events, and wants a flush like `receive`.
    fn drive<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        self.handle.shared.visit();
        let events = self.handle.with_core(py, |core| {
            let mut events = Vec::new();
            self.handle.shared.answer(core);
            core.drive(Instant::now(), &mut events);
            events
        })?;
        self.report(py, events)
    }

    /// Writes everything queued. Returns whether there were new messages, and the seconds until `drive` is needed, if
    /// that is earlier than returned before.
    pub fn flush(&self, py: Python<'_>) -> PyResult<(bool, Option<f64>)> {
        self.handle.shared.visit();
        let dirty = self.handle.shared.begin_flush();
        self.handle.with_core(py, |core| {
            let now = Instant::now();
            let sent = !dirty.is_empty();
            core.flush(now, dirty);
            let next = core.rearm(now);
            let delay = next.map(|next| next.saturating_duration_since(now).as_secs_f64());
            (sent, delay)
        })
    }

    /// Closes the socket of a dialed connection, after its DETACHED event. The loop must have stopped watching it.
    fn release(&self, py: Python<'_>, fd: i32) -> PyResult<()> {
        self.handle.with_core(py, |core| core.release(fd))
    }

    /// Closes all connections and sockets, and stops the watcher. The close frames leave now.
    fn close(&self, py: Python<'_>, code: u64, reason: &str) -> PyResult<()> {
        self.handle.shared.stop();
        self.handle.shared.wait_for_sockets();
        self.handle
            .with_core(py, |core| core.close(Instant::now(), code, reason))
    }
}

impl Drop for QuicEndpoint {
    fn drop(&mut self) {
        self.handle.shared.stop();
    }
}

impl QuicEndpoint {
    fn connection(&self, py: Python<'_>, link: Link) -> QuicConnection {
        QuicConnection {
            handle: self.handle.clone_ref(py),
            codecs: self.codecs.clone(),
            link,
            send_limits: Default::default(),
        }
    }

    /// Hands events over. A flush follows, so nobody has to ask for it.
    fn report<'py>(&self, py: Python<'py>, events: Vec<Event>) -> PyResult<Bound<'py, PyList>> {
        let events = self.to_python(py, events)?;
        self.handle.shared.want_flush();
        Ok(events)
    }

    /// Makes a tuple of each event. A message that can't be decoded ends its connection.
    fn to_python<'py>(&self, py: Python<'py>, events: Vec<Event>) -> PyResult<Bound<'py, PyList>> {
        let list = PyList::empty(py);
        for event in events {
            let tuple = match event {
                Event::Accepted { link } => {
                    let id = link.channel.id;
                    (ACCEPTED, id, self.connection(py, link))
                        .into_pyobject(py)?
                        .into_any()
                }
                Event::Connected {
                    id,
                    certificate,
                    alpn,
                } => {
                    let certificate = certificate.map(|der| PyBytes::new(py, &der));
                    (CONNECTED, id, certificate, PyBytes::new(py, &alpn))
                        .into_pyobject(py)?
                        .into_any()
                }
                Event::Stream {
                    id,
                    stream,
                    data,
                    fin,
                } => {
                    let data = PyBytes::new(py, &data);
                    (STREAM, id, stream, data, fin)
                        .into_pyobject(py)?
                        .into_any()
                }
                Event::Messages { id, batch } => {
                    let messages = self.decode(py, id, batch)?;
                    (MESSAGES, id, messages).into_pyobject(py)?.into_any()
                }
                Event::Writable { id } => (WRITABLE, id).into_pyobject(py)?.into_any(),
                Event::Closed { id, reason } => {
                    let CloseReason { kind, code, text } = reason;
                    self.codecs.special().remove(&id);
                    (CLOSED, id, kind, code, text).into_pyobject(py)?.into_any()
                }
                Event::StreamOpened { id, stream, tag } => {
                    (STREAM_OPENED, id, stream, PyBytes::new(py, &tag))
                        .into_pyobject(py)?
                        .into_any()
                }
                Event::StreamReadable { id, stream } => {
                    (STREAM_READABLE, id, stream).into_pyobject(py)?.into_any()
                }
                Event::StreamWritable { id, stream } => {
                    (STREAM_WRITABLE, id, stream).into_pyobject(py)?.into_any()
                }
                Event::StreamStopped { id, stream, code } => (STREAM_STOPPED, id, stream, code)
                    .into_pyobject(py)?
                    .into_any(),
                Event::StreamFinished { id, stream } => {
                    (STREAM_FINISHED, id, stream).into_pyobject(py)?.into_any()
                }
                Event::StreamsAvailable { id } => {
                    (STREAMS_AVAILABLE, id).into_pyobject(py)?.into_any()
                }
                Event::StreamRest {
                    id,
                    stream,
                    rest,
                    account,
                } => {
                    let (data, end) = found(py, rest)?;
                    let loan = Loan { _account: account };
                    (STREAM_REST, id, stream, data, end, loan)
                        .into_pyobject(py)?
                        .into_any()
                }
                Event::Moved { id } => (MOVED, id).into_pyobject(py)?.into_any(),
                Event::Detached { fd } => (DETACHED, fd).into_pyobject(py)?.into_any(),
            };
            list.append(tuple)?;
        }
        Ok(list)
    }

    fn decode<'py>(
        &self,
        py: Python<'py>,
        id: u64,
        batch: Vec<RawMessage>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (messages, bad) = deliver(py, &self.codecs.of(py, id), batch)?;
        if let Some(text) = bad {
            self.handle.with_core(py, |core| {
                if let Some(connection) = core.connection(id) {
                    connection.fail(Instant::now(), &text);
                }
            })?;
        }
        Ok(messages)
    }
}

fn read_options(given: Option<&Bound<'_, PyDict>>) -> PyResult<Options> {
    let mut options = Options::default();
    for (name, value) in given.into_iter().flatten() {
        let name: String = name.extract()?;
        let value: u64 = value.extract().map_err(|_| {
            PyTypeError::new_err(format!("option {name}: not a non-negative integer"))
        })?;
        if !options.set(&name, value) {
            return Err(PyValueError::new_err(format!(
                "there is no QUIC option {name}"
            )));
        }
    }
    Ok(options)
}

//! Messages from `send` to a mailbox or a channel, and from a channel to a mailbox.

use super::calls;
use super::records::{
    Channel, ImproperList, Pid, Process, Propagation, QuicConnection, Reference, Runtime,
    SignalsIn, SignalsOut,
};
use super::slots::{call_method, constant, Any};
use super::{attempt, require, Fast, Miss};
use crate::etf::tag::{SMALL_INTEGER, SMALL_TUPLE};
use crate::frame::lanes::Lane;
use crate::py::message::{no_message, Payload};
use crate::py::quic;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyList, PyTuple};

/// The operations of control messages, as in `distribution/control.py`.
pub mod op {
    pub const SEND: i64 = 2;
    pub const REG_SEND: i64 = 6;
    pub const SEND_SENDER: i64 = 22;
    pub const ALIAS_SEND: i64 = 33;
    pub const CALL: i64 = 1000;
    pub const ANSWER: i64 = 1001;
}

/// `Runtime.send` from a process to a pid. Returns whether it has sent.
#[pyfunction]
#[pyo3(signature = (to, message, /))]
pub fn send<'py>(to: Any<'py>, message: &Any<'py>) -> PyResult<bool> {
    let py = to.py();
    let sent = attempt(|| {
        require(Pid::is_class_of(&to)?)?;
        let (sender, to) = (Process::current(py)?, Pid::of(to)?);
        let runtime = sender.runtime_of_this_thread()?;
        let node = to.node().get();
        if !runtime.name().is(&node) {
            if let Some(channel) = attempt(|| runtime.channel_to(&node))? {
                return channel.send_to(&sender, &to, message);
            }
        }
        runtime.find(&to)?.put(message)
    });
    Ok(sent?.is_some())
}

/// `SignalsIn.received` from position `at` on. Returns the position of the first message that it has not delivered.
#[pyfunction]
#[pyo3(signature = (signals, channel, batch, at, /))]
pub fn deliver<'py>(
    signals: Any<'py>,
    channel: Any<'py>,
    batch: &Any<'py>,
    mut at: usize,
) -> PyResult<usize> {
    attempt(|| {
        Arrivals::new(SignalsIn::of(signals)?, Channel::of(channel)?)?.deliver(batch, &mut at)
    })?;
    Ok(at)
}

/// Takes the messages of one peer.
pub struct Arrivals<'py> {
    signals: SignalsIn<'py>,
    pub channel: Channel<'py>,
    pub runtime: Runtime<'py>,
}

impl<'py> Arrivals<'py> {
    pub fn new(signals: SignalsIn<'py>, channel: Channel<'py>) -> Fast<Self> {
        let runtime = Runtime::of(signals._runtime().get())?;
        Ok(Self {
            signals,
            channel,
            runtime,
        })
    }

    /// Delivers messages, and counts them in `at`, until one is unusual.
    pub fn deliver(&self, batch: &Any<'py>, at: &mut usize) -> Fast<()> {
        let batch = batch.cast_exact::<PyList>().or(Err(Miss::Unusual))?;
        let nothing = no_message(batch.py())?;
        // Equal control messages in a row are one object, and have one receiver.
        let mut last: Option<(Any<'py>, Process<'py>)> = None;
        for pair in batch.iter().skip(*at) {
            let [control, message] = items(&pair)?;
            require(!message.is(nothing))?;
            if !last.as_ref().is_some_and(|(known, _)| known.is(&*control)) {
                let receiver = self.dispatch(&control, &message)?;
                last = receiver.map(|process| (control.to_owned(), process));
            }
            if let Some((_, process)) = &last {
                self.put(process, &message)?;
            }
            *at += 1;
        }
        Ok(())
    }

    /// Handles a call or an answer. For a plain message, it only finds the receiver.
    fn dispatch(&self, control: &Any<'py>, message: &Any<'py>) -> Fast<Option<Process<'py>>> {
        let fields = control.cast_exact::<PyTuple>().or(Err(Miss::Unusual))?;
        let operation = fields.get_borrowed_item(0)?;
        require(operation.is_exact_instance_of::<PyInt>())?;
        match operation.extract().or(Err(Miss::Unusual))? {
            operation @ (op::SEND | op::SEND_SENDER) => {
                let [_, sender, to] = items(control)?;
                require(operation == op::SEND || Pid::is_class_of(&sender)?)?;
                return self.runtime.find(&Pid::of(to.to_owned())?).map(Some);
            }
            op::REG_SEND => {
                let [_, sender, _, name] = items(control)?;
                require(Pid::is_class_of(&sender)? && !Pid::is_class_of(&name)?)?;
                return self.server(&name).map(Some);
            }
            op::CALL => {
                let [_, caller, to, reference] = items(control)?;
                let (caller, reference) = (
                    Pid::of(caller.to_owned())?,
                    Reference::of(reference.to_owned())?,
                );
                calls::call_in(self, &caller, &to, &reference, message)?;
            }
            op::ANSWER => {
                let [_, reference] = items(control)?;
                calls::answer_in(self, &Reference::of(reference.to_owned())?, message)?;
            }
            op::ALIAS_SEND => {
                let [_, sender, alias] = items(control)?;
                require(Pid::is_class_of(&sender)?)?;
                calls::reply_in(&self.runtime, &Reference::of(alias.to_owned())?, message)?;
            }
            _ => return Err(Miss::Unusual),
        }
        Ok(None)
    }

    /// The process with a pid or a name, if its mailbox has no bound and no service takes its messages.
    pub fn server(&self, to: &Any<'py>) -> Fast<Process<'py>> {
        let process = match to
            .get_type()
            .is(constant!(to.py(), "barrel_p2p.term.types:Atom"))
        {
            true => Process::of(self.runtime.names().item(to)?)?,
            false => self.runtime.find(&Pid::of(to.clone())?)?,
        };
        let is_service = self
            .signals
            ._receivers()
            .dict()?
            .contains(process.name().get())?;
        require(!is_service && !process.bounded().is_true())?;
        Ok(process)
    }

    /// `SignalsIn._send`, unless the message may be the reply to a call.
    fn put(&self, process: &Process<'py>, message: &Any<'py>) -> Fast<()> {
        let py = message.py();
        if let Ok([tag, _]) = items(message) {
            require(!ImproperList::is_class_of(&tag)?)?;
        }
        if !process.bounded().is_true() {
            return process.put(message);
        }
        let gate = call_method(
            process,
            intern!(py, "put"),
            [message, &self.channel.name().get()],
        )?;
        if !gate.is_none() {
            call_method(&self.channel, intern!(py, "wait_for_room"), [process])?;
        }
        Ok(())
    }
}

impl<'py> Runtime<'py> {
    /// The channel to a connected node, if messages carry no trace context, and go straight to the end of the queue.
    pub fn channel_to(&self, node: &Any<'py>) -> Fast<Channel<'py>> {
        require(!self.remote().is_none())?;
        let remote = SignalsOut::of(self.remote().get())?;
        require(
            Propagation::of(remote._propagation().get())?
                .headers()
                .is_none(),
        )?;
        let channel = Channel::of(remote._channels().item(node)?)?;
        require(channel.passing().is_none() && channel.before_send().is_none())?;
        Ok(channel)
    }
}

impl<'py> Channel<'py> {
    /// `Channel.send`.
    pub fn send(&self, sender: &Process<'py>, control: &Any<'py>, message: &Any<'py>) -> Fast<()> {
        let queued = match self.quic()? {
            Some(quic) => quic
                .get()
                .send(control, Payload::Term(message.as_borrowed()))?,
            None => {
                let send = intern!(self.py(), "send");
                call_method(&self.connection().get(), send, [control, message])?.extract()?
            }
        };
        self.count(sender, queued, || Ok(control.clone()))
    }

    pub fn encode_ahead(&self, message: &Any<'py>) -> Fast<Any<'py>> {
        let py = self.py();
        Ok(match self.quic()? {
            Some(quic) => Bound::new(py, quic.get().encode_ahead(message)?)?.into_any(),
            None => call_method(
                &self.connection().get(),
                intern!(py, "encode_ahead"),
                [message],
            )?,
        })
    }

    /// `Channel.send` with SEND_SENDER. Pids that were sent before have their encoding, and need no tuple.
    fn send_to(&self, sender: &Process<'py>, to: &Pid<'py>, message: &Any<'py>) -> Fast<()> {
        let from = Pid::of(sender.pid().get())?;
        let control = || {
            Ok((op::SEND_SENDER, &*from, &**to)
                .into_pyobject(self.py())?
                .into_any())
        };
        let (own, other) = (from._etf().get(), to._etf().get());
        let (Some(quic), Ok(own), Ok(other)) = (
            self.quic()?,
            own.cast_exact::<PyBytes>(),
            other.cast_exact::<PyBytes>(),
        ) else {
            return self.send(sender, &control()?, message);
        };
        let message = Payload::Term(message.as_borrowed());
        let queued = quic.get().queue(self.py(), Lane::Main, message, |_, out| {
            out.extend_from_slice(&[SMALL_TUPLE, 3, SMALL_INTEGER, op::SEND_SENDER as u8]);
            out.extend_from_slice(own.as_bytes());
            out.extend_from_slice(other.as_bytes());
            Ok(())
        })?;
        self.count(sender, queued, control)
    }

    #[inline]
    fn quic(&self) -> Fast<Option<Bound<'py, quic::connection::QuicConnection>>> {
        let connection = self.connection().get();
        if !QuicConnection::is_class_of(&connection)? {
            return Ok(None);
        }
        let native = QuicConnection::of(connection)?._native().get();
        Ok(Some(native.cast_into_exact().map_err(PyErr::from)?))
    }

    /// Counts a message that was sent, and slows its sender down if too many bytes are queued.
    #[inline]
    fn count(
        &self,
        sender: &Process<'py>,
        queued: usize,
        control: impl FnOnce() -> PyResult<Any<'py>>,
    ) -> Fast<()> {
        let py = self.py();
        self.sent_messages().add(1)?;
        if queued > self._high_water().number()? {
            self.call_method1(intern!(py, "_sent_much"), (&**sender, control()?, queued))?;
        }
        Ok(())
    }
}

/// The items of a plain tuple. Other objects and other lengths are unusual.
#[inline]
pub fn items<'a, 'py, const N: usize>(tuple: &'a Any<'py>) -> Fast<[Borrowed<'a, 'py, PyAny>; N]> {
    require(tuple.is_exact_instance_of::<PyTuple>())?;
    let tuple = tuple.cast_exact::<PyTuple>().or(Err(Miss::Unusual))?;
    require(tuple.len() == N)?;
    let mut items = [tuple.as_any().as_borrowed(); N];
    for (at, item) in items.iter_mut().enumerate() {
        *item = tuple.get_borrowed_item(at)?;
    }
    Ok(items)
}

//! A call between two nodes of this library, in the order of its steps.

use super::messages::{items, op, Arrivals};
use super::records::{
    Channel, Deadlines, ImproperList, Monitor, Peer, Pid, Process, Reference, Runtime,
};
use super::references::ReferenceMaker;
use super::slots::{call, call_method, constant, Any};
use super::{attempt, require, Fast, Miss};
use crate::py::term::{AnyFloats, EncodedMessage};
use crate::py::waiter::Waiter;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyFloat, PyInt, PyString};

/// `_begin_call` of a process whose mailbox has no bound. `to` is a pid or `(name, node)`. Returns the monitor.
///
/// The first call to a node is unusual, and so is the first with a certain timeout. They set up tables for the others.
#[pyfunction]
#[pyo3(signature = (runtime, to, request, timeout, /))]
pub fn begin_call<'py>(
    runtime: &Any<'py>,
    to: &Any<'py>,
    request: &Any<'py>,
    timeout: &Any<'py>,
) -> PyResult<Option<Any<'py>>> {
    let py = to.py();
    attempt(|| {
        let caller = Process::current(py)?;
        require(
            caller.runtime().is(runtime)
                && !caller.bounded().is_true()
                && caller.gates().is_empty()?,
        )?;
        let runtime = caller.runtime_of_this_thread()?;
        let [target, server, node] = address(to)?;
        let channel = runtime.channel_to(&node)?;
        require(channel.is_python().is_true())?;
        let limit = (!timeout.is_none())
            .then(|| deadline(&runtime, timeout))
            .transpose()?;

        let maker = runtime.reference().get();
        let reference = maker
            .cast_exact::<ReferenceMaker>()
            .or(Err(Miss::Unusual))?
            .get()
            .make(py)?;
        let (key, waiter) = (reference._etf().get(), runtime.new_waiter()?);
        let monitor = Monitor::of_call(&reference, caller.pid().get(), target, node.clone())?;
        monitor.sink().set(waiter.clone());
        let control = (op::CALL, caller.pid().get(), server, &*reference).into_pyobject(py)?;
        // Only now, because each new object can start the collector, and a finalizer can remove the peer.
        let peer = Peer::of(runtime.peers().item(&node)?)?;
        runtime.watching().dict()?.set_item(&key, &*monitor)?;
        peer.watching().dict()?.set_item(&key, &*monitor)?;
        if let Err(error) = channel
            .send(&caller, &control, request)
            .and_then(|()| channel.pass_on())
        {
            call_method(&runtime, intern!(py, "_forget_watching"), [&monitor])?;
            return Err(error);
        }
        runtime.aliases().dict()?.set_item(&key, &waiter)?;
        if let Some((queue, seconds)) = limit {
            let now: f64 =
                call_method(&runtime.r#loop().get(), intern!(py, "time"), [])?.extract()?;
            queue.set_item(&waiter, now + seconds)?;
            monitor.limit().set(queue);
        }
        Ok(monitor.clone())
    })
}

/// `find_server`. Returns its result, the pid or name in the result, and the node.
fn address<'py>(to: &Any<'py>) -> Fast<[Any<'py>; 3]> {
    if Pid::is_class_of(to)? {
        return Ok([to.clone(), to.clone(), Pid::of(to.clone())?.node().get()]);
    }
    let [name, node] = items(to)?;
    require(
        name.cast::<PyString>().is_ok_and(|name| name != "local")
            && node.is_instance_of::<PyString>(),
    )?;
    let target = call(
        constant!(to.py(), "barrel_p2p.process.signals:name_on_node"),
        [&name, &node],
    )?;
    let [name, node] = items(&target)?.map(Borrowed::to_owned);
    Ok([target, name, node])
}

/// The queue of `Deadlines` for a timeout, and the timeout in seconds.
fn deadline<'py>(runtime: &Runtime<'py>, timeout: &Any<'py>) -> Fast<(Bound<'py, PyDict>, f64)> {
    require(timeout.is_exact_instance_of::<PyFloat>() || timeout.is_exact_instance_of::<PyInt>())?;
    let queue = Deadlines::of(runtime.deadlines().get())?
        ._queues()
        .item(timeout)?;
    Ok((
        queue.cast_into_exact().or(Err(Miss::Unusual))?,
        timeout.extract()?,
    ))
}

/// `SignalsIn._call`, if the server has been monitored before.
pub fn call_in<'py>(
    arrivals: &Arrivals<'py>,
    caller: &Pid<'py>,
    to: &Any<'py>,
    reference: &Reference<'py>,
    request: &Any<'py>,
) -> Fast<()> {
    let (py, runtime, channel) = (to.py(), &arrivals.runtime, &arrivals.channel);
    let (node, key) = (caller.node().get(), reference._etf().get());
    require(channel.name().equals(&node)? && !channel.settled().is_true())?;
    let server = arrivals.server(to)?;
    let running = constant!(py, "barrel_p2p.process.process:RUNNING");
    require(server.status().equals(running)?)?; // `find_name` hides an exiting process.
    let monitor = Monitor::of_call(
        reference,
        Any::clone(caller),
        to.clone(),
        runtime.name().get(),
    )?;
    monitor.target().set(server.clone());
    monitor.is_call().put(true)?;

    // After the new monitor, as in `begin_call`.
    let peer = Peer::of(runtime.peers().item(&node)?)?;
    let (watched, watchers) = (peer.watched().dict()?, server.monitored_by().dict()?);
    let most = constant!(py, "barrel_p2p.distribution.remote.signals_in")
        .getattr(intern!(py, "MAX_BONDS"))?;
    require(
        watched.len() + peer.links().dict()?.len() < most.extract()? && !watched.contains(&key)?,
    )?;

    watched.set_item(&key, &*monitor)?;
    watchers.set_item(&*monitor, py.None())?;
    let tag = ImproperList::blank(py)?;
    tag.elements()
        .set(constant!(py, "barrel_p2p.process.call:_ALIAS").clone());
    tag.tail().set(Any::clone(reference));
    let message = (
        constant!(py, "barrel_p2p.process.call:GEN_CALL"),
        (&**caller, &*tag),
        request,
    );
    server.put(&constant!(py, "barrel_p2p.process.call:RemoteCall").call1((message,))?)
}

/// `Signals.answer_remote`. Returns whether it has answered.
#[pyfunction]
#[pyo3(signature = (server, reference, reply, /))]
pub fn answer<'py>(server: Any<'py>, reference: Any<'py>, reply: &Any<'py>) -> PyResult<bool> {
    let py = reply.py();
    let answered = attempt(|| {
        let (server, reference) = (Process::of(server)?, Reference::of(reference)?);
        let runtime = Runtime::of(server.runtime().get())?;
        let (node, key) = (reference.node().get(), reference._etf().get());
        let peer = Peer::of(runtime.peers().item(&node)?)?;
        let monitor = Monitor::of(peer.watched().item(&key)?)?;
        require(monitor.until_answer().is_true() && monitor.target().is(&server))?;
        let channel = runtime.channel_to(&node)?;
        let control = (op::ANSWER, &*reference).into_pyobject(py)?;
        let sent = channel.send(&server, &control, &channel.as_reply(reply)?);
        if let Err(Miss::Raised(error)) = &sent {
            require(!error.is_instance(py, constant!(py, "barrel_p2p.errors:EncodeError")))?;
        }
        sent?;
        channel.pass_on()?;
        peer.watched().discard(&key)?;
        server.monitored_by().discard(&monitor)?;
        Ok(())
    });
    Ok(answered?.is_some())
}

/// `SignalsOut.encode_answer` for the call with this tag.
#[pyfunction]
#[pyo3(signature = (runtime, tag, reply, /))]
pub fn encode_answer<'py>(
    runtime: Any<'py>,
    tag: Any<'py>,
    reply: &Any<'py>,
) -> PyResult<Option<Any<'py>>> {
    attempt(|| {
        let runtime = Runtime::of(runtime)?;
        let reference = Reference::of(ImproperList::of(tag)?.tail().get())?;
        let node = reference.node().get();
        let peer = Peer::of(runtime.peers().item(&node)?)?;
        let monitor = Monitor::of(peer.watched().item(&reference._etf().get())?)?;
        require(monitor.until_answer().is_true())?;
        let channel = runtime.channel_to(&node)?;
        channel.encode_ahead(&channel.as_reply(reply)?)
    })
}

/// `Signals.answer_in`, if the call still waits.
pub fn answer_in<'py>(
    arrivals: &Arrivals<'py>,
    reference: &Reference<'py>,
    reply: &Any<'py>,
) -> Fast<()> {
    let (runtime, key) = (&arrivals.runtime, reference._etf().get());
    let peer = Peer::of(runtime.peers().item(&arrivals.channel.name().get())?)?;
    let monitor = Monitor::of(peer.watching().item(&key)?)?;
    require(monitor.until_answer().is_true())?;
    wake(&monitor.sink().get(), reply)?;
    runtime.watching().discard(&key)?;
    peer.watching().discard(&key)?;
    Ok(())
}

/// `Runtime.deliver_alias` for the reply of an Erlang server.
pub fn reply_in<'py>(
    runtime: &Runtime<'py>,
    alias: &Reference<'py>,
    message: &Any<'py>,
) -> Fast<()> {
    let [_, reply] = items(message)?;
    wake(&runtime.aliases().item(&alias._etf().get())?, &reply)
}

fn wake(waiter: &Any<'_>, reply: &Any<'_>) -> Fast<()> {
    let waiter = waiter.cast_exact().or(Err(Miss::Unusual))?;
    Ok(Waiter::set_result(waiter, reply.clone().unbind())?)
}

/// `end_call`, if no other node has to be told. Returns whether it has ended the call.
#[pyfunction]
#[pyo3(signature = (runtime, monitor, /))]
pub fn end_call<'py>(runtime: Any<'py>, monitor: Any<'py>) -> PyResult<bool> {
    let ended = attempt(|| {
        let (runtime, monitor) = (Runtime::of(runtime)?, Monitor::of(monitor)?);
        let key = Reference::of(monitor.r#ref().get())?._etf().get();
        require(!runtime.watching().dict()?.contains(&key)?)?;
        require(monitor.limit().is_none() || monitor.limit().dict().is_ok())?;
        runtime.aliases().discard(&key)?;
        if !monitor.target().is_none() {
            Process::of(monitor.target().get())?
                .monitored_by()
                .discard(&monitor)?;
        }
        monitor.limit().discard(&monitor.sink().get())?;
        Ok(())
    });
    Ok(ended?.is_some())
}

impl<'py> Monitor<'py> {
    /// A monitor that ends with the answer. It has neither a sink nor a target yet.
    fn of_call(
        reference: &Any<'py>,
        watcher: Any<'py>,
        reported_as: Any<'py>,
        node: Any<'py>,
    ) -> Fast<Self> {
        let monitor = Self::blank(node.py())?;
        monitor.r#ref().set(reference.clone());
        monitor.watcher().set(watcher);
        monitor.sink().set_none();
        monitor.target().set_none();
        monitor.reported_as().set(reported_as);
        monitor.node().set(node);
        monitor.until_answer().put(true)?;
        monitor.is_call().put(false)?;
        monitor.missed().put(false)?;
        monitor.limit().set_none();
        Ok(monitor)
    }
}

impl<'py> Channel<'py> {
    /// `Channel.as_reply`.
    fn as_reply(&self, reply: &Any<'py>) -> Fast<Any<'py>> {
        if !self.takes_any_floats().is_true() || reply.is_exact_instance_of::<EncodedMessage>() {
            return Ok(reply.clone());
        }
        let value = reply.clone().unbind();
        Ok(Bound::new(self.py(), AnyFloats { value })?.into_any())
    }

    /// `Channel.pass_on`.
    fn pass_on(&self) -> Fast<()> {
        let py = self.py();
        let at_once: usize =
            constant!(py, "barrel_p2p.distribution.channel:CALLS_AT_ONCE").extract()?;
        if self.calls().add(1)?.is_multiple_of(at_once) {
            call_method(&self.connection().get(), intern!(py, "push"), [])?;
        }
        Ok(())
    }
}

//! The life of a process: its start, its mailbox, and its end.

use super::records::{Pid, Process, Runtime};
use super::slots::{call, call_method, constant, this_thread, Any};
use super::{attempt, require, Fast};
use crate::py::waiter::Waiter;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

/// `Runtime.spawn` for an async function, without options. Returns the pid.
#[pyfunction]
#[pyo3(signature = (function, arguments, /))]
pub fn spawn<'py>(
    function: &Any<'py>,
    arguments: &Bound<'py, PyTuple>,
) -> PyResult<Option<Any<'py>>> {
    let py = function.py();
    attempt(|| {
        let parent = Process::current(py)?;
        let runtime = parent.runtime_of_this_thread()?;
        require(function.is_callable())?;
        let coroutine = function.call1(arguments)?;
        let is_coroutine = coroutine
            .get_type()
            .is(constant!(py, "types:CoroutineType"));
        let coroutine = match is_coroutine {
            true => coroutine,
            false => call(
                constant!(py, "barrel_p2p.process.runtime:as_coroutine"),
                [&coroutine, function],
            )?,
        };
        let pid = runtime.new_pid()?;
        let process = Process::of(runtime._newborn().get())?.copy()?;
        process.pid().set(pid.clone());
        process.group_leader().set(parent.group_leader().get());
        runtime
            .processes()
            .dict()?
            .set_item(pid.id().get(), &*process)?;
        process.coro().set(coroutine);
        process.task().set(if crate::py::is_at_least(py, 14) {
            let new_task = constant!(py, "barrel_p2p.process.task:new_task");
            call(new_task, [&process, &runtime._task_options().get()])?
        } else {
            // nest_asyncio replaces the class
            let task = constant!(py, "asyncio").getattr(intern!(py, "Task"))?;
            task.call((&*process,), Some(&runtime._task_options().dict()?))?
        });
        Ok(pid.clone())
    })
}

/// The part of `receive` that makes a waiter, if the mailbox has no bound.
#[pyfunction]
#[pyo3(signature = (process, /))]
pub fn begin_wait(process: Any<'_>) -> PyResult<Option<Bound<'_, Waiter>>> {
    let py = process.py();
    attempt(|| {
        let process = Process::of(process)?;
        let waiter = process.runtime_of_this_thread()?.new_waiter()?;
        require(process.waiter().is_none() && !process.bounded().is_true())?;
        require(process.has_no_messages()?)?;
        let budget = constant!(py, "barrel_p2p.process.process:REDUCTIONS");
        process.reductions().set(budget.clone());
        process.wakes().add(1)?;
        process.waiter().set(waiter.clone());
        Ok(waiter)
    })
}

impl<'py> Process<'py> {
    #[inline]
    pub fn current(py: Python<'py>) -> Fast<Self> {
        Self::of(constant!(py, "barrel_p2p.process.current:current.get").call0()?)
    }

    /// Makes this the current process in the context of the running task.
    pub fn become_current(&self) -> Fast<()> {
        let set = constant!(self.py(), "barrel_p2p.process.current:current.set");
        call(set, [self]).map(drop)
    }

    #[inline]
    pub fn runtime_of_this_thread(&self) -> Fast<Runtime<'py>> {
        let runtime = Runtime::of(self.runtime().get())?;
        require(runtime.thread().number()? == this_thread())?;
        Ok(runtime)
    }

    #[inline]
    fn has_no_messages(&self) -> Fast<bool> {
        let never_had_any = constant!(self.py(), "barrel_p2p.process.process:NO_MAILBOX");
        Ok(self.mailbox().is(never_had_any) || self.mailbox().is_empty()?)
    }

    /// `Process.put`, if the mailbox has no bound.
    pub fn put(&self, message: &Any<'py>) -> Fast<()> {
        let py = self.py();
        require(!self.bounded().is_true())?;
        if self
            .mailbox()
            .is(constant!(py, "barrel_p2p.process.process:NO_MAILBOX"))
        {
            return call_method(self, intern!(py, "put"), [message]).map(drop);
        }
        call(
            constant!(py, "collections:deque.append"),
            [&self.mailbox().get(), message],
        )?;
        if !self.waiter().is_none() {
            let waiter = self.waiter().get();
            self.waiter().set_none();
            Waiter::set_result(waiter.cast().map_err(PyErr::from)?, py.None())?;
        }
        Ok(())
    }

    /// `Runtime.finish` after a return, if nothing else knows the process.
    pub fn finish(&self) -> Fast<()> {
        let py = self.py();
        let runtime = Runtime::of(self.runtime().get())?;
        let pid = Pid::of(self.pid().get())?;
        require(!self.attention().is_true() && !self.bounded().is_true())?;
        let ties = [
            self.name(),
            self.aliases(),
            self.waiter(),
            self.links(),
            self.monitors(),
            self.monitored_by(),
            self.timers(),
        ];
        require(ties.iter().all(|tie| tie.is_none()) && self.has_no_messages()?)?;
        let supervised = runtime.supervisors().dict()?;
        require(supervised.is_empty() || !supervised.contains(&*pid)?)?;

        self.status()
            .set(constant!(py, "barrel_p2p.process.process:DEAD").clone());
        self.attention().put(true)?;
        self.exit_reason()
            .set(constant!(py, "barrel_p2p.process.reasons:NORMAL").clone());
        runtime.processes().discard(&pid.id().get())?;
        self.task().set_none();
        self.steps().set_none();
        self.handler().set_none();
        self.reductions().put(0)
    }
}

impl<'py> Runtime<'py> {
    /// `Signals.find`, if the process lives.
    pub fn find(&self, pid: &Pid<'py>) -> Fast<Process<'py>> {
        let process = Process::of(self.processes().item(&pid.id().get())?)?;
        if !process.pid().is(pid) {
            let own = Pid::of(process.pid().get())?;
            require(own.serial().equals(&pid.serial().get())?)?;
            require(own.creation().equals(&pid.creation().get())?)?;
            require(own.node().equals(&pid.node().get())?)?;
        }
        Ok(process)
    }

    pub fn new_waiter(&self) -> Fast<Bound<'py, Waiter>> {
        Ok(Bound::new(
            self.py(),
            Waiter::new(self.py(), self.r#loop().get().unbind()),
        )?)
    }

    /// `Runtime._new_pid`, which is called if the next id can't be used.
    fn new_pid(&self) -> Fast<Pid<'py>> {
        let py = self.py();
        let is_valid = self._last_id().add(1)? <= self._max_id().number()?;
        let id = self._last_id().get();
        if !is_valid || self.processes().dict()?.contains(&id)? {
            return Pid::of(call_method(self, intern!(py, "_new_pid"), [])?);
        }
        let pid = Pid::blank(py)?;
        pid.node().set(self.name().get());
        pid.id().set(id);
        pid.serial().set(self._last_serial().get());
        pid.creation().set(self.creation().get());
        Ok(pid)
    }
}

//! `Waiter`: what a process awaits until a message or a reply is there.
//!
//! A future of asyncio always resumes its task in the next turn of the event loop. That turn costs a system call, and
//! other work comes in between. A waiter that is woken within `then_resume` resumes its task when that call ends. At all
//! other times it asks the event loop, as a future does.

use super::fast::slots::{call, call_method};
use pyo3::exceptions::asyncio::CancelledError;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use pyo3::{intern, PyTraverseError, PyTypeInfo, PyVisit};
use std::cell::RefCell;

type Woken = Vec<(Py<Waiter>, Task)>;

thread_local! {
    /// The tasks that `then_resume` will resume. None outside of it. A thread runs one event loop at a time.
    static WOKEN: RefCell<Option<Woken>> = const { RefCell::new(None) };
}

/// Calls `deliver(argument)`, then resumes the tasks whose waiters it woke. Returns whether there were any.
///
/// Only a callback of the event loop may call this, because no task can run within another one.
#[pyfunction]
#[pyo3(signature = (deliver, argument, /))]
pub fn then_resume(deliver: &Bound<'_, PyAny>, argument: &Bound<'_, PyAny>) -> PyResult<bool> {
    resuming(deliver.py(), || Ok(call(deliver, [argument]).map(drop)?))
}

/// `then_resume` for Rust code.
pub fn resuming(py: Python<'_>, deliver: impl FnOnce() -> PyResult<()>) -> PyResult<bool> {
    let outer = WOKEN.replace(Some(Vec::new()));
    let mut outcome = deliver();
    let woken = WOKEN.replace(outer).unwrap_or_default();
    for (waiter, task) in &woken {
        let waiter = waiter.bind(py);
        match outcome {
            Ok(()) => outcome = task.resume(waiter),
            Err(_) => task.resume_soon(waiter)?, // such as KeyboardInterrupt, which the loop must see first
        }
    }
    outcome.map(|()| !woken.is_empty())
}

/// The arguments of `add_done_callback`.
struct Task {
    wakeup: Py<PyAny>,
    context: Py<PyAny>,
}

impl Task {
    fn resume(&self, waiter: &Bound<'_, Waiter>) -> PyResult<()> {
        let py = waiter.py();
        let context = self.context.bind(py);
        call_method(context, intern!(py, "run"), [self.wakeup.bind(py), waiter])?;
        Ok(())
    }

    fn resume_soon(&self, waiter: &Bound<'_, Waiter>) -> PyResult<()> {
        let py = waiter.py();
        let keywords = PyDict::new(py);
        keywords.set_item(intern!(py, "context"), &self.context)?;
        let event_loop = waiter.borrow().get_loop(py).into_bound(py);
        let call_soon = intern!(py, "call_soon");
        event_loop.call_method(call_soon, (&self.wakeup, waiter), Some(&keywords))?;
        Ok(())
    }
}

/// A future for one task, with the methods that `asyncio.Task` needs. Only its first result counts.
///
/// `await waiter` returns None, because any other value would cost a `StopIteration`. Ask `result` afterwards.
#[pyclass(module = "barrel_p2p._native")]
pub struct Waiter {
    event_loop: Py<PyAny>,
    task: Option<Task>,
    /// The result, or the message of the cancellation. None until the waiter is done.
    value: Option<Py<PyAny>>,
    is_cancelled: bool,
    #[pyo3(get, set, name = "_asyncio_future_blocking")]
    is_blocking: bool,
}

#[pymethods]
impl Waiter {
    #[new]
    #[pyo3(signature = (event_loop, /))]
    pub fn new(py: Python<'_>, event_loop: Py<PyAny>) -> Self {
        // PyO3 imports the class on first use, and aborts if the interpreter is shutting down by then.
        CancelledError::type_object_raw(py);
        Self {
            event_loop,
            task: None,
            value: None,
            is_cancelled: false,
            is_blocking: false,
        }
    }

    #[pyo3(signature = (value, /))]
    pub fn set_result(slf: &Bound<'_, Self>, value: Py<PyAny>) -> PyResult<()> {
        Self::finish(slf, value, false).map(drop)
    }

    #[pyo3(signature = (msg=None))]
    fn cancel(slf: &Bound<'_, Self>, msg: Option<Py<PyAny>>) -> PyResult<bool> {
        Self::finish(slf, msg.unwrap_or_else(|| slf.py().None()), true)
    }

    fn done(&self) -> bool {
        self.value.is_some()
    }

    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match &self.value {
            Some(value) if !self.is_cancelled => Ok(value.clone_ref(py)),
            Some(message) if message.is_none(py) => Err(CancelledError::new_err(())),
            Some(message) => Err(CancelledError::new_err((message.clone_ref(py),))),
            None => Err(PyRuntimeError::new_err("the waiter has no result yet")),
        }
    }

    fn get_loop(&self, py: Python<'_>) -> Py<PyAny> {
        self.event_loop.clone_ref(py)
    }

    #[pyo3(signature = (wakeup, /, *, context))]
    fn add_done_callback(
        slf: &Bound<'_, Self>,
        wakeup: Py<PyAny>,
        context: Py<PyAny>,
    ) -> PyResult<()> {
        let task = Task { wakeup, context };
        if slf.borrow().done() {
            return task.resume_soon(slf);
        }
        slf.borrow_mut().task = Some(task);
        Ok(())
    }

    fn __await__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(mut slf: PyRefMut<'_, Self>) -> PyResult<Option<PyRefMut<'_, Self>>> {
        if slf.done() {
            return slf.result(slf.py()).map(|_| None);
        }
        slf.is_blocking = true;
        Ok(Some(slf))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        if let Some(task) = &self.task {
            visit.call(&task.wakeup)?;
            visit.call(&task.context)?;
        }
        visit.call(&self.event_loop)?;
        visit.call(&self.value)
    }

    fn __clear__(&mut self) {
        self.task = None;
    }
}

impl Waiter {
    /// False if the waiter was done already.
    fn finish(slf: &Bound<'_, Self>, value: Py<PyAny>, is_cancelled: bool) -> PyResult<bool> {
        let mut task = {
            let mut this = slf.borrow_mut();
            if this.done() {
                return Ok(false);
            }
            (this.value, this.is_cancelled) = (Some(value), is_cancelled);
            this.task.take()
        };
        WOKEN.with_borrow_mut(|woken| {
            if let Some(woken) = woken {
                woken.extend(task.take().map(|task| (slf.clone().unbind(), task)));
            }
        });
        if let Some(task) = task {
            task.resume_soon(slf)?;
        }
        Ok(true)
    }
}

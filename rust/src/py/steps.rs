//! `StepRunner`, the base class of `Process`: the steps in which nothing unusual happens.

use super::fast::records::Process;
use super::fast::slots::{call_method, Any};
use super::fast::{attempt, Fast};
use crate::step_clock;
use pyo3::exceptions::PyTypeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::iterator::{PyIterator, PySendResult};
use pyo3::types::PyTuple;
use std::time::Duration;

/// Lets a task of asyncio take a process for a coroutine. The task calls `__next__` for each step.
///
/// That takes neither a frame of Python nor, at the end of the coroutine, a `StopIteration`. `Steps` of
/// process/steps.py does all that is unusual. The class must have no fields, because `spawn` copies only slots.
#[pyclass(frozen, subclass, module = "barrel_p2p._native")]
pub struct StepRunner;

#[pymethods]
impl StepRunner {
    #[new]
    #[pyo3(signature = (*_arguments))]
    fn new(_arguments: &Bound<'_, PyTuple>) -> Self {
        Self
    }

    fn __next__<'py>(slf: &Bound<'py, Self>) -> PyResult<Option<Any<'py>>> {
        let py = slf.py();
        let process = Process::of(slf.clone().into_any())?;
        if !process.has_begun().is_true() && process.task().is_none() {
            return Ok(Some(py.None().into_bound(py))); // `new_task` of process/task.py starts its coroutine
        }
        let process = begun(process)?;
        if process.attention().is_true() {
            return steps(&process)?
                .call_method1(intern!(py, "attend"), (py.None(),))
                .map(Some);
        }
        let coro = process.coro().get();
        // SAFETY: `send` works with every object that has the method `send`.
        let result = unsafe { coro.cast_unchecked::<PyIterator>() }.send(py.None().bind(py));
        if let Some(took) = step_clock::check() {
            report(&process, took)?;
        }
        match result {
            Ok(PySendResult::Next(awaited)) => return Ok(Some(awaited)),
            Ok(PySendResult::Return(_)) if attempt(|| process.finish())?.is_some() => {
                return Ok(None)
            }
            Ok(PySendResult::Return(_)) => {
                steps(&process)?.call_method0(intern!(py, "returned"))?
            }
            Err(error) => {
                steps(&process)?.call_method1(intern!(py, "ended"), (error.into_value(py),))?
            }
        };
        Ok(None)
    }

    /// Does the same as `__next__`, for tasks that aren't written in C.
    #[pyo3(signature = (_value, /))]
    fn send<'py>(slf: &Bound<'py, Self>, _value: &Any<'py>) -> PyResult<Any<'py>> {
        slf.call_method0(intern!(slf.py(), "__next__"))
    }

    #[pyo3(signature = (error, /))]
    fn throw<'py>(slf: &Bound<'py, Self>, error: &Any<'py>) -> PyResult<Any<'py>> {
        let process = begun(Process::of(slf.clone().into_any())?)?;
        steps(&process)?.call_method1(intern!(slf.py(), "throw"), (error,))
    }

    /// The loop was closed while the process was running.
    fn close(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.getattr("coro")?.call_method0("close").map(drop)
    }

    /// Only for the coroutine that `new_task` of process/task.py makes.
    fn __await__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, Self>> {
        let process = Process::of(slf.clone().into_any())?;
        if process.has_begun().is_true() || !process.task().is_none() {
            return Err(PyTypeError::new_err("only its task runs a process"));
        }
        Ok(slf.clone())
    }

    /// Tools name a task by this. A class statement can't give the attribute to instances.
    #[getter(__qualname__)]
    fn qualified_name<'py>(slf: &Bound<'py, Self>) -> PyResult<Any<'py>> {
        slf.getattr("coro")?.getattr("__qualname__")
    }

    /// A server begins a callback. One step may run many of them, and each is timed alone.
    #[pyo3(signature = (handler, /))]
    fn enter<'py>(slf: &Bound<'py, Self>, handler: Any<'py>) -> PyResult<()> {
        let process = Process::of(slf.clone().into_any())?;
        if let Some(took) = step_clock::lap() {
            report(&process, took)?;
        }
        process.handler().set(handler);
        Ok(())
    }
}

/// Begins a step. The first one makes the process the current one, because its task has a context only then.
#[inline]
fn begun(process: Process<'_>) -> Fast<Process<'_>> {
    crate::py::thread_exit::guard();
    step_clock::start();
    if !process.has_begun().is_true() {
        process.has_begun().put(true)?;
        process.become_current()?;
    }
    Ok(process)
}

fn steps<'py>(process: &Process<'py>) -> Fast<Any<'py>> {
    let steps_of = intern!(process.py(), "steps_of");
    call_method(&process.runtime().get(), steps_of, [process])
}

#[cold]
fn report(process: &Process<'_>, took: Duration) -> PyResult<()> {
    steps(process)?.call_method1(intern!(process.py(), "blocked"), (took.as_secs_f64(),))?;
    Ok(())
}

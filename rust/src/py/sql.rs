//! SQLite for `barrel_p2p.disk.database`. A script is converted as a whole, so it runs without the GIL.

use super::errors::os_error;
use crate::sql::thread::Thread;
use crate::sql::{Database, Error, Outcome, Statement, Value};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};
use pyo3::{create_exception, IntoPyObjectExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

create_exception!(
    barrel_p2p._native,
    SqlError,
    PyException,
    "SQLite has failed. `code` is its primary result code."
);

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct Sqlite(Arc<Database>);

#[pymethods]
impl Sqlite {
    #[new]
    fn new(py: Python<'_>, path: Option<PathBuf>, read_only: bool, busy_ms: u64) -> PyResult<Self> {
        let opened = py
            .detach(|| Database::open(path.as_deref(), read_only, Duration::from_millis(busy_ms)));
        Ok(Sqlite(Arc::new(checked(py, opened)?)))
    }

    fn run<'py>(
        &self,
        py: Python<'py>,
        script: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyList>> {
        let script = statements(script)?;
        outcomes(py, py.detach(|| self.0.run(&script)))
    }

    fn begin_scan(&self, py: Python<'_>, sql: &str) -> PyResult<()> {
        checked(py, py.detach(|| self.0.begin_scan(sql)))
    }

    /// Many rows at a time, because a thread must wait for the GIL after each call.
    fn next_rows<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyTuple>>> {
        checked(py, py.detach(|| self.0.next_rows()))?
            .into_iter()
            .map(|values| row(py, values))
            .collect()
    }

    fn end_scan(&self) {
        self.0.end_scan();
    }

    fn in_transaction(&self) -> bool {
        self.0.in_transaction()
    }

    fn serialize(&self, py: Python<'_>) -> PyResult<Vec<u8>> {
        checked(py, self.0.serialize())
    }

    fn deserialize(&self, py: Python<'_>, content: &[u8]) -> PyResult<()> {
        checked(py, self.0.deserialize(content))
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.0.close());
    }
}

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct SqlThread(Thread);

#[pymethods]
impl SqlThread {
    #[new]
    fn new() -> PyResult<Self> {
        Thread::spawn().map(SqlThread).map_err(os_error)
    }

    fn submit(&self, database: &Sqlite, script: &Bound<'_, PyAny>) -> PyResult<()> {
        self.0
            .submit(database.0.clone(), statements(script)?)
            .map_err(os_error)
    }

    fn take<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyList>>> {
        self.0.take().map(|done| outcomes(py, done)).transpose()
    }

    fn descriptors(&self) -> (i32, i32) {
        self.0.descriptors()
    }
}

fn statements(script: &Bound<'_, PyAny>) -> PyResult<Vec<Statement>> {
    crate::py::thread_exit::guard();
    each(script, |statement| {
        let (sql, parameters, must_change): (String, Bound<'_, PyAny>, bool) =
            statement.extract()?;
        let parameters = each(&parameters, |values| each(values, value))?;
        Ok(Statement {
            sql,
            parameters,
            must_change,
        })
    })
}

fn each<T>(
    items: &Bound<'_, PyAny>,
    convert: impl Fn(&Bound<'_, PyAny>) -> PyResult<T>,
) -> PyResult<Vec<T>> {
    items.try_iter()?.map(|item| convert(&item?)).collect()
}

fn value(object: &Bound<'_, PyAny>) -> PyResult<Value> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        Ok(Value::Blob(bytes.as_bytes().to_vec()))
    } else if object.is_instance_of::<PyString>() {
        Ok(Value::Text(object.extract()?))
    } else if object.is_none() {
        Ok(Value::Null)
    } else {
        Ok(Value::Integer(object.extract()?))
    }
}

fn outcomes(py: Python<'_>, done: Result<Vec<Outcome>, Error>) -> PyResult<Bound<'_, PyList>> {
    let list = PyList::empty(py);
    for outcome in checked(py, done)? {
        let rows: PyResult<Vec<_>> = outcome
            .rows
            .into_iter()
            .map(|values| row(py, values))
            .collect();
        list.append((rows?, outcome.changes))?;
    }
    Ok(list)
}

fn row(py: Python<'_>, values: Vec<Value>) -> PyResult<Bound<'_, PyTuple>> {
    crate::py::thread_exit::guard();
    let object = |value| match value {
        Value::Null => Ok(py.None()),
        Value::Integer(number) => number.into_py_any(py),
        Value::Real(number) => number.into_py_any(py),
        Value::Text(text) => text.into_py_any(py),
        Value::Blob(bytes) => PyBytes::new(py, &bytes).into_py_any(py),
    };
    PyTuple::new(
        py,
        values
            .into_iter()
            .map(object)
            .collect::<PyResult<Vec<_>>>()?,
    )
}

fn checked<T>(py: Python<'_>, result: Result<T, Error>) -> PyResult<T> {
    result.map_err(|error| {
        let exception = SqlError::new_err(error.text);
        exception
            .value(py)
            .setattr("code", error.code)
            .err()
            .unwrap_or(exception)
    })
}

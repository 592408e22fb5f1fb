//! The fast path: the usual cases of sending, delivering, calling and spawning, without the interpreter.
//!
//! The Python code handles all cases, and says what is right. Each function here names its Python twin, and changes the
//! same objects in the same way. It first checks that the case is usual. If not, it changes nothing, and Python goes on.
//! `internals/fast-path.md` says how to change and test it.

mod calls;
mod messages;
mod packets;
mod processes;
pub mod records;
mod references;
pub mod slots;

use pyo3::prelude::*;

/// Why the fast path has not finished.
pub enum Miss {
    /// Python must do the work. Nothing was changed.
    Unusual,
    Raised(Box<PyErr>),
}

pub type Fast<T> = Result<T, Miss>;

impl From<PyErr> for Miss {
    #[cold]
    fn from(error: PyErr) -> Self {
        Self::Raised(Box::new(error))
    }
}

/// For code without a Python twin.
impl From<Miss> for PyErr {
    #[cold]
    fn from(miss: Miss) -> Self {
        match miss {
            Miss::Unusual => {
                pyo3::exceptions::PyTypeError::new_err("an object has the wrong class")
            }
            Miss::Raised(error) => *error,
        }
    }
}

#[inline]
fn require(is_usual: bool) -> Fast<()> {
    is_usual.then_some(()).ok_or(Miss::Unusual)
}

/// The result of `work`, or None if the case is unusual.
#[inline]
pub fn attempt<T>(work: impl FnOnce() -> Fast<T>) -> PyResult<Option<T>> {
    match work() {
        Ok(result) => Ok(Some(result)),
        Err(Miss::Unusual) => Ok(None),
        Err(Miss::Raised(error)) => Err(*error),
    }
}

pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<references::ReferenceMaker>()?;
    module.add_function(wrap_pyfunction!(messages::send, module)?)?;
    module.add_function(wrap_pyfunction!(messages::deliver, module)?)?;
    module.add_function(wrap_pyfunction!(packets::handle, module)?)?;
    module.add_function(wrap_pyfunction!(calls::begin_call, module)?)?;
    module.add_function(wrap_pyfunction!(calls::encode_answer, module)?)?;
    module.add_function(wrap_pyfunction!(calls::end_call, module)?)?;
    module.add_function(wrap_pyfunction!(calls::answer, module)?)?;
    module.add_function(wrap_pyfunction!(processes::begin_wait, module)?)?;
    module.add_function(wrap_pyfunction!(processes::spawn, module)?)
}

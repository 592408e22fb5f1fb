//! Questions about the classes in a container. They spare Python a loop over items that need no work.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PySet, PyTuple};

use crate::etf::MAX_DEPTH;
use crate::py::threads::{DictPairs, ListItems};

/// Whether each item of a list or a tuple, or each key and value of a dict, has exactly one of these classes.
/// False for any other value.
#[pyfunction]
pub fn holds_only(container: &Bound<'_, PyAny>, classes: &Bound<'_, PySet>) -> bool {
    // The look-ups come last, because a metaclass could run code that changes the container.
    let mut found = Vec::new();
    let mut last = std::ptr::null_mut();
    let is_scanned = all_parts(container, |part| {
        let kind = part.get_type_ptr();
        if kind != last
            && !found
                .iter()
                .map(PyTypeMethods::as_type_ptr)
                .any(|it| it == kind)
        {
            found.push(part.get_type());
        }
        last = kind;
        true
    });
    let is_wanted = |kind| classes.contains(kind).unwrap_or(false);
    is_scanned.is_some() && found.iter().all(is_wanted)
}

/// Whether a value is of a subclass of `list`, `tuple` or `dict`, or has such a part within those containers.
#[pyfunction]
pub fn has_container_subclass(value: &Bound<'_, PyAny>) -> bool {
    !is_plain(value, MAX_DEPTH)
}

fn is_plain(value: &Bound<'_, PyAny>, room: u32) -> bool {
    let is_container = value.is_instance_of::<PyDict>()
        || value.is_instance_of::<PyList>()
        || value.is_instance_of::<PyTuple>();
    if !is_container {
        return true;
    }
    room > 0 && all_parts(value, |part| is_plain(part, room - 1)) == Some(true)
}

/// None unless the value is exactly a list, a tuple or a dict. `holds` must run no Python code.
fn all_parts<'py>(
    value: &Bound<'py, PyAny>,
    mut holds: impl FnMut(&Bound<'py, PyAny>) -> bool,
) -> Option<bool> {
    if let Ok(tuple) = value.cast_exact::<PyTuple>() {
        return Some(tuple.iter_borrowed().all(|item| holds(&item)));
    }
    let py = value.py();
    // SAFETY: the class is checked first. The parts stay alive, because no Python code runs.
    unsafe {
        let mut holds = |part| holds(&Borrowed::from_ptr(py, part));
        if value.is_exact_instance_of::<PyList>() {
            let items = ListItems::of(py, value.as_ptr());
            return Some((0..items.len()).all(|i| holds(items.get(i))));
        }
        let dict = value.cast_exact::<PyDict>().ok()?;
        let pairs = DictPairs::of(py, dict.as_ptr());
        let all_hold = pairs.iter().all(|(key, part)| holds(key) && holds(part));
        Some(all_hold)
    }
}

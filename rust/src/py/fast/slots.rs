//! Safe and quick access to Python objects. All `unsafe` code of the fast path is here, or in `threads`.
//!
//! A look-up of an attribute costs more than most of the fast path does with the value. So `record!` reads and writes
//! the `__slots__` of a class in place, as the interpreter does. Their positions come from the class itself.

use super::{Fast, Miss};
use crate::py::collector;
use crate::py::threads::SlotPlace;
use pyo3::exceptions::{PyImportError, PyTypeError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyType};
use pyo3::{ffi, intern};
use std::ffi::CStr;
use std::ptr::null_mut;

pub type Any<'py> = Bound<'py, PyAny>;

/// A class, and the positions of its slots.
pub struct Layout<const N: usize> {
    class: Py<PyType>,
    /// Of the slots that the record names, in that order.
    named: [isize; N],
    all: Vec<isize>,
}

impl<const N: usize> Layout<N> {
    #[cold]
    pub fn load(py: Python<'_>, module: &str, class: &str, names: [&str; N]) -> PyResult<Self> {
        let class = py.import(module)?.getattr(class)?.cast_into::<PyType>()?;
        let slots = slots_of(&class)?;
        let mut named = [0; N];
        for (offset, name) in named.iter_mut().zip(names) {
            let name = name.trim_start_matches("r#");
            let missing = || format!("the fast path needs the slot {name} of {class}");
            let slot = slots.iter().find(|(known, _)| known == name);
            *offset = slot.ok_or_else(|| PyTypeError::new_err(missing()))?.1;
        }
        Ok(Self {
            class: class.unbind(),
            named,
            all: slots.into_iter().map(|(_, offset)| offset).collect(),
        })
    }

    #[inline]
    pub fn is_class_of(&self, object: &Any<'_>) -> bool {
        object.get_type_ptr().cast() == self.class.as_ptr()
    }

    /// Takes an object of the class, or of a subclass.
    #[inline]
    pub fn instance<'py>(&'static self, object: Any<'py>) -> Fast<Instance<'py, N>> {
        // SAFETY: both objects are alive, and the second is a class.
        match unsafe { ffi::PyObject_TypeCheck(object.as_ptr(), self.class.as_ptr().cast()) } {
            0 => Err(Miss::Unusual),
            _ => Ok(Instance {
                object,
                layout: self,
            }),
        }
    }

    /// A new object with empty slots, whose `__init__` has not run.
    #[inline]
    pub fn blank<'py>(&'static self, py: Python<'py>) -> Fast<Instance<'py, N>> {
        // SAFETY: the classes of records have no state but their slots. The result is a new reference or NULL.
        let object = unsafe { owned(py, ffi::PyType_GenericAlloc(self.class.as_ptr().cast(), 0)) };
        self.instance(object?)
    }
}

fn slots_of(class: &Bound<'_, PyType>) -> PyResult<Vec<(String, isize)>> {
    let mut slots = Vec::new();
    for base in class.mro() {
        let base = base.cast_into::<PyType>()?;
        // SAFETY: the class is alive, and so are the names of its slots.
        unsafe {
            slots.extend(collector::slots_of(base.as_type_ptr()).map(|slot| {
                let name = CStr::from_ptr(slot.name).to_string_lossy();
                (name.into_owned(), slot.offset)
            }));
        }
    }
    Ok(slots)
}

/// An object that is known to have a layout.
pub struct Instance<'py, const N: usize> {
    object: Any<'py>,
    layout: &'static Layout<N>,
}

impl<'py, const N: usize> Instance<'py, N> {
    #[inline]
    pub fn object(&self) -> &Any<'py> {
        &self.object
    }

    #[inline]
    pub fn slot(&self, index: usize) -> Slot<'_, 'py> {
        self.at(self.layout.named[index])
    }

    /// A new object with the same values in all slots.
    pub fn copy(&self) -> Fast<Self> {
        let copy = self.layout.blank(self.object.py())?;
        for &offset in &self.layout.all {
            copy.at(offset).set(self.at(offset).get());
        }
        Ok(copy)
    }

    #[inline]
    fn at(&self, offset: isize) -> Slot<'_, 'py> {
        // SAFETY: the offset is one of the layout, which the object is known to have.
        Slot(unsafe { SlotPlace::new(&self.object, offset) })
    }
}

/// One slot of one object. An empty slot reads as None.
pub struct Slot<'a, 'py>(SlotPlace<'a, 'py>);

impl<'py> Slot<'_, 'py> {
    #[inline]
    pub fn get(&self) -> Any<'py> {
        self.0.get()
    }

    #[inline]
    pub fn set<T>(&self, value: Bound<'py, T>) {
        self.0.set(value);
    }

    #[inline]
    pub fn is(&self, object: &Any<'_>) -> bool {
        self.0.address() == object.as_ptr()
    }

    #[inline]
    pub fn is_none(&self) -> bool {
        // SAFETY: only takes an address.
        self.0.address() == unsafe { ffi::Py_None() }
    }

    #[inline]
    pub fn is_true(&self) -> bool {
        // SAFETY: only takes an address.
        self.0.address() == unsafe { ffi::Py_True() }
    }

    /// Whether the slot has None or an empty container.
    #[inline]
    pub fn is_empty(&self) -> Fast<bool> {
        Ok(self.is_none() || !self.get().is_truthy()?)
    }

    #[inline]
    pub fn equals(&self, object: &Any<'py>) -> Fast<bool> {
        if self.is(object) {
            return Ok(true);
        }
        let value = self.get();
        // SAFETY: both objects are alive.
        match unsafe { ffi::PyObject_RichCompareBool(value.as_ptr(), object.as_ptr(), ffi::Py_EQ) }
        {
            -1 => Err(raised(object.py())),
            equal => Ok(equal == 1),
        }
    }

    #[inline]
    pub fn number(&self) -> Fast<usize> {
        // SAFETY: the value is alive, and the function runs no Python code.
        match self.0.lend(|value| unsafe { ffi::PyLong_AsSize_t(value) }) {
            usize::MAX => PyErr::take(self.0.py()).map_or(Ok(usize::MAX), |e| Err(e.into())),
            number => Ok(number),
        }
    }

    #[inline]
    pub fn put(&self, value: impl IntoPyObject<'py>) -> Fast<()> {
        self.set(pyo3::IntoPyObjectExt::into_bound_py_any(
            value,
            self.0.py(),
        )?);
        Ok(())
    }

    #[inline]
    pub fn set_none(&self) {
        self.set(self.0.py().None().into_bound(self.0.py()));
    }

    /// Adds to the number in the slot, and returns the sum.
    #[inline]
    pub fn add(&self, more: usize) -> Fast<usize> {
        let sum = self.number()? + more;
        self.put(sum)?;
        Ok(sum)
    }

    /// A subclass of dict is unusual, because its methods may do more.
    #[inline]
    pub fn dict(&self) -> Fast<Bound<'py, PyDict>> {
        self.get().cast_into_exact().or(Err(Miss::Unusual))
    }

    /// The value for `key` in the slot's dict. It is unusual if there is none, also in a `defaultdict`.
    #[inline]
    pub fn item(&self, key: &Any<'py>) -> Fast<Any<'py>> {
        let dict = match self.dict() {
            Ok(dict) => dict,
            Err(_) => self.get().cast_into().or(Err(Miss::Unusual))?,
        };
        dict.get_item(key)?.ok_or(Miss::Unusual)
    }

    /// `pop(key, None)`, unless the slot has None.
    #[inline]
    pub fn discard(&self, key: &Any<'py>) -> Fast<()> {
        let py = key.py();
        if let Ok(dict) = self.dict() {
            drop(dict.del_item(key));
        } else if !self.is_none() {
            call_method(&self.get(), intern!(py, "pop"), [key, py.None().bind(py)])?;
        }
        Ok(())
    }
}

/// `function(*arguments)`, with up to three arguments. With the stable ABI, PyO3 would make a tuple of them.
#[inline]
pub fn call<'py, const N: usize>(function: &Any<'py>, arguments: [&Any<'py>; N]) -> Fast<Any<'py>> {
    let [a, b, c, end] = terminated(arguments);
    // SAFETY: all objects are alive, and NULL follows the last.
    unsafe {
        let result = ffi::PyObject_CallFunctionObjArgs(function.as_ptr(), a, b, c, end);
        owned(function.py(), result)
    }
}

/// Calls a method without a tuple of arguments, and without a bound method.
#[inline]
pub fn call_method<'py, const N: usize>(
    object: &Any<'py>,
    name: &Any<'py>,
    arguments: [&Any<'py>; N],
) -> Fast<Any<'py>> {
    let [a, b, c, end] = terminated(arguments);
    // SAFETY: all objects are alive, and NULL follows the last.
    unsafe {
        let result = ffi::PyObject_CallMethodObjArgs(object.as_ptr(), name.as_ptr(), a, b, c, end);
        owned(object.py(), result)
    }
}

#[inline]
fn terminated<const N: usize>(arguments: [&Any<'_>; N]) -> [*mut ffi::PyObject; 4] {
    const { assert!(N < 4) };
    std::array::from_fn(|at| arguments.get(at).map_or(null_mut(), |one| one.as_ptr()))
}

/// `threading.get_ident()`.
#[inline]
pub fn this_thread() -> usize {
    // SAFETY: the function has no conditions.
    unsafe { ffi::PyThread_get_thread_ident() as usize }
}

/// # Safety
/// `new` is a reference that the caller owns, or NULL after an exception.
#[inline]
unsafe fn owned(py: Python<'_>, new: *mut ffi::PyObject) -> Fast<Any<'_>> {
    Bound::from_owned_ptr_or_opt(py, new).ok_or_else(|| raised(py))
}

#[cold]
fn raised(py: Python<'_>) -> Miss {
    PyErr::fetch(py).into()
}

/// Declares a view of the Python class with the same name. Each of the listed slots becomes a method.
macro_rules! record {
    ($class:ident in $module:literal: $($slot:ident),+) => {
        pub struct $class<'py>(Instance<'py, { [$(stringify!($slot)),+].len() }>);

        #[allow(dead_code, non_camel_case_types)]
        const _: () = {
            enum Index { $($slot),+ }
            const N: usize = [$(stringify!($slot)),+].len();

            #[inline]
            fn layout(py: Python<'_>) -> Fast<&'static Layout<N>> {
                static LAYOUT: pyo3::sync::PyOnceLock<Layout<N>> = pyo3::sync::PyOnceLock::new();
                let (module, names) = (concat!("barrel_p2p.", $module), [$(stringify!($slot)),+]);
                super::slots::once(py, &LAYOUT, || Layout::load(py, module, stringify!($class), names))
            }

            impl<'py> $class<'py> {
                /// An object of another class is unusual.
                #[inline]
                pub fn of(object: Any<'py>) -> Fast<Self> {
                    layout(object.py())?.instance(object).map(Self)
                }

                #[inline]
                pub fn is_class_of(object: &Any<'py>) -> Fast<bool> {
                    Ok(layout(object.py())?.is_class_of(object))
                }

                #[inline]
                pub fn blank(py: Python<'py>) -> Fast<Self> {
                    layout(py)?.blank(py).map(Self)
                }

                pub fn copy(&self) -> Fast<Self> {
                    self.0.copy().map(Self)
                }

                $(#[inline]
                pub fn $slot(&self) -> Slot<'_, 'py> {
                    self.0.slot(Index::$slot as usize)
                })+
            }

            impl<'py> std::ops::Deref for $class<'py> {
                type Target = Any<'py>;

                #[inline]
                fn deref(&self) -> &Any<'py> {
                    self.0.object()
                }
            }
        };
    };
}

/// The object with a name such as `collections:deque.append`. It is looked up once.
macro_rules! constant {
    ($py:expr, $name:literal) => {{
        static OBJECT: pyo3::sync::PyOnceLock<Py<PyAny>> = pyo3::sync::PyOnceLock::new();
        super::slots::once($py, &OBJECT, || super::slots::resolve($py, $name))?.bind($py)
    }};
}

/// The value of `cell`, which the first call loads. Loading holds no lock, because a finalizer may get here meanwhile.
#[inline(always)]
pub fn once<T>(
    py: Python<'_>,
    cell: &'static PyOnceLock<T>,
    load: impl FnOnce() -> PyResult<T>,
) -> Fast<&'static T> {
    #[cold]
    #[inline(never)]
    fn fill<T>(
        py: Python<'_>,
        cell: &'static PyOnceLock<T>,
        load: impl FnOnce() -> PyResult<T>,
    ) -> Fast<&'static T> {
        let value = match load() {
            // Nothing can be imported while the interpreter shuts down.
            Err(error) if error.is_instance_of::<PyImportError>(py) => return Err(Miss::Unusual),
            loaded => loaded?,
        };
        Ok(cell.get_or_init(py, || value))
    }
    cell.get(py).map_or_else(|| fill(py, cell, load), Ok)
}

#[cold]
pub fn resolve(py: Python<'_>, name: &str) -> PyResult<Py<PyAny>> {
    let (module, path) = name.split_once(':').unwrap_or((name, ""));
    let module = py.import(module)?.into_any();
    let mut parts = path.split_terminator('.');
    Ok(parts
        .try_fold(module, |object, part| object.getattr(part))?
        .unbind())
}

pub(super) use {constant, record};

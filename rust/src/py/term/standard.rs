//! The functions in the plans for dates, decimals, UUIDs and sets (`term/plans.py`).
//!
//! A `split_` function returns the parts of a value's struct, and a `make_` function the value for such parts. Each
//! takes only the usual form, and returns `None` for any other. `term/values.py` defines all forms.

use pyo3::ffi;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyInt, PyList, PyString, PyTuple, PyType};

use super::classes::Classes;
use super::decimal::Decimal;

type Any<'py> = Bound<'py, PyAny>;
type Parts<'py> = Bound<'py, PyTuple>;

/// The calendar, the year, the month and the day.
const DATE_PARTS: usize = 4;
/// Those of a date, and then the hour, the minute, the second and the fraction.
const NAIVE_PARTS: usize = 8;
/// Those of a naive datetime, and then two names and two offsets of the time zone.
const AWARE_PARTS: usize = 12;
const UUID_DIGITS: usize = 32;

/// What these functions need of Python. It is looked up with the first codec, before a test can replace the classes.
pub struct Standard {
    date: Py<PyAny>,
    datetime: Py<PyAny>,
    calendar: Py<PyAny>,
    utc: Py<PyAny>,
    utc_parts: Py<PyTuple>,
    zone_parts: Py<PyAny>,
    zone_for: Py<PyAny>,
    decimal: Py<PyAny>,
    uuid: Py<PyType>,
    unknown_safety: Py<PyAny>,
}

impl Standard {
    pub fn load(py: Python<'_>) -> PyResult<Standard> {
        let times = py.import("barrel_p2p.term.times")?;
        let uuid = py.import("uuid")?;
        Ok(Standard {
            date: times.getattr("date")?.unbind(),
            datetime: times.getattr("datetime")?.unbind(),
            calendar: times.getattr("ISO")?.unbind(),
            utc: times.getattr("UTC")?.unbind(),
            utc_parts: times.getattr("UTC_PARTS")?.cast_into()?.unbind(),
            zone_parts: times.getattr("zone_parts")?.unbind(),
            zone_for: times.getattr("zone_for")?.unbind(),
            decimal: py.import("decimal")?.getattr("Decimal")?.unbind(),
            uuid: uuid.getattr("UUID")?.cast_into()?.unbind(),
            unknown_safety: uuid.getattr("SafeUUID")?.getattr("unknown")?.unbind(),
        })
    }

    fn get(py: Python<'_>) -> PyResult<&'static Standard> {
        Ok(&Classes::get(py)?.standard)
    }
}

pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(split_date, module)?)?;
    module.add_function(wrap_pyfunction!(split_naive, module)?)?;
    module.add_function(wrap_pyfunction!(split_aware, module)?)?;
    module.add_function(wrap_pyfunction!(split_decimal, module)?)?;
    module.add_function(wrap_pyfunction!(split_uuid, module)?)?;
    module.add_function(wrap_pyfunction!(make_date, module)?)?;
    module.add_function(wrap_pyfunction!(make_naive, module)?)?;
    module.add_function(wrap_pyfunction!(make_aware, module)?)?;
    module.add_function(wrap_pyfunction!(make_decimal, module)?)?;
    module.add_function(wrap_pyfunction!(make_uuid, module)?)?;
    module.add_function(wrap_pyfunction!(is_map_of_set, module)?)
}

// --- dates and times ----------------------------------------------------------------------------------------

#[pyfunction]
fn split_date<'py>(value: &Any<'py>) -> PyResult<Parts<'py>> {
    PyTuple::new(value.py(), date_parts(value)?)
}

#[pyfunction]
fn split_naive<'py>(value: &Any<'py>) -> PyResult<Option<Parts<'py>>> {
    let py = value.py();
    if !value.getattr(intern!(py, "tzinfo"))?.is_none() {
        return Ok(None);
    }
    PyTuple::new(py, naive_parts(value)?).map(Some)
}

#[pyfunction]
fn split_aware<'py>(value: &Any<'py>) -> PyResult<Option<Any<'py>>> {
    let py = value.py();
    let standard = Standard::get(py)?;
    let zone = value.getattr(intern!(py, "tzinfo"))?;
    if zone.is_none() {
        return Ok(None);
    }
    let zone_parts = match zone.is(&standard.utc) {
        true => standard.utc_parts.bind(py).clone().into_any(),
        false => standard.zone_parts.bind(py).call1((value,))?,
    };
    if zone_parts.is_none() {
        return Ok(None);
    }
    let parts = PyTuple::new(py, naive_parts(value)?)?;
    parts.add(zone_parts).map(Some)
}

fn date_parts<'py>(value: &Any<'py>) -> PyResult<[Any<'py>; DATE_PARTS]> {
    let py = value.py();
    Ok([
        Standard::get(py)?.calendar.bind(py).clone(),
        value.getattr(intern!(py, "year"))?,
        value.getattr(intern!(py, "month"))?,
        value.getattr(intern!(py, "day"))?,
    ])
}

fn naive_parts<'py>(value: &Any<'py>) -> PyResult<[Any<'py>; NAIVE_PARTS]> {
    let py = value.py();
    let [calendar, year, month, day] = date_parts(value)?;
    let hour = value.getattr(intern!(py, "hour"))?;
    let minute = value.getattr(intern!(py, "minute"))?;
    let second = value.getattr(intern!(py, "second"))?;
    let microsecond = value.getattr(intern!(py, "microsecond"))?;
    let digits = digits_of(microsecond.extract()?);
    let fraction = (microsecond, digits).into_pyobject(py)?.into_any();
    Ok([calendar, year, month, day, hour, minute, second, fraction])
}

fn digits_of(microsecond: u32) -> u8 {
    match microsecond {
        0 => 0,
        _ => 6,
    }
}

#[pyfunction]
#[pyo3(signature = (*parts))]
fn make_date<'py>(parts: &Parts<'py>) -> PyResult<Option<Any<'py>>> {
    let py = parts.py();
    let [calendar, year, month, day] = first_of(parts)?;
    if !is_iso(&calendar)? || ![year, month, day].iter().all(|n| is_integer(n)) {
        return Ok(None);
    }
    let date = Standard::get(py)?.date.bind(py);
    date.call1((year, month, day)).map(Some)
}

#[pyfunction]
#[pyo3(signature = (*parts))]
fn make_naive<'py>(parts: &Parts<'py>) -> PyResult<Option<Any<'py>>> {
    let py = parts.py();
    make_datetime(parts, &py.None().into_bound(py))
}

#[pyfunction]
#[pyo3(signature = (*parts))]
fn make_aware<'py>(parts: &Parts<'py>) -> PyResult<Option<Any<'py>>> {
    let py = parts.py();
    let standard = Standard::get(py)?;
    let zone_parts = parts.get_slice(NAIVE_PARTS, AWARE_PARTS);
    let [name, abbreviation, offset, saving] = first_of(&zone_parts)?;
    let has_texts = is_text(&name) && is_text(&abbreviation);
    let has_numbers = is_integer(&offset) && is_integer(&saving);
    if !has_texts || !has_numbers {
        return Ok(None);
    }
    if zone_parts.eq(&standard.utc_parts)? {
        return make_datetime(parts, standard.utc.bind(py));
    }
    let zone = standard.zone_for.bind(py).call1(&zone_parts)?;
    let Some(value) = make_datetime(parts, &zone)? else {
        return Ok(None);
    };
    // They differ in the hour that is repeated in autumn, and if the sender has other rules for the zone.
    let own_parts = standard.zone_parts.bind(py).call1((&value,))?;
    Ok(zone_parts.eq(own_parts)?.then_some(value))
}

fn make_datetime<'py>(parts: &Parts<'py>, zone: &Any<'py>) -> PyResult<Option<Any<'py>>> {
    let py = parts.py();
    let [calendar, numbers @ .., fraction] = first_of::<NAIVE_PARTS>(parts)?;
    if !is_iso(&calendar)? || !numbers.iter().all(|n| is_integer(n)) {
        return Ok(None);
    }
    let Some(microsecond) = microsecond_of(&fraction) else {
        return Ok(None);
    };
    let [year, month, day, hour, minute, second] = numbers;
    let arguments = (year, month, day, hour, minute, second, microsecond, zone);
    let datetime = Standard::get(py)?.datetime.bind(py);
    datetime.call1(arguments).map(Some)
}

fn microsecond_of<'py>(fraction: &Any<'py>) -> Option<Any<'py>> {
    let pair = fraction.cast_exact::<PyTuple>().ok()?;
    let (microsecond, digits): (Any, Any) = pair.extract().ok()?;
    let is_usual = integer::<u8>(&digits)? == digits_of(integer(&microsecond)?);
    is_usual.then_some(microsecond)
}

fn is_iso(calendar: &Any<'_>) -> PyResult<bool> {
    let classes = Classes::get(calendar.py())?;
    Ok(calendar.get_type_ptr() == classes.atom.ptr && calendar.eq(&classes.standard.calendar)?)
}

// --- numbers and ids ----------------------------------------------------------------------------------------

/// It reads the text of the value, because `as_tuple` takes three times as long.
#[pyfunction]
fn split_decimal<'py>(value: &Any<'py>) -> PyResult<Option<(i8, Bound<'py, PyInt>, i8)>> {
    let Some(decimal) = Decimal::parse(value.str()?.to_str()?) else {
        return Ok(None);
    };
    let sign = if decimal.is_negative { -1 } else { 1 };
    // The stable ABI needs four calls for an integer of 128 bits.
    let coefficient = match u64::try_from(decimal.coefficient) {
        Ok(short) => short.into_pyobject(value.py())?,
        Err(_) => decimal.coefficient.into_pyobject(value.py())?,
    };
    Ok(Some((sign, coefficient, decimal.exponent)))
}

#[pyfunction]
fn make_decimal<'py>(
    sign: &Any<'py>,
    coefficient: &Any<'py>,
    exponent: &Any<'py>,
) -> PyResult<Option<Any<'py>>> {
    let py = sign.py();
    let numbers = (integer::<i8>(sign), integer(coefficient), integer(exponent));
    let (Some(sign @ (1 | -1)), Some(coefficient), Some(exponent)) = numbers else {
        return Ok(None);
    };
    let decimal = Decimal {
        is_negative: sign < 0,
        coefficient,
        exponent,
    };
    let class = Standard::get(py)?.decimal.bind(py);
    class.call1((decimal.text(),)).map(Some)
}

#[pyfunction]
fn split_uuid<'py>(value: &Any<'py>) -> PyResult<(Bound<'py, PyString>,)> {
    let py = value.py();
    let mut number: u128 = value.getattr(intern!(py, "int"))?.extract()?;
    let mut hex = [0; UUID_DIGITS];
    for digit in hex.iter_mut().rev() {
        *digit = b"0123456789abcdef"[number as usize % 16];
        number /= 16;
    }
    Ok((PyString::from_bytes(py, &hex)?,))
}

/// It sets the attributes as unpickling does. `UUID.__init__` takes several times as long.
#[pyfunction]
fn make_uuid<'py>(hex: &Any<'py>) -> PyResult<Option<Any<'py>>> {
    let py = hex.py();
    let standard = Standard::get(py)?;
    let Some(number) = uuid_number(hex) else {
        return Ok(None);
    };
    let class = standard.uuid.bind(py).as_type_ptr();
    // SAFETY: `UUID` has no base but `object`, so this does all that `object.__new__` does.
    let value = unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_GenericAlloc(class, 0))? };
    let number = number.into_pyobject(py)?;
    let safety = standard.unknown_safety.bind(py);
    set_frozen(&value, intern!(py, "int"), &number)?;
    set_frozen(&value, intern!(py, "is_safe"), safety)?;
    Ok(Some(value))
}

fn uuid_number(hex: &Any<'_>) -> Option<u128> {
    let hex = hex.cast_exact::<PyString>().ok()?.to_str().ok()?;
    if hex.len() != UUID_DIGITS {
        return None;
    }
    u128::from_str_radix(hex, 16).ok()
}

/// `object.__setattr__`
fn set_frozen(object: &Any<'_>, name: &Any<'_>, value: &Any<'_>) -> PyResult<()> {
    // SAFETY: all three are alive.
    match unsafe { ffi::PyObject_GenericSetAttr(object.as_ptr(), name.as_ptr(), value.as_ptr()) } {
        0 => Ok(()),
        _ => Err(PyErr::fetch(object.py())),
    }
}

// --- sets ---------------------------------------------------------------------------------------------------

/// Whether this is a `dict` in which each value is an empty list.
#[pyfunction]
fn is_map_of_set(items: &Any<'_>) -> bool {
    let Ok(items) = items.cast_exact::<PyDict>() else {
        return false;
    };
    let is_nothing = |value: Any| value.cast_exact::<PyList>().is_ok_and(|it| it.is_empty());
    items.iter().all(|(_, value)| is_nothing(value))
}

// --- parts that a peer has chosen ---------------------------------------------------------------------------

fn first_of<'a, 'py, const N: usize>(
    parts: &'a Parts<'py>,
) -> PyResult<[Borrowed<'a, 'py, PyAny>; N]> {
    let mut first = [parts.as_any().as_borrowed(); N];
    for (i, part) in first.iter_mut().enumerate() {
        *part = parts.get_borrowed_item(i)?;
    }
    Ok(first)
}

fn is_text(part: &Any<'_>) -> bool {
    part.is_exact_instance_of::<PyString>()
}

/// `True` is no integer in Erlang.
fn is_integer(part: &Any<'_>) -> bool {
    part.is_exact_instance_of::<PyInt>()
}

fn integer<T: for<'a, 'py> FromPyObject<'a, 'py>>(part: &Any<'_>) -> Option<T> {
    part.cast_exact::<PyInt>().ok()?.extract().ok()
}

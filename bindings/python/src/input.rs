//! Converts Python arguments. An error says what was expected, and pyo3 adds the argument's name.

use std::time::Duration;

use d_engine_client::Bytes;
use pyo3::PyClass;
use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyMemoryView, PyString, PyTuple};

/// A key or a value: text, as UTF-8, or a buffer of plain data.
pub(crate) struct Data(pub(crate) Bytes);

impl<'py> FromPyObject<'_, 'py> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(text) = object.cast::<PyString>() {
            return Ok(Self(Bytes::copy_from_slice(text.to_str()?.as_bytes())));
        }
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Self(Bytes::copy_from_slice(bytes.as_bytes())));
        }
        let Ok(buffer) = PyMemoryView::from(&object) else {
            return Err(type_error("a key or a value must be str, bytes or another buffer", &object)?);
        };
        check_buffer(&object, &buffer)?;
        let bytes = buffer.call_method0("tobytes")?;
        Ok(Self(Bytes::copy_from_slice(bytes.cast::<PyBytes>()?.as_bytes())))
    }
}

/// Rejects buffers whose memory is not what the caller means to store: a single number, and pointers.
fn check_buffer(object: &Bound<'_, PyAny>, buffer: &Bound<'_, PyMemoryView>) -> PyResult<()> {
    // The format has the syntax of `struct`, as PEP 3118 extends it. Field names are enclosed in colons.
    let format: String = buffer.getattr("format")?.extract()?;
    if format.split(':').step_by(2).any(|types| types.contains(['O', 'P', 'z', '&']) || types.ends_with('Z')) {
        let message = "a key or a value cannot be a buffer of objects or pointers: serialize its contents first";
        return Err(PyTypeError::new_err(message));
    }
    // Only numpy's scalars are rejected: they come out of arithmetic by accident, whereas a ctypes scalar is a
    // deliberate encoding. numpy exports a date as 8 bytes, so this checks the object's `ndim`, not the buffer's.
    let is_scalar = object.getattr("ndim").and_then(|ndim| ndim.extract::<usize>()).is_ok_and(|ndim| ndim == 0);
    if is_scalar && !format.starts_with("T{") && !format.ends_with(['s', 'x']) {
        let name = object.get_type().name()?;
        let message = format!("a key or a value cannot be a number ({name}): convert it with str() or to bytes first");
        return Err(PyTypeError::new_err(message));
    }
    Ok(())
}

/// The start (inclusive) and the end (exclusive) of a range. `None` means no end.
pub(crate) struct Between(pub(crate) Data, pub(crate) Option<Data>);

impl<'py> FromPyObject<'_, 'py> for Between {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let keys = object
            .cast::<PyList>()
            .map(|keys| keys.to_tuple())
            .or_else(|_| object.cast::<PyTuple>().map(|keys| keys.to_owned()));
        match keys {
            Ok(keys) if keys.len() == 2 => Ok(Self(keys.get_item(0)?.extract()?, keys.get_item(1)?.extract()?)),
            _ => Err(PyTypeError::new_err(format!(
                "between= takes two keys, such as (\"a\", \"b\"), not {}",
                object.repr()?
            ))),
        }
    }
}

/// An unsigned integer, such as a revision, a lease ID or a limit. Any object with `__index__` is accepted.
pub(crate) struct Number(pub(crate) u64);

impl<'py> FromPyObject<'_, 'py> for Number {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.extract::<u64>() {
            Ok(number) => Ok(Self(number)),
            Err(error) if error.is_instance_of::<PyOverflowError>(object.py()) => {
                Err(PyValueError::new_err(format!("a number must be from 0 to {}, not {}", u64::MAX, object.str()?)))
            }
            Err(_) => Err(type_error("a number must be int", &object)?),
        }
    }
}

/// A signed integer: the delta or a bound of a counter.
pub(crate) struct Signed(pub(crate) i64);

impl<'py> FromPyObject<'_, 'py> for Signed {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.extract::<i64>() {
            Ok(number) => Ok(Self(number)),
            Err(error) if error.is_instance_of::<PyOverflowError>(object.py()) => {
                let (min, max, value) = (i64::MIN, i64::MAX, object.str()?);
                Err(PyValueError::new_err(format!(
                    "a counter's delta and bounds must be from {min} to {max}, not {value}"
                )))
            }
            Err(_) => Err(type_error("a counter's delta and bounds must be int", &object)?),
        }
    }
}

/// Collects the items of an iterable, such as a transaction's conditions. `expected` begins the error message.
pub(crate) fn extract_list<'py, T>(value: &Bound<'py, PyAny>, expected: &str) -> PyResult<Vec<PyRef<'py, T>>>
where
    T: PyClass,
{
    let Ok(items) = value.try_iter() else { return Err(type_error(expected, value)?) };
    items
        .map(|item| {
            let item = item?;
            match item.cast::<T>() {
                Ok(item) => Ok(item.borrow()),
                Err(_) => Err(type_error(expected, &item)?),
            }
        })
        .collect()
}

fn type_error(expected: &str, value: &Bound<'_, PyAny>) -> PyResult<PyErr> {
    Ok(PyTypeError::new_err(format!("{expected}, not {}", value.get_type().name()?)))
}

/// A duration: seconds, or a `timedelta`. One that overflows is infinite.
pub(crate) struct Seconds(pub(crate) Duration);

impl Seconds {
    /// At least 1, because 0 means none in a message. The server then rejects it and names the minimum.
    pub(crate) fn as_millis(&self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

impl<'py> FromPyObject<'_, 'py> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let seconds = match object.extract::<f64>() {
            Ok(seconds) => seconds,
            Err(_) if object.hasattr("total_seconds")? => object.call_method0("total_seconds")?.extract()?,
            Err(_) => return Err(type_error("a duration must be seconds or a timedelta", &object)?),
        };
        if seconds.is_nan() || seconds < 0.0 {
            return Err(PyValueError::new_err(format!("a duration must be 0 seconds or more, not {seconds}")));
        }
        Ok(Self(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)))
    }
}

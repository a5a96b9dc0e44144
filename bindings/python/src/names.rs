//! Python objects that are looked up once.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// The object in `cell`, which `load` provides at the first use.
///
/// Racing threads each load it. `PyOnceLock::get_or_init`, and with it `intern!`, lets other threads run while it holds a
/// lock, and a child that one of them forked would wait for that lock forever.
pub(crate) fn cached<'a, 'py, T>(
    py: Python<'py>,
    cell: &'a PyOnceLock<Py<T>>,
    load: impl Fn() -> PyResult<Bound<'py, T>>,
) -> PyResult<&'a Bound<'py, T>> {
    loop {
        if let Some(object) = cell.get(py) {
            return Ok(object.bind(py));
        }
        let _ = cell.set(py, load()?.unbind());
    }
}

/// Defines functions that return an attribute of a Python module.
macro_rules! from_python {
    ($($visibility:vis $name:ident = $module:literal $attribute:literal,)*) => {
        $($visibility fn $name<'py>(py: Python<'py>) -> PyResult<&'py Bound<'py, PyAny>> {
            static LOADED: pyo3::sync::PyOnceLock<Py<PyAny>> = pyo3::sync::PyOnceLock::new();
            $crate::names::cached(py, &LOADED, || py.import($module)?.getattr($attribute))
        })*
    };
}

/// An interned string.
macro_rules! name {
    ($py:expr, $text:literal) => {{
        static INTERNED: pyo3::sync::PyOnceLock<Py<pyo3::types::PyString>> = pyo3::sync::PyOnceLock::new();
        $crate::names::cached($py, &INTERNED, || Ok(pyo3::types::PyString::intern($py, $text)))
    }};
}

pub(crate) use {from_python, name};

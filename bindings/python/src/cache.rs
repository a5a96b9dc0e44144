//! Cache reads, which memoize their decoded results.
//!
//! See "Reading a cache" in `docs/internals/clients.md`.

use std::sync::atomic::{AtomicU64, Ordering};

use d_engine_bridge::messages::key_value;
use d_engine_bridge::{Generations, Stamp};
use d_engine_client::{CacheView, KeyRange, KeyValue};
use d_engine_proto::v1;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyList, PyString};

use crate::answers::{self, operation_error};
use crate::handle::Handle;
use crate::input::Data;

type Object<'py> = Bound<'py, PyAny>;

/// Reads the cache behind a handle. Each read raises an error if the cache is inherited, is closed, has not loaded, or is
/// no longer updated.
#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct CacheReader {
    handle: Py<Handle>,
    generations: Generations,
    /// The [`Kept`] results for `str` keys. Mixing them with `bytes` keys would make lookups fail under `python -bb`.
    by_text: Py<PyDict>,
    by_bytes: Py<PyDict>,
    round: AtomicU64,
}

/// A safe dictionary key: exactly `str` or `bytes`. A buffer can change, and a subclass can redefine equality.
enum Key<'py> {
    Text(Bound<'py, PyString>),
    Bytes(Bound<'py, PyBytes>),
}

impl<'py> FromPyObject<'_, 'py> for Key<'py> {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(text) = object.cast_exact::<PyString>() {
            return Ok(Self::Text(text.to_owned()));
        }
        if let Ok(bytes) = object.cast_exact::<PyBytes>() {
            return Ok(Self::Bytes(bytes.to_owned()));
        }
        Ok(Self::Bytes(PyBytes::new(object.py(), &object.extract::<Data>()?.0)))
    }
}

impl Key<'_> {
    fn as_bytes(&self) -> PyResult<&[u8]> {
        match self {
            Self::Text(text) => Ok(text.to_str()?.as_bytes()),
            Self::Bytes(bytes) => Ok(bytes.as_bytes()),
        }
    }
}

/// The result of reading one key.
#[pyclass(frozen, module = "d_engine._native")]
struct Kept {
    slot: u32,
    generation: u64,
    /// `None` if the key does not exist.
    entry: Option<Entry>,
}

/// An immutable `KeyValue` without its key.
struct Entry {
    value: Py<PyBytes>,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    lease: u64,
}

impl Entry {
    fn new(py: Python<'_>, kv: KeyValue) -> Self {
        let v1::KeyValue { value, create_revision, mod_revision, version, lease, .. } = key_value(kv);
        Self { value: PyBytes::new(py, &value).unbind(), create_revision, mod_revision, version, lease }
    }

    fn value<'py>(&self, py: Python<'py>) -> Object<'py> {
        self.value.bind(py).clone().into_any()
    }

    fn to_key_value<'py>(&self, py: Python<'py>, key: &[u8]) -> PyResult<Object<'py>> {
        let (key, lease) = (PyBytes::new(py, key), (self.lease != 0).then_some(self.lease));
        let fields = (key, self.value(py), self.create_revision, self.mod_revision, self.version, lease);
        answers::key_value_class(py)?.call1(fields)
    }
}

impl CacheReader {
    /// The dictionary for this type of key, and the key in it.
    fn dict_and_key<'a, 'py>(&'a self, key: &'a Key<'py>) -> (&'a Bound<'py, PyDict>, &'a Object<'py>) {
        match key {
            Key::Text(text) => (self.by_text.bind(text.py()), text.as_any()),
            Key::Bytes(bytes) => (self.by_bytes.bind(bytes.py()), bytes.as_any()),
        }
    }

    /// The result of an earlier read, if it is still current.
    fn kept<'py>(&self, key: &Key<'py>) -> PyResult<Option<Bound<'py, Kept>>> {
        let (results, id) = self.dict_and_key(key);
        let kept = results.get_item(id)?.and_then(|kept| kept.cast_into_exact::<Kept>().ok());
        Ok(kept.filter(|kept| self.generations.is_current(kept.get().slot, kept.get().generation)))
    }

    /// Converts the entry of a key, if the key exists.
    fn read<T>(&self, py: Python<'_>, key: &Key<'_>, convert: impl FnOnce(&Entry) -> T) -> PyResult<Option<T>> {
        if let Some(kept) = self.kept(key)? {
            return Ok(kept.get().entry.as_ref().map(convert));
        }
        let handle = self.handle.get();
        let read = handle.core()?.read_cache_key(handle.number()?, key.as_bytes()?);
        let (found, Stamp { slot, generation, round }) = read.map_err(|failure| operation_error(&failure))?;
        if self.round.swap(round, Ordering::Relaxed) != round {
            self.clear(py);
        }
        let entry = found.map(|kv| Entry::new(py, kv));
        let converted = entry.as_ref().map(convert);
        if generation != 0 {
            let (results, id) = self.dict_and_key(key);
            results.set_item(id, Kept { slot, generation, entry })?;
        }
        Ok(converted)
    }
}

#[pymethods]
impl CacheReader {
    #[new]
    fn new(handle: Bound<'_, Handle>) -> PyResult<Self> {
        let generations = handle.get().core()?.cache_generations(handle.get().number()?);
        let (by_text, by_bytes) = (PyDict::new(handle.py()).unbind(), PyDict::new(handle.py()).unbind());
        Ok(Self { handle: handle.unbind(), generations, by_text, by_bytes, round: AtomicU64::new(0) })
    }

    /// The same as `value` if an earlier result is still current, and otherwise `False`. Only an invalid key raises.
    #[pyo3(signature = (key, /))]
    fn kept_value<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Object<'py>> {
        let Some(kept) = self.kept(&key)? else { return Ok(PyBool::new(py, false).to_owned().into_any()) };
        Ok(kept.get().entry.as_ref().map_or_else(|| py.None().into_bound(py), |entry| entry.value(py)))
    }

    /// The value of a key, or `None` if it does not exist.
    fn value<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Option<Object<'py>>> {
        self.read(py, &key, |entry| entry.value(py))
    }

    /// A new `KeyValue`, or `None` if the key does not exist.
    fn kv<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Option<Object<'py>>> {
        self.read(py, &key, |entry| entry.to_key_value(py, key.as_bytes()?))?.transpose()
    }

    /// The number of keys.
    fn count(&self) -> PyResult<usize> {
        let handle = self.handle.get();
        let view = handle.core()?.cache_view(handle.number()?, &KeyRange::all());
        Ok(view.map_err(|failure| operation_error(&failure))?.len())
    }

    /// All keys as of one revision.
    fn snapshot(&self) -> PyResult<CacheSnapshot> {
        let handle = self.handle.get();
        let read = handle.core()?.read_cache_range(handle.number()?, &KeyRange::all());
        let (view, stamp) = read.map_err(|failure| operation_error(&failure))?;
        Ok(CacheSnapshot { view, stamp, generations: self.generations.clone() })
    }

    /// Drops the kept results.
    fn clear(&self, py: Python<'_>) {
        self.by_text.bind(py).clear();
        self.by_bytes.bind(py).clear();
    }
}

/// The keys of a cache at one revision, in byte order. It needs neither the cache nor its client.
#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct CacheSnapshot {
    view: CacheView,
    stamp: Stamp,
    generations: Generations,
}

#[pymethods]
impl CacheSnapshot {
    /// Whether it is worth keeping, and still what a read of the cache would return.
    fn is_current(&self) -> bool {
        self.generations.is_current(self.stamp.slot, self.stamp.generation)
    }

    /// At most `limit` keys. They follow `after`, which is one of its keys, or else are the first ones.
    fn keys<'py>(&self, py: Python<'py>, after: Option<Data>, limit: usize) -> PyResult<Bound<'py, PyList>> {
        let skipped = usize::from(after.is_some());
        let rest = after.map_or_else(KeyRange::all, |Data(key)| KeyRange::from(key));
        let kvs = self.view.range(&rest).map_err(|error| operation_error(&d_engine_bridge::codes::encode(&error)))?;
        let keys = PyList::empty(py);
        for kv in kvs.skip(skipped).take(limit) {
            keys.append(PyBytes::new(py, &kv.key))?;
        }
        Ok(keys)
    }

    /// A new dictionary of all keys and their values.
    fn to_dict<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let all = PyDict::new(py);
        for kv in self.view.iter() {
            all.set_item(PyBytes::new(py, &kv.key), PyBytes::new(py, &kv.value))?;
        }
        Ok(all)
    }

    /// A new `KeyValue` for each key.
    fn kvs<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let all = PyList::empty(py);
        for kv in self.view.iter() {
            all.append(Entry::new(py, kv.clone()).to_key_value(py, &kv.key)?)?;
        }
        Ok(all)
    }
}

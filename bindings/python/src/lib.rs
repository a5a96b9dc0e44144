//! The module `d_engine._native`, on which the package in `python/` is built: the calls of the bridge, with Python's
//! arguments and results.
//!
//! - `requests` turns arguments into messages, and `answers` turns answers into objects, whose classes are written in
//!   Python.
//! - `client` makes single blocking calls, `queue` many calls for an event loop.
//! - `connector` opens a client again in a forked child. A `handle` stays with the process that opened it.
//! - `cache` reads a cache, and keeps the decoded results.
//! - No thread of the bridge ever attaches to the interpreter, so nothing here can keep a process from exiting. Every
//!   wait detaches, so that other Python threads can run.

use pyo3::prelude::*;

mod answers;
mod cache;
mod client;
mod connector;
mod handle;
mod input;
mod log;
mod names;
mod queue;
mod requests;
mod trace;

/// All classes are frozen and synchronize themselves, so nothing relies on the GIL.
#[pymodule(gil_used = false)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<cache::CacheReader>()?;
    module.add_class::<cache::CacheSnapshot>()?;
    module.add_class::<client::Client>()?;
    module.add_class::<handle::Handle>()?;
    module.add_class::<log::Log>()?;
    module.add_class::<queue::Queue>()?;
    requests::add(module)
}

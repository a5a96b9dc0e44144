//! Forwards the notices of a client to Python's `logging`. This happens with the next answer, since no thread of the
//! bridge calls Python.

use d_engine_bridge::Notices;
use d_engine_bridge::messages::NoticeKind;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// Logs the pending notices. A failing log handler fails no call; an error is what a signal handler has raised
/// meanwhile.
pub(crate) fn forward_notices(py: Python<'_>, notices: &Notices) -> PyResult<()> {
    match try_forward(py, notices) {
        Err(error) if error.is_instance_of::<PyException>(py) => {
            error.write_unraisable(py, None);
            Ok(())
        }
        result => result,
    }
}

fn try_forward(py: Python<'_>, notices: &Notices) -> PyResult<()> {
    static LOGGER: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    while let Some(noticed) = notices.take() {
        let logger = LOGGER.get_or_try_init(py, || {
            py.import("logging")?.call_method1("getLogger", ("d_engine",)).map(Bound::unbind)
        })?;
        match noticed.kind() {
            NoticeKind::Leader => {
                let text = "the leader is node %d at %s, in term %d";
                logger.call_method1(py, "info", (text, noticed.node, &noticed.address, noticed.term))?;
            }
            NoticeKind::WatchResumed => {
                logger.call_method1(py, "info", ("a watch resumed after an interruption; no event was lost",))?;
            }
            NoticeKind::LeaseLost => {
                let text = "lease %d was lost: its holder's loss_reason says why";
                logger.call_method1(py, "warning", (text, noticed.lease))?;
            }
            NoticeKind::Registration => {
                logger.call_method1(py, "warning", ("%s", &noticed.text))?;
            }
            NoticeKind::Other => {}
        }
    }
    Ok(())
}

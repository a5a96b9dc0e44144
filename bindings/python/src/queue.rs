//! Calls of an event loop, which submits them, polls a descriptor, and takes the answers that are ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_bridge::messages::{Answers, Operation};
use d_engine_bridge::{ClientCore, Drained, ForkGuard, Queue as BridgeQueue, Request as BridgeRequest};
use d_engine_client::Bytes;
use d_engine_proto::v1::{CancelOperation, TraceContext, operation};
use parking_lot::Mutex;
use prost::Message;
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::answers::{decode_error, error, object, unrecognized};
use crate::input::Seconds;
use crate::requests::Request;
use crate::trace::current_span;

/// Larger batches of answers are decoded without the GIL. One update of a watch may have hundreds of megabytes.
const INLINE_BYTES_MAX: usize = 4 << 20;

#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Queue {
    inner: ForkGuard<Inner>,
    last: AtomicU64,
}

struct Inner {
    queue: BridgeQueue,
    unsent: Mutex<Vec<Operation>>,
    core: Arc<ClientCore>,
    /// The namespace prefix, which keys omit.
    namespace: Option<Bytes>,
}

impl Queue {
    pub(crate) fn open(core: &Arc<ClientCore>, namespace: Option<Bytes>) -> PyResult<Self> {
        let queue = BridgeQueue::open(Arc::clone(core)).map_err(error)?;
        let core = Arc::clone(core);
        Ok(Self {
            inner: ForkGuard::new(Inner { queue, unsent: Mutex::default(), core, namespace }),
            last: AtomicU64::new(0),
        })
    }

    fn inner(&self) -> PyResult<&Inner> {
        self.inner.get().map_err(error)
    }
}

#[pymethods]
impl Queue {
    /// Adds a call, and returns the id of its answer. `send` starts it.
    fn submit(&self, py: Python<'_>, request: &Request, timeout: Option<Seconds>) -> PyResult<u64> {
        let trace = current_span(py)?.and_then(|span| TraceContext::new(span.trace_id, span.span_id, span.flags));
        let id = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        // 0 would be the default.
        let timeout_us =
            timeout.map_or(0, |Seconds(timeout)| u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX).max(1));
        let (request, client_request) = match request.0.clone() {
            BridgeRequest::Protocol(request) => (Some(request), None),
            BridgeRequest::Client(client_request) => (None, Some(client_request)),
        };
        let Inner { unsent, namespace, .. } = self.inner()?;
        let namespace = namespace.clone();
        let traceparent = String::new();
        unsent.lock().push(Operation { id, timeout_us, trace, traceparent, request, namespace, client_request });
        Ok(id)
    }

    /// Cancels a call with the next `send`. The call still gets an answer.
    fn cancel(&self, id: u64) -> PyResult<()> {
        let request = Some(operation::Request::Cancel(CancelOperation {}));
        self.inner()?.unsent.lock().push(Operation { id, request, ..Operation::default() });
        Ok(())
    }

    /// Starts all submitted calls in one batch, since each start wakes another thread. Appends the errors of rejected
    /// calls, as `drain` does.
    fn send<'py>(&self, py: Python<'py>, answers: &Bound<'py, PyAny>) -> PyResult<()> {
        let Inner { queue, unsent, .. } = self.inner()?;
        let unsent = std::mem::take(&mut *unsent.lock());
        let calls: Vec<u64> = unsent.iter().filter(|operation| !is_cancel(operation)).map(|call| call.id).collect();
        if let Err(error) = queue.begin(unsent) {
            let rejected = PyList::empty(py);
            for id in calls {
                rejected.append((id, self::error(error.clone()).into_value(py)))?;
            }
            answers.call_method1("extend", (rejected,))?;
        }
        Ok(())
    }

    /// Appends the answers that are ready to a deque, each with the id of its call. Errors of calls are appended, not
    /// raised. Returns false when there will be no more answers. Raises `Internal` if the answers cannot be read, and
    /// so are lost.
    ///
    /// An exception from a signal handler is raised at the end. It would lose a return value, so the answers are
    /// appended instead.
    fn drain<'py>(&self, py: Python<'py>, answers: &Bound<'py, PyAny>) -> PyResult<bool> {
        let Inner { queue, core, .. } = self.inner()?;
        let answered = match queue.drain(Duration::ZERO) {
            Drained::Answers(encoded) if encoded.len() > INLINE_BYTES_MAX => {
                py.detach(move || Answers::decode(&encoded[..])).map_err(decode_error)?.answers
            }
            Drained::Answers(encoded) => Answers::decode(&encoded[..]).map_err(decode_error)?.answers,
            Drained::Nothing => Vec::new(),
            Drained::Ended => return Ok(false),
        };
        let drained = PyList::empty(py);
        let mut raised = None;
        for answer in answered {
            let id = answer.id;
            let (answer, raised_since) = match answer.into_reply() {
                Some(reply) => object(py, core, &reply),
                None => (Err(unrecognized()), None),
            };
            raised = raised.or(raised_since);
            drained.append((id, answer.unwrap_or_else(|error| error.into_value(py).into_bound(py).into_any())))?;
        }
        answers.call_method1("extend", (drained,))?;
        raised.map_or(Ok(true), Err)
    }

    /// The descriptor for an event loop: readable when there are answers.
    fn fileno(&self) -> PyResult<i32> {
        Ok(self.inner()?.queue.descriptor())
    }

    /// Whether the queue belongs to the process that this one was forked from.
    fn is_inherited(&self) -> bool {
        self.inner.get().is_err()
    }

    /// Rejects further calls, unless the queue is inherited. The queue ends after the last answer.
    fn close(&self) {
        if let Ok(inner) = self.inner.get() {
            inner.queue.close();
        }
    }
}

fn is_cancel(operation: &Operation) -> bool {
    matches!(operation.request, Some(operation::Request::Cancel(_)))
}

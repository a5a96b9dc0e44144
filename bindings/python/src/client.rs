//! The client and its blocking calls.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use d_engine_bridge::messages::ClientOptions;
use d_engine_bridge::{Core, IoThread, Submission};
use d_engine_client::{Bytes, CancellationToken};
use pyo3::prelude::*;

use crate::answers::{self, error};
use crate::connector::Connector;
use crate::handle::Handle;
use crate::input::{Data, Number, Seconds};
use crate::queue::Queue;
use crate::requests::{self, Request};
use crate::trace::current_span;

const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Client {
    connector: Arc<Connector>,
    /// The namespace prefix, which keys omit.
    namespace: Option<Bytes>,
}

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (
        *, endpoints=Vec::new(), only_endpoints=false, call_timeout=None, connect_timeout=None, tls_ca_file="",
        tls_cert_file="", tls_key_file="", tls_ca_pem=None, tls_cert_pem=None, tls_key_pem=None, tls_server_name="",
        user="", password="", password_file=None, consistency=None, sessions=true, monotonic_reads=false,
        follow_restore=false, calls_in_flight_max=None, bytes_in_flight_max=None, ignore_environment=false,
    ))]
    #[expect(clippy::too_many_arguments, clippy::fn_params_excessive_bools, reason = "the options of a client")]
    fn new(
        py: Python<'_>,
        endpoints: Vec<String>,
        only_endpoints: bool,
        call_timeout: Option<Seconds>,
        connect_timeout: Option<Seconds>,
        tls_ca_file: &str,
        tls_cert_file: &str,
        tls_key_file: &str,
        tls_ca_pem: Option<Data>,
        tls_cert_pem: Option<Data>,
        tls_key_pem: Option<Data>,
        tls_server_name: &str,
        user: &str,
        password: &str,
        password_file: Option<&str>,
        consistency: Option<&str>,
        sessions: bool,
        monotonic_reads: bool,
        follow_restore: bool,
        calls_in_flight_max: Option<Number>,
        bytes_in_flight_max: Option<Number>,
        ignore_environment: bool,
    ) -> PyResult<Self> {
        let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        // A limit above the maximum means no limit.
        let limit = |Number(limit)| u32::try_from(limit).unwrap_or(u32::MAX);
        let millis = |timeout: Option<Seconds>| {
            timeout.filter(|timeout| !timeout.0.is_zero()).map_or(0, |timeout| timeout.as_millis())
        };
        let options = ClientOptions {
            endpoints: endpoints.into_iter().map(Bytes::from).collect(),
            only_endpoints,
            call_timeout_ms: millis(call_timeout),
            connect_timeout_ms: millis(connect_timeout),
            tls_ca_file: text(tls_ca_file),
            tls_cert_file: text(tls_cert_file),
            tls_key_file: text(tls_key_file),
            tls_ca_pem: tls_ca_pem.map(|pem| pem.0),
            tls_cert_pem: tls_cert_pem.map(|pem| pem.0),
            tls_key_pem: tls_key_pem.map(|pem| pem.0),
            tls_server_name: text(tls_server_name),
            user: text(user),
            password: text(password),
            password_file: password_file.map(text),
            consistency: consistency.map(requests::consistency).transpose()?.unwrap_or_default().into(),
            without_session: !sessions,
            monotonic_reads,
            follow_restore,
            calls_in_flight_max: calls_in_flight_max.map(limit),
            bytes_in_flight_max: bytes_in_flight_max.map(limit),
            ignore_environment,
        };
        let connector = Arc::new(Connector::new(options));
        // Reports invalid options now.
        connector.core(py)?;
        Ok(Self { connector, namespace: None })
    }

    /// Makes a call and waits for its answer. If a signal handler interrupts the call and it still succeeds, `late`
    /// gets the answer.
    #[pyo3(signature = (request, timeout=None, late=None))]
    fn call<'py>(
        &self,
        py: Python<'py>,
        request: &Request,
        timeout: Option<Seconds>,
        late: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (core, namespace) = (self.connector.core(py)?, self.namespace.clone());
        let cancel = CancellationToken::new();
        let timeout = timeout.map(|Seconds(timeout)| timeout);
        let trace = current_span(py)?;
        let submission = Submission { request: request.0.clone(), timeout, namespace, trace };
        let call = core.call(submission, cancel.clone());
        let (reply, raised) = wait(py, core.io_thread(), call, || cancel.cancel())?;
        let (answer, raised_since) = answers::object(py, core, &reply);
        let Some(raised) = raised.or(raised_since) else { return answer };
        if let (Ok(result), Some(late)) = (&answer, late) {
            late.call1((result,))?;
        }
        raised.set_cause(py, Some(answers::cancellation_error(py, request.writes(), answer)));
        Err(raised)
    }

    /// Identifies the lock or the election that a request acquires, in all namespaces of this client: a number for the
    /// client, and the full name. `None` for any other request, and for a semaphore, of which one thread may hold
    /// several permits.
    fn lock_id(&self, py: Python<'_>, request: &Request) -> PyResult<Option<(usize, Vec<u8>)>> {
        let core = self.connector.core(py)?;
        let exclusive = request.claim().filter(|_| !request.is_semaphore());
        Ok(exclusive.map(|claim| (Arc::as_ptr(core).addr(), [self.prefix(), &claim.name[..]].concat())))
    }

    /// A queue for the calls of an event loop.
    fn queue(&self, py: Python<'_>) -> PyResult<Queue> {
        Queue::open(self.connector.core(py)?, self.namespace.clone())
    }

    /// A client that sees only the keys with this prefix, without the prefix.
    fn namespace(&self, prefix: Data) -> Self {
        let namespace = Some([self.prefix(), &prefix.0[..]].concat().into());
        Self { connector: Arc::clone(&self.connector), namespace }
    }

    /// The prefix of its namespace.
    fn prefix(&self) -> &[u8] {
        self.namespace.as_deref().unwrap_or_default()
    }

    /// The timeout of requests without one of their own, in seconds.
    fn call_timeout(&self) -> f64 {
        self.connector.call_timeout().as_secs_f64()
    }

    /// Whether `close` was called, in this process or before its fork.
    fn is_closed(&self) -> bool {
        self.connector.is_closed()
    }

    /// The leader that the client knows.
    fn leader<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.connector.core(py)?.client().leader().map(|leader| answers::known_leader(py, &leader)).transpose()
    }

    /// The client's statistics.
    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        answers::stats(py, &self.connector.core(py)?.client().stats())
    }

    /// Whether this client, in any of its namespaces, has opened the resource in this process.
    fn owns(&self, handle: &Handle) -> bool {
        self.connector.opened().is_some_and(|core| handle.number_in(core).is_some())
    }

    /// Closes the client in this process. `inside` has the blocks that the caller is in, of any client.
    fn close(&self, py: Python<'_>, timeout: Option<Seconds>, inside: Vec<Bound<'_, Handle>>) -> PyResult<bool> {
        self.connector.mark_closed();
        let Some(core) = self.connector.opened() else { return Ok(true) };
        let timeout = timeout.map(|Seconds(timeout)| timeout);
        let inside: Vec<u64> = inside.into_iter().filter_map(|handle| handle.get().number_in(core)).collect();
        let (result, raised) =
            wait(py, core.io_thread(), core.close_inside(timeout, &inside), || core.client().abort())?;
        raised.map_or(Ok(result), Err)
    }
}

/// Runs `work` on this thread, and lets Python handle signals meanwhile. If a signal handler raises an exception, such
/// as `KeyboardInterrupt`, this calls `cancel`, which must end the work soon. Returns the work's result and the
/// exception.
fn wait<T: Send>(
    py: Python<'_>,
    io_thread: &IoThread,
    work: impl Future<Output = T> + Send,
    cancel: impl Fn(),
) -> PyResult<(T, Option<PyErr>)> {
    let mut work = pin!(work);
    let mut raised = None;
    loop {
        // Attaching to the interpreter may wait for other threads, so it is done only for signals and at the end.
        let polled = py.detach(|| io_thread.poll_for(SIGNAL_CHECK_INTERVAL, work.as_mut())).map_err(error)?;
        // Also at the end: otherwise Python would handle signals after the return, and drop the result.
        if raised.is_none()
            && let Err(signal) = py.check_signals()
        {
            cancel();
            raised = Some(signal);
        }
        if let Poll::Ready(result) = polled {
            return Ok((result, raised));
        }
    }
}

//! Observers, which receive events about calls, attempts and other changes.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{LeaseId, SessionId, v1};
use tokio::time::Instant;

use crate::types::{Error, ErrorKind, Leader, Outcome};

pub(crate) const OBSERVERS_MAX: usize = 8;

/// Receives events about a client's requests, for metrics and tracing.
///
/// The methods run in the task that makes the request, so they must not block. A panic in one is caught and has no
/// further effect. The client holds no lock while it calls them.
///
/// ```
/// use d_engine_client::{Attempt, Call, End, Observer};
///
/// struct Failures;
///
/// impl Observer for Failures {
///     fn attempt_ended(&self, call: &Call, attempt: &Attempt<'_>) {
///         if let End::Failed { kind, .. } = attempt.end {
///             println!("{} at {}: {} after {:?}", call.operation, attempt.address, kind.name(), attempt.elapsed);
///         }
///     }
/// }
/// # let _: d_engine_client::ClientBuilder = d_engine_client::Client::builder().observer(Failures);
/// ```
pub trait Observer: Send + Sync + 'static {
    /// Called when a request starts. Exactly one [`call_ended`](Self::call_ended) follows.
    fn call_started(&self, call: &Call) {
        let _ = call;
    }

    /// Returns the span to which a request belongs, so that the spans of the servers become its children. Called once,
    /// when the request begins. The `opentelemetry` feature uses the current span automatically. If several observers
    /// return a span, the first is used.
    fn trace_context(&self, call: &Call) -> Option<TraceContext> {
        let _ = call;
        None
    }

    /// Called when an attempt of a request ends.
    fn attempt_ended(&self, call: &Call, attempt: &Attempt<'_>) {
        let _ = (call, attempt);
    }

    /// Called when a request ends, with its number of attempts.
    fn call_ended(&self, call: &Call, attempts: u32, elapsed: Duration, end: End) {
        let _ = (call, attempts, elapsed, end);
    }

    /// Returns whether to report requests and attempts. Called once, when the observer is added. If false, only
    /// [`noticed`](Self::noticed) and [`logged`](Self::logged) are called, and requests have no extra overhead.
    fn wants_calls(&self) -> bool {
        true
    }

    /// Called for an event that is not tied to a request.
    fn noticed(&self, notice: &Notice) {
        let _ = notice;
    }

    /// Called for each line of the client's log, which also goes to `tracing`.
    fn logged(&self, record: &LogRecord<'_>) {
        let _ = record;
    }
}

/// A line of the client's log.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogRecord<'a> {
    /// The level: warning, or else info. Warnings are rate-limited.
    pub is_warning: bool,
    /// The whole line. It is meant for humans, and may change.
    pub text: &'a str,
    /// The event that the line describes, if it has a [`Notice`].
    pub notice: Option<&'a Notice>,
}

/// A request made by the application, or internally by the client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// Unique among the requests of a client.
    pub id: u64,
    /// The operation as errors name it, such as `put`.
    pub operation: &'static str,
    /// The gRPC method, such as `Kv/Put`, named as in the server's metrics.
    pub method: &'static str,
    /// Whether the client made the request internally, for example to maintain its session or to release a dropped
    /// lock.
    pub internal: bool,
}

/// An attempt that ended.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Attempt<'a> {
    /// The attempt number, starting at 1 for each request.
    pub number: u32,
    /// The address of the node (`host:port`).
    pub address: &'a str,
    /// The duration of the attempt.
    pub elapsed: Duration,
    /// How the attempt ended.
    pub end: End,
}

/// How a request or an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The request succeeded.
    Ok,
    /// The request failed.
    Failed {
        /// The kind of error.
        kind: ErrorKind,
        /// Whether the request took effect.
        outcome: Outcome,
    },
    /// The request's future was dropped.
    Abandoned,
}

impl End {
    /// Returns `Ok`, the name of the error kind, or `Abandoned`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "Ok",
            Self::Failed { kind, .. } => kind.name(),
            Self::Abandoned => "Abandoned",
        }
    }
}

/// An event that is not tied to a request.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Notice {
    /// The client discovered a leader, either in a newer term or after a period without one.
    Leader(Leader),
    /// The client's writes now use this session.
    Session(SessionId),
    /// A watch resumed on a new stream.
    WatchResumed,
    /// A lease that was kept alive is lost.
    LeaseLost(LeaseId),
    /// A registration was superseded or has failed. The error names its key.
    Registration(Error),
}

/// Identifies a span, as in W3C Trace Context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace ID. It must not be all zeros.
    pub trace_id: [u8; 16],
    /// The span ID. It must not be all zeros.
    pub span_id: [u8; 8],
    /// The lowest bit says whether the trace is recorded.
    pub flags: u8,
}

impl TraceContext {
    /// The message of the protocol; `None` if an id is all zeros.
    pub(crate) fn to_wire(self) -> Option<v1::TraceContext> {
        v1::TraceContext::new(self.trace_id, self.span_id, self.flags)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Observers {
    all: Vec<Arc<dyn Observer>>,
    of_calls: Vec<Arc<dyn Observer>>,
}

fn report_each(observers: &[Arc<dyn Observer>], report: impl Fn(&dyn Observer)) {
    for observer in observers {
        // Unwind safety: only the observer's own state can be left inconsistent.
        if catch_unwind(AssertUnwindSafe(|| report(&**observer))).is_err() {
            tracing::error!("an observer panicked");
        }
    }
}

impl Observers {
    pub(crate) fn add(&mut self, observer: Arc<dyn Observer>) {
        if observer.wants_calls() {
            self.of_calls.push(Arc::clone(&observer));
        }
        self.all.push(observer);
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn notice(&self, notice: &Notice) {
        report_each(&self.all, |observer| observer.noticed(notice));
    }

    pub(crate) fn log(&self, record: &LogRecord<'_>) {
        report_each(&self.all, |observer| observer.logged(record));
    }

    pub(crate) fn report_call(&self, report: impl Fn(&dyn Observer)) {
        report_each(&self.of_calls, report);
    }

    pub(crate) fn trace_context(&self, call: &Call) -> Option<TraceContext> {
        let ask = |observer: &Arc<dyn Observer>| {
            catch_unwind(AssertUnwindSafe(|| observer.trace_context(call))).unwrap_or_default()
        };
        self.of_calls.iter().find_map(ask)
    }

    /// The current time, if there is an observer that needs durations.
    pub(crate) fn now(&self) -> Option<Instant> {
        (!self.of_calls.is_empty()).then(Instant::now)
    }
}

impl fmt::Debug for Observers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} observers", self.all.len())
    }
}

//! Reports calls to observers, and creates their spans. A guard stands for each call, so that its start and its end are
//! reported exactly once, even if its future is dropped.

use d_engine_proto::v1;
use tokio::time::Instant;
use tracing::Span;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;

use super::shared::Shared;
use crate::connection::Address;
use crate::observe::{Attempt, Call, End, TraceContext};
use crate::protocol::{Failure, Idempotency, Unary};
use crate::types::Error;

const PACKAGE: &str = "d_engine.v1.";

pub(super) fn failed_end(failure: &Failure, idempotency: Idempotency) -> End {
    End::Failed { kind: failure.kind(), outcome: failure.outcome(idempotency) }
}

impl Shared {
    pub(crate) fn observe<R: Unary>(&self, internal: bool) -> ObservedCall<'_> {
        let id = self.counters.observed.next();
        if internal {
            self.counters.internal.add();
        }
        let call = Call { id, operation: R::OPERATION, method: R::METHOD, internal };
        let observers = &self.settings.observers;
        observers.report_call(|observer| observer.call_started(&call));
        let trace = observers.trace_context(&call);
        // With tracing's feature `log`, which any crate may enable, a disabled span is not free.
        let span = if LevelFilter::current() < LevelFilter::DEBUG {
            Span::none()
        } else {
            let operation = R::OPERATION;
            tracing::debug_span!("d_engine_call", operation, otel.status_code = Empty, error.type = Empty)
        };
        let started = observers.now();
        ObservedCall { shared: self, started, attempts: 0, fast_attempt: None, end: End::Abandoned, trace, span, call }
    }
}

/// A call in progress. Its end is reported when this is dropped.
pub(crate) struct ObservedCall<'a> {
    shared: &'a Shared,
    call: Call,
    started: Option<Instant>,
    attempts: u32,
    /// The node of an attempt on the [fast path](super::fast_path) while it is in progress, if an observer needs it.
    fast_attempt: Option<Address>,
    end: End,
    trace: Option<TraceContext>,
    span: Span,
}

impl ObservedCall<'_> {
    pub(crate) fn span(&self) -> Span {
        self.span.clone()
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.call.internal
    }

    pub(crate) fn succeeded(&mut self) {
        self.end = End::Ok;
    }

    pub(crate) fn ends<T>(&mut self, result: &Result<T, Error>) {
        self.end = match result {
            Ok(_) => End::Ok,
            Err(error) => End::Failed { kind: error.kind(), outcome: error.outcome() },
        };
    }

    pub(crate) fn is_traced(&self) -> bool {
        !self.span.is_disabled() || exported(&self.span).is_some()
    }

    pub(crate) fn set_parent(&mut self, parent: TraceContext) {
        self.trace = Some(parent);
    }

    pub(crate) fn trace(&self) -> Option<v1::TraceContext> {
        self.trace?.to_wire()
    }

    pub(crate) fn fast_attempt_begins(&mut self, address: &Address) {
        self.count_attempt();
        self.fast_attempt = self.started.is_some().then(|| address.clone());
    }

    /// Records the end of an attempt on the fast path. `None` means that the node has no pipeline, so this was no real
    /// attempt and is not reported.
    pub(crate) fn fast_attempt_ends(&mut self, end: Option<End>) {
        match (self.fast_attempt.take(), end) {
            (Some(address), Some(end)) => self.attempt_ended(&address, self.started, end),
            (_, None) => {
                self.attempts -= 1;
                self.shared.counters.attempts.subtract();
            }
            (None, Some(_)) => {}
        }
    }

    fn attempt_ended(&self, address: &Address, started: Option<Instant>, end: End) {
        if let Some(started) = started {
            let attempt = Attempt { number: self.attempts, address: address.as_str(), elapsed: started.elapsed(), end };
            self.shared.settings.observers.report_call(|observer| observer.attempt_ended(&self.call, &attempt));
        }
    }

    fn count_attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
        self.shared.counters.attempts.add();
    }

    pub(crate) fn attempt<'a>(&'a mut self, address: &'a Address) -> ObservedAttempt<'a> {
        self.count_attempt();
        let span = tracing::debug_span!(
            "d_engine_attempt",
            otel.name = %format_args!("{PACKAGE}{}", self.call.method),
            otel.kind = "client",
            otel.status_code = Empty,
            rpc.system = "grpc",
            rpc.service = %format_args!("{PACKAGE}{}", before(self.call.method, '/')),
            rpc.method = after(self.call.method, '/'),
            server.address = after(before(address.as_str(), ':'), '/'),
            server.port = after(address.as_str(), ':').parse::<u16>().ok(),
            error.type = Empty,
        );
        ObservedAttempt {
            started: self.shared.settings.observers.now(),
            end: End::Abandoned,
            call: self,
            address,
            span,
        }
    }
}

impl Drop for ObservedCall<'_> {
    fn drop(&mut self) {
        let counters = &self.shared.counters;
        counters.observed_ended.add();
        if self.end == End::Abandoned {
            counters.abandoned.add();
        }
        if let Some(address) = self.fast_attempt.take() {
            self.attempt_ended(&address, self.started, End::Abandoned);
        }
        note_end(&self.span, self.end);
        if let Some(started) = self.started {
            let elapsed = started.elapsed();
            let observers = &self.shared.settings.observers;
            observers.report_call(|observer| observer.call_ended(&self.call, self.attempts, elapsed, self.end));
        }
    }
}

/// An attempt in progress. Its end is reported when this is dropped.
pub(crate) struct ObservedAttempt<'a> {
    call: &'a ObservedCall<'a>,
    address: &'a Address,
    started: Option<Instant>,
    end: End,
    span: Span,
}

impl ObservedAttempt<'_> {
    pub(crate) fn span(&self) -> Span {
        self.span.clone()
    }

    /// The span that is sent to the node: the attempt's own, or the one that an observer returned.
    pub(crate) fn trace(&self) -> Option<v1::TraceContext> {
        exported(&self.span).or_else(|| self.call.trace?.to_wire())
    }

    pub(crate) fn ends<T>(mut self, result: &Result<T, Failure>, idempotency: Idempotency) {
        self.end = result.as_ref().map_or_else(|failure| failed_end(failure, idempotency), |_| End::Ok);
    }
}

impl Drop for ObservedAttempt<'_> {
    fn drop(&mut self) {
        note_end(&self.span, self.end);
        self.call.attempt_ended(self.address, self.started, self.end);
    }
}

fn note_end(span: &Span, end: End) {
    if end != End::Ok {
        span.record("error.type", end.name()).record("otel.status_code", "ERROR");
    }
}

fn before(text: &str, separator: char) -> &str {
    text.rsplit_once(separator).map_or("", |(before, _)| before)
}

fn after(text: &str, separator: char) -> &str {
    text.rsplit_once(separator).map_or(text, |(_, after)| after)
}

/// The OpenTelemetry context of a span, or of the surrounding one if the span is disabled.
#[cfg(feature = "opentelemetry")]
fn exported(span: &Span) -> Option<v1::TraceContext> {
    use opentelemetry::trace::TraceContextExt;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    // All spans are disabled, which this check finds faster than the rest.
    if LevelFilter::current() == LevelFilter::OFF {
        return None;
    }
    let context = if span.is_disabled() { Span::current().context() } else { span.context() };
    let span = context.span();
    let span = span.span_context();
    if !span.is_valid() {
        return None;
    }
    v1::TraceContext::new(span.trace_id().to_bytes(), span.span_id().to_bytes(), span.trace_flags().to_u8())
}

#[cfg(not(feature = "opentelemetry"))]
fn exported(_span: &Span) -> Option<v1::TraceContext> {
    None
}

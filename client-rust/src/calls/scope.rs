//! The scope of a client handle: the namespace, cancellation, deadline and parent span that apply to all its calls.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::settings::bounded;
use crate::observe::TraceContext;
use crate::protocol::Namespace;

#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) namespace: Namespace,
    pub(crate) cancel: Option<CancellationToken>,
    ends_at: Option<Instant>,
    pub(crate) trace: Option<TraceContext>,
    /// Whether the calls are the pages of a [`CountedRead`](super::CountedRead), which a closing client accepts.
    pub(crate) is_counted_read: bool,
}

impl Scope {
    pub(crate) fn in_namespace(self, prefix: &Bytes) -> Self {
        Self { namespace: self.namespace.nested(prefix), ..self }
    }

    pub(crate) fn cancelled_by(self, token: CancellationToken) -> Self {
        Self { cancel: Some(token), ..self }
    }

    pub(crate) fn in_span(self, parent: TraceContext) -> Self {
        Self { trace: Some(parent), ..self }
    }

    pub(crate) fn within(self, budget: Duration) -> Self {
        let ends_at = Instant::now() + bounded(budget);
        Self { ends_at: Some(self.ends_at.map_or(ends_at, |sooner| sooner.min(ends_at))), ..self }
    }

    pub(crate) fn with_limits_of(self, other: &Self) -> Self {
        Self { namespace: self.namespace, ..other.clone() }
    }

    pub(crate) fn detached(self) -> Self {
        Self { cancel: None, ends_at: None, trace: None, is_counted_read: false, ..self }
    }

    /// The part of `timeout` that a call may use if it starts now.
    pub(crate) fn budget(&self, timeout: Duration) -> Duration {
        let timeout = bounded(timeout);
        self.ends_at.map_or(timeout, |ends_at| timeout.min(ends_at.saturating_duration_since(Instant::now())))
    }

    /// Like [`budget`](Self::budget) for an optional timeout; `None` if there is no limit.
    pub(crate) fn limit(&self, timeout: Option<Duration>) -> Option<Duration> {
        match (timeout, self.ends_at) {
            (None, None) => None,
            (timeout, _) => Some(self.budget(timeout.unwrap_or(Duration::MAX))),
        }
    }
}

//! The options of a client, as set when it was built.

use std::sync::Arc;
use std::time::Duration;

use crate::connection::{ConnectTimeouts, Credentials, InProcessNode, Security};
use crate::observe::Observers;
use crate::types::Consistency;

const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) call_timeout: Duration,
    pub(crate) connect_timeouts: ConnectTimeouts,
    pub(crate) consistency: Option<Consistency>,
    pub(crate) sessions: bool,
    pub(crate) pipelined: bool,
    pub(crate) only_endpoints: bool,
    /// The only node of an embedded engine's client.
    pub(crate) in_process: Option<Arc<InProcessNode>>,
    pub(crate) monotonic_reads: bool,
    pub(crate) follow_restore: bool,
    pub(crate) renewal_ttl_max: Duration,
    pub(crate) calls_in_flight_max: u32,
    pub(crate) bytes_in_flight_max: u32,
    pub(crate) security: Security,
    pub(crate) credentials: Credentials,
    /// Whether an endpoint is written with `http://`, so that passwords and tokens may go to other hosts without TLS.
    pub(crate) allows_clear_text: bool,
    pub(crate) observers: Observers,
}

/// Limits a timeout to what deadlines can represent.
pub(crate) fn bounded(timeout: Duration) -> Duration {
    timeout.min(TIMEOUT_MAX)
}

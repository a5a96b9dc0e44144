//! Outage handling: while the cluster is unavailable, the client logs warnings, and shortens releases so that they do
//! not delay an exit.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::guard;
use tokio::time::Instant;

use super::closing::RELEASE_TIMEOUT;
use super::shared::{Shared, State};
use crate::types::Error;

/// A cluster that is unavailable for this long has an outage. A failover is much shorter.
const OUTAGE_AFTER: Duration = Duration::from_secs(10);
/// A release that fails after this long indicates an outage rather than a failover.
const FAILOVER_MAX: Duration = Duration::from_secs(3);
/// The timeout of further releases during an outage. It lets a release succeed if the cluster has just recovered.
pub(super) const UNREACHABLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The start of the current outage, and the number of leader changes that the client had seen by then.
pub(super) type Outage = Option<(Instant, u64)>;

#[derive(Debug, Default)]
pub(crate) struct Dependents(Arc<()>);

/// A watch or a kept lease holds one, so that [`Dependents`] counts it.
pub(crate) type Dependent = Arc<()>;

impl Dependents {
    pub(crate) fn add(&self) -> Dependent {
        Arc::clone(&self.0)
    }

    fn is_empty(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

impl State {
    fn knows_leader(&self) -> bool {
        self.topology.leader_is_usable() || self.control.open.as_ref().is_some_and(|member| member.knows_leader)
    }

    /// Records a response. Knowing a leader proves nothing without a response: a hung leader stays known for a while.
    pub(super) fn note_response(&mut self) {
        self.is_unreachable = self.is_unreachable && !self.knows_leader();
    }
}

impl Shared {
    /// Logs a warning during an outage. To be called every few seconds. Watches, caches and waiters outlast an outage
    /// without an error, so only this warning tells the application. An idle client logs nothing.
    pub(super) fn warn_of_outage(&self, outage: &mut Outage) {
        let cause = {
            let state = self.state.lock();
            let topology = &state.topology;
            // An embedded engine logs its own state.
            if state.knows_leader() || self.settings.in_process.is_some() {
                *outage = None;
                return;
            }
            outage.take_if(|(_, changes)| *changes != topology.leader_changes());
            let (since, _) = outage.get_or_insert((Instant::now(), topology.leader_changes()));
            if since.elapsed() < OUTAGE_AFTER || (self.dependents.is_empty() && !self.in_flight.has_calls()) {
                return;
            }
            let mut problems: Vec<String> = topology.problems().into_iter().map(|problem| problem.message).collect();
            if problems.is_empty() {
                problems.extend(topology.addresses().iter().map(|address| format!("{address}: no leader was named")));
            }
            topology.rejection().map_or_else(|| problems.join("; "), |rejection| rejection.message.clone())
        };
        self.warn("the client cannot reach a leader, and keeps trying", &cause);
    }

    /// Whether a release has waited for the cluster in vain, and no member has responded with a leader since.
    pub(super) fn is_unreachable(&self) -> bool {
        self.state.lock().is_unreachable && guard!("one-wait")
    }

    /// Runs a `release` with its timeout: `budget`, or else the call timeout. An application that exits releases its
    /// locks one after the other, so only the first release waits for an unreachable cluster. An application that asks
    /// for more time, or tries again, gets the full timeout.
    pub(crate) async fn time_release<T, F: Future<Output = Result<T, Error>>>(
        &self,
        budget: Option<Duration>,
        is_first_attempt: bool,
        release: impl FnOnce(Duration) -> F,
    ) -> Result<T, Error> {
        let mut timeout = budget.unwrap_or(self.settings.call_timeout);
        if is_first_attempt && budget.is_none_or(|budget| budget <= RELEASE_TIMEOUT) && self.is_unreachable() {
            timeout = timeout.min(UNREACHABLE_TIMEOUT);
        }
        let (begun, result) = (Instant::now(), release(timeout).await);
        if begun.elapsed() >= FAILOVER_MAX && result.as_ref().is_err_and(|error| error.kind().is_transient()) {
            self.state.lock().is_unreachable = true;
        }
        result
    }
}

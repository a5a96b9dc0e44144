//! Keeps increments out of the log until every member can apply them. The leader checks the members before each
//! increment until one has been applied; from then on, older nodes cannot join.

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, Outcome, operation::Request};

use crate::consensus::{Appliers, Role};
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{Touch, Touches};

impl Engine {
    /// Whether increments can be proposed without [`check_counter_support`](Self::check_counter_support).
    pub(in crate::engine) fn has_counters(&self) -> bool {
        self.inner.kv.with_store(|store| store.state().knows_counters)
    }

    /// Makes sure that every member can apply increments.
    pub(in crate::engine) async fn check_counter_support(&self, deadline: Deadline) -> Result<(), EngineError> {
        if self.has_counters() {
            return Ok(());
        }
        if self.consensus().role() != Role::Leader {
            return Err(self.not_leader());
        }
        // A member that hangs must leave time for the increment itself.
        let timeout = deadline.saturating_duration_since(Deadline::now()) / 2;
        // Boxed, so that other writes do not carry its size.
        let members = Box::pin(self.consensus().appliers_of_members(timeout)).await;
        let is_older =
            |known: &Result<Appliers, String>| known.as_ref().is_ok_and(|known| *known < Appliers::KnowCounters);
        if let Some((id, _)) = members.iter().find(|(_, known)| is_older(known)) {
            return Err(too_old(&format!("node {id}")));
        }
        match members.into_iter().find_map(|(id, known)| Some((id, known.err()?))) {
            Some((id, reason)) => Err(self.unavailable(format!(
                "the first increment must check the version of every member, but node {id} does not respond: {reason}"
            ))),
            None => Ok(()),
        }
    }
}

/// The error for an increment that `member` could not apply.
pub(in crate::engine) fn too_old(member: &str) -> EngineError {
    let message = format!("counters need version 0.4.0 or later on every member, but {member} runs an older version");
    EngineError::rejected(v1::ErrorDetail::of(ErrorCode::Unsupported, Outcome::NotApplied), message)
}

/// Whether a request is an increment, or a transaction with one.
pub(in crate::engine) fn increments(request: &Request) -> bool {
    let Request::Txn(txn) = request else { return matches!(request, Request::Increment(_)) };
    let mut found = false;
    txn.touches(&mut |touch| found |= matches!(touch, Touch::Increment { .. }));
    found
}

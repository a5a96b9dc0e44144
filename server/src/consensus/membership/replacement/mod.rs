//! Self-replacement: a node without data, the *successor*, replaces the member that has its node ID. Below, X is the
//! incarnation of that member's lost data directory, and a *promotable* learner becomes a voter once it has caught up.
//!
//! ```text
//! successor                                   leader
//! hello ─────────────────────────────────────► "I know your ID by incarnation X"
//! hello ─────────────────────────────────────► another incarnation under a member's ID: queues a check
//! "I replace X" ◄───────────────────────────── hello, at the member's address; also to the other voters
//!                                              decides (`decision`)
//!                                              demotes X to a promotable learner, by joint consensus
//! catches up ◄──────────────────────────────── records the successor's incarnation in place of X
//! votes                                        promotes it, like any learner that has caught up
//! ```
//!
//! The request is the successor's hello *response*, which the leader fetches from the member's address when it decides.
//! So a late or duplicated hello request has no effect, and only the process at that address can request a replacement.
//!
//! The ID never leaves the membership, and the member stays promotable. So any leader can continue after any step, and
//! sees from the membership alone that a replacement is in progress. The incarnation changes only after the demotion is
//! committed: otherwise the empty successor would vote in place of a member that has acknowledged entries.

mod decision;
mod history;
mod leader;
mod successor;

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::clock::Moment;
use crate::metrics::self_replacement::SelfReplacementMetrics;
use history::ReplacementHistory;
pub(super) use leader::ReplacementQueue;
use successor::ReplacementRequest;

/// This node's state for self-replacements: as a successor, as a leader, and as a member that counts replacements.
pub(crate) struct SelfReplacement {
    pub(crate) is_enabled: bool,
    request: Mutex<ReplacementRequest>,
    history: Mutex<ReplacementHistory>,
    /// Why this node last rejected a request, by the member's ID.
    rejections: Mutex<BTreeMap<u32, String>>,
    metrics: SelfReplacementMetrics,
}

impl SelfReplacement {
    pub(crate) fn new(is_enabled: bool, metrics: SelfReplacementMetrics) -> Self {
        Self { is_enabled, request: Mutex::default(), history: Mutex::default(), rejections: Mutex::default(), metrics }
    }

    pub(super) fn replaced_too_often(&self) -> Vec<u32> {
        self.history.lock().at_limit(Moment::now())
    }

    pub(super) fn last_rejection_reason(&self, id: u32) -> String {
        self.rejections.lock().get(&id).cloned().unwrap_or_default()
    }
}

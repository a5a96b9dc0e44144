//! The successor's side of self-replacement: finds out which incarnation it has to replace, and logs why it waits.

use d_engine_proto::v1;

use super::SelfReplacement;
use crate::consensus::membership::handshake::HelloResponses;
use crate::consensus::peers::wire::log_id_from_wire;
use crate::metrics::self_replacement::ReplacementStep;

#[derive(Default)]
pub(super) struct ReplacementRequest {
    /// The incarnation to replace; 0: none.
    replaces: u64,
    was_ever_made: bool,
    waiting_reason: String,
}

impl SelfReplacement {
    /// The incarnation that this node asks to replace; 0: none.
    pub(crate) fn incarnation_to_replace(&self) -> u64 {
        self.request.lock().replaces
    }

    /// Whether this process has ever requested a replacement, which shows that its ID belongs to a cluster.
    pub(crate) fn was_ever_requested(&self) -> bool {
        self.request.lock().was_ever_made
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let request = self.request.lock();
        let reason = match request.waiting_reason.as_str() {
            "" => "the leader has yet to replace the member with its ID",
            reason => reason,
        };
        (request.replaces != 0).then(|| format!("this node has no data, and self-replacement is waiting: {reason}"))
    }

    /// Updates the request after a round of hellos. `may_self_replace` is false if self-replacement is disabled, or if
    /// this node is a member already. The node then requests nothing.
    pub(crate) fn update_request(&self, own_incarnation: u64, may_self_replace: bool, hellos: &HelloResponses) {
        // Trust the response with the newest membership, and the leader's among equals.
        let of_cluster = hellos.values().filter(|hello| hello.cluster_id != 0);
        let newest = of_cluster.max_by_key(|hello| (hello.membership.map(log_id_from_wire), is_from_leader(hello)));
        let request = &mut *self.request.lock();
        let replaces = match newest {
            _ if !may_self_replace => 0,
            Some(hello) if hello.known_incarnation == own_incarnation => 0,
            Some(hello) => hello.known_incarnation,
            None => request.replaces,
        };
        if replaces != request.replaces {
            if replaces == 0 {
                tracing::info!("self-replacement: the lost data directory is no longer a member");
            } else {
                tracing::warn!(
                    lost = format_args!("{replaces:016x}"),
                    "self-replacement: the cluster knows this node by a data directory that it does not have; asking \
                     the leader to replace that member"
                );
                self.metrics.count(ReplacementStep::Requested);
            }
            *request = ReplacementRequest { replaces, was_ever_made: true, waiting_reason: String::new() };
            self.metrics.set_waiting(replaces != 0);
        }
        let reason = waiting_reason(hellos);
        if replaces != 0 && !reason.is_empty() && reason != request.waiting_reason {
            tracing::warn!("self-replacement is waiting: {reason}");
            reason.clone_into(&mut request.waiting_reason);
        }
    }
}

fn is_from_leader(hello: &v1::HelloResponse) -> bool {
    hello.leader_id == hello.node_id
}

/// Why the request is not granted; empty if no reason is known.
fn waiting_reason(hellos: &HelloResponses) -> &str {
    match hellos.values().find(|hello| is_from_leader(hello)) {
        None => {
            "no leader responds; start the other members, and if a majority of the voters have lost their data, follow \
             docs/operating/disaster-recovery.md"
        }
        Some(leader) if !leader.allows_self_replacement => {
            "the leader does not have cluster.self_replacement enabled; enable it on every \
             member, or run `d-engine member replace`"
        }
        Some(leader) => &leader.replacement_rejection,
    }
}

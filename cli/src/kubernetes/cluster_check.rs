//! Decides whether a pod that has data starts its node, so that one Service never leads to two clusters.
//!
//! Volumes outlive their release, and those that a smaller release does not use may hold a quorum of an earlier cluster:
//!
//! ```text
//! 3 pods of cluster A ── uninstall, lose volume 0 ── install 1 pod: cluster B ── scale to 3: pods 1 and 2 are A again
//! ```
//!
//! So a pod starts only if no other pod runs another cluster, and the [`Record`] names the pod's cluster. A pod that
//! waits keeps its data: only an operator knows which cluster is wanted.

use d_engine_common::text;
use d_engine_server::storage::StorageState;

use super::record::{self, Record, format_id};
use super::{Decision, PodState, StatefulSet};
use crate::failure::Failure;
use crate::output;

/// A pod whose volume has the data of a cluster.
pub(super) struct PodWithData<'a> {
    set: &'a StatefulSet,
    id: u32,
    cluster_id: u64,
    /// Whether a restore has written the data, and no node has run on it since.
    is_restored: bool,
}

impl<'a> PodWithData<'a> {
    /// The pod of node `id`; `None` if its log belongs to no cluster.
    pub(super) fn of(set: &'a StatefulSet, id: u32, log: &StorageState) -> Option<Self> {
        // A log that has begun with a leader's snapshot has that leader's vote, or one of a later term.
        let is_first_vote = log.vote.zip(log.purged).is_some_and(|(vote, at)| !vote.committed && vote.term == at.term);
        Some(Self { set, id, cluster_id: log.identity?.cluster_id?, is_restored: is_first_vote && log.last.is_none() })
    }

    /// Records the pod's cluster if it is the release's. `others` are all other pods. `record` is `None` if the pod has
    /// no access to the Kubernetes API.
    pub(super) async fn check(
        &self,
        others: &[(u32, PodState)],
        record: Option<&impl Record>,
    ) -> Result<Decision, Failure> {
        for (id, state) in others {
            if let Some(other) = state.cluster_id().filter(|other| *other != self.cluster_id) {
                return Ok(self.wait(&format!("pod {} runs cluster {}", self.set.pod(*id), format_id(other))));
            }
        }
        let Some(record) = record else { return Ok(Decision::Start) };
        let own = format_id(self.cluster_id);
        match record.read().await {
            // The cluster must survive restarts while the Kubernetes API is down.
            Err(failure) => output::message(&text::visible(&format!("starting without the cluster's ID: {failure}"))),
            // After a reinstall. If the volumes are of several clusters, only one of these requests succeeds.
            Ok(None) => record.create(&own).await?,
            Ok(Some(recorded)) if recorded == own => {}
            Ok(Some(_)) if self.is_record_outdated(others) => record.replace(&own).await?,
            Ok(Some(recorded)) => {
                let name = record::name(&self.set.name);
                return Ok(self.wait(&format!("the ConfigMap {name} names cluster {recorded}")));
            }
        }
        Ok(Decision::Start)
    }

    /// Whether the recorded cluster has been replaced by this pod's, as after a restore: clients are served by this
    /// pod's cluster already, or no pod has other data.
    fn is_record_outdated(&self, others: &[(u32, PodState)]) -> bool {
        let has_no_other_data = |(id, state): &(u32, PodState)| match state {
            PodState::Empty | PodState::Ready(_) | PodState::NotReady(Some(_)) => true,
            // Without data, the first pod runs no node until another pod does.
            PodState::Down(_) => *id == 1 && self.is_restored,
            PodState::NotReady(None) => false,
        };
        others.iter().any(|(_, state)| *state == PodState::Ready(self.cluster_id))
            || others.iter().all(has_no_other_data)
    }

    fn wait(&self, conflict: &str) -> Decision {
        let (pod, namespace) = (self.set.pod(self.id), &self.set.namespace);
        Decision::Wait(format!(
            "this pod does not start: its volume has the data of cluster {}, but {conflict}. To delete this data and \
             join that cluster, run: kubectl delete pvc/data-{pod} pod/{pod} --namespace {namespace}. To keep this data \
             instead, see \"Volumes of two clusters\" in docs/operating/kubernetes.md",
            format_id(self.cluster_id)
        ))
    }
}

#[cfg(test)]
mod tests {
    use d_engine_client::NodeId;
    use d_engine_server::consensus::{Member, begin_alone};
    use d_engine_server::storage::{Durability, MemoryStorageEngine, StorageEngine};

    use super::super::record::fake::{FakeRecord, Fault};
    use super::super::stateful_set;
    use super::PodState::{Empty, NotReady, Ready};
    use super::*;

    const OWN: u64 = 0xa;
    const OTHER: u64 = 0xb;
    const DOWN: PodState = PodState::Down(String::new());

    /// The decision of the third pod, given the states of the first and the second.
    async fn decide(is_restored: bool, others: [PodState; 2], record: &FakeRecord) -> Decision {
        let (set, others) = (stateful_set(3), (1..).zip(others).collect::<Vec<_>>());
        PodWithData { set: &set, id: 3, cluster_id: OWN, is_restored }.check(&others, Some(record)).await.unwrap()
    }

    fn waits_because(decision: &Decision, words: &str) -> bool {
        matches!(decision, Decision::Wait(reason) if reason.contains(words) && reason.contains("pvc/data-db-2"))
    }

    #[tokio::test]
    async fn no_pod_starts_beside_another_cluster() {
        for recorded in [None, Some(OWN), Some(OTHER)] {
            for first in [Ready(OTHER), NotReady(Some(OTHER))] {
                let record = FakeRecord::of(recorded);
                let decision = decide(true, [first, Ready(OWN)], &record).await;
                assert!(waits_because(&decision, "pod db-0 runs cluster 000000000000000b"), "{decision:?}");
                assert_eq!(record.read().await.unwrap(), recorded.map(format_id));
            }
        }
    }

    #[tokio::test]
    async fn an_earlier_cluster_does_not_return_while_the_recorded_one_may_only_be_down() {
        for (is_restored, others) in [
            (false, [DOWN, DOWN]),
            (false, [DOWN, Empty]),
            (false, [DOWN, NotReady(Some(OWN))]),
            (false, [NotReady(None), Empty]),
            // The backup may have been restored in the second pod too.
            (true, [Empty, DOWN]),
        ] {
            let decision = decide(is_restored, others, &FakeRecord::of(Some(OTHER))).await;
            assert!(waits_because(&decision, "db-cluster names cluster 000000000000000b"), "{decision:?}");
        }
    }

    #[tokio::test]
    async fn a_pod_records_its_cluster_after_a_reinstall_or_a_restore() {
        for (recorded, is_restored, others) in [
            (None, false, [DOWN, DOWN]),
            (Some(OTHER), true, [DOWN, Empty]),
            (Some(OTHER), false, [Empty, NotReady(Some(OWN))]),
            // A rolling upgrade from a version that did not record the restore.
            (Some(OTHER), false, [DOWN, Ready(OWN)]),
        ] {
            let record = FakeRecord::of(recorded);
            assert_eq!(decide(is_restored, others, &record).await, Decision::Start);
            assert_eq!(record.read().await.unwrap(), Some(format_id(OWN)));
        }
    }

    #[tokio::test]
    async fn all_pods_restart_with_or_without_the_kubernetes_api() {
        let record = FakeRecord::of(Some(OWN));
        for fault in [Fault::LosesRequest, Fault::Unreachable] {
            record.fault.set(fault);
            assert_eq!(decide(false, [DOWN, DOWN], &record).await, Decision::Start);
        }
    }

    #[test]
    fn data_counts_as_restored_only_until_its_node_has_run() {
        let (set, log) = (stateful_set(3), MemoryStorageEngine::default());
        assert!(PodWithData::of(&set, 3, &log.state().unwrap()).is_none());
        let initial_state = begin_alone(NodeId(3), Member::default(), None);
        log.write(&initial_state.operations, Durability::Fsync).unwrap();
        let mut state = log.state().unwrap();
        let pod = PodWithData::of(&set, 3, &state).unwrap();
        assert_eq!((pod.cluster_id, pod.is_restored), (initial_state.cluster_id, true));
        state.vote.as_mut().unwrap().committed = true;
        assert!(!PodWithData::of(&set, 3, &state).unwrap().is_restored);
    }
}

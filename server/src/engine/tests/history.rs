//! The time of a kept change, and writes on a member that does not know a rule yet.

use std::sync::OnceLock;

use bytes::BytesMut;
use d_engine_proto::v1::change_history_request::Change;
use d_engine_proto::v1::command::Command;
use futures_util::future::join;

use super::behind::{ApplyGate, pause_apply};
use super::*;
use crate::consensus::ProposalFlow;
use crate::engine::write::admission::WriteSource;

async fn keep(leader: &Node) {
    let change = Some(Change::Keep(v1::KeepHistory { prefix: "config/".into(), retention_ms: LONG_MS }));
    leader.engine.change_history(v1::ChangeHistoryRequest { change }, soon()).await.unwrap();
}

async fn kept_times(node: &Node) -> Vec<u64> {
    let range = Some(v1::KeyRange { start: "config/".into(), end: "config0".into() });
    let page = node.engine.history(v1::HistoryRequest { range, ..Default::default() }, soon()).await.unwrap();
    page.changes.iter().map(|change| change.time_unix_ms).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn write_on_a_member_that_lacks_the_rule_is_kept_once() {
    let gate = ApplyGate::default();
    let cluster = behind::start(&gate).await;
    let (leader, learner) = (&cluster.0[0], &cluster.0[1]);
    within(learner.engine.consensus().wait_until_joined()).await;
    let release = pause_apply(&gate);
    keep(leader).await;
    let before = leader.engine.revision();
    let resume = async {
        until("the write is applied", || leader.engine.revision() > before).await;
        assert!(!learner.kv.has_history_rules());
        drop(release);
    };
    join(learner.engine.put_anywhere(put("config/a"), soon()), resume).await.0.unwrap();
    assert!(matches!(kept_times(learner).await[..], [time] if time != 0));
}

/// Otherwise a rollback to a time during an outage would not undo the writes that waited for its end.
#[tokio::test(flavor = "multi_thread")]
async fn write_that_waited_for_a_leader_has_the_time_of_its_proposal() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    keep(leader).await;
    let (audit, buffer) = (&OnceLock::new(), &mut BytesMut::new());
    let source = WriteSource::Caller { forwards: true, trace: None, audit, buffer };
    let write = leader.engine.admit(Command::Put(put("config/a")).into(), source).unwrap();
    let now_ms = || leader.engine.consensus().cluster_time_ms().unwrap();
    let later_ms = now_ms() + 20;
    until("the clock has advanced", || now_ms() >= later_ms).await;
    leader.engine.commit(ProposalFlow::Local, &write, soon()).await.unwrap();
    assert!(kept_times(leader).await[0] >= later_ms);
}

//! The outcome that a member reports for a forwarded membership change, if the leader's responses leave it unknown.

use std::sync::atomic::{AtomicUsize, Ordering};

use d_engine_proto::v1::change_member_request::Change;
use d_engine_proto::v1::forwarded_answer::Answer;
use futures_util::FutureExt;
use prost::Message;

use super::*;
use crate::consensus::FeatureLevel;
use crate::services::serve_peers;

/// The engine of a learner. Its leader responds to each forwarded change or renewal with the next of these errors.
async fn learner_with_responses(errors: Vec<v1::ErrorDetail>) -> (Engine, [tempfile::TempDir; 2]) {
    let listeners = [listen().await, listen().await];
    let members = [member(1, &listeners[0]), v1::InitialMember { learner: true, ..member(2, &listeners[1]) }];
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node_config = stable_config();
    let mut nodes = Vec::new();
    for ((listener, directory), id) in listeners.into_iter().zip(&directories).zip(1..) {
        let kv = Arc::new(KvStateMachine::open(&directory.path().join("state")).unwrap());
        let (log, metrics) = (Arc::new(MemoryStorageEngine::default()), Arc::new(Metrics::new()));
        let config = consensus_config(id, &members, &node_config, directory.path());
        let (consensus, peers) = Consensus::start(config, log, kv.clone(), metrics.clone(), None).await.unwrap();
        tokio::spawn(serve_peers(plain_port(listener), peers, &node_config, metrics.clone(), std::future::pending()));
        nodes.push((consensus, kv, metrics));
    }
    let next = AtomicUsize::new(0);
    let respond = move |call, _| {
        let is_report =
            matches!(v1::ForwardedCall::decode(call).unwrap().call, Some(v1::forwarded_call::Call::DiskReport(_)));
        let detail = if is_report { None } else { errors.get(next.fetch_add(1, Ordering::Relaxed)).cloned() };
        let answer = Some(Answer::Error(v1::ForwardedError { detail, message: "as the test wants it".to_owned() }));
        std::future::ready(bytes::Bytes::from(v1::ForwardedAnswer { answer }.encode_to_vec())).boxed()
    };
    nodes[0].0.set_forward_handler(Arc::new(respond), || FeatureLevel::Base);
    let (consensus, kv, metrics) = nodes[1].clone();
    within(consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    // Keeps the leader running.
    tokio::spawn(async move {
        let _nodes = nodes;
        std::future::pending::<()>().await;
    });
    (Engine::new(consensus, kv, config(), metrics), directories)
}

/// The first attempt may have made the change, which may even be why the last one is rejected.
#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_retry_does_not_hide_that_a_change_may_have_been_made() {
    let attempts = [
        v1::ErrorDetail::of(ErrorCode::LeadershipLost, Outcome::Unknown),
        v1::ErrorDetail::of(ErrorCode::NotLeader, Outcome::NotApplied),
        v1::ErrorDetail::of(ErrorCode::FailedPrecondition, Outcome::NotApplied),
    ];
    let (engine, _directories) = learner_with_responses([&attempts[..], &attempts, &attempts[1..]].concat()).await;
    let placement = v1::MemberPlacement { id: 3, is_new: true, ..Default::default() };
    let added = engine.add_or_update_member_via_leader(placement, soon()).await;
    assert_eq!(added.unwrap_err().detail().outcome(), Outcome::Unknown);

    // The second time, every attempt is certain.
    for outcome in [Outcome::Unknown, Outcome::NotApplied] {
        let removed = engine.change_member_via_leader(Change::Remove(v1::RemoveMember { id: 3 }), soon()).await;
        assert_eq!(removed.unwrap_err().detail().outcome(), outcome);
    }
}

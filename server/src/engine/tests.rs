//! Clusters of whole engines in one process: real consensus and stores, ports on loopback, the log in memory.

mod alarms;
mod behind;
mod counters;
mod forwarding;
mod history;
mod member_changes;
mod pacing;
mod pipeline;
mod policy;
mod renewals;
mod size;
mod stubs;

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::v1::{self, Consistency, Outcome, compact_request::Target};
use d_engine_proto::{ErrorCode, LeaseId, Revision};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::*;
use crate::cluster::{
    TEST_TIMEOUT, consensus_config, engine_config as config, listen, member, plain_port, poll_pause, stable_config,
    until, until_plans_are_accepted, until_some, within,
};
use crate::services::serve_clients;
use crate::state_machine::{StateMachine, StoreTime};
use crate::storage::MemoryStorageEngine;
use crate::storage::layout::BACKUP_STAGING_DIRECTORY;

/// The TTL of leases that must not expire during a test.
const LONG_MS: u64 = 3_600_000;

struct Node {
    engine: Engine,
    kv: Arc<KvStateMachine>,
    address: String,
    _serving: oneshot::Sender<()>,
    _directory: tempfile::TempDir,
}

struct Cluster(Vec<Node>);

impl Cluster {
    async fn start(nodes: usize) -> Self {
        Self::start_with(nodes, &config()).await
    }

    async fn start_with(nodes: usize, config: &EngineConfig) -> Self {
        Self::start_beside(None, nodes, config, None).await
    }

    /// Starts a cluster; `silent` is the port of a further member that never responds. With a `gate`, the last node is
    /// a learner, and the state machine of the node with that ID can be paused.
    async fn start_beside(
        silent: Option<&TcpListener>,
        nodes: usize,
        config: &EngineConfig,
        gate: Option<(u32, &behind::ApplyGate)>,
    ) -> Self {
        let mut listeners = Vec::new();
        for _ in 0..nodes {
            listeners.push(listen().await);
        }
        let is_learner = |id: u32| gate.is_some() && id as usize == nodes;
        let member = |(id, listener)| v1::InitialMember { learner: is_learner(id), ..member(id, listener) };
        let members: Vec<_> = (1..).zip(listeners.iter().chain(silent)).map(member).collect();
        let mut started = Vec::new();
        for (listener, id) in listeners.into_iter().zip(1..) {
            let directory = tempfile::tempdir().unwrap();
            let kv = Arc::new(KvStateMachine::open(&directory.path().join("state")).unwrap());
            let node_config = stable_config();
            let consensus_config = consensus_config(id, &members, &node_config, directory.path());
            let address = consensus_config.client_address.clone();
            let metrics = Arc::new(Metrics::new());
            let storage = Arc::new(MemoryStorageEngine::default());
            let machine: Arc<dyn StateMachine> = match gate {
                Some((held, gate)) if held == id => Arc::new(behind::PausableStore::new(kv.clone(), gate.clone())),
                _ => kv.clone(),
            };
            let (consensus, peers) =
                Consensus::start(consensus_config, storage, machine, metrics.clone(), None).await.unwrap();
            let engine = Engine::new(consensus, kv.clone(), config.clone(), metrics.clone());
            let (serving, stopped) = oneshot::channel::<()>();
            let shutdown = async {
                let _ = stopped.await;
            };
            tokio::spawn(serve_clients(
                plain_port(listener),
                engine.clone(),
                Some(peers),
                &node_config,
                metrics,
                shutdown,
            ));
            started.push(Node { engine, kv, address, _serving: serving, _directory: directory });
        }
        Self(started)
    }

    /// The leader, once it is ready, and the other nodes, once they know the leader and have joined.
    async fn roles(&self) -> (&Node, Vec<&Node>) {
        let leads = |node: &&Node| node.engine.is_leader() && node.engine.consensus().store_time().is_some();
        let leader = until_some("a leader", || self.0.iter().find(leads)).await;
        until_plans_are_accepted(&leader.kv).await;
        let id = leader.engine.consensus().node_id();
        let followers: Vec<_> = self.0.iter().filter(|node| node.engine.consensus().node_id() != id).collect();
        for follower in &followers {
            let mut known = follower.engine.consensus().leader_changes();
            within(known.wait_for(|known| known.is_some_and(|known| known.leader_id == id.get()))).await.unwrap();
            until_plans_are_accepted(&follower.kv).await;
            within(follower.engine.consensus().wait_until_joined()).await;
        }
        (leader, followers)
    }
}

impl Node {
    fn now(&self) -> StoreTime {
        self.engine.consensus().store_time().unwrap()
    }

    async fn put(&self, key: &'static str) -> v1::PutResponse {
        self.engine.put(put(key), soon()).await.unwrap()
    }

    async fn grant(&self, ttl_ms: u64) -> LeaseId {
        let request = v1::LeaseGrantRequest { ttl_ms, ..Default::default() };
        LeaseId(self.engine.grant_lease(request, soon()).await.unwrap().lease)
    }

    /// Puts more keys with a TTL than one log entry may expire, so that overdue keys stay in memory for a while.
    /// Returns the deadline of the last key.
    async fn put_keys_expiring_together(&self) -> StoreTime {
        const TXNS: u32 = 40;
        const KEYS_PER_TXN: u32 = 100;
        let txn = |number: u32| {
            let put = |key: u32| {
                let key = format!("{number}/{key}").into();
                let put = v1::PutRequest { key, value: "v".into(), ttl_ms: 1000, ..Default::default() };
                v1::TxnOperation { operation: Some(v1::txn_operation::Operation::Put(put)) }
            };
            let then = (0..KEYS_PER_TXN).map(put).collect();
            self.engine.txn(v1::TxnRequest { then, ..Default::default() }, soon())
        };
        let written = futures_util::future::join_all((0..TXNS).map(txn)).await;
        written
            .into_iter()
            .flat_map(|answer| answer.unwrap().results)
            .filter_map(|result| match result.result {
                Some(v1::txn_result::Result::Put(put)) => Some(LeaseId(put.lease)),
                _ => None,
            })
            // Leases that have already expired were due earlier.
            .filter_map(|lease| self.kv.current().lease(lease).map(|lease| lease.deadline))
            .max()
            .unwrap_or_default()
    }

    async fn get(&self, key: &'static str, consistency: Consistency) -> Option<v1::KeyValue> {
        let read = v1::ReadOptions { consistency: consistency.into(), ..Default::default() };
        self.engine.get(v1::GetRequest { key: key.into(), read: Some(read) }, soon()).await.unwrap().kv
    }

    async fn count(&self, consistency: Consistency) -> u64 {
        let read = v1::ReadOptions { consistency: consistency.into(), ..Default::default() };
        let range = Some(v1::KeyRange::default());
        let request = v1::RangeRequest { range, read: Some(read), count_only: true, ..Default::default() };
        self.engine.range(request, soon()).await.unwrap().count.unwrap()
    }
}

fn put(key: &'static str) -> v1::PutRequest {
    v1::PutRequest { key: key.into(), value: "v".into(), ..Default::default() }
}

fn soon() -> Deadline {
    Deadline::now() + TEST_TIMEOUT
}

fn code<T>(result: Result<T, EngineError>) -> Option<ErrorCode> {
    ErrorCode::from_number(result.err()?.detail().code)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_is_kept_alive_lasts_and_ends_when_that_stops() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let lease = leader.grant(5000).await;
    leader.engine.put(v1::PutRequest { lease: lease.get(), ..put("k") }, soon()).await.unwrap();
    let first_deadline = leader.kv.current().lease(lease).unwrap().deadline;
    let requests = stream::unfold(tokio::time::interval(Duration::from_millis(10)), move |mut pace| async move {
        pace.tick().await;
        Some((v1::LeaseRenewRequest { lease: lease.get() }, pace))
    });
    let mut answers = Box::pin(leader.engine.keep_leases(requests));
    while leader.now() <= first_deadline {
        let answer = within(answers.next()).await.unwrap().unwrap();
        assert_eq!((answer.lease, answer.ttl_ms), (lease.get(), 5000));
    }
    assert!(leader.get("k", Consistency::Linearizable).await.is_some());
    drop(answers);
    within(leader.kv.revisions().wait_for(|revision| *revision >= Revision(2))).await.unwrap();
    assert_eq!(leader.get("k", Consistency::Linearizable).await, None);
    let request = v1::LeaseRenewRequest { lease: lease.get() };
    assert_eq!(code(leader.engine.renew_lease(request, soon()).await), Some(ErrorCode::LeaseNotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn many_keep_alives_are_answered_in_their_order() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let lease = leader.grant(LONG_MS).await.get();
    // Each stream names different leases that do not exist. Together they exceed one command, and do not fill it
    // evenly.
    let requested =
        |stream: u64| (1..=300).map(move |number| if number % 3 == 0 { lease } else { lease + number + stream });
    let keep = |stream| {
        let requests = stream::iter(requested(stream)).map(|lease| v1::LeaseRenewRequest { lease });
        leader.engine.keep_leases(requests).map(Result::unwrap).collect::<Vec<_>>()
    };
    for (stream, answers) in (0..).zip(within(join_all((0..20).map(keep))).await) {
        let answered: Vec<_> = answers.into_iter().map(|answer| (answer.lease, answer.ttl_ms)).collect();
        let expected: Vec<_> = requested(stream).map(|id| (id, if id == lease { LONG_MS } else { 0 })).collect();
        assert_eq!(answered, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn time_to_live_and_list_show_what_was_granted() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let first = leader.grant(LONG_MS).await;
    let second = leader.grant(2 * LONG_MS).await;
    for key in ["b", "a"] {
        leader.engine.put(v1::PutRequest { lease: first.get(), ..put(key) }, soon()).await.unwrap();
    }
    leader.engine.put(v1::PutRequest { ttl_ms: LONG_MS, ..put("own") }, soon()).await.unwrap();
    for node in [leader, followers[0]] {
        let request = v1::LeaseTimeToLiveRequest { lease: first.get(), keys: true, read: None };
        let shown = node.engine.lease_time_to_live(request, soon()).await.unwrap();
        assert_eq!((shown.ttl_ms, shown.key_count), (LONG_MS, 2));
        assert_eq!(shown.keys, ["a", "b"]);
        assert!(shown.remaining_ms > 0 && shown.remaining_ms <= LONG_MS, "{}", shown.remaining_ms);
        let request = v1::LeaseListRequest { limit: 1, ..Default::default() };
        let page = node.engine.leases(request, soon()).await.unwrap();
        assert_eq!(page.leases.iter().map(|lease| lease.lease).collect::<Vec<_>>(), [first.get()]);
        assert!(page.more);
        let request = v1::LeaseListRequest { after: first.get(), ..Default::default() };
        let rest = node.engine.leases(request, soon()).await.unwrap();
        assert_eq!(rest.leases.iter().map(|lease| lease.lease).collect::<Vec<_>>(), [second.get()]);
        assert!(!rest.more, "leases of keys with a time to live are left out");
    }
    let past = v1::ReadOptions { revision: 1, ..Default::default() };
    let request = v1::LeaseListRequest { read: Some(past), ..Default::default() };
    assert_eq!(code(leader.engine.leases(request, soon()).await), Some(ErrorCode::InvalidArgument));
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_requests_and_lease_reads_at_a_past_revision_are_rejected() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let (engine, lease) = (&leader.engine, leader.grant(LONG_MS).await.get());
    leader.put("k").await;
    for (revision, expected) in [(0, None), (1, Some(ErrorCode::InvalidArgument))] {
        let read = Some(v1::ReadOptions { revision, ..Default::default() });
        let one = engine.lease_time_to_live(v1::LeaseTimeToLiveRequest { lease, keys: true, read }, soon()).await;
        let all = engine.leases(v1::LeaseListRequest { read, ..Default::default() }, soon()).await;
        assert_eq!((code(one), code(all)), (expected, expected), "revision {revision}");
    }
    let renewed = engine.renew_lease(v1::LeaseRenewRequest::default(), soon()).await;
    assert_eq!(code(renewed), Some(ErrorCode::LeaseNotFound));
    let read = engine.lease_time_to_live(v1::LeaseTimeToLiveRequest::default(), soon()).await;
    assert_eq!(code(read), Some(ErrorCode::LeaseNotFound));
    assert_eq!(code(engine.compact(v1::CompactRequest::default(), soon()).await), Some(ErrorCode::InvalidArgument));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_etcd_are_shown_more_keys_of_a_lease_than_fit_in_other_answers() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let lease = leader.grant(LONG_MS).await.get();
    let (mut keys, mut bytes) = (0_u8, 0);
    while bytes <= limits::ANSWER_BYTES_MAX {
        let key = vec![keys; usize::try_from(limits::KEY_BYTES_MAX).unwrap()].into();
        leader.engine.put(v1::PutRequest { key, lease, ..put("") }, soon()).await.unwrap();
        (keys, bytes) = (keys + 1, bytes + limits::KEY_BYTES_MAX);
    }
    let request = v1::LeaseTimeToLiveRequest { lease, keys: true, read: None };
    for node in [leader, followers[0]] {
        let shown = node.engine.time_to_live_anywhere(request, soon()).await.unwrap();
        assert_eq!(shown.keys.len(), usize::from(keys));
        assert_eq!(code(node.engine.lease_time_to_live(request, soon()).await), Some(ErrorCode::InvalidArgument));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_refuses_what_only_a_leader_does_and_names_it() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let follower = &followers[0].engine;
    let grant = v1::LeaseGrantRequest { ttl_ms: LONG_MS, ..Default::default() };
    assert_eq!(code(follower.grant_lease(grant, soon()).await), Some(ErrorCode::NotLeader));
    let renew = v1::LeaseRenewRequest { lease: 1 };
    assert_eq!(code(follower.renew_lease(renew, soon()).await), Some(ErrorCode::NotLeader));
    let register = v1::SessionRegisterRequest::default();
    assert_eq!(code(follower.register_session(register, soon()).await), Some(ErrorCode::NotLeader));
    for target in [Target::Revision(1), Target::OlderThanMs(1)] {
        let compact = v1::CompactRequest { target: Some(target) };
        assert_eq!(code(follower.compact(compact, soon()).await), Some(ErrorCode::NotLeader));
    }
    let answers: Vec<_> = within(follower.keep_leases(stream::repeat(renew)).collect()).await;
    assert_eq!(answers.len(), 1, "the error ends the stream");
    let rejected = answers.into_iter().next().unwrap().unwrap_err().detail();
    assert_eq!(ErrorCode::from_number(rejected.code), Some(ErrorCode::NotLeader));
    assert_eq!(rejected.leader.unwrap().node_id, leader.engine.consensus().node_id().get());
}

/// A member's port stays open until its state is on disk, so clients that wait there try no other member.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_stops_fails_forwarded_writes_promptly() {
    const WRITERS: u64 = 50;
    let cluster = Cluster::start(3).await;
    let (_, followers) = cluster.roles().await;
    let Node { engine, kv, .. } = followers[0];
    let writers = (0..WRITERS).map(|_| async {
        let much_later = Deadline::now() + Duration::from_millis(LONG_MS);
        while engine.put_anywhere(put("k"), much_later).await.is_ok() {}
    });
    let stop = async {
        kv.revisions().wait_for(|revision| *revision >= Revision(WRITERS)).await.unwrap();
        engine.consensus().stop().await;
    };
    within(async { tokio::join!(join_all(writers), stop) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_change_ends_keep_alives_and_the_successor_ends_leases() {
    let cluster = Cluster::start(3).await;
    let (old, _) = cluster.roles().await;
    let kept = old.grant(LONG_MS).await;
    old.engine.put(v1::PutRequest { ttl_ms: 500, ..put("k") }, soon()).await.unwrap();
    let requests = stream::iter([v1::LeaseRenewRequest { lease: kept.get() }]).chain(stream::pending());
    let mut answers = Box::pin(old.engine.keep_leases(requests));
    assert_eq!(within(answers.next()).await.unwrap().unwrap().ttl_ms, LONG_MS);

    old.engine.consensus().transfer_leadership(None).await.unwrap();
    assert_eq!(code(within(answers.next()).await.unwrap()), Some(ErrorCode::NotLeader));
    assert!(within(answers.next()).await.is_none());

    let (new, _) = cluster.roles().await;
    assert_ne!(new.engine.consensus().node_id(), old.engine.consensus().node_id());
    within(new.kv.revisions().wait_for(|revision| *revision >= Revision(2))).await.unwrap();
    assert_eq!(new.get("k", Consistency::Linearizable).await, None);
    assert!(new.kv.current().lease(kept).is_some());
}

/// Renews a lease, and returns whether that happened in memory only.
async fn renew(leader: &Node, lease: LeaseId) -> Result<bool, EngineError> {
    let logged = || leader.kv.current().lease(lease).map(|lease| lease.deadline);
    let before = logged();
    leader.engine.renew_lease(v1::LeaseRenewRequest { lease: lease.get() }, soon()).await?;
    Ok(before == logged())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_entry_ends_a_lease_that_was_renewed_in_memory() {
    const TTL: Duration = Duration::from_secs(3);
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let lease = leader.grant(3000).await;
    leader.engine.put(v1::PutRequest { lease: lease.get(), ..put("k") }, soon()).await.unwrap();
    let (mut renewed, mut remembered) = (Instant::now(), 0);
    let end = leader.now().after(4 * TTL);
    while leader.now() < end {
        let sent = Instant::now();
        let alive = match renew(leader, lease).await {
            Ok(in_memory) => {
                renewed = sent;
                remembered += u32::from(in_memory);
                // Entries advance the store time past the deadline that the log knows.
                while renewed.elapsed() < TTL / 4 {
                    leader.put("other").await;
                    poll_pause().await;
                }
                leader.get("k", Consistency::Lease).await.is_some()
            }
            Err(_) => false,
        };
        assert!(alive || renewed.elapsed() >= TTL, "gone {:?} after it was renewed", renewed.elapsed());
    }
    assert!(remembered > 0, "every renewal went through the log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_only_the_leader_knew_of_outlives_its_term() {
    const TTL: Duration = Duration::from_secs(8);
    let cluster = Cluster::start(3).await;
    let (old, _) = cluster.roles().await;
    let lease = old.grant(8000).await;
    old.engine.put(v1::PutRequest { lease: lease.get(), ..put("k") }, soon()).await.unwrap();
    // The first renewal goes through the log.
    renew(old, lease).await.unwrap();
    let logged = old.kv.current().lease(lease).unwrap().deadline;
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    while old.now().after(TTL / 2) < logged {
        pace.tick().await;
        old.put("other").await;
    }
    let renewed = Instant::now();
    assert!(renew(old, lease).await.unwrap(), "the log knows of it");
    old.engine.consensus().transfer_leadership(None).await.unwrap();

    let (new, _) = cluster.roles().await;
    let mut beyond = false;
    while new.get("k", Consistency::Linearizable).await.is_some() {
        beyond |= new.now() > logged;
        pace.tick().await;
    }
    assert!(renewed.elapsed() >= TTL, "gone {:?} after it was renewed", renewed.elapsed());
    assert!(beyond);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_holders_that_return_late_extend_the_grace_period_of_a_new_leader() {
    const TTL_MS: u64 = 30_000;
    let cluster = Cluster::start(3).await;
    let (old, _) = cluster.roles().await;
    let (punctual, absent, unrenewed) = (old.grant(LONG_MS).await, old.grant(LONG_MS).await, old.grant(LONG_MS).await);
    let late = old.grant(TTL_MS).await;
    for lease in [punctual, absent, late] {
        renew(old, lease).await.unwrap();
    }
    old.engine.consensus().transfer_leadership(None).await.unwrap();

    let (new, _) = cluster.roles().await;
    let deadline = |lease| new.engine.inner.lessor.deadline(&new.kv.current().lease(lease).unwrap());
    let before = [absent, unrenewed].map(deadline);
    while !renew(new, punctual).await.unwrap() {}
    assert_eq!([absent, unrenewed].map(deadline), before);

    let newcomer = new.grant(TTL_MS).await;
    let is_late = Some(deadline(late).before(Duration::from_millis(TTL_MS / 2)));
    until("half of the TTL has passed", || new.engine.consensus().store_time() > is_late).await;
    assert!(renew(new, late).await.unwrap());
    let extended = deadline(absent);
    assert!(extended > before[0]);
    assert_eq!(deadline(unrenewed), before[1]);

    for lease in [late, newcomer, newcomer] {
        renew(new, lease).await.unwrap();
    }
    assert_eq!(deadline(absent), extended);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_under_a_session_is_applied_once() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let registered = leader.engine.register_session(v1::SessionRegisterRequest::default(), soon()).await.unwrap();
    assert_eq!(registered.ttl_ms, d_engine_proto::defaults::SESSION_TTL_MS);
    let call = |sequence, acknowledged_through| {
        Some(v1::SessionCall { session: registered.session, sequence, acknowledged_through })
    };
    let first = v1::PutRequest { session: call(1, 0), ..put("k") };
    let answer = leader.engine.put(first.clone(), soon()).await.unwrap();
    assert_eq!(leader.engine.put(first.clone(), soon()).await.unwrap().header, answer.header);
    assert_eq!(leader.get("k", Consistency::Linearizable).await.unwrap().version, 1);

    let other = v1::PutRequest { value: "other".into(), ..first.clone() };
    assert_eq!(code(leader.engine.put(other, soon()).await), Some(ErrorCode::InvalidArgument));
    let second = v1::PutRequest { session: call(2, 1), ..put("k") };
    leader.engine.put(second, soon()).await.unwrap();
    let rejected = leader.engine.put(first, soon()).await.unwrap_err().detail();
    assert_eq!(ErrorCode::from_number(rejected.code), Some(ErrorCode::AlreadyAcknowledged));
    assert_eq!(rejected.outcome(), Outcome::Unknown);

    let session = registered.session;
    leader.engine.close_session(v1::SessionCloseRequest { session }, soon()).await.unwrap();
    let late = v1::PutRequest { session: call(3, 0), ..put("k") };
    let rejected = leader.engine.put(late, soon()).await.unwrap_err().detail();
    assert_eq!(ErrorCode::from_number(rejected.code), Some(ErrorCode::SessionExpired));
    assert_eq!(rejected.outcome(), Outcome::NotApplied);
    let renew = v1::SessionRenewRequest { session };
    assert_eq!(code(leader.engine.renew_session(renew, soon()).await), Some(ErrorCode::SessionExpired));
    assert_eq!(leader.get("k", Consistency::Linearizable).await.unwrap().version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_by_age_removes_only_what_is_older() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    for key in ["a", "b", "c"] {
        leader.put(key).await;
    }
    let compact = |target| leader.engine.compact(v1::CompactRequest { target }, soon());
    assert_eq!(code(compact(None).await), Some(ErrorCode::InvalidArgument));
    let kept = compact(Some(Target::OlderThanMs(LONG_MS))).await.unwrap();
    assert_eq!(kept.compacted_revision, leader.kv.current().compacted().get(), "nothing is that old");
    within(async {
        while compact(Some(Target::OlderThanMs(1))).await.unwrap().compacted_revision < 3 {
            poll_pause().await;
        }
    })
    .await;

    let read = v1::ReadOptions { revision: 2, ..Default::default() };
    let get = v1::GetRequest { key: "a".into(), read: Some(read) };
    let rejected = leader.engine.get(get, soon()).await.unwrap_err().detail();
    assert_eq!((ErrorCode::from_number(rejected.code), rejected.revision), (Some(ErrorCode::Compacted), 3));
    assert!(leader.get("a", Consistency::Linearizable).await.is_some());
    let future = compact(Some(Target::Revision(9))).await.unwrap_err().detail();
    assert_eq!((ErrorCode::from_number(future.code), future.revision), (Some(ErrorCode::FutureRevision), 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_compacted_by_itself_on_every_node() {
    let config = EngineConfig { version_retention: Some(Duration::from_secs(1)), ..config() };
    let cluster = Cluster::start_with(3, &config).await;
    let (leader, _) = cluster.roles().await;
    for key in ["a", "b", "c"] {
        leader.put(key).await;
    }
    for node in &cluster.0 {
        until("it is compacted", || node.kv.current().compacted() >= Revision(3)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_makes_one_backup_at_a_time() {
    let data = tempfile::tempdir().unwrap();
    let config = EngineConfig { data_directories: vec![data.path().to_owned()], ..config() };
    let cluster = Cluster::start_with(1, &config).await;
    let (leader, _) = cluster.roles().await;
    // More than is buffered for a receiver that reads nothing.
    for key in ["a", "b"] {
        let large = v1::PutRequest { value: vec![0; 1 << 20].into(), ..put(key) };
        leader.engine.put(large, soon()).await.unwrap();
    }
    let unread = leader.engine.backup().await.unwrap();
    assert_eq!(code(leader.engine.backup().await), Some(ErrorCode::ResourceExhausted));

    drop(unread);
    // The files that the backup was read from are removed with it.
    let copy = data.path().join(BACKUP_STAGING_DIRECTORY);
    let next = within(async {
        loop {
            poll_pause().await;
            if !copy.exists()
                && let Ok(next) = leader.engine.backup().await
            {
                return next;
            }
        }
    });
    let pieces: Vec<_> = within(next.await.collect()).await;
    assert!(pieces.len() > 8 && pieces.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_leases_makes_none_and_says_why() {
    let config = EngineConfig { leases_enabled: false, ..config() };
    let cluster = Cluster::start_with(1, &config).await;
    let (leader, _) = cluster.roles().await;
    let leased = v1::PutRequest { ttl_ms: LONG_MS, ..put("k") };
    let operation = |operation| v1::TxnOperation { operation: Some(operation) };
    let inner = v1::TxnRequest {
        otherwise: vec![operation(v1::txn_operation::Operation::Put(leased.clone()))],
        ..Default::default()
    };
    let outer =
        v1::TxnRequest { then: vec![operation(v1::txn_operation::Operation::Txn(inner))], ..Default::default() };
    let grant = v1::LeaseGrantRequest { ttl_ms: LONG_MS, ..Default::default() };
    let rejected = leader.engine.grant_lease(grant, soon()).await.unwrap_err();
    assert!(rejected.to_string().contains("raft.state_machine.lease.enabled"), "{rejected}");
    assert_eq!(ErrorCode::from_number(rejected.detail().code), Some(ErrorCode::FailedPrecondition));
    assert_eq!(code(leader.engine.put(leased, soon()).await), Some(ErrorCode::FailedPrecondition));
    assert_eq!(code(leader.engine.txn(outer, soon()).await), Some(ErrorCode::FailedPrecondition));
    leader.put("k").await;
}

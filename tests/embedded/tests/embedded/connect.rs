//! `engine.connect()`: the full client over the in-process transport.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine::client::{
    ClientBuilder, Compare, Consistency, KeyRange, NodeId, Op, Outcome, TlsOptions, Txn, WatchStream,
};
use d_engine::proto::v1::{self, access_change::Change};
use d_engine::{Client, Connect, EmbeddedEngine, ErrorKind};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;

fn long_timeout_builder() -> ClientBuilder {
    Client::builder().call_timeout(TIMEOUT)
}

async fn connect(engine: &EmbeddedEngine) -> Client {
    engine.connect_with(long_timeout_builder()).await.unwrap()
}

/// Uses every kind of request and stream, below the prefix `app/`.
async fn use_everything(client: &Client) {
    let app = client.namespace("app/");
    let cache = app.cache_prefix("").await.unwrap();
    let mut watch = app.watch("key").await.unwrap();
    let create = Txn::new().when(Compare::missing("key")).then(Op::put("key", "one"));
    assert!(app.txn(create).await.unwrap().succeeded);
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual] {
        let found = client.get("app/key").consistency(consistency).await.unwrap();
        assert_eq!(found.into_value().unwrap(), "one", "{consistency:?}");
    }
    assert_eq!(next_key(&mut watch).await, "key");
    wait::until("the cache", TIMEOUT, || async { cache.get("key").unwrap() }).await;

    client.keep_history("app/kept", TIMEOUT * 100).await.unwrap();
    app.put("kept", "").await.unwrap();
    assert!(app.history("kept").await.unwrap().changes[0].time.is_some());
    assert!(!client.history_rules().await.unwrap().rules.is_empty());

    let keeper = app.keep_lease(2 * TIMEOUT).await.unwrap();
    app.put("leased", "").lease(keeper.id()).await.unwrap();
    assert_eq!(app.renew_lease(keeper.id()).await.unwrap().ttl, 2 * TIMEOUT);
    keeper.revoke().await.unwrap();
    assert_eq!(app.get("leased").await.unwrap().into_value(), None);

    let guard = app.lock("lock").ttl(2 * TIMEOUT).acquire().await.unwrap();
    assert_eq!(app.lock("lock").acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    guard.release().await.unwrap();
    let leadership = app.election("election").ttl(2 * TIMEOUT).campaign("me").await.unwrap();
    assert!(leadership.is_leader());
}

async fn next_key(watch: &mut WatchStream) -> String {
    let update = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
    String::from_utf8(update.events[0].key().to_vec()).unwrap()
}

#[tokio::test]
async fn a_single_node_serves_the_whole_client_without_a_port() {
    let directory = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::start_in(directory.path()).await.unwrap();
    assert_eq!(engine.listen_address(), None);
    let client = connect(&engine).await;
    use_everything(&client).await;

    let own = client.members().await.unwrap().members.remove(0).client_address;
    wait::until("readiness", TIMEOUT, || async { client.status(&own).await.unwrap().ready.then_some(()) }).await;
    assert_eq!(client.check().await.unwrap().members.len(), 1);
    let mut snapshot = client.snapshot(&own).await.unwrap();
    let mut bytes = 0;
    while let Some(piece) = snapshot.next().await.unwrap() {
        bytes += piece.len() as u64;
    }
    assert_eq!(bytes, snapshot.total_bytes());
    engine.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_the_whole_client_and_reaches_no_other_node_directly() {
    let fleet = Fleet::of(3).await;
    let follower = fleet.follower().await;
    let client = connect(&follower).await;
    use_everything(&client).await;

    for member in client.members().await.unwrap().members {
        let status = client.status(&member.client_address).await;
        if member.id.get() == follower.node_id() {
            assert_eq!(status.unwrap().header.node_id, member.id);
        } else {
            let error = status.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unsupported);
            assert!(error.to_string().contains("only its own node"), "{error}");
        }
    }
    let error = client.remove_member(NodeId(77)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "the leader's response: {error}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_applied_once_while_the_own_node_gains_and_loses_leadership() {
    let fleet = Fleet::of(3).await;
    let engine = fleet.follower().await;
    let client = connect(&engine).await;
    for (round, should_lead) in [true, false].into_iter().enumerate() {
        let is_moved = || engine.is_leader() == should_lead;
        let transfer = wait::until("leadership to move", TIMEOUT, || async {
            let transfer = client.transfer_leadership();
            // After a failure, the next check tries again.
            let _ = if should_lead { transfer.to(NodeId(engine.node_id())) } else { transfer }.await;
            is_moved().then_some(())
        });
        let write = async |writer: u32| {
            for number in 0..10 {
                client.put(format!("{round}/{writer}/{number}"), "").await.unwrap();
            }
        };
        tokio::join!(transfer, join_all((0..10).map(write)));
    }
    let written = client.range(KeyRange::prefix("")).all().await.unwrap();
    assert_eq!(written.len(), 200);
    assert!(written.iter().all(|kv| kv.version == 1));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eventual_reads_work_without_quorum_while_writes_fail() {
    let fleet = Fleet::of(2).await;
    let engine = fleet.follower().await;
    let client = connect(&engine).await;
    client.put("key", "one").await.unwrap();
    let other = fleet.engines().iter().find(|other| other.node_id() != engine.node_id()).unwrap();
    other.stop().await.unwrap();
    client.put("key", "two").timeout(Duration::from_millis(300)).await.unwrap_err();
    assert_eq!(client.get("key").consistency(Consistency::Eventual).await.unwrap().into_value().unwrap(), "one");
    engine.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_application_needs_no_credentials_with_tls_and_authentication_but_remote_clients_do() {
    let cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::default() }).await;
    let mut make = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/tls/make-certificates"));
    make.arg("all").current_dir(cluster.directory()).env("HOSTS", cluster.node(1).address.ip().to_string());
    assert!(make.output().unwrap().status.success());
    let file = |name: &str| cluster.directory().join("certificates").join(name);
    let mut engines = Vec::new();
    for node in cluster.nodes() {
        let tls = format!(
            "{LONG_LEASE}[tls]\ncert_file = {:?}\nkey_file = {:?}\nclient_ca_file = {:?}\npeer_ca_file = {:?}\n\
             peer_name = \"peer.d-engine\"\n",
            file(&format!("n{}.pem", node.id)),
            file(&format!("n{}.key", node.id)),
            file("client-ca.pem"),
            file("peer-ca.pem"),
        );
        node.write_config(&cluster.members(), &tls);
        engines.push(EmbeddedEngine::start_with(node.config()).await.unwrap());
    }
    let leader = engines[0].wait_ready(TIMEOUT).await.unwrap().leader_id;
    let follower = engines.iter().find(|engine| engine.node_id() != leader).unwrap();
    let client = connect(follower).await;
    // Opens the session, so that the first write follows the change at once, before the follower has applied it.
    client.put("early", "").await.unwrap();
    for change in [
        Change::AddUser(v1::UserPassword { user: "root".to_owned(), ..v1::UserPassword::default() }),
        Change::GiveRole(v1::UserRole { user: "root".to_owned(), role: "root".to_owned() }),
        Change::SetMode(v1::AccessMode::On.into()),
    ] {
        client.change_access(change).await.unwrap();
    }
    client.put("secret", "value").await.unwrap();
    use_everything(&client).await;
    client.change_access(Change::AddRole("readers".to_owned())).await.unwrap();

    let tls = TlsOptions::new().ca_file(file("peer-ca.pem")).identity_files(file("client.pem"), file("client.key"));
    let remote =
        long_timeout_builder().endpoints([cluster.node(follower.node_id()).address.to_string()]).only_endpoints(true);
    let remote = remote.tls(tls).build().unwrap();
    let denied = remote.get("secret").consistency(Consistency::Eventual).await.unwrap_err();
    assert!(denied.is_permission_denied() || denied.kind() == ErrorKind::Unauthenticated, "{denied}");
    for engine in &engines {
        engine.stop().await.unwrap();
    }
}

#[tokio::test]
async fn stopping_the_engine_closes_its_clients_and_frees_the_directory() {
    let directory = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::start_in(directory.path()).await.unwrap();
    let client = connect(&engine).await;
    client.put("key", "value").await.unwrap();
    let mut watch = client.watch("other").await.unwrap();
    let guard = client.lock("lock").ttl(2 * TIMEOUT).acquire().await.unwrap();
    let waiter = tokio::spawn(client.lock("lock").acquire());

    engine.stop().await.unwrap();
    for error in [
        client.put("key", "later").await.unwrap_err(),
        client.get("key").consistency(Consistency::Eventual).await.unwrap_err(),
        engine.connect().await.unwrap_err(),
    ] {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Closed, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains("the engine is stopped"), "{error}");
    }
    let ends = async {
        assert_eq!(watch.next().await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
        waiter.await.unwrap().unwrap_err();
        guard.lost().await;
    };
    tokio::time::timeout(TIMEOUT, ends).await.unwrap();

    let next = EmbeddedEngine::start_in(directory.path()).await.unwrap();
    assert_eq!(connect(&next).await.get("key").await.unwrap().into_value().unwrap(), "value");
    next.stop().await.unwrap();
}

#[tokio::test]
async fn a_client_does_not_keep_a_dropped_engine_running_nor_stop_it_by_closing() {
    let directory = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::start_in(directory.path()).await.unwrap();
    connect(&engine).await.abort();
    let client = connect(&engine).await;
    client.put("key", "value").await.unwrap();
    drop(engine);
    wait::until("the client to close", TIMEOUT, || async {
        client.get("key").await.err().filter(|error| error.kind() == ErrorKind::Closed)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_closed_with_the_reason_when_its_node_fails() {
    let fleet = Fleet::of(3).await;
    let (removed, leader) = (fleet.follower().await, fleet.leader().await);
    let client = connect(&removed).await;
    connect(&leader).await.remove_member(NodeId(removed.node_id())).await.unwrap();
    let reason = tokio::time::timeout(TIMEOUT, removed.ended()).await.unwrap().unwrap_err();
    let error = client.get("key").consistency(Consistency::Eventual).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert!(error.to_string().contains(&reason.to_string()), "{error}");
}

#[tokio::test]
async fn network_options_are_rejected_instead_of_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::start_in(directory.path()).await.unwrap();
    for (builder, named) in [
        (long_timeout_builder().endpoints(["127.0.0.1:1"]), "`endpoints`"),
        (long_timeout_builder().environment(), "`environment`"),
        (long_timeout_builder().tls(TlsOptions::new()), "`tls`"),
        (long_timeout_builder().user("app:secret"), "the user"),
    ] {
        let error = engine.connect_with(builder).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.to_string().contains(named), "{error}");
    }
    engine.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_connects_before_the_cluster_is_formed() {
    let cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::default() }).await;
    let first = EmbeddedEngine::start_with(cluster.node(1).config()).await.unwrap();
    let client = connect(&first).await;
    let second = EmbeddedEngine::start_with(cluster.node(2).config()).await.unwrap();
    assert_eq!(client.members().await.unwrap().members.len(), 2);
    client.put("key", "value").await.unwrap();
    first.stop().await.unwrap();
    second.stop().await.unwrap();
}

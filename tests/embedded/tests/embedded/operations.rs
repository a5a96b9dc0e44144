//! The operator's requests and disaster recovery, with a custom state machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use d_engine::prelude::*;
use d_engine::server::backup::{self, NewNode};
use d_engine::server::config::LogEngine;
use d_engine::server::node::Restore;
use d_engine_client::{CheckFinding, NodeId, TlsOptions};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::TIMEOUT;

use super::application::within_timeout;
use super::list::{List, config};
use super::parts::{Parts, assert_fails, configured, until};

const LISTENS: &str = "listen_address = \"127.0.0.1:0\"\n";

pub(super) fn address(engine: &EmbeddedEngine) -> String {
    engine.listen_address().unwrap().to_string()
}

pub(super) fn operator(engine: &EmbeddedEngine) -> Client {
    Client::builder().endpoints([address(engine)]).call_timeout(TIMEOUT).build().unwrap()
}

async fn start_all(fleet: &Fleet, lists: &[List]) -> Vec<EmbeddedEngine> {
    let mut engines = Vec::new();
    for (id, list) in (1..).zip(lists) {
        engines.push(list.start(fleet, id).await.unwrap());
    }
    engines
}

/// The leader, once all nodes are ready.
async fn leader(engines: &[EmbeddedEngine]) -> &EmbeddedEngine {
    until("all nodes to be ready", || engines.iter().all(|engine| engine.problem().is_none())).await;
    &engines[engines[0].wait_ready(TIMEOUT).await.unwrap().leader_id as usize - 1]
}

pub(super) async fn save(engine: &EmbeddedEngine, fleet: &Fleet) -> PathBuf {
    let (client, file) = (operator(engine), fleet.config(1).with_file_name("backup"));
    let (mut snapshot, mut bytes) = (client.snapshot(&address(engine)).await.unwrap(), Vec::new());
    while let Some(piece) = snapshot.next().await.unwrap() {
        bytes.extend(piece);
    }
    assert_eq!(bytes.len() as u64, snapshot.total_bytes());
    fs::write(&file, bytes).unwrap();
    file
}

/// Stops the node, and returns where its data directory is now.
async fn move_aside(engine: &EmbeddedEngine, fleet: &Fleet) -> PathBuf {
    engine.stop().await.unwrap();
    let data = config(fleet, engine.node_id()).cluster.db_root_dir;
    fs::rename(&data, data.with_extension("old")).unwrap();
    data.with_extension("old")
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_transfers_leadership_and_replaces_a_member() {
    let fleet = Fleet::prepared(3);
    let engines = start_all(&fleet, &<[List; 3]>::default()).await;
    let first = leader(&engines).await;
    first.client().propose("kept").await.unwrap();
    let follower = &engines[first.node_id() as usize % 3];
    let client = operator(follower);
    assert_eq!(client.members().await.unwrap().members.len(), 3);
    assert!(client.status(&address(first)).await.unwrap().ready);
    assert_fails(client.get("key").await, "runs a custom state machine");
    client.transfer_leadership().to(NodeId(follower.node_id())).await.unwrap();

    move_aside(first, &fleet).await;
    client.remove_member(NodeId(first.node_id())).await.unwrap();
    let list = List::default();
    let empty = list.start(&fleet, first.node_id()).await.unwrap();
    client.add_member(&address(&empty)).await.unwrap();
    until("the new member to catch up", || list.parts.commands() == ["kept"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_join_a_restored_node_get_all_of_its_state() {
    for is_backup in [true, false] {
        let (fleet, lists) = (configured(3, "[raft.snapshot]\nretained_log_entries = 0\n"), <[List; 3]>::default());
        let engines = start_all(&fleet, &lists).await;
        let client = leader(&engines).await.client();
        client.propose("in the snapshot").await.unwrap();
        until("node 1 to apply it", || lists[0].parts.commands().len() == 1).await;
        engines[0].consensus().unwrap().trigger_snapshot().await.unwrap();
        client.propose("in the log").await.unwrap();
        until("node 1 to apply it", || lists[0].parts.commands().len() == 2).await;
        let (file, survivor) = (save(&engines[0], &fleet).await, move_aside(&engines[0], &fleet).await);
        for engine in &engines[1..] {
            move_aside(engine, &fleet).await;
        }

        let source = if is_backup { Restore::from_backup(file) } else { Restore::from_survivor(survivor) };
        source.run(config(&fleet, 1), List::default()).unwrap();
        let lists = <[List; 3]>::default();
        let engines = start_all(&fleet, &lists).await;
        engines[0].wait_ready(TIMEOUT).await.unwrap();
        engines[0].client().propose("new").await.unwrap();
        for (engine, list) in engines.iter().zip(&lists).skip(1) {
            operator(&engines[0]).add_member(&address(engine)).await.unwrap();
            until("it to catch up", || list.parts.commands() == ["in the snapshot", "in the log", "new"]).await;
        }
    }
}

#[tokio::test]
async fn survivor_with_its_own_storage_engine_is_recovered() {
    let (fleet, [old, new]) = (Fleet::prepared(1), <[Arc<Parts>; 2]>::default());
    let engine = old.ready(&fleet).await;
    engine.client().propose("kept").await.unwrap();
    let survivor = move_aside(&engine, &fleet).await;
    let source = || Restore::from_survivor(&survivor).storage_engine(new.clone());
    let run = |source: Restore| source.run(config(&fleet, 1), new.clone());
    assert_fails(run(source()), "Restore::survivor_log");
    assert_fails(run(source().survivor_log(new.clone())), "the log is empty");
    fs::write(survivor.join("DIVERGED"), "").unwrap();
    assert_fails(run(source().survivor_log(old.clone())), "Restore::force");
    run(source().survivor_log(old).force()).unwrap();
    new.ready(&fleet).await.stop().await.unwrap();
    assert_eq!(new.commands(), ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_what_would_lose_data() {
    let (fleet, used) = (configured(1, LISTENS), List::default());
    let engine = used.ready(&fleet).await;
    engine.client().propose("kept").await.unwrap();
    let file = save(&engine, &fleet).await;
    let restore = |file: &Path, list| Restore::from_backup(file).run(config(&fleet, 1), list);
    assert_fails(restore(&file, List::default()), "is in use");
    engine.stop().await.unwrap();
    assert_fails(restore(&file, List::default()), "is not empty");
    let survivor = move_aside(&engine, &fleet).await;

    // What the CLI calls.
    let node = NewNode {
        data_directory: file.with_file_name("store"),
        node_id: NodeId(1),
        peer_address: address(&engine),
        client_address: address(&engine),
        log_engine: LogEngine::Segments,
        revision_jump: backup::RevisionJump::Clock,
    };
    assert_fails(backup::restore(&file, &node), "Restore::run");
    assert_fails(backup::recover(&survivor, &node), "Restore::run");
    fs::remove_file(survivor.join("snapshots/OWNER")).unwrap();
    assert_fails(backup::recover(&survivor, &node), "Restore::run");

    assert_fails(restore(&file, used), "already has data");
    assert_fails(restore(&file, List { name: Some("queue"), ..List::default() }), "the state machine \"list\"");
    let (cut, bytes) = (file.with_extension("cut"), fs::read(&file).unwrap());
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    assert_fails(restore(&cut, List::default()), "truncated");
    assert_fails(Restore::from_survivor(survivor.join("log")).run(config(&fleet, 1), List::default()), "db_root_dir");
    assert_eq!(fs::read_dir(config(&fleet, 1).cluster.db_root_dir).unwrap().count(), 0);
    let timeless = List { mistake: Some(|applied| applied.store_time = StoreTime::default()), ..List::default() };
    assert_fails(restore(&file, timeless), "`applied().store_time`");
    assert_fails(List::default().start(&fleet, 1).await, "restore again");
}

#[tokio::test(flavor = "multi_thread")]
async fn check_compares_digests_of_the_same_version() {
    let fleet = Fleet::prepared(3);
    let upgraded = List { skew: 1, digest_version: 1, ..List::default() };
    let engines = start_all(&fleet, &[List::default(), List::default(), upgraded]).await;
    leader(&engines).await.client().propose("command").await.unwrap();
    let members = operator(&engines[2]).check().await.unwrap().members;
    let found: Vec<_> = members.iter().map(|member| (member.finding, member.hash)).collect();
    assert_eq!(found, [(CheckFinding::Same, 1), (CheckFinding::Same, 1), (CheckFinding::Unknown, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_check_stops_a_diverged_member() {
    let fleet = configured(3, "[raft.state_machine]\ncheck_interval_ms = 100\n");
    let engines = start_all(&fleet, &[List::default(), List::default(), List { skew: 1, ..List::default() }]).await;
    assert_fails(within_timeout(engines[2].ended()).await, "diverged");
    assert_fails(List::default().start(&fleet, 3).await, "DIVERGED");
    assert!(!engines[0].is_stopped().await && !engines[1].is_stopped().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn check_without_a_digest_says_so() {
    let fleet = configured(1, LISTENS);
    let engine = Arc::<Parts>::default().ready(&fleet).await;
    assert_fails(operator(&engine).check().await, "offers no hash");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_operators_need_the_peer_certificate_or_the_access_file() {
    let directory = tempfile::tempdir().unwrap();
    let script = std::path::absolute("../../examples/tls/make-certificates").unwrap();
    for arguments in [["node", "n1"], ["client", "admin"], ["client", "reader"], ["client", "other"]] {
        assert!(Command::new(&script).args(arguments).current_dir(&directory).output().unwrap().status.success());
    }
    let file = |name: &str| directory.path().join("certificates").join(name);
    fs::write(file("access.toml"), "[admin]\nadmin = true\n[reader]\nread = [\"\"]\n").unwrap();
    let keys = [("cert", "n1.pem"), ("key", "n1.key"), ("client_ca", "client-ca.pem"), ("peer_ca", "peer-ca.pem")];
    let keys = keys.map(|(key, name)| format!("{key}_file = {:?}\n", file(name))).concat();
    let with_file = format!("access_file = {:?}", file("access.toml"));
    for (setting, viewers, admins) in
        [("allow_plain = true", &["n1"][..], &["n1"][..]), (&with_file, &["n1", "admin", "reader"], &["n1", "admin"])]
    {
        let fleet = configured(1, &format!("{LISTENS}[tls]\n{keys}peer_name = \"peer.d-engine\"\n{setting}\n"));
        let engine = List::default().ready(&fleet).await;
        for name in ["n1", "admin", "reader", "other"] {
            let tls = TlsOptions::new().ca_file(file("peer-ca.pem"));
            let tls = tls.identity_files(file(&format!("{name}.pem")), file(&format!("{name}.key")));
            let client =
                Client::builder().endpoints([address(&engine)]).call_timeout(TIMEOUT).tls(tls).build().unwrap();
            assert_access(&client, &engine, viewers.contains(&name), admins.contains(&name)).await;
        }
        if setting != with_file {
            assert_access(&operator(&engine), &engine, false, false).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_peer_port_leaves_the_other_port_closed() {
    let fleet = Fleet::prepared(2);
    let mut config = config(&fleet, 1);
    config.cluster.listen_address = config.cluster.initial_cluster.pop().map(|unused| unused.address);
    config.cluster.advertise_address.clone_from(&config.cluster.listen_address);
    config.peer.listen_addresses = vec![config.cluster.initial_cluster[0].address.clone()];
    let engine = EmbeddedEngine::start_machine(config, List::default()).await.unwrap();
    assert_access(&operator(&engine), &engine, false, false).await;
}

async fn assert_access(client: &Client, engine: &EmbeddedEngine, may_view: bool, is_admin: bool) {
    let errors = [
        (may_view, client.status(&address(engine)).await.err()),
        (may_view, client.members().await.err()),
        (is_admin, client.snapshot(&address(engine)).await.err()),
        (is_admin, client.check().await.err()),
        (is_admin, client.remove_member(NodeId(1)).await.err()),
        (is_admin, client.transfer_leadership().await.err()),
    ];
    for (number, (is_permitted, error)) in errors.into_iter().enumerate() {
        let is_denied = error.as_ref().is_some_and(|error| error.message().contains("tls.access_file"));
        assert_eq!(is_denied, !is_permitted, "request {number}: {error:?}");
    }
}

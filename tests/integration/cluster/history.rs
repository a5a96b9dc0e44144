//! History rules in real clusters: every way of writing, restarts, snapshots and restores, and the audit log.

use std::process::Command;
use std::time::{Duration, SystemTime};

use d_engine_client::{Client, Compare, ErrorKind, KeyChange, KeyRange, Op, Txn};
use d_engine_proto::etcd;
use d_engine_proto::v1::{self, access_change::Change, password::Form};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::{join, join_all};
use serde_json::{Value, json};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn as_user(cluster: &Cluster, name: &str) -> Client {
    Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).user(name).password(name).build().unwrap()
}

/// Enables authentication. `alice` and `bob` may use `config/`. A user's password is its name.
async fn add_users(client: &Client) {
    let range = Some(v1::KeyRange { start: "config/".into(), end: "config0".into() });
    let grant = v1::RoleGrant { role: "team".to_owned(), grant: Some(v1::Grant { range, read: true, write: true }) };
    let mut changes = vec![Change::AddRole("team".to_owned()), Change::Grant(grant)];
    for (user, role) in [("root", "root"), ("alice", "team"), ("bob", "team")] {
        let password = Some(v1::Password { form: Some(Form::Text(user.to_owned())) });
        changes.push(Change::AddUser(v1::UserPassword { user: user.to_owned(), password, keep_old: false }));
        changes.push(Change::GiveRole(v1::UserRole { user: user.to_owned(), role: role.to_owned() }));
    }
    changes.push(Change::SetMode(v1::AccessMode::On.into()));
    for change in changes {
        client.change_access(change).await.unwrap();
    }
}

async fn changes(client: &Client) -> Vec<KeyChange> {
    client.history_prefix("config/").await.unwrap().changes
}

async fn etcd_kv(cluster: &Cluster, id: u32) -> etcd::kv_client::KvClient<tonic::transport::Channel> {
    etcd::kv_client::KvClient::connect(format!("http://{}", cluster.node(id).address)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_keep_author_and_time_through_compaction_crash_snapshot_and_restore() {
    let extra = "[raft.snapshot]\nmax_log_entries_before_snapshot = 20\nretained_log_entries = 1\n";
    let shape = Shape::stable();
    let mut cluster = Cluster::start_with(Shape { extra: format!("{}{extra}", shape.extra), ..shape }).await;
    add_users(&cluster.client(TIMEOUT)).await;
    let [root, alice, bob] = ["root", "alice", "bob"].map(|name| as_user(&cluster, name));
    assert_eq!(alice.keep_history("config/", DAY).await.unwrap_err().kind(), ErrorKind::FailedPrecondition);
    root.keep_history("config/", DAY).await.unwrap();
    let behind = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(behind).kill();

    let start = SystemTime::now() - Duration::from_secs(60);
    alice.put("config/a", "1").await.unwrap();
    bob.increment("config/a", 1).await.unwrap();
    alice.txn(Txn::new().then(Op::put("config/b", "1"))).await.unwrap();
    bob.delete_range(KeyRange::prefix("config/b")).await.unwrap();
    let lease = alice.grant_lease(DAY).await.unwrap().lease;
    alice.put("config/c", "leased").lease(lease).await.unwrap();
    bob.revoke_lease(lease).await.unwrap();
    alice.put("config/d", "brief").ttl(Duration::from_millis(100)).await.unwrap();
    wait::until("the expiry", TIMEOUT, || async { changes(&alice).await[0].expired.then_some(()) }).await;
    let expected = changes(&alice).await;
    let authors: Vec<_> = expected.iter().rev().map(|change| change.author.as_deref().unwrap_or("")).collect();
    assert_eq!(authors, ["alice", "bob", "alice", "bob", "alice", "bob", "alice", ""]);
    assert!(expected.iter().all(|change| change.time > Some(start)));
    assert_eq!(alice.history("other").await.unwrap_err().kind(), ErrorKind::FailedPrecondition);

    root.change_access(Change::DeleteUser("bob".to_owned())).await.unwrap();
    for _ in 0..60 {
        root.compact(root.put("other", "").await.unwrap().header.revision).await.unwrap();
    }
    (1..=3).filter(|id| *id != behind).for_each(|id| cluster.node_mut(id).kill());
    cluster.start_all().await;
    root.change_access(Change::SetMode(v1::AccessMode::Off.into())).await.unwrap();
    for index in 0..3 {
        assert_eq!(changes(&cluster.endpoints().client_of_one(index, TIMEOUT)).await, expected);
    }
    root.check().await.unwrap();

    let backup = cluster.directory().join("backup");
    let mut save = Command::new(d_engine());
    save.args(["--endpoints", &cluster.node(behind).address.to_string(), "snapshot", "save"]).arg(&backup);
    assert!(save.status().unwrap().success());
    let mut restored = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let mut restore = Command::new(d_engine());
    restore.args(["snapshot", "restore"]).arg(&backup).arg("--data-dir").arg(restored.node(1).data());
    restore.args(["--node-id", "1", "--address", &restored.node(1).address.to_string()]);
    assert!(restore.status().unwrap().success());
    restored.start_all().await;
    let client = restored.client(TIMEOUT);
    client.put("config/a", "restored").await.unwrap();
    let history = client.history_prefix("config/").await.unwrap();
    assert_eq!((&history.changes[1..], history.begin.revision < expected[7].revision), (&expected[..], true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_race_a_new_rule_succeed_and_are_kept() {
    let cluster = Cluster::start_with(Shape::stable()).await;
    let client = cluster.client(TIMEOUT);
    for round in 0..10 {
        let key = format!("config/{round}/key");
        let write = async |id: u32| {
            let mut kv = etcd_kv(&cluster, id).await;
            for _ in 0..10 {
                let put = kv.put(etcd::PutRequest { key: key.clone().into(), ..Default::default() });
                let (by_etcd, pipelined) = join(put, client.put(key.clone(), "").into_future()).await;
                (by_etcd.unwrap(), pipelined.unwrap());
            }
        };
        let keep = client.keep_history(format!("config/{round}/"), DAY).into_future();
        let begin = join(join_all((1..=3).map(write)), keep).await.1.unwrap().header.revision;
        let history = client.history(key).await.unwrap().changes;
        assert_eq!(history.len(), 60);
        assert!(history.iter().all(|change| change.time.is_some() == (change.revision > begin)), "{history:?}");
    }
    client.check().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_cluster_expires_its_history() {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::default() }).await;
    let client = cluster.client(TIMEOUT);
    client.keep_history("config/", Duration::from_secs(1)).await.unwrap();
    let revision = client.put("config/a", "1").await.unwrap().header.revision;
    cluster.node(1).until_metric("d_engine_history_bytes", |bytes| bytes == 0.0).await;
    assert_eq!(client.history_rules().await.unwrap().rules[0].begin.revision, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_value_is_returned_by_no_request() {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::default() }).await;
    let client = cluster.client(TIMEOUT);
    client.keep_history("config/", DAY).await.unwrap();
    let leaked = client.put("config/secret", "leaked").await.unwrap().header.revision;
    let rotated = client.put("config/secret", "rotated").await.unwrap().header.revision;
    assert_eq!(client.erase_history(KeyRange::prefix("config/secret")).await.unwrap().remaining_keys, 1);

    assert!(changes(&client).await.is_empty());
    assert_eq!(client.get("config/secret").revision(leaked).await.unwrap_err().kind(), ErrorKind::Compacted);
    let watched = async { client.watch("config/secret").from(rotated).await?.next().await.unwrap().map(drop) };
    assert_eq!(watched.await.unwrap_err().kind(), ErrorKind::Compacted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_says_what_each_write_did() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let file = cluster.directory().join("audit");
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &file);
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT", "writes");
    cluster.start_all().await;
    let (client, mut kv) = (cluster.client(TIMEOUT), etcd_kv(&cluster, 1).await);
    client.put("a", "").await.unwrap();
    client.put("b", "").await.unwrap();
    for _ in 0..2 {
        let txn = Txn::new().when(Compare::exists("a")).then(Op::delete("a")).otherwise(Op::put("c", ""));
        client.txn(txn).await.unwrap();
        kv.delete_range(etcd::DeleteRangeRequest { key: "b".into(), ..Default::default() }).await.unwrap();
    }
    client.keep_history("config/", DAY).await.unwrap();

    let read = || async {
        std::fs::read_to_string(&file).ok().filter(|text| text.contains("History/") && text.ends_with('\n'))
    };
    let text = wait::until("the last line", TIMEOUT, read).await;
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let effects = lines.iter().filter(|line| line["call"] == "Kv/Txn");
    let effects: Vec<_> = effects.map(|line| json!([line["branch"], line["written"], line["deleted_count"]])).collect();
    let expected = json!([["then", null, 1], [null, null, 1], ["otherwise", ["c"], 0], [null, null, 0]]);
    assert_eq!(Value::from(effects), expected);
    assert!(lines.iter().any(|line| line["change"] == "keep config/ for 86400000 ms"), "{text}");
}

//! Backups on real processes, by the commands that docs/operating/backups.md shows: saved from a cluster under load, examined,
//! damaged and refused, restored into a node that runs, and recovered from a single survivor.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_client::{Client, ErrorKind, MemberRole, Op, Revision, Txn};
use d_engine_proto::etcd::maintenance_client::MaintenanceClient;
use d_engine_proto::v1::{self, Consistency};
use d_engine_proto::{DetailedStatus, ErrorCode, etcd};
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Shape};
use d_engine_tests::wait;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

const DEADLINE: Duration = Duration::from_secs(10);
/// `REVISION_GAP` of the server.
const GAP: u64 = 1 << 40;

fn run(args: &[&str]) -> Output {
    Command::new(d_engine()).args(args).output().expect("d-engine runs")
}

/// What the command prints as JSON.
fn json(args: &[&str]) -> Value {
    let output = run(&[args, &["-o", "json"]].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {error}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a command that must fail, and returns its error.
fn refusal(args: &[&str]) -> String {
    let output = run(args);
    assert!(!output.status.success(), "{args:?} was done");
    String::from_utf8(output.stderr).unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn client(address: &str) -> Client {
    Client::builder().endpoints([address]).call_timeout(DEADLINE).build().unwrap()
}

/// Restores the data directory of `cluster`'s first node from `source`.
fn restore(cluster: &Cluster, source: &[&str]) -> Value {
    let node = cluster.node(1);
    let (data, address) = (node.data(), node.address.to_string());
    let target = ["--data-dir", text(&data), "--node-id", "1", "--address", &address];
    json(&[&["snapshot", "restore"], source, &target].concat())
}

/// A running cluster of one node, restored from `source`.
async fn restored(source: &[&str]) -> (Cluster, Value) {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let made = restore(&cluster, source);
    cluster.start_all().await;
    (cluster, made)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_load_holds_a_moment_of_it_and_is_restored_as_a_cluster_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("backup.snapshot");
    let (old_cluster, old_epoch, last_known, saved);
    {
        let cluster = Cluster::start_stable(3).await;
        let addresses = cluster.addresses().join(",");
        let writer = cluster.client(DEADLINE);
        for key in 0..50 {
            writer.put(format!("before/{key}"), "there").await.unwrap();
        }
        let lease = writer.grant_lease(Duration::from_secs(3600)).await.unwrap().lease;
        writer.put("leased", "value").lease(lease).await.unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let load = {
            let (writer, stop) = (writer.clone(), stop.clone());
            tokio::spawn(async move {
                // Both keys in one transaction, so that they are equal at any moment.
                let mut turn = 0_u64;
                while !stop.load(Ordering::Relaxed) {
                    turn += 1;
                    let txn =
                        Txn::new().then(Op::put("left", turn.to_string())).then(Op::put("right", turn.to_string()));
                    writer.txn(txn).await.unwrap();
                }
            })
        };
        saved = tokio::task::spawn_blocking({
            let archive = archive.clone();
            move || json(&["--endpoints", &addresses, "snapshot", "save", text(&archive)])
        })
        .await
        .unwrap();
        stop.store(true, Ordering::Relaxed);
        load.await.unwrap();
        let last = writer.put("after", "the backup").await.unwrap();
        (old_cluster, old_epoch, last_known) = (last.header.cluster_id, last.header.epoch, last.header.revision);
        assert_eq!((saved["verified"].as_bool(), saved["epoch"].as_u64()), (Some(true), Some(0)));
        assert!(saved["revision"].as_u64().unwrap() < last_known.get());
        let refused = refusal(&["--endpoints", &cluster.addresses()[0], "snapshot", "save", text(&archive)]);
        assert!(refused.contains("already exists"), "{refused}");
    }
    let seen = json(&["snapshot", "inspect", text(&archive)]);
    assert_eq!(seen["revision"], saved["revision"]);
    assert_eq!(seen["cluster_id"].as_str().unwrap(), format!("{old_cluster:016x}"));
    let table = String::from_utf8(run(&["snapshot", "inspect", text(&archive)]).stdout).unwrap();
    assert!(table.contains("verified") && table.contains("keys"), "{table}");

    refuses_what_is_damaged(&archive, directory.path());

    let (mut cluster, made) = restored(&[text(&archive)]).await;
    assert!(made["revision"].as_u64().unwrap() > saved["revision"].as_u64().unwrap() + GAP);
    let address = cluster.addresses().remove(0);
    let reader = client(&address);
    let found = reader.get("before/49").await.unwrap();
    assert_eq!(found.kv.map(|kv| kv.value), Some("there".into()));
    assert!(found.header.epoch > old_epoch && found.header.cluster_id != old_cluster);
    assert_eq!(made["epoch"].as_u64(), Some(found.header.epoch.get()));
    let (left, right) = (reader.get("left").await.unwrap().kv, reader.get("right").await.unwrap().kv);
    assert_eq!(left.map(|kv| kv.value), right.map(|kv| kv.value), "one moment");
    assert!(reader.get("after").await.unwrap().kv.is_none(), "it was written later");
    let leases = reader.get("leased").await.unwrap();
    assert!(leases.kv.unwrap().lease.is_some());

    // A watch that continues the old history learns that it is gone. Revisions, and with them fencing tokens, go on
    // rising.
    let watch = reader.watch_prefix("before/").from(last_known).await;
    let refused = match watch {
        Ok(mut stream) => stream.next().await.expect("it ends").unwrap_err(),
        Err(error) => error,
    };
    assert_eq!(refused.kind(), ErrorKind::Compacted, "{refused}");
    let written = reader.put("new", "value").await.unwrap();
    assert!(written.header.revision > Revision(last_known.get() + GAP / 2), "past any that was issued");

    // The restored cluster is like any other: it can be restarted and backed up.
    cluster.node_mut(1).kill();
    cluster.start_all().await;
    let found = client(&address).get("new").await.unwrap();
    assert_eq!(found.kv.map(|kv| kv.value), Some("value".into()));
    let again = directory.path().join("again.snapshot");
    let saved = json(&["--endpoints", &address, "snapshot", "save", text(&again)]);
    assert_eq!(saved["epoch"], made["epoch"]);
}

fn refuses_what_is_damaged(archive: &Path, directory: &Path) {
    let whole = std::fs::read(archive).unwrap();
    let (broken, data) = (directory.join("broken"), directory.join("never"));
    let restore = ["snapshot", "restore", text(&broken), "--data-dir", text(&data), "--node-id", "1"];
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for (bytes, word) in [
        (&whole[..whole.len() - 7], "truncated"),
        (&flipped[..], "corrupt"),
        (&b"not one"[..], "not a d-engine snapshot"),
    ] {
        std::fs::write(&broken, bytes).unwrap();
        let inspected = refusal(&["snapshot", "inspect", text(&broken)]);
        assert!(inspected.contains(word) && inspected.contains("broken"), "{inspected}");
        let refused = refusal(&restore);
        assert!(refused.contains(word), "{refused}");
        assert!(!data.join("state").exists());
    }
}

/// By the command that the manual and the systemd unit show.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daily_backup_deletes_only_old_ones_of_its_cluster_and_only_once_it_is_saved() {
    let (shown, place) = ("snapshot save /var/lib/d-engine-backups --keep 14d", "/var/lib/d-engine-backups");
    let unit = include_str!("../../../deploy/systemd/d-engine-backup.service");
    assert!(include_str!("../../../docs/operating/backups.md").contains(shown) && unit.contains(shown));
    let directory = tempfile::tempdir().unwrap();
    let command = shown.replace(place, text(directory.path()));
    let command: Vec<&str> = command.split(' ').collect();

    let (cluster, another) = (Cluster::start(1).await, Cluster::start(1).await);
    let [address, other_address] = [&cluster, &another].map(|cluster| cluster.addresses().remove(0));
    let path = |name: &str| directory.path().join(name);
    let save = |address: &str, name: &str| json(&["--endpoints", address, "snapshot", "save", text(&path(name))]);
    let days_ago = |days: i64| {
        let time = Timestamp::now() - SignedDuration::from_hours(24 * days);
        time.strftime("%Y-%m-%dT%H%M%SZ.snapshot").to_string()
    };
    let (old, left) = (days_ago(15), format!("{}.a1B2c3.partial", days_ago(16)));
    for name in [old.as_str(), "before-upgrade.snapshot", &format!("{old}.copy")] {
        save(&address, name);
    }
    // With the next one as many as stay in any case.
    for days in 8..=13 {
        std::fs::copy(path(&old), path(&days_ago(days))).unwrap();
    }
    save(&other_address, &days_ago(17));
    std::fs::write(path(&left), "begun").unwrap();
    std::fs::write(path(&days_ago(18)), "no backup").unwrap();
    let names = || -> BTreeSet<String> {
        let entries = directory.path().read_dir().unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };

    let mut expected = names();
    assert_eq!(expected.len(), 12);
    refusal(&[&command[..], &["--endpoints", &address, "--tls-ca", "missing.pem"]].concat());
    assert_eq!(names(), expected, "old backups may be the only ones");
    let saved = json(&[&command[..], &["--endpoints", &address]].concat());
    assert!(expected.remove(&old) && expected.remove(&left));
    let new = Path::new(saved["file"].as_str().unwrap());
    expected.insert(new.file_name().unwrap().to_str().unwrap().to_owned());
    assert_eq!(names(), expected);
    json(&["snapshot", "inspect", text(new)]);

    let refused = refusal(&["snapshot", "save", text(&path("file")), "--keep", "14d"]);
    assert!(refused.contains("--keep needs a directory"), "{refused}");
}

/// A partitioned member has a stale state, and nothing in its backup would tell.
#[test]
fn a_backup_comes_from_a_member_that_is_ready() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        let cluster = Cluster::start_with(Shape { network, ..Shape::stable() }).await;
        let leader = cluster.leader(&[]).await;
        let partitioned = leader % 3 + 1;
        cluster.network().unwrap().isolate(End::Node(partitioned), false);
        wait::until("the member to notice", wait::TIMEOUT, || async {
            let status = cluster.node(partitioned).direct(DEADLINE).status().await.ok()?;
            (!status.ready).then_some(())
        })
        .await;
        let [first, second] = [partitioned, leader].map(|id| cluster.node(id).address.to_string());
        let directory = tempfile::tempdir().unwrap();
        let save = |endpoints: String, name: &str| {
            let file = directory.path().join(name);
            ["--endpoints", &endpoints, "snapshot", "save", text(&file)].map(str::to_owned)
        };
        let saved = json(&save(format!("{first},{second}"), "saved").each_ref().map(String::as_str));
        assert_eq!(saved["node_id"], leader);
        let refused = refusal(&save(first.clone(), "refused").each_ref().map(String::as_str));
        assert!(refused.contains("no endpoint is ready") && refused.contains("no leader is known"), "{refused}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);

        let channel = Channel::from_shared(format!("http://{first}")).unwrap().connect().await.unwrap();
        let snapshot = MaintenanceClient::new(channel).snapshot(etcd::SnapshotRequest {}).await;
        assert_eq!(snapshot.unwrap_err().code(), Code::Unavailable, "etcd's clients ask one member");
    });
}

#[test]
fn a_backup_has_every_acknowledged_write() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        let cluster = Cluster::start_with(Shape { network, ..Shape::stable() }).await;
        let leader = cluster.leader(&[]).await;
        let behind = leader % 3 + 1;
        let [first, second] = [behind, leader].map(|id| cluster.node(id).address.to_string());
        let client = Client::builder().endpoints([&second]).only_endpoints(true).call_timeout(wait::TIMEOUT);
        let (client, directory) = (client.build().unwrap(), tempfile::tempdir().unwrap());
        client.put("first", "value").await.unwrap();
        cluster.node(behind).until_caught_up().await;
        // The member stays ready for some seconds.
        cluster.network().unwrap().isolate(End::Node(behind), false);
        let written = client.put("last", "value").await.unwrap().header.revision;
        let channel = Channel::from_shared(format!("http://{first}")).unwrap().connect().await.unwrap();
        let file = directory.path().join("backup");
        let arguments =
            ["--endpoints", &format!("{first},{second}"), "snapshot", "save", text(&file)].map(str::to_owned);
        let saving = std::thread::spawn(move || json(&arguments.each_ref().map(String::as_str)));
        let by_etcd = MaintenanceClient::new(channel).snapshot(etcd::SnapshotRequest {}).await;
        let saved = saving.join().unwrap();
        assert_eq!(saved["revision"], written.get(), "{saved}");
        assert_eq!(by_etcd.unwrap_err().code(), Code::Unavailable);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_removes_what_a_killed_node_left_of_a_backup_and_nothing_else() {
    let mut cluster = Cluster::start(1).await;
    let data = cluster.node(1).data();
    let (kept, left) = (data.join("backup"), data.join("snapshot-being-saved"));
    std::fs::create_dir(&kept).unwrap();
    // Looks like a copy of a store.
    std::fs::write(kept.join("CURRENT"), "MANIFEST-000005\n").unwrap();
    json(&["--endpoints", &cluster.addresses()[0], "snapshot", "save", text(&kept.join("today"))]);
    cluster.node_mut(1).kill();
    std::fs::create_dir(&left).unwrap();
    cluster.start_all().await;
    assert!(!left.exists());
    assert!(kept.join("CURRENT").exists() && kept.join("today").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_the_old_cluster_is_kept_from_the_restored_one() {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("backup");
    let mut cluster = Cluster::start(1).await;
    let address = cluster.addresses().remove(0);
    let old = client(&address);
    old.put("key", "old").await.unwrap();
    json(&["--endpoints", &address, "snapshot", "save", text(&archive)]);

    // The same node at the same address, restored from its backup.
    cluster.node_mut(1).stop().await;
    let data = cluster.node(1).data();
    let source = ["snapshot", "restore", text(&archive), "--data-dir", text(&data), "--node-id", "1"];
    assert!(refusal(&source).contains("not empty"));
    std::fs::remove_dir_all(&data).unwrap();
    json(&[&source[..], &["--address", &address]].concat());
    cluster.start_all().await;

    let refused = wait::until("the old client to reach the new cluster", wait::TIMEOUT, || async {
        old.get("key").await.err().filter(|error| error.kind() == ErrorKind::WrongCluster)
    })
    .await;
    assert!(refused.to_string().contains("cluster"), "{refused}");
    let refused = old.put("key", "written by mistake").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::WrongCluster, "{refused}");
    let found = client(&address).get("key").await.unwrap();
    assert_eq!(found.kv.map(|kv| kv.value), Some("old".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_three_nodes_becomes_three_nodes_that_outrank_the_old_ones() {
    for engine in ["RocksDB", "Segments"] {
        three_become_three(engine).await;
    }
}

async fn three_become_three(engine: &str) {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("backup.snapshot");
    let extra = format!("[raft.persistence]\nengine = {engine:?}\n");
    let mut before = Cluster::prepare(Shape { extra: format!("{extra}{LONG_LEASE}"), ..Shape::default() }).await;
    let mut after = Cluster::prepare(Shape { extra: extra.clone(), ..Shape::default() }).await;
    before.start_all().await;

    let both = [before.addresses(), after.addresses()].concat();
    let old = Client::builder().endpoints(both).call_timeout(DEADLINE).build().unwrap();
    for key in 0..20 {
        old.put(format!("key/{key}"), key.to_string()).await.unwrap();
    }
    old.delete("key/7").await.unwrap();
    let lock = |client: &Client| client.lock("disk").ttl(Duration::from_secs(5)).timeout(wait::TIMEOUT);
    let held = lock(&old).acquire().await.unwrap();
    let leader = before.node(before.leader(&[]).await);
    let (direct, address) = (leader.direct(DEADLINE), leader.address.to_string());
    let register = direct.timed(v1::SessionRegisterRequest { ttl_ms: 3_600_000 });
    let session = direct.session().register(register).await.unwrap().into_inner().session;
    let call = v1::SessionCall { session, sequence: 1, ..v1::SessionCall::default() };
    let once =
        v1::PutRequest { key: "once".into(), value: "x".into(), session: Some(call), ..v1::PutRequest::default() };
    direct.kv().put(direct.timed(once.clone())).await.unwrap();
    let saved = json(&["--endpoints", &address, "snapshot", "save", text(&archive)]);
    assert!(saved["sessions"].as_u64() >= Some(1), "the session is in it: {saved}");
    let kept = direct.at(saved["revision"].as_u64().unwrap()).await.unwrap();
    assert_eq!(kept.get(&b"key/19"[..]).map(|value| &value[..]), Some(&b"19"[..]));
    // Writes after the backup are lost, but the new cluster must outrank the revisions and tokens that they returned.
    let outranked = old.lock("another").acquire().await.unwrap().token().max(held.token());
    let last = old.put("key/0", "too late").await.unwrap().header;

    let made = restore(&after, &[text(&archive), "--engine", engine]);
    let members = after.members();
    // The restored node has its configuration unchanged, which names all three.
    for (id, address) in &members[1..] {
        after.node(*id).write_config(&[members[0], (*id, *address)], &extra);
        after.node(*id).joins();
        assert!(!after.node(*id).data().exists(), "{address} begins with nothing");
    }
    after.start_all().await;
    let new = after.client(wait::TIMEOUT);
    wait::until("three voters", wait::TIMEOUT, || async {
        let members = new.members().await.ok()?.members;
        (members.iter().filter(|member| member.role == MemberRole::Voter).count() == 3).then_some(())
    })
    .await;

    let revision = made["revision"].as_u64().unwrap();
    assert!(revision > last.revision.get(), "past any that was issued");
    for node in after.nodes() {
        let direct = node.direct(DEADLINE);
        assert_eq!(direct.at(revision).await.unwrap(), kept, "{engine}: node {}", node.id);
        let header = direct.get("key/0", Consistency::Eventual, revision).await.unwrap().header.unwrap();
        assert!(header.epoch > last.epoch.get(), "{engine}: node {}", node.id);
        assert_ne!(header.cluster_id, last.cluster_id);
    }
    let (code, refused) = wait::until("a leader to look for the session", wait::TIMEOUT, || async {
        let leader = after.node(after.leader_now(&[]).await?).direct(wait::TIMEOUT);
        let refused = leader.kv().put(leader.timed(once.clone())).await.unwrap_err();
        let code = DetailedStatus::from_status(&refused).and_then(|detailed| detailed.code());
        let is_election =
            matches!(code, Some(ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::LeadershipLost));
        (!is_election).then_some((code, refused))
    })
    .await;
    assert_eq!(code, Some(ErrorCode::SessionExpired), "{engine}: {refused}");

    // The restored lease starts anew with its full time to live; no client renews it.
    let guard = lock(&new).ttl(wait::TIMEOUT).acquire().await.unwrap();
    assert!(guard.token() > outranked, "{engine}: {} after {outranked}", guard.token());
    assert!(guard.token().revision > outranked.revision, "also for who looks at nothing else");

    // The nodes of the old cluster are gone, and its clients find the new one.
    before.kill_all();
    let refused = wait::until("the old client to reach the new cluster", wait::TIMEOUT, || async {
        let error = old.put("key/0", "by mistake").await.expect_err("it belongs to the old cluster");
        (error.kind() == ErrorKind::WrongCluster).then_some(error)
    })
    .await;
    assert!(refused.to_string().contains("cluster"), "{refused}");
    assert_eq!(new.get("key/0").await.unwrap().into_value().as_deref(), Some(&b"0"[..]));

    // The cluster survives the loss of any one of its three nodes.
    for id in 1..=3 {
        after.node_mut(id).kill();
        new.put("key/0", id.to_string()).await.unwrap();
        after.start_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_survivor_is_recovered_with_its_log_to_the_end() {
    let kept: PathBuf;
    let acknowledged = 30;
    {
        let mut cluster = Cluster::start(3).await;
        let writer = cluster.client(DEADLINE);
        let mut last = Revision(0);
        for key in 0..acknowledged {
            last = writer.put(format!("key/{key}"), key.to_string()).await.unwrap().header.revision;
        }
        assert!(refusal(&["snapshot", "inspect", text(&cluster.node(2).data())]).contains("in use"));
        let survivor = cluster.node(2).direct(DEADLINE);
        survivor.get("key/0", Consistency::Eventual, last.get()).await.unwrap();
        // As when two of three machines lose power: the survivor had no time to flush its state.
        cluster.kill_all();
        kept = cluster.keep().join("n2").join("data");
    }
    std::fs::write(kept.join("DIVERGED"), "found by a check").unwrap();
    let seen = json(&["snapshot", "inspect", text(&kept)]);
    assert!(seen["node_id"] == 2 && seen["diverged"] == true, "{seen}");
    assert!(seen["last_log_term"].as_u64() > Some(0) && seen["last_log_index"].as_u64() > Some(acknowledged), "{seen}");
    let (source, unused) = (["--from-data-dir", text(&kept)], kept.with_file_name("unused"));
    let unforced = ["snapshot", "restore", "--node-id", "1", "--data-dir", text(&unused)];
    assert!(refusal(&[&unforced[..], &source].concat()).contains("pass --force"));
    let (cluster, made) = restored(&[&source[..], &["--force"]].concat()).await;
    assert_eq!(made["keys"].as_u64(), Some(acknowledged));
    let reader = client(&cluster.addresses()[0]);
    for key in 0..acknowledged {
        let found = reader.get(format!("key/{key}")).await.unwrap().kv.expect("it was acknowledged");
        assert_eq!(found.value, key.to_string());
    }
    reader.put("new", "value").await.unwrap();
    std::fs::remove_dir_all(kept.ancestors().nth(2).unwrap()).unwrap();
}

/// Step 2 of docs/operating/disaster-recovery.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_the_log_of_a_survivor_when_authentication_is_enabled() {
    let mut cluster = Cluster::start_stable(2).await;
    let survivor = cluster.node(1).address.to_string();
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "secret").unwrap();
    let usual = ["--endpoints", &survivor, "--timeout", "10s"];
    json(&[&usual[..], &["user", "add", "root", "--new-password-file", text(password.path())]].concat());
    json(&[&usual[..], &["user", "grant-role", "root", "root"]].concat());
    json(&[&usual[..], &["auth", "enable"]].concat());
    let status = |user: &[&str]| run(&[&usual[..], &["status", "--only-endpoints", "-o", "json"], user].concat());
    wait::until("the survivor to enforce it", wait::TIMEOUT, || async {
        (!status(&[]).status.success()).then_some(())
    })
    .await;
    cluster.node_mut(2).kill();

    let output = wait::until("the survivor to lose its leader", wait::TIMEOUT, || async {
        Some(status(&["--user", "root:secret"])).filter(|output| !output.status.success())
    })
    .await;
    let rows: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(rows[0]["last_log_index"].as_u64() > Some(0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("quorum"), "{output:?}");
    for user in [&[][..], &["--user", "root:wrong"]] {
        let output = status(user);
        assert!(String::from_utf8_lossy(&output.stderr).contains("credentials are missing or wrong"), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_finds_corruption_raises_the_alarm_and_comes_from_another_member() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, extra: LONG_LEASE.into(), ..Shape::default() }).await;
    cluster.start_all().await;
    let value = "value".repeat(20_000);
    cluster.client(wait::TIMEOUT).put("key", value.clone()).await.unwrap();
    crate::every_node_shows(&cluster, "key", &value).await;
    let address = cluster.node(1).address.to_string();
    let save = |name| json(&["--endpoints", &address, "snapshot", "save", text(&cluster.directory().join(name))]);
    assert_eq!(save("before")["node_id"], 1);
    let files = std::fs::read_dir(cluster.node(1).data().join("state")).unwrap().map(|file| file.unwrap().path());
    let table = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    std::fs::File::options().write(true).open(table).unwrap().write_all_at(b"bit rot", 50_000).unwrap();

    assert_eq!(save("after")["node_id"], 2);
    let error = refusal(&["--endpoints", &cluster.node(2).address.to_string(), "check"]);
    assert!(error.contains("node 1 has corrupt data"), "{error}");
    cluster.node(1).until_metric("d_engine_alarm{name=\"corruption\"}", |raised| raised == 1.0).await;
}

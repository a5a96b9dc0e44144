//! `d-engine snapshot restore` and `inspect` read the files that a real etcd writes: its snapshots, and the data
//! directory of a stopped member.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use d_engine_proto::etcd::{self, permission::Type, request_op, watch_request::RequestUnion};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, unix_time};
use serde_json::{Value, json};
use tokio_stream::StreamExt;
use tonic::{Code, Status};

use super::Client;
use super::reference::Etcd;

/// The ID of the lease that [`fill`] leaves.
pub(super) const LEASE: i64 = 0x694d_8000_0000_0007;

fn put_request(key: &str, value: &str, lease: i64) -> etcd::PutRequest {
    etcd::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() }
}

pub(super) async fn put(client: &Client, key: &str, value: &str, lease: i64) -> i64 {
    client.kv.clone().put(put_request(key, value, lease)).await.unwrap().into_inner().header.unwrap().revision
}

pub(super) async fn put_all(client: &Client, keys: impl Iterator<Item = String>, value: &str) {
    let put =
        |key: String| etcd::RequestOp { request: Some(request_op::Request::RequestPut(put_request(&key, value, 0))) };
    client.kv.clone().txn(etcd::TxnRequest { success: keys.map(put).collect(), ..Default::default() }).await.unwrap();
}

async fn delete(client: &Client, key: &'static str, range_end: &'static str) {
    let delete = etcd::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
    client.kv.clone().delete_range(delete).await.unwrap();
}

async fn grant(client: &Client, id: i64) {
    client.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
}

/// Writes a history with branch pages, overflow pages, deletions, a revoked lease and a compaction. Returns the
/// compacted revision and the last one.
pub(super) async fn fill(client: &Client) -> (i64, i64) {
    put_all(client, (0..100).map(|key| format!("many/{key:03}")), &"v".repeat(100)).await;
    put(client, "gone early", "v", 0).await;
    delete(client, "gone early", "").await;
    put(client, "often", "1", 0).await;
    put(client, "often", "2", 0).await;
    let compacted = put(client, "first kept", "v", 0).await;
    client.kv.clone().compact(etcd::CompactionRequest { revision: compacted, physical: true }).await.unwrap();
    put(client, "often", "3", 0).await;
    put(client, "large", &"x".repeat(20_000), 0).await;
    put(client, "zero\0byte", "", 0).await;
    delete(client, "many/010", "many/020").await;
    put(client, "many/015", "again", 0).await;
    for lease in [7, LEASE] {
        grant(client, lease).await;
        put(client, &format!("leased/{lease}"), "v", lease).await;
    }
    client.lease.clone().lease_revoke(etcd::LeaseRevokeRequest { id: 7 }).await.unwrap();
    put_all(client, ["z", "a"].map(str::to_owned).into_iter(), "not in key order").await;
    (compacted, put(client, "last", "v", 0).await)
}

pub(super) async fn save(client: &Client, directory: &Path) -> PathBuf {
    let mut pieces = client.maintenance.clone().snapshot(etcd::SnapshotRequest {}).await.unwrap().into_inner();
    let mut snapshot = Vec::new();
    while let Some(piece) = pieces.message().await.unwrap() {
        snapshot.extend_from_slice(&piece.blob);
    }
    let file = directory.join("etcd.db");
    fs::write(&file, snapshot).unwrap();
    file
}

/// All keys at a revision, and the current revision.
pub(super) async fn keys_at(client: &Client, revision: i64) -> Result<(Vec<etcd::KeyValue>, i64), Status> {
    let all = etcd::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() };
    let found = client.kv.clone().range(all).await?.into_inner();
    Ok((found.kvs, found.header.unwrap().revision))
}

/// The events of the revisions from `first` to `last`, by revision and key; or the compacted revision.
pub(super) async fn events(client: &Client, first: i64, last: i64) -> Result<Vec<etcd::Event>, i64> {
    events_of(client, "\0", "\0", first, last).await
}

async fn events_of(client: &Client, key: &str, end: &str, first: i64, last: i64) -> Result<Vec<etcd::Event>, i64> {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    let create =
        etcd::WatchCreateRequest { key, range_end, start_revision: first, prev_kv: true, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = client.watch.clone().watch(requests).await.unwrap().into_inner();
    let place = |event: &etcd::Event| event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone())).unwrap();
    let mut events = Vec::new();
    while events.last().is_none_or(|event| place(event).0 < last) {
        let response = tokio::time::timeout(wait::TIMEOUT, responses.message()).await.unwrap().unwrap().unwrap();
        if response.compact_revision != 0 {
            return Err(response.compact_revision);
        }
        events.extend(response.events);
    }
    events.sort_by_key(place);
    Ok(events)
}

fn snapshot_command(verb: &str, source: &Path) -> Command {
    let mut command = Command::new(d_engine());
    command.args(["snapshot", verb, "-o", "json"]).arg(source);
    command
}

pub(super) fn inspect(source: &Path) -> Output {
    snapshot_command("inspect", source).output().unwrap()
}

/// Restores node `id`, with etcdutl's flags. Without a bump, it is a planned migration.
fn restore(source: &Path, cluster: &Cluster, id: u32, flags: &[&str]) -> Output {
    let members: Vec<_> = cluster.members().iter().map(|(id, address)| format!("m{id}=http://{address}")).collect();
    let mut command = snapshot_command("restore", source);
    command.args(["--name", &format!("m{id}"), "--initial-cluster", &members.join(",")]).args(flags);
    command.args((!flags.contains(&"--bump-revision")).then_some("--continue-revisions"));
    command.arg("--data-dir").arg(cluster.node(id).data()).output().unwrap()
}

pub(super) fn succeeded(output: Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn assert_fails(output: Output, words: &str) {
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(5) && message.contains(words), "{}: {message}", output.status);
}

/// Nodes that are not started yet, and never compact by themselves.
async fn prepare(nodes: u32) -> Cluster {
    let extra =
        Shape::stable().extra + "[raft.state_machine.history]\nretention_ms = 0\n[network]\ncall_timeout_ms = 60000\n";
    Cluster::prepare(Shape { nodes, extra, ..Shape::default() }).await
}

async fn start_single(cluster: &mut Cluster) -> Client {
    cluster.start_all().await;
    Client::new(cluster.node(1).address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_keeps_keys_history_and_leases_and_a_watch_resumes() {
    let (etcd, mut cluster) = (Etcd::start().await, prepare(1).await);
    let (compacted, last) = fill(&etcd.client).await;
    let file = save(&etcd.client, cluster.directory()).await;
    let found = succeeded(inspect(&file));
    let keys = keys_at(&etcd.client, 0).await.unwrap().0.len();
    let shown = ["format", "revision", "compacted_revision", "keys", "leases", "verified"].map(|field| &found[field]);
    assert_eq!(json!(shown), json!(["etcd", last, compacted, keys, 1, true]));
    let piped = snapshot_command("inspect", "-".as_ref()).stdin(Stdio::from(File::open(&file).unwrap())).output();
    assert_eq!(succeeded(piped.unwrap())["keys"], keys);

    assert_eq!(succeeded(restore(&file, &cluster, 1, &[]))["revision"], last);
    let client = start_single(&mut cluster).await;
    for revision in compacted..=last {
        let (ours, theirs) = (keys_at(&client, revision).await, keys_at(&etcd.client, revision).await);
        assert_eq!(ours.unwrap(), theirs.unwrap(), "at revision {revision}");
    }
    assert_eq!(keys_at(&client, compacted - 1).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(events(&client, compacted - 1, last).await, Err(compacted));
    let lease = client.lease.clone().lease_time_to_live(etcd::LeaseTimeToLiveRequest { id: LEASE, keys: true }).await;
    let lease = lease.unwrap().into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (600, vec![format!("leased/{LEASE}").into()]));

    for client in [&client, &etcd.client] {
        assert_eq!(put(client, "often", "4", 0).await, last + 1);
        client.lease.clone().lease_revoke(etcd::LeaseRevokeRequest { id: LEASE }).await.unwrap();
    }
    assert_eq!(events(&client, compacted, last + 2).await, events(&etcd.client, compacted, last + 2).await);
}

pub(super) async fn login(client: &Client, name: &str, password: &str) -> Result<Client, Status> {
    let request = etcd::AuthenticateRequest { name: name.into(), password: password.into() };
    let token = client.auth.clone().authenticate(request).await?.into_inner().token;
    Ok(Client::with_token(client.channel.clone(), Some(token)))
}

/// Adds `root`, and `app`, which may write the keys below `app/` and read `often`. Returns a client of `root`.
pub(super) async fn enable_auth(client: &Client) -> Client {
    let mut auth = client.auth.clone();
    for name in ["root", "app"] {
        let options = Some(etcd::UserAddOptions { no_password: false });
        let password = format!("of {name}");
        auth.user_add(etcd::AuthUserAddRequest { name: name.into(), password, options, ..Default::default() })
            .await
            .unwrap();
        auth.role_add(etcd::AuthRoleAddRequest { name: name.into() }).await.unwrap();
        auth.user_grant_role(etcd::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await.unwrap();
    }
    for (kind, key, range_end) in [(Type::Readwrite, "app/", "app0"), (Type::Read, "often", "")] {
        let perm = Some(etcd::Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() });
        auth.role_grant_permission(etcd::AuthRoleGrantPermissionRequest { name: "app".into(), perm }).await.unwrap();
    }
    auth.auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
    login(client, "root", "of root").await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_restored_separately_form_one_cluster_with_etcds_passwords() {
    let (etcd, mut cluster) = (Etcd::start_with(&["--bcrypt-cost=4"]).await, prepare(3).await);
    let last = put(&etcd.client, "often", "v", 0).await;
    let file = save(&enable_auth(&etcd.client).await, cluster.directory()).await;
    let token = ["--initial-cluster-token", "etcd-cluster"];
    let rejected = restore(&file, &cluster, 1, &[]);
    let message = String::from_utf8_lossy(&rejected.stderr);
    assert!(rejected.status.code() == Some(2) && message.contains("needs --initial-cluster-token"), "{message}");
    let other = restore(&file, &cluster, 1, &["--initial-cluster-token", "short"]);
    cluster.node(1).lose_data();
    let ids = [1, 2, 3].map(|id| succeeded(restore(&file, &cluster, id, &token))["cluster_id"].clone());
    assert!(ids.iter().all(|id| *id == ids[0]) && ids[0] != succeeded(other)["cluster_id"], "{ids:?}");

    cluster.start_all().await;
    let clients: Vec<_> = cluster.nodes().iter().map(|node| Client::new(node.address)).collect();
    let app = wait::until("a login", wait::TIMEOUT, || async { login(&clients[0], "app", "of app").await.ok() }).await;
    // The token of one member is valid on the others, and each of them has the data.
    for client in &clients {
        let app = Client::with_token(client.channel.clone(), Some(app.own_token()));
        let get = etcd::RangeRequest { key: "often".into(), ..Default::default() };
        let read = || async { app.kv.clone().range(get.clone()).await.ok() };
        assert_eq!(wait::until("a read", wait::TIMEOUT, read).await.into_inner().kvs[0].mod_revision, last);
    }
    for (client, key, expected) in
        [(&app, "app/a", Code::Ok), (&app, "often", Code::PermissionDenied), (&clients[1], "a", Code::InvalidArgument)]
    {
        let code = wait::until("a response to a put", wait::TIMEOUT, || async {
            let code = client.kv.clone().put(put_request(key, "v", 0)).await.map_or_else(|e| e.code(), |_| Code::Ok);
            (code != Code::Unavailable).then_some(code)
        });
        assert_eq!(code.await, expected, "{key}");
    }
    assert!(login(&clients[0], "app", "of root").await.is_err());

    // The snapshot and the options do not determine the tokens: the same restore once more rejects the first one's.
    cluster.kill_all();
    for id in 1..=3 {
        cluster.node(id).lose_data();
        succeeded(restore(&file, &cluster, id, &token));
    }
    cluster.start_all().await;
    let client = Client::new(cluster.node(1).address);
    let again = wait::until("a login", wait::TIMEOUT, || async { login(&client, "app", "of app").await.ok() }).await;
    let get = etcd::RangeRequest { key: "often".into(), ..Default::default() };
    again.kv.clone().range(get.clone()).await.unwrap();
    let earlier = Client::with_token(client.channel.clone(), Some(app.own_token())).kv.range(get).await;
    assert_eq!(earlier.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bumped_revision_makes_every_watch_of_etcd_start_over() {
    let (etcd, mut cluster) = (Etcd::start_with(&["--bcrypt-cost=4"]).await, prepare(1).await);
    grant(&etcd.client, -5).await;
    let last = put(&etcd.client, "key", "v", -5).await;
    let file = save(&enable_auth(&etcd.client).await, cluster.directory()).await;
    let mut undecided = snapshot_command("restore", &file);
    undecided.args(["--node-id", "1", "--data-dir"]).arg(cluster.node(1).data());
    assert_fails(undecided.output().unwrap(), "--continue-revisions");
    assert_fails(restore(&file, &cluster, 1, &["--bump-revision", &u64::MAX.to_string()]), "smaller --bump-revision");
    let restored = restore(&file, &cluster, 1, &["--bump-revision", "1000", "--mark-compacted", "--without-users"]);
    assert!(String::from_utf8_lossy(&restored.stderr).contains("negative IDs"));
    assert_eq!(succeeded(restored)["revision"], last + 1000);
    let client = start_single(&mut cluster).await;
    let (keys, revision) = keys_at(&client, 0).await.unwrap();
    assert_eq!((keys[0].mod_revision, keys[0].lease > 0, revision), (last, true, last + 1000));
    assert_eq!(events(&client, last + 10, last + 10).await, Err(last + 1000));
    assert_eq!(events_of(&client, "key", "", last + 10, last + 10).await, Err(last + 1000));
    assert_eq!(put(&client, "key", "new", 0).await, last + 1001);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_is_restored_only_once_etcd_has_stopped_with_all_its_writes() {
    let mut cluster = prepare(1).await;
    // Soon after its start, etcd may commit its database for other reasons than the interval.
    let mut etcd = wait::until("a write that is only in the WAL", wait::TIMEOUT, || async {
        let mut etcd = Etcd::start_with(&["--backend-batch-interval=1h"]).await;
        put(&etcd.client, "acknowledged", "v", 0).await;
        assert_fails(restore(&etcd.data(), &cluster, 1, &[]), "stop etcd first");
        etcd.kill();
        (succeeded(inspect(&etcd.data()))["writes_only_in_wal"] == 1).then_some(etcd)
    })
    .await;
    let data = etcd.data();
    assert_fails(restore(&data, &cluster, 1, &[]), "only in etcd's WAL");
    assert_eq!(succeeded(restore(&data, &cluster, 1, &["--ignore-wal"]))["keys"], 0);
    cluster.node(1).lose_data();

    etcd.restart().await;
    fill(&etcd.client).await;
    // etcd 3.4 does not record that it has applied this.
    grant(&etcd.client, 8).await;
    let expected = keys_at(&etcd.client, 0).await.unwrap();
    etcd.stop().await;
    assert_fails(restore(&data.join("member/snap/db"), &cluster, 1, &[]), "--skip-hash-check");
    let (wal, moved) = (data.join("member/wal"), data.with_file_name("wal"));
    fs::rename(&wal, &moved).unwrap();
    assert_fails(restore(&data, &cluster, 1, &[]), "--etcd-wal-dir");
    let mut command = Command::new(d_engine());
    command.args(["snapshot", "restore", "-o", "json", "--node-id", "1", "--from-data-dir"]).arg(&data);
    command.args(["--address", &cluster.node(1).address.to_string(), "--etcd-wal-dir"]).arg(&moved);
    command.arg("--continue-revisions");
    assert_eq!(succeeded(command.arg("--data-dir").arg(cluster.node(1).data()).output().unwrap())["leases"], 2);
    assert_eq!(keys_at(&start_single(&mut cluster).await, 0).await.unwrap(), expected);

    // Only the start of the file is written: the rest is preallocated.
    let name = "0000000000000000-0000000000000000.wal";
    let mut start = Vec::new();
    File::open(moved.join(name)).unwrap().take(1 << 20).read_to_end(&mut start).unwrap();
    fs::create_dir(&wal).unwrap();
    let inspect_with = |bytes: &[u8]| {
        fs::write(wal.join(name), bytes).unwrap();
        inspect(&data)
    };
    assert_eq!(succeeded(inspect_with(&start))["writes_only_in_wal"], 0);
    assert_fails(inspect_with(&start[..8192]), "is truncated");
    assert_fails(inspect_with(&[&start[..8192], &vec![0; 1 << 20]].concat()), "but the database has applied");
    let key = start.windows(12).position(|bytes| bytes == b"acknowledged").unwrap();
    for offset in [key, 5] {
        start[offset] ^= 1;
        assert_fails(inspect_with(&start), "is corrupt at byte");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_does_not_start_on_the_data_directory_of_a_node() {
    let mut cluster = prepare(1).await;
    put(&start_single(&mut cluster).await, "key", "v", 0).await;
    cluster.kill_all();
    // As an earlier release has left it.
    let data = cluster.node(1).data();
    let _ = fs::remove_dir_all(data.join("member"));
    start_single(&mut cluster).await;
    cluster.kill_all();

    let output = Etcd::fails_on(&data).await;
    assert!(output.contains("member/snap/db"), "{output}");
    assert_eq!(keys_at(&start_single(&mut cluster).await, 0).await.unwrap().0.len(), 1);
    assert!(!cluster.node(1).output().contains("etcd's data"));
}

/// Member 3 is left from the first restore, with a longer log. It comes back before or after the new cluster's first
/// election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_of_an_earlier_restore_with_the_same_token_does_not_take_over() {
    let etcd = Etcd::start().await;
    put(&etcd.client, "restored", "v", 0).await;
    for returns_first in [true, false] {
        let mut cluster = Cluster::prepare(Shape::default()).await;
        let file = save(&etcd.client, cluster.directory()).await;
        let token = ["--initial-cluster-token", "used twice"];
        for id in 1..=3 {
            succeeded(restore(&file, &cluster, id, &token));
        }
        cluster.start_all().await;
        let old = cluster.client(wait::TIMEOUT);
        for _ in 0..10 {
            old.put("old", "v").await.unwrap();
        }
        let last = old.put("old", "v").await.unwrap().header;
        cluster.node(3).direct(wait::TIMEOUT).at(last.revision.get()).await.unwrap();
        cluster.stop_all().await;
        let has_passed = || async { (unix_time().as_secs() > last.term.get() + 5).then_some(()) };
        wait::until("the clock to pass the old terms", wait::TIMEOUT, has_passed).await;

        for id in [1, 2] {
            cluster.node(id).lose_data();
            succeeded(restore(&file, &cluster, id, &token));
        }
        cluster.node_mut(1).start();
        if returns_first {
            cluster.node_mut(3).start();
            cluster.node(1).until_logged("earlier restore").await;
        }
        cluster.node_mut(2).start();
        let new = d_engine_client::Client::builder().endpoints(cluster.addresses().into_iter().take(2));
        let new = new.call_timeout(wait::TIMEOUT).build().unwrap();
        new.put("new", "v").await.unwrap();
        if !returns_first {
            cluster.node_mut(3).start();
        }
        assert!(!cluster.node_mut(3).exit().await.0, "it stops with an error");
        for (key, exists) in [("restored", true), ("old", false), ("new", true)] {
            assert_eq!(new.get(key).await.unwrap().kv.is_some(), exists, "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_is_restored_after_the_others_have_started_keeps_their_writes() {
    let (etcd, mut cluster) = (Etcd::start().await, Cluster::prepare(Shape::default()).await);
    let file = save(&etcd.client, cluster.directory()).await;
    let token = ["--initial-cluster-token", "used once"];
    for id in [1, 2] {
        succeeded(restore(&file, &cluster, id, &token));
        cluster.node_mut(id).start();
    }
    let written = cluster.client(wait::TIMEOUT).put("key", "v").await.unwrap().header;
    let has_passed = || async { (unix_time().as_secs() > written.term.get()).then_some(()) };
    wait::until("the clock to pass the term", wait::TIMEOUT, has_passed).await;
    succeeded(restore(&file, &cluster, 3, &token));
    cluster.start_all().await;
    assert_eq!(cluster.node(3).direct(wait::TIMEOUT).at(written.revision.get()).await.unwrap().len(), 1);
}

fn number<const BYTES: usize>(bytes: &[u8], offset: usize) -> usize {
    bytes[offset..offset + BYTES].iter().rev().fold(0, |number, byte| (number << 8) | usize::from(*byte))
}

/// The page size of a snapshot, and the offsets of its pages with these flags. Some of them may be free.
fn pages(snapshot: &[u8], flags: usize) -> (usize, Vec<usize>) {
    let size = number::<4>(snapshot, 24);
    let has_flags =
        |page: &usize| number::<8>(snapshot, page * size) == *page && number::<2>(snapshot, page * size + 8) == flags;
    (size, (2..snapshot.len() / size).filter(has_flags).map(|page| page * size).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_snapshot_is_rejected_with_its_cause_and_leaves_nothing() {
    let (etcd, cluster) = (Etcd::start().await, prepare(1).await);
    fill(&etcd.client).await;
    // More than one page, whatever the page size.
    put_all(&etcd.client, (0..20).map(|key| format!("wide/{key}")), &"v".repeat(8000)).await;
    let file = save(&etcd.client, cluster.directory()).await;
    let intact = fs::read(&file).unwrap();
    let rejects = |bytes: &[u8], flags: &[&str], words: &str| {
        fs::write(&file, bytes).unwrap();
        assert_fails(restore(&file, &cluster, 1, flags), words);
        assert_eq!(fs::read_dir(cluster.node(1).data()).map_or(0, Iterator::count), 0);
    };
    let length = intact.len();
    rejects(&intact[..50], &[], "is truncated");
    rejects(&intact[..length - 4096 - 32], &[], "is truncated");
    rejects(&intact[..length - 32], &[], "has no checksum");
    rejects(&intact[..length - 1], &[], "not a complete SHA-256");
    let mut flipped = intact.clone();
    flipped[length / 2] ^= 1;
    rejects(&flipped, &[], "checksum does not match");
    flipped[40] ^= 1;
    rejects(&flipped, &[], "meta page");

    let ((size, branches), (_, leaves)) = (pages(&intact, 1), pages(&intact, 2));
    let damages = |pages: &[usize], offset: usize, value: &dyn Fn(usize) -> Vec<u8>, words: &str| {
        let mut bytes = intact.clone();
        for page in pages {
            let value = value(page / size);
            bytes[page + offset..][..value.len()].copy_from_slice(&value);
        }
        rejects(&bytes, &["--skip-hash-check"], words);
    };
    damages(&branches, 24, &|page| (page as u64).to_le_bytes().into(), "twice");
    damages(&branches, 24, &|_| vec![0xff; 8], "it refers to page 18446744073709551615");
    damages(&leaves, 12, &|_| vec![0xff; 4], "the header of page");
    damages(&leaves, 10, &|_| vec![0xff; 2], "not a valid branch or leaf");
    damages(&leaves, 28, &|_| vec![0xff; 4], "not a valid branch or leaf");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_of_a_byte_causes_a_panic() {
    let etcd = Etcd::start_with(&["--bcrypt-cost=4"]).await;
    let directory = tempfile::tempdir().unwrap();
    fill(&etcd.client).await;
    let file = save(&enable_auth(&etcd.client).await, directory.path()).await;
    let intact = fs::read(&file).unwrap();
    let ((_, branches), (_, leaves)) = (pages(&intact, 1), pages(&intact, 2));
    let pages = [branches, leaves].concat();
    let writable = File::options().write(true).open(&file).unwrap();
    let write = |offset: usize, byte: u8| writable.write_all_at(&[byte], offset as u64);
    let mut random = fastrand::Rng::with_seed(1);
    let accepts = |command: &mut Command| {
        let output = command.arg("--skip-hash-check").output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            matches!(output.status.code(), Some(0 | 5)) && !message.contains("panic"),
            "{}: {message}",
            output.status
        );
        output.status.success()
    };
    let (mut rejected, mut accepted) = (0, 0);
    for _ in 0..1000 {
        let within = [64, 1024][random.usize(..2)];
        let offset = pages[random.usize(..pages.len())] + random.usize(..within);
        write(offset, random.u8(..)).unwrap();
        if accepts(&mut snapshot_command("inspect", &file)) {
            accepted += 1;
            if accepted <= 3 {
                let data = directory.path().join(accepted.to_string());
                let member = ["--name", "m1", "--initial-cluster", "m1=http://127.0.0.1:1", "--continue-revisions"];
                accepts(snapshot_command("restore", &file).args(member).arg("--data-dir").arg(data));
            }
        } else {
            rejected += 1;
        }
        write(offset, intact[offset]).unwrap();
    }
    assert!(rejected > 0 && accepted > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_with_a_small_bump_stays_within_32_bits_and_above_etcds_revisions() {
    let (etcd, mut cluster) = (Etcd::start().await, prepare(1).await);
    let client = start_single(&mut cluster).await;
    let last = put(&etcd.client, "key", "v", 0).await;
    let mut command = Command::new(d_engine());
    command.args(["import", "--once", "-o", "json", "--bump-revision", "0", "--from-etcd", &etcd.address.to_string()]);
    let imported = succeeded(command.args(["--endpoints", &cluster.addresses()[0]]).output().unwrap());
    let (keys, revision) = keys_at(&client, 0).await.unwrap();
    assert!(last < keys[0].mod_revision && revision < last + 10 && imported["revision"] == revision, "{imported}");
    assert_eq!(events(&client, last + 1, last + 1).await, Err(revision));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_above_the_response_limit_is_named_by_the_restore_and_by_reads() {
    let (etcd, mut cluster) = (Etcd::start_with(&["--max-request-bytes=8000000"]).await, prepare(1).await);
    for (key, bytes) in [("a", 1), ("huge", 4_200_000), ("shrunk", 1_600_000), ("shrunk", 1)] {
        put(&etcd.client, key, &"v".repeat(bytes), 0).await;
    }
    let restored = restore(&save(&etcd.client, cluster.directory()).await, &cluster, 1, &[]);
    let warning = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success() && warning.contains("(1 in all): \"huge\" has 4200000 bytes."), "{warning}");

    let client = start_single(&mut cluster).await;
    for words in [&["get", "huge"][..], &["export"], &["export", "h"]] {
        let mut command = Command::new(d_engine());
        command.args(["--endpoints", &cluster.addresses()[0], "--timeout", "60s", "kv"]).args(words);
        assert_fails(command.output().unwrap(), "the value of key huge does not fit in a response");
    }
    let get = etcd::RangeRequest { key: "huge".into(), ..Default::default() };
    let found = client.kv.clone().max_decoding_message_size(usize::MAX).range(get).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value.len(), 4_200_000);
}

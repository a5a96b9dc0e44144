//! `d-engine import` takes over the data of a real etcd: during writes, over broken connections, and also if etcd
//! requires TLS and a password.

use std::path::Path;
use std::process::{Command, ExitStatus};

use bytes::Bytes;
use d_engine_client::{Client as NativeClient, ErrorKind, KeyRange, KeyValue};
use d_engine_proto::etcd;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::wait;
use serde_json::{Value, json};

use super::Client;
use super::gateway::post;
use super::reference::Etcd;

/// More than one page.
const KEYS: u32 = 500;

fn import(etcd: &Etcd, cluster: &Cluster, flags: &[&str]) -> Process {
    let mut command = bound_to_this_thread(&d_engine());
    command.args(["import", "-o", "json", "--from-etcd", &etcd.address.to_string()]).args(flags);
    command.args(["--endpoints", &cluster.addresses().join(",")]);
    let log = tempfile::NamedTempFile::new_in(cluster.directory()).unwrap().into_temp_path().keep().unwrap();
    Process::start(command, &log)
}

/// Waits until the copy is made and changes are followed, for the `times`th time.
async fn follows(process: &mut Process, times: usize) {
    says(process, "changes are followed", times).await;
}

/// Waits until the output contains `words` this many times.
async fn says(process: &mut Process, words: &str, times: usize) {
    wait::until(words, wait::TIMEOUT, || {
        let output = process.output();
        assert!(process.ended().is_none(), "{output}");
        let said = output.matches(words).count() >= times;
        async move { said.then_some(()) }
    })
    .await;
}

/// Asks the process to end.
fn terminate(process: &Process) {
    let sent = Command::new("kill").args(["-TERM", &process.id().to_string()]).status().unwrap();
    assert!(sent.success());
}

/// The summary that the import prints at its end.
fn summary(process: &Process, status: ExitStatus) -> Value {
    let output = process.output();
    assert!(status.success(), "{output}");
    serde_json::from_str(&output[output.find('{').unwrap()..]).unwrap()
}

async fn put(client: &Client, key: impl Into<Bytes>, value: &'static str, lease: i64) -> i64 {
    let put = etcd::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
    client.kv.clone().put(put).await.unwrap().into_inner().header.unwrap().revision
}

async fn delete(client: &Client, key: &'static str) {
    let delete = etcd::DeleteRangeRequest { key: key.into(), ..Default::default() };
    client.kv.clone().delete_range(delete).await.unwrap();
}

async fn grant(client: &Client, id: i64) -> i64 {
    client.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id }).await.unwrap().into_inner().id
}

/// Checks that keys, values and leases are those of etcd, and returns the keys of the cluster.
async fn compare(client: &Client, cluster: &Cluster) -> Vec<KeyValue> {
    let all = etcd::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let there = client.kv.clone().range(all).await.unwrap().into_inner().kvs;
    let native = NativeClient::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    let here = native.range(KeyRange::all()).all().await.unwrap();
    let there: Vec<_> = there.into_iter().map(|kv| (kv.key, kv.value, kv.lease.cast_unsigned())).collect();
    let same = |kv: &KeyValue| (kv.key.clone(), kv.value.clone(), kv.lease.map_or(0, |lease| lease.get()));
    assert_eq!(here.iter().map(same).collect::<Vec<_>>(), there);
    here
}

#[tokio::test]
async fn an_etcd_is_taken_over_while_it_is_written_to() {
    let (cluster, mut etcd) = tokio::join!(Cluster::start_stable(3), Etcd::start());
    let client = etcd.client.clone();
    for number in 0..KEYS {
        put(&client, format!("key-{number}"), "1", 0).await;
    }
    let (first, second) = (grant(&client, 0x77).await, grant(&client, 0x11).await);
    // The holder of a lock and the client that waits for it, whose names sort the other way round, and an ordinary key.
    put(&client, "lock/77", "", first).await;
    put(&client, "lock/11", "", second).await;
    put(&client, "session", "", first).await;
    let mut import = import(&etcd, &cluster, &[]);
    follows(&mut import, 1).await;

    put(&client, "key-1", "2", 0).await;
    delete(&client, "key-2").await;
    let late = grant(&client, 0x5).await;
    put(&client, "lock/5", "", late).await;
    etcd.restart().await;
    put(&client, "key-3", "3", 0).await;

    // Meanwhile, etcd compacts what the import has to read next.
    import.pause();
    // First, or the next change might wait for the import in its socket.
    etcd.restart().await;
    delete(&client, "key-4").await;
    let revision = put(&client, "key-5", "4", 0).await;
    client.kv.clone().compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap();
    import.resume();
    follows(&mut import, 2).await;
    client.lease.clone().lease_revoke(etcd::LeaseRevokeRequest { id: second }).await.unwrap();
    grant(&client, 78).await;
    let last = put(&client, "key-6", "5", 0).await;

    let status = import.stop(wait::TIMEOUT).await;
    let summary = summary(&import, status);
    assert_eq!((&summary["keys"], &summary["leases"]), (&json!(KEYS + 1), &json!(3)));
    assert_eq!(summary["etcd_revision"], json!(last));
    let here = compare(&client, &cluster).await;
    let created = |key: &str| here.iter().find(|kv| kv.key == key).unwrap().create_revision;
    assert!(created("lock/77") < created("lock/5"), "who came first has the lock");
    assert!(here.iter().all(|kv| kv.create_revision.get() > last.unsigned_abs()), "no client sees a revision again");
}

#[tokio::test]
async fn an_import_that_copies_again_is_finished_when_told_and_given_up_when_told_again() {
    let (mut cluster, mut etcd) = tokio::join!(Cluster::start(1), Etcd::start());
    let client = etcd.client.clone();
    put(&client, "key", "1", 0).await;
    for gives_up in [true, false] {
        let mut import = import(&etcd, &cluster, &["--replace"]);
        follows(&mut import, 1).await;
        // Meanwhile, etcd compacts what the import has to read next, so the import copies everything again, which
        // the paused cluster does not accept.
        import.pause();
        etcd.restart().await;
        put(&client, "key", "2", 0).await;
        let revision = put(&client, "key", "3", 0).await;
        client.kv.clone().compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap();
        cluster.node_mut(1).process().pause();
        import.resume();
        says(&mut import, "is copied again", 1).await;
        terminate(&import);
        says(&mut import, "waiting until nothing is left", 1).await;
        if gives_up {
            let status = wait::until("the import to be given up", wait::TIMEOUT, || {
                let ended = import.ended();
                if ended.is_none() {
                    terminate(&import);
                }
                async move { ended }
            });
            assert_eq!(status.await.code(), Some(128 + 15));
            assert!(import.output().contains("may be incomplete"), "{}", import.output());
        }
        cluster.node_mut(1).process().resume();
        if !gives_up {
            let status = import.exit(wait::TIMEOUT).await;
            assert_eq!(summary(&import, status)["keys"], json!(1));
        }
    }
    compare(&client, &cluster).await;
}

#[tokio::test]
async fn an_import_replaces_existing_keys_only_if_asked_to() {
    let (cluster, etcd) = tokio::join!(Cluster::start(1), Etcd::start());
    for (key, value) in [("a", "1"), ("b", "2"), ("d", "4")] {
        put(&etcd.client, key, value, 0).await;
    }
    let native = NativeClient::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    for (key, value) in [("0", "other"), ("a", "1"), ("b", "other"), ("c", "other")] {
        native.put(key, value).await.unwrap();
    }
    let mut refused = import(&etcd, &cluster, &["--once"]);
    assert_eq!(refused.exit(wait::TIMEOUT).await.code(), Some(2));
    assert!(refused.output().contains("has 4 keys"), "{}", refused.output());
    let mut replacing = import(&etcd, &cluster, &["--once", "--replace"]);
    let status = replacing.exit(wait::TIMEOUT).await;
    let summary = summary(&replacing, status);
    assert_eq!(summary["keys"], json!(3));
    compare(&etcd.client, &cluster).await;
}

#[tokio::test]
async fn writes_of_other_clients_end_an_import_and_stay() {
    let (cluster, etcd) = tokio::join!(Cluster::start(1), Etcd::start());
    put(&etcd.client, "leader", "old", 0).await;
    let mut itself = bound_to_this_thread(&d_engine());
    let addresses = cluster.addresses().join(",");
    itself.args(["import", "--once", "--from-etcd", &addresses, "--endpoints", &addresses]);
    assert_eq!(itself.output().unwrap().status.code(), Some(2), "a cluster is not imported into itself");

    let mut import = import(&etcd, &cluster, &[]);
    follows(&mut import, 1).await;
    let native = NativeClient::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    native.put("leader", "new").await.unwrap();
    delete(&etcd.client, "leader").await;
    assert_eq!(import.exit(wait::TIMEOUT).await.code(), Some(5));
    assert!(import.output().contains("another client writes to d-engine"), "{}", import.output());
    assert_eq!(native.get("leader").await.unwrap().into_value().unwrap(), "new");
}

#[tokio::test]
async fn an_etcd_with_tls_and_users_is_read_by_who_may() {
    let (cluster, mut etcd) = tokio::join!(Cluster::start(1), Etcd::start());
    put(&etcd.client, "key", "value", 0).await;
    for (path, body) in [
        ("user/add", json!({ "name": "root", "password": "secret" })),
        ("role/add", json!({ "name": "root" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("user/add", json!({ "name": "app", "password": "of app" })),
        ("role/add", json!({ "name": "team-a" })),
        // The keys that begin with `a/`.
        ("role/grant", json!({ "name": "team-a", "perm": { "permType": "READ", "key": "YS8=", "range_end": "YTA=" } })),
        ("user/grant", json!({ "user": "app", "role": "team-a" })),
        ("enable", json!({})),
    ] {
        let (code, answer) = post(etcd.address, &format!("/v3/auth/{path}"), "", &body).await;
        assert_eq!(code, 200, "{path}: {answer}");
    }
    let directory = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls/make-certificates");
    let hosts = etcd.address.ip().to_string();
    let made = Command::new(script).arg("all").current_dir(&directory).env("HOSTS", hosts).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let certificates = directory.path().join("certificates");
    let ca = certificates.join("peer-ca.pem");
    etcd.secure(&certificates.join("n1.pem"), &certificates.join("n1.key"), &ca).await;

    let ca = ca.to_str().unwrap();
    let password = directory.path().join("password");
    std::fs::write(&password, "secret\r\n").unwrap();
    let mut nameless = import(&etcd, &cluster, &["--once", "--etcd-ca", ca]);
    assert_eq!(nameless.exit(wait::TIMEOUT).await.code(), Some(5));
    assert!(nameless.output().contains("--etcd-user"), "{}", nameless.output());
    let mut plain = import(&etcd, &cluster, &["--once"]);
    assert_eq!(plain.exit(wait::TIMEOUT).await.code(), Some(5), "{}", plain.output());
    let login = ["--etcd-ca", ca, "--etcd-user", "root", "--etcd-password-file", password.to_str().unwrap()];
    let mut known = import(&etcd, &cluster, &login);
    follows(&mut known, 1).await;
    let anonymous = cluster.client(wait::TIMEOUT).get("key").await.unwrap_err();
    assert_eq!(anonymous.kind(), ErrorKind::Unauthenticated, "the keys are protected during the import");
    let status = known.stop(wait::TIMEOUT).await;
    let summary = summary(&known, status);
    assert_eq!(summary["keys"], json!(1));
    let copied = json!({ "users": 2, "roles": 2, "users_without_password": ["app"], "users_are_on": true });
    assert_eq!(summary["access"], copied);

    let root = NativeClient::builder()
        .endpoints(cluster.addresses())
        .call_timeout(wait::TIMEOUT)
        .user("root")
        .password("secret")
        .build()
        .unwrap();
    let who = root.access(Some(KeyRange::prefix("a/"))).await.unwrap().users;
    let who: Vec<_> = who.iter().map(|user| (&*user.name, user.reads, user.writes)).collect();
    assert_eq!(who, [("app", true, false), ("root", true, true)]);
}

//! etcd's backup and recovery procedures with `d-engine etcd`, and the way back to a real etcd.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine_proto::etcd;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::Value;
use tokio_stream::StreamExt;
use tonic::Code;

use super::Client;
use super::binary::{self, Members};
use super::files::{LEASE, enable_auth, events, fill, inspect, keys_at, login, put, put_all, save, succeeded};
use super::reference::Etcd;

/// Runs a command in the members' directory, and returns its standard output.
fn run(members: &Members, program: &Path, line: &str) -> String {
    let mut command = Command::new(program);
    let output = command.current_dir(&members.directory).args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn shell(members: &Members, script: &str) {
    let output = Command::new("sh").current_dir(&members.directory).args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Runs the binary that ETCDUTL names, or else `etcdctl`, which has these commands up to etcd 3.5.
fn etcdutl(members: &Members, line: &str) -> String {
    run(members, std::env::var_os("ETCDUTL").unwrap_or_else(|| "etcdctl".into()).as_ref(), line)
}

fn restore_flags(members: &Members, n: u16, all: &[u16]) -> String {
    format!("--name m{n} {} --initial-advertise-peer-urls {}", members.initial_cluster(all), members.url(2380 + n))
}

/// Restores a snapshot into a real etcd.
async fn back_to_etcd(members: &Members, file: &str) -> Etcd {
    etcdutl(members, &format!("snapshot restore {file} --data-dir {file}.etcd {}", restore_flags(members, 9, &[9])));
    let data = members.directory.path().join(format!("{file}.etcd"));
    Etcd::start_with(&["--bcrypt-cost=4", "--data-dir", data.to_str().unwrap()]).await
}

async fn single(flags: &str) -> (Members, Client) {
    let mut members = Members::new("http");
    members.start(1, &format!("{} {flags}", members.initial_cluster(&[1])));
    members.put(1, binary::put("first", "v")).await;
    let client = members.client(1);
    (members, client)
}

pub(super) async fn member_list(members: &Members, n: u16) -> (u64, usize) {
    let list =
        || async { members.client(n).cluster.member_list(etcd::MemberListRequest { linearizable: true }).await.ok() };
    let list = wait::until("the member list", TIMEOUT, list).await.into_inner();
    (list.header.unwrap().cluster_id, list.members.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_serves_the_keys_history_and_leases_of_a_snapshot() {
    let (members, client) = single("").await;
    put_all(&client, (0..40).map(|key| format!("wide/{key}")), &"v".repeat(3000)).await;
    let (compacted, last) = fill(&client).await;
    save(&client, members.directory.path()).await;
    let status: Value = serde_json::from_str(&etcdutl(&members, "snapshot status etcd.db -w json")).unwrap();
    assert_eq!(status["revision"], last);

    let etcd = back_to_etcd(&members, "etcd.db").await;
    for revision in compacted..=last {
        assert_eq!(keys_at(&etcd.client, revision).await.unwrap(), keys_at(&client, revision).await.unwrap());
    }
    assert_eq!(keys_at(&etcd.client, compacted - 1).await.unwrap_err().code(), Code::OutOfRange);
    for client in [&client, &etcd.client] {
        let lease =
            client.lease.clone().lease_time_to_live(etcd::LeaseTimeToLiveRequest { id: LEASE, keys: false }).await;
        assert_eq!(lease.unwrap().into_inner().granted_ttl, 600);
        assert_eq!(put(client, "often", "4", 0).await, last + 1);
        client.lease.clone().lease_revoke(etcd::LeaseRevokeRequest { id: LEASE }).await.unwrap();
    }
    assert_eq!(events(&etcd.client, compacted, last + 2).await, events(&client, compacted, last + 2).await);
    etcd.client.kv.clone().compact(etcd::CompactionRequest { revision: last + 2, physical: true }).await.unwrap();
    assert_eq!(keys_at(&etcd.client, 0).await.unwrap(), keys_at(&client, 0).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_keeps_users_and_roles_and_needs_their_passwords_again() {
    let (members, client) = single("").await;
    let mut root = enable_auth(&client).await;
    save(&root, members.directory.path()).await;
    let mut closed = back_to_etcd(&members, "etcd.db").await;
    assert!(keys_at(&closed.client, 0).await.is_err() && login(&closed.client, "root", "").await.is_err());
    let has_version = || async {
        let version = http::get(closed.address, "/version").await.ok()?.1;
        (!version.contains("not_decided")).then_some(())
    };
    wait::until("etcd to record its version", TIMEOUT, has_version).await;
    closed.stop().await;
    let back =
        "snapshot restore --from-data-dir etcd.db.etcd --ignore-wal --bump-revision 1 --data-dir back --node-id 1";
    shell(&members, &format!("'{}' {back} 2>&1 | grep 'root has no password'", d_engine().display()));

    root.auth.auth_disable(etcd::AuthDisableRequest {}).await.unwrap();
    run(&members, &d_engine(), &format!("--endpoints {}:2371 snapshot save open.db --format etcd", members.host));
    let mut etcd = back_to_etcd(&members, "open.db").await;
    for name in ["root", "app"] {
        let change =
            etcd::AuthUserChangePasswordRequest { name: name.into(), password: "new".into(), ..Default::default() };
        etcd.client.auth.user_change_password(change).await.unwrap();
    }
    etcd.client.auth.auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
    let mut app = login(&etcd.client, "app", "new").await.unwrap();
    put(&app, "app/key", "v", 0).await;
    assert_eq!(app.kv.put(binary::put("often", "v")).await.unwrap_err().code(), Code::PermissionDenied);

    // etcd's snapshot still has d-engine's record, with the old passwords.
    let file = save(&login(&etcd.client, "root", "new").await.unwrap(), members.directory.path()).await;
    assert_eq!(succeeded(inspect(&file))["cluster_id"], Value::Null);
    assert!(succeeded(inspect(&file.with_file_name("open.db")))["cluster_id"].is_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_start_on_what_etcdutl_has_restored() {
    let (mut members, client) = single("").await;
    let root = enable_auth(&client).await;
    let expected = keys_at(&root, 0).await.unwrap();
    save(&root, members.directory.path()).await;
    put(&root, "after the snapshot", "v", 0).await;
    members.running.clear();
    for (n, places) in [(1, "--data-dir restored"), (2, "--wal-dir wal")] {
        etcdutl(&members, &format!("snapshot restore etcd.db {places} {}", restore_flags(&members, n, &[1, 2])));
    }
    // Many procedures replace only this directory.
    let member = members.directory.path().join("m1.etcd/member");
    fs::remove_dir_all(&member).unwrap();
    fs::rename(members.directory.path().join("restored/member"), member).unwrap();
    for _start in 0..2 {
        // As under kubeadm, the first member lists only itself.
        members.start(1, &members.initial_cluster(&[1]));
        members.start(2, &format!("{} --wal-dir wal", members.initial_cluster(&[1, 2])));
        for client in [members.client(1), members.client(2)] {
            let read = || async { keys_at(&login(&client, "root", "of root").await.ok()?, 0).await.ok() };
            assert_eq!(wait::until("a read", TIMEOUT, read).await, expected);
        }
        // A marker that has lost its text is not taken for another restore.
        fs::write(members.directory.path().join("m1.etcd/member/snap/db"), "").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_directory_is_rejected_once_etcd_has_served_from_it() {
    let (mut members, client) = single("").await;
    save(&client, members.directory.path()).await;
    let mut etcd = back_to_etcd(&members, "etcd.db").await;
    put(&etcd.client, "only here", "v", 0).await;
    etcd.kill();
    members.start(9, &format!("{} --data-dir etcd.db.etcd", members.initial_cluster(&[9])));
    members.logs(9, "on which etcd has run").await;
    assert_eq!(members.directory.path().join("etcd.db.etcd").read_dir().unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hint_after_a_restore_starts_the_member_and_etcd_keeps_the_raised_revision() {
    let (mut members, client) = single("").await;
    save(&client, members.directory.path()).await;
    let line = format!("snapshot restore etcd.db --data-dir new {}", restore_flags(&members, 2, &[2]));
    let printed = run(&members, &d_engine(), &line);
    members.start(2, printed.lines().find_map(|line| line.split_once(": d-engine etcd ")).unwrap().1);
    assert_eq!(members.get(2, "first").await.len(), 1);

    let expected = keys_at(&members.client(2), 0).await.unwrap();
    save(&members.client(2), members.directory.path()).await;
    assert!(etcdutl(&members, "snapshot status etcd.db -w json").contains(&expected.1.to_string()));
    assert_eq!(keys_at(&back_to_etcd(&members, "etcd.db").await.client, 0).await.unwrap(), expected);
}

#[tokio::test]
async fn force_new_cluster_recovers_a_survivor_and_does_not_split_the_grown_cluster() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    let forced = format!("{list} --force-new-cluster");
    members.start(1, &list);
    members.start(2, &list);
    members.put(1, binary::put("key", "v")).await;
    let (old, _) = member_list(&members, 1).await;

    // The other member still runs.
    members.start(1, &forced);
    let (new, size) = member_list(&members, 1).await;
    assert_eq!((new != old, size, members.get(1, "key").await.len()), (true, 1, 1));

    // Both have the same unit file.
    members.wipe(2);
    let id = members.add(2, false).await.id;
    members.start(2, &format!("{forced} --initial-cluster-state=existing"));
    members.move_leader(id).await;
    // A start without the flag does not count if it fails.
    members.start(3, "--data-dir m1.etcd");
    members.logs(3, "is in use by another process").await;
    for n in [1, 2] {
        members.start(n, &forced);
        assert_eq!(member_list(&members, n).await, (new, 2));
    }

    members.start(2, &list);
    member_list(&members, 2).await;
    members.running.clear();
    members.start(2, &forced);
    assert_eq!((member_list(&members, 2).await.1, members.get(2, "key").await.len()), (1, 1));
}

#[tokio::test]
async fn old_members_stop_for_a_forced_member_but_not_for_a_forced_copy() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2, 3]);
    for n in 1..=3 {
        members.start(n, &list);
    }
    for n in 1..=3 {
        members.put(n, binary::put("key", "v")).await;
        members.get(n, "key").await;
    }
    members.running.clear();

    // The drill has the flags of the member, and listens elsewhere.
    shell(&members, "cp -a m1.etcd drill");
    members.start(4, &format!("{list} --name m1 --data-dir drill --force-new-cluster"));
    assert_eq!(member_list(&members, 4).await.1, 1);
    for n in [2, 3] {
        members.start(n, &list.replace(&members.url(2381), &members.url(2384)));
    }
    members.put(2, binary::put("kept", "v")).await;
    members.running.clear();

    members.start(1, &format!("{list} --force-new-cluster"));
    assert_eq!(member_list(&members, 1).await.1, 1);
    // The second time, the forced member is down.
    for _ in 0..2 {
        for n in [2, 3] {
            members.start(n, &list);
        }
        for n in [2, 3] {
            assert!(members.running.get_mut(&n).unwrap().exit(TIMEOUT).await.success());
            members.logs(n, "permanently removed from the cluster").await;
        }
        members.running.clear();
    }

    shell(&members, "rm $(find m[23].etcd -name CLUSTER_REPLACED)");
    for n in [2, 3] {
        members.start(n, &list);
    }
    assert_eq!(members.get(3, "kept").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_directory_is_the_data() {
    let (mut members, _) = single("").await;
    members.running.clear();
    let list = members.initial_cluster(&[1]);
    shell(&members, "mkdir new; cp -r m1.etcd/member new; mv m1.etcd/member copy");
    assert!(Etcd::fails_on(&members.directory.path().join("new")).await.contains("member/snap/db"));
    run(&members, &d_engine(), "snapshot inspect new");
    let restore = format!("snapshot restore --from-data-dir copy {}", restore_flags(&members, 1, &[1]));
    run(&members, &d_engine(), &format!("{restore} --data-dir recovered"));
    shell(&members, &format!("'{}' {restore} --data-dir new 2>&1 | grep 'not empty'", d_engine().display()));
    for (directory, keys) in [("new", 1), ("recovered", 1), ("m1.etcd", 0)] {
        members.start(1, &format!("{list} --data-dir {directory}"));
        assert_eq!(members.get(1, "first").await.len(), keys, "{directory}");
    }
}

#[tokio::test]
async fn incomplete_member_directory_stops_the_start() {
    let (mut members, _) = single("").await;
    members.running.clear();
    let list = format!("{} --data-dir data", members.initial_cluster(&[1]));
    for (mistake, error) in [
        ("rm -r member/d-engine", "but not the data"),
        ("rm -r member/d-engine/*", "but not the data"),
        ("rm -r member/d-engine; echo This is not an etcd database. >member/snap/db", "but not the data"),
        ("rm -r member; ln -s unmounted member", "whose target does not exist"),
        ("mv member/* .", "is a copy of the directory"),
        ("mv member/d-engine/log .", "has data both"),
        ("mv member/d-engine/* .; rm -r member; touch ETCD_MODE", "still has the member's data"),
        ("rm -r member/snap member/wal", "still has the member's data"),
    ] {
        shell(&members, &format!("rm -rf data; cp -r m1.etcd data; cd data; {mistake}"));
        for flag in ["", "--force-new-cluster", "--check-config"] {
            members.start(1, &format!("{list} {flag}"));
            members.logs(1, error).await;
        }
    }
    shell(&members, "cd data; mkdir -p member/snap member/wal && touch member/snap/db");
    members.start(1, &list);
    assert_eq!(members.get(1, "first").await.len(), 1);
    // Stored directories are recognized by this line, so it never changes.
    let line = "This is not an etcd database: d-engine keeps this member's data in ../d-engine.";
    shell(&members, &format!("cd data/member; grep -Fx \"{line}\" snap/db; test ! -e d-engine/member"));
    members.logs(1, "node m1 resumes").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_serves_overlapping_snapshots_and_warns() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    members.start(1, &list);
    members.start(2, &list);
    members.put(1, binary::put("key", "v")).await;
    assert_eq!(members.get(1, "key").await.len(), 1);
    members.running.remove(&2);
    let client = members.client(1);
    let warned = || async {
        let save = || save(&client, members.directory.path());
        let (file, ..) = tokio::join!(save(), save(), save());
        members.running[&1].output().contains("may be stale").then_some(file)
    };
    members.responds(2371, "/health", 503).await;
    assert_eq!(succeeded(inspect(&wait::until("the warning", TIMEOUT, warned).await))["keys"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_postpone_the_idle_timeout_of_a_token() {
    let (_members, client) = single("--auth-token-ttl=5").await;
    let grant = etcd::LeaseGrantRequest { id: LEASE, ttl: 600 };
    client.lease.clone().lease_grant(grant).await.unwrap();
    let mut root = enable_auth(&client).await;
    let requests = tokio_stream::iter([etcd::LeaseKeepAliveRequest { id: LEASE }; 30]);
    let renewals = root.lease.lease_keep_alive(requests.throttle(Duration::from_millis(200))).await.unwrap();
    assert_eq!(renewals.into_inner().collect::<Result<Vec<_>, _>>().await.unwrap().len(), 30);
    keys_at(&root, 0).await.unwrap();
}

#[tokio::test]
async fn tokens_are_valid_on_all_members_while_a_ttl_is_rolled_out() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    members.start(1, &format!("{list} --allow-tokens-without-ttl"));
    members.start(2, &format!("{list} --auth-token-ttl=3600"));
    members.put(1, binary::put("key", "v")).await;
    enable_auth(&members.client(1)).await;
    for (issuer, other) in [(1, 2), (2, 1)] {
        let read = || async {
            let login = etcd::AuthenticateRequest { name: "root".into(), password: "of root".into() };
            let token = members.client(issuer).auth.authenticate(login).await.ok()?.into_inner().token;
            let mut request = tonic::Request::new(etcd::RangeRequest { key: "key".into(), ..Default::default() });
            request.metadata_mut().insert("token", token.parse().unwrap());
            members.client(other).kv.range(request).await.ok()
        };
        wait::until("a read with the other member's token", TIMEOUT, read).await;
    }
}

#[tokio::test]
async fn token_expires_and_a_new_login_replaces_it() {
    let (mut members, client) = single("").await;
    let unlimited = enable_auth(&client).await;
    members.start(1, &format!("{} --auth-token=jwt,ttl=2s", members.initial_cluster(&[1])));
    let working = || async {
        let root = login(&client, "root", "of root").await.ok()?;
        keys_at(&root, 0).await.ok().map(|_| root)
    };
    for root in [unlimited, wait::until("a token", TIMEOUT, working).await] {
        // etcd's clients authenticate again after this message.
        let expired =
            || async { keys_at(&root, 0).await.err().filter(|it| it.message() == "etcdserver: invalid auth token") };
        wait::until("the token to expire", TIMEOUT, expired).await;
        login(&root, "root", "of root").await.unwrap();
    }
}

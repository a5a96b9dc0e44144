//! Users and roles, as etcd's clients manage them, and what they keep from whom.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_proto::EncodedCodec;
use d_engine_proto::etcd::watch_request::RequestUnion;
use d_engine_proto::etcd::{self, permission::Type};
use d_engine_proto::v1::{AccessMode, access_change::Change::SetMode};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::seed::seed;
use d_engine_tests::wait;
use fastrand::Rng;
use prost::Message;
use tonic::{Code, Request, Response, Status};

use super::Client;
use super::oracle::{ask, is_serializable};
use super::random::{Call, Requests};
use super::reference::Etcd;

const SECONDS: u64 = 10;
const STEPS_MIN: u32 = 100;

/// A change of users or roles.
#[derive(Clone, Debug)]
enum Change {
    AddUser(String),
    DeleteUser(String),
    SetPassword(String),
    GiveRole(String, String),
    TakeRole(String, String),
    AddRole(String),
    DeleteRole(String),
    Grant(String, etcd::Permission),
    Revoke(String, Bytes, Bytes),
    GetUser(String),
    GetRole(String),
    ListUsers,
    ListRoles,
}

const USERS: [&str; 4] = ["root", "a", "b", "c"];
const ROLES: [&str; 4] = ["root", "a", "b", "r"];

fn random_change(random: &mut Rng) -> Change {
    let user = USERS[random.usize(..4)].to_owned();
    let (role, first) = (random.usize(..4), random.usize(..4));
    let keys = &["a", "b", "c", "d", "e", "f"][first..];
    // A role has one range for each first key, and `a` the one that it begins with: among several, etcd replaces only
    // the first one's grant, and keeps both grants of the others.
    let end = [keys[1], keys[2], "", "\0"][(role + first) % 4];
    let (role, start, end) = (ROLES[role].to_owned(), Bytes::from(keys[0]), Bytes::from(end));
    match random.u32(..24) {
        0 | 1 => Change::AddUser(user),
        2 => Change::DeleteUser(user),
        3 => Change::SetPassword(user),
        4..8 => Change::GiveRole(user, role),
        8 => Change::TakeRole(user, role),
        9..12 => Change::AddRole(role),
        12 => Change::DeleteRole(role),
        13..18 => {
            let perm_type = random.i32(0..3);
            Change::Grant(role, etcd::Permission { perm_type, key: start, range_end: end })
        }
        18 => Change::Revoke(role, start, end),
        19 | 20 => Change::GetUser(user),
        // Newer releases of etcd show what the role `root` allows.
        21 if role != "root" => Change::GetRole(role),
        22 => Change::ListUsers,
        _ => Change::ListRoles,
    }
}

/// What a change, or a question, is answered: names and grants, or the code and message of the refusal.
async fn manage(client: &Client, change: &Change) -> Result<Vec<String>, (Code, String)> {
    fn done<T>(
        answer: Result<Response<T>, Status>,
        names: impl FnOnce(T) -> Vec<String>,
    ) -> Result<Vec<String>, (Code, String)> {
        answer.map(|answer| names(answer.into_inner())).map_err(|status| (status.code(), status.message().to_owned()))
    }
    let mut auth = client.auth.clone();
    let password = "a password".to_owned();
    match change.clone() {
        Change::AddUser(name) => {
            done(auth.user_add(etcd::AuthUserAddRequest { name, password, ..Default::default() }).await, |_| Vec::new())
        }
        Change::DeleteUser(name) => done(auth.user_delete(etcd::AuthUserDeleteRequest { name }).await, |_| Vec::new()),
        Change::SetPassword(name) => {
            let request = etcd::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            done(auth.user_change_password(request).await, |_| Vec::new())
        }
        Change::GiveRole(user, role) => {
            done(auth.user_grant_role(etcd::AuthUserGrantRoleRequest { user, role }).await, |_| Vec::new())
        }
        Change::TakeRole(name, role) => {
            done(auth.user_revoke_role(etcd::AuthUserRevokeRoleRequest { name, role }).await, |_| Vec::new())
        }
        Change::AddRole(name) => done(auth.role_add(etcd::AuthRoleAddRequest { name }).await, |_| Vec::new()),
        Change::DeleteRole(role) => done(auth.role_delete(etcd::AuthRoleDeleteRequest { role }).await, |_| Vec::new()),
        Change::Grant(name, perm) => {
            let request = etcd::AuthRoleGrantPermissionRequest { name, perm: Some(perm) };
            done(auth.role_grant_permission(request).await, |_| Vec::new())
        }
        Change::Revoke(role, key, range_end) => {
            let request = etcd::AuthRoleRevokePermissionRequest { role, key, range_end };
            done(auth.role_revoke_permission(request).await, |_| Vec::new())
        }
        Change::GetUser(name) => done(auth.user_get(etcd::AuthUserGetRequest { name }).await, |user| user.roles),
        Change::GetRole(role) => done(auth.role_get(etcd::AuthRoleGetRequest { role }).await, |role| {
            let mut grants: Vec<_> = role.perm.iter().map(|grant| format!("{grant:?}")).collect();
            // etcd sorts them by the first key alone.
            grants.sort();
            grants
        }),
        Change::ListUsers => done(auth.user_list(etcd::AuthUserListRequest {}).await, |list| list.users),
        Change::ListRoles => done(auth.role_list(etcd::AuthRoleListRequest {}).await, |list| list.roles),
    }
}

async fn login(client: &Client, name: &str) -> Result<Client, Status> {
    let request = etcd::AuthenticateRequest { name: name.to_owned(), password: "a password".to_owned() };
    let token = client.auth.clone().authenticate(request).await?.into_inner().token;
    Ok(Client::with_token(client.channel.clone(), Some(token)))
}

/// Adds `root` and enables authentication. Returns a client that is authenticated as `root`.
pub(crate) async fn enable_authentication(client: &Client) -> Client {
    manage(client, &Change::AddUser("root".to_owned())).await.unwrap();
    manage(client, &Change::GiveRole("root".to_owned(), "root".to_owned())).await.unwrap();
    client.auth.clone().auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
    login(client, "root").await.unwrap()
}

/// A user who may do something with the keys between `start` and `end`, logged in.
pub(crate) async fn user(root: &Client, name: &str, start: &'static str, end: &'static str, allowed: Type) -> Client {
    let perm = etcd::Permission { perm_type: allowed.into(), key: start.into(), range_end: end.into() };
    for change in [
        Change::AddUser(name.to_owned()),
        Change::AddRole(name.to_owned()),
        Change::Grant(name.to_owned(), perm),
        Change::GiveRole(name.to_owned(), name.to_owned()),
    ] {
        manage(root, &change).await.unwrap();
    }
    login(root, name).await.unwrap()
}

fn put(key: &'static str, lease: i64) -> etcd::PutRequest {
    etcd::PutRequest { key: key.into(), value: "v".into(), lease, ..Default::default() }
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(what: &str, answer: Result<T, Status>) {
    let refusal = answer.expect_err(what);
    assert_eq!(
        (refusal.code(), refusal.message()),
        (Code::PermissionDenied, "etcdserver: permission denied"),
        "{what}"
    );
}

/// Whether every release of etcd looks at all that a transaction does: older ones overlook nested ones, leases, and values
/// that are replaced.
fn is_authorized_alike(txn: &etcd::TxnRequest) -> bool {
    use etcd::request_op::Request as Op;
    txn.compare.iter().all(|compare| !is_backwards(&compare.key, &compare.range_end))
        && txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
            Some(Op::RequestTxn(_)) => false,
            Some(Op::RequestPut(put)) => put.lease == 0 && !put.prev_kv,
            Some(Op::RequestRange(range)) => !is_backwards(&range.key, &range.range_end),
            Some(Op::RequestDeleteRange(delete)) => !is_backwards(&delete.key, &delete.range_end),
            None => true,
        })
}

/// Whether no key is in a range. There is nothing to protect then, but etcd refuses some of these.
fn is_backwards(key: &Bytes, range_end: &Bytes) -> bool {
    !range_end.is_empty() && range_end != "\0" && range_end <= key
}

/// Random users, grants and calls get the same answers from an etcd and from any member of a cluster of ours.
#[tokio::test(flavor = "multi_thread")]
async fn users_may_do_what_they_may_in_etcd() {
    let extra = "[raft.read_consistency]\nlease_duration_ms = 2000\n[network]\ncall_timeout_ms = 60000\n".to_owned();
    let (mut cluster, reference) = tokio::join!(Cluster::prepare(Shape { extra, ..Shape::default() }), Etcd::start());
    cluster.start_all().await;
    let members: Vec<Client> = cluster.nodes().iter().map(|node| Client::new(node.address)).collect();
    let (ours, theirs) = tokio::join!(enable_authentication(&members[0]), enable_authentication(&reference.client));
    let mut roots = (ours, theirs);
    for root in [&roots.0, &roots.1] {
        let a = user(root, "a", "a", "c", Type::Readwrite).await;
        a.kv.clone().put(put("a", 0)).await.unwrap();
        assert_denied("a put of `a`", a.kv.clone().put(put("d", 0)).await);
        user(root, "b", "\0", "\0", Type::Read).await;
    }
    let mut random = Rng::with_seed(seed());
    // Logins last until the password is changed; etcd's also end when a user is deleted.
    let mut logins: BTreeMap<&str, (Client, Client)> = BTreeMap::new();
    let end = Instant::now() + Duration::from_secs(SECONDS);
    let (mut steps, mut revision) = (0, 2);
    while Instant::now() < end || steps < STEPS_MIN {
        steps += 1;
        let member = random.usize(..members.len());
        if random.u32(..3) == 0 {
            let change = random_change(&mut random);
            let (ours, theirs) = tokio::join!(manage(&roots.0, &change), manage(&roots.1, &change));
            assert_eq!(ours, theirs, "step {steps}: {change:?}");
            if let Change::DeleteUser(name) | Change::SetPassword(name) = &change {
                logins.remove(&**name);
                if name == "root" && ours.is_ok() {
                    let login = tokio::join!(login(&members[0], "root"), login(&reference.client, "root"));
                    roots = (login.0.unwrap(), login.1.unwrap());
                }
            }
            continue;
        }
        let name = USERS[random.usize(1..4)];
        if !logins.contains_key(name) {
            let (ours, theirs) = tokio::join!(login(&members[member], name), login(&reference.client, name));
            let (ours, theirs) = match (ours, theirs) {
                (Ok(ours), Ok(theirs)) => (ours, theirs),
                (Err(ours), Err(theirs)) => {
                    assert_eq!(ours.message(), theirs.message());
                    continue;
                }
                (ours, theirs) => panic!("step {steps}: the login of {name}: {:?}, {:?}", ours.err(), theirs.err()),
            };
            logins.insert(name, (ours, theirs));
        }
        let (ours, theirs) = &logins[name];
        let call = match (Requests { random: &mut random, revision }).next() {
            Call::Range(range) if is_backwards(&range.key, &range.range_end) => continue,
            Call::Delete(delete) if is_backwards(&delete.key, &delete.range_end) => continue,
            // What they read is the same only if it is up to date, and some texts differ between releases.
            Call::Range(range) => Call::Range(etcd::RangeRequest { serializable: false, revision: 0, ..range }),
            call if is_serializable(&call) => continue,
            Call::Txn(txn) if !is_authorized_alike(&txn) => continue,
            call @ (Call::Put(_) | Call::Delete(_) | Call::Txn(_)) => call,
            _ => continue,
        };
        let (ours, theirs) = tokio::join!(ask(ours, &call), ask(theirs, &call));
        if let (Call::Txn(_), Err(ours), Err(theirs)) = (&call, &ours, &theirs) {
            assert_eq!(ours.0 == Code::PermissionDenied, theirs.0 == Code::PermissionDenied, "{ours:?}, {theirs:?}");
            continue;
        }
        assert_eq!(ours, theirs, "step {steps}, {name}: {call:#?}");
        revision = theirs.map_or(revision, |(answered, _)| answered.max(revision));
    }
    println!("{steps} steps");
}

/// Team A reaches nothing of team B's, whichever way it tries.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_reaches_no_key_of_others() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(cluster.nodes()[0].address);
    let root = enable_authentication(&client).await;
    let a = user(&root, "a", "a/", "a0", Type::Readwrite).await;
    let b = user(&root, "b", "b/", "b0", Type::Readwrite).await;
    let writer = user(&root, "writer", "b/", "b0", Type::Write).await;
    let lease = b.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap().into_inner().id;
    b.kv.clone().put(put("b/1", lease)).await.unwrap();
    a.kv.clone().put(put("a/1", 0)).await.unwrap();

    let Client { mut kv, mut lease, mut maintenance, .. } = a.clone();
    let range = |key: &'static str, range_end: &'static [u8]| etcd::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    for (what, asked) in [
        ("a key", range("b/1", b"")),
        ("more than the user's keys", range("a/", b"b")),
        ("everything from a key on", range("a/", b"\0")),
        ("a count", etcd::RangeRequest { count_only: true, ..range("b/", b"b0") }),
        ("a past revision", etcd::RangeRequest { revision: 2, ..range("b/1", b"") }),
        ("a serializable read", etcd::RangeRequest { serializable: true, ..range("b/1", b"") }),
    ] {
        assert_denied(what, kv.range(asked).await);
    }
    let operation = |request| etcd::RequestOp { request: Some(request) };
    let nested = |request| {
        operation(etcd::request_op::Request::RequestTxn(etcd::TxnRequest {
            failure: vec![operation(request)],
            ..Default::default()
        }))
    };
    let read = || etcd::request_op::Request::RequestRange(range("b/1", b""));
    let write = || etcd::request_op::Request::RequestPut(put("b/1", 0));
    let compare = etcd::Compare { key: "b/1".into(), ..Default::default() };
    for (what, txn) in [
        ("a read in the branch not taken", etcd::TxnRequest { failure: vec![operation(read())], ..Default::default() }),
        ("a write in a nested one", etcd::TxnRequest { success: vec![nested(write())], ..Default::default() }),
        ("a comparison", etcd::TxnRequest { compare: vec![compare], ..Default::default() }),
    ] {
        assert_denied(what, kv.txn(txn).await);
    }
    assert_denied("a put", kv.put(put("b/1", 0)).await);
    assert_denied(
        "a deletion",
        kv.delete_range(etcd::DeleteRangeRequest { key: "b/1".into(), ..Default::default() }).await,
    );
    assert_denied("a key under a lease with others", kv.put(put("a/2", 7)).await);
    assert_denied("the end of a lease", lease.lease_revoke(etcd::LeaseRevokeRequest { id: 7 }).await);
    let renewals = tokio_stream::iter([etcd::LeaseKeepAliveRequest { id: 7 }]);
    assert_denied(
        "the renewal of a lease",
        lease.lease_keep_alive(renewals).await.unwrap().into_inner().message().await,
    );
    assert_denied("a lease's keys", lease.lease_time_to_live(etcd::LeaseTimeToLiveRequest { id: 7, keys: true }).await);
    assert_denied("all leases", lease.lease_leases(etcd::LeaseLeasesRequest {}).await);
    assert_denied("a compaction", kv.compact(etcd::CompactionRequest { revision: 2, physical: false }).await);
    assert_denied("a backup", maintenance.snapshot(etcd::SnapshotRequest {}).await);
    assert_denied("a hash", maintenance.hash_kv(etcd::HashKvRequest { revision: 0 }).await);
    assert_denied("what a blind write replaces", {
        writer.kv.clone().put(etcd::PutRequest { prev_kv: true, ..put("b/1", 0) }).await
    });
    writer.kv.clone().put(put("b/2", 0)).await.unwrap();
    assert_eq!(kv.range(range("a/", b"a0")).await.unwrap().into_inner().count, 1);

    // Nobody is worse off than everybody else.
    let refused = client.kv.clone().range(range("a/1", b"")).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, "etcdserver: user name is empty"));
    assert!(client.cluster.clone().member_list(etcd::MemberListRequest { linearizable: true }).await.is_err());
    assert!(client.maintenance.clone().alarm(etcd::AlarmRequest::default()).await.is_err());
    assert!(client.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id: 0 }).await.is_err());
    let mut calls = tonic::client::Grpc::new(client.channel.clone());
    for path in
        ["//etcdserverpb.KV/Range", "/etcdserverpb.KV/Range/", "/etcdserverpb.KV/%52ange", "/etcdserverpb.kv/Range"]
    {
        calls.ready().await.unwrap();
        let request = Request::new(range("a/1", b"").encode_to_vec());
        let answer = calls.server_streaming(request, path.parse().unwrap(), EncodedCodec).await;
        assert!(answer.is_err(), "{path} answers nobody");
    }
}

/// Logs are read by more people than passwords are for.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_takes_a_password_and_no_log_has_it() {
    const PASSWORD: &str = "hunter2";
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    cluster.node_mut(1).set_environment("RUST_LOG", "trace");
    cluster.start_all().await;
    let client = Client::new(cluster.nodes()[0].address);
    let root = enable_authentication(&client).await;
    let add = |name: &str, password: &str| etcd::AuthUserAddRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        ..Default::default()
    };
    let login = async |name: &str, password: &str| {
        let request = etcd::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        client.auth.clone().authenticate(request).await.map(|answer| answer.into_inner().token)
    };
    root.auth.clone().user_add(add("app", PASSWORD)).await.unwrap();
    root.auth.clone().user_add(add("by-certificate", "")).await.unwrap();
    for (name, password) in [("app", ""), ("by-certificate", ""), ("app", "hunter3"), ("nobody", PASSWORD)] {
        let refused = login(name, password).await.unwrap_err();
        let failed = "etcdserver: authentication failed, invalid user ID or password";
        assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, failed), "{name:?} {password:?}");
    }
    let token = login("app", PASSWORD).await.unwrap();
    let app = Client::with_token(client.channel.clone(), Some(token.clone()));
    assert_denied(
        "a read without a role",
        app.kv.clone().range(etcd::RangeRequest { key: "a".into(), ..Default::default() }).await,
    );
    let guessed = format!("{}.{}", token.split_once('.').unwrap().0, "0".repeat(64));
    let refused =
        Client::with_token(client.channel.clone(), Some(guessed)).kv.clone().put(put("a", 0)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: invalid auth token");
    // A node writes its last lines when it stops.
    cluster.node_mut(1).stop().await;
    let log = cluster.nodes()[0].output();
    assert!(log.contains("TRACE") && log.contains("the password is empty"), "{log}");
    let secret = token.split_once('.').unwrap().1;
    for hidden in [PASSWORD, secret] {
        let line = log.lines().find(|line| line.contains(hidden));
        assert_eq!(line, None, "the log has {hidden:?}");
    }
}

/// A client that was started during the rehearsal needs no restart.
#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_goes_on_watching_when_authentication_is_enabled_and_a_password_is_set() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let client = Client::new(address);
    manage(&client, &Change::AddUser("root".to_owned())).await.unwrap();
    manage(&client, &Change::GiveRole("root".to_owned(), "root".to_owned())).await.unwrap();
    let own =
        d_engine_client::Client::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    own.change_access(SetMode(AccessMode::Rehearsal.into())).await.unwrap();

    let mut command = bound_to_this_thread(Path::new("etcdctl"));
    command.args(["--endpoints", &address.to_string(), "--user", "root:a password", "watch", "--prefix", "a/"]);
    // It covers the login, which takes longer than the default of 2 s on a busy machine.
    command.arg("--dial-timeout=60s");
    let watch = Process::start(command, &cluster.directory().join("watch.log"));
    let sees_writes = async |writer: &Client, what: &str| {
        let seen = watch.output().matches("PUT").count();
        wait::until(what, wait::TIMEOUT, || async {
            writer.kv.clone().put(put("a/1", 0)).await.unwrap();
            (watch.output().matches("PUT").count() > seen).then_some(())
        })
        .await;
    };
    sees_writes(&client, "a write during the rehearsal").await;
    client.auth.clone().auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
    let root = login(&client, "root").await.unwrap();
    sees_writes(&root, "a write after it").await;
    manage(&root, &Change::SetPassword("root".to_owned())).await.unwrap();
    sees_writes(&login(&client, "root").await.unwrap(), "a write after the password was set again").await;
}

/// A right that was taken away is gone for writes through every member, and the watches that had it end.
#[tokio::test(flavor = "multi_thread")]
async fn a_right_ends_everywhere_at_once() {
    let cluster = Cluster::start_stable(3).await;
    let members: Vec<Client> = cluster.nodes().iter().map(|node| Client::new(node.address)).collect();
    let root = enable_authentication(&members[0]).await;
    let a = user(&root, "a", "a/", "a0", Type::Readwrite).await;
    let everywhere: Vec<Client> = {
        let token = a.own_token();
        members.iter().map(|member| Client::with_token(member.channel.clone(), Some(token.clone()))).collect()
    };
    let create = |key: &'static str| etcd::WatchCreateRequest { key: key.into(), ..Default::default() };
    let request = |create| etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The last one goes on to the end of all keys.
    let everything = etcd::WatchCreateRequest { range_end: "\0".into(), ..create("a/") };
    let requests = tokio_stream::iter([request(create("a/1")), request(create("b/1")), request(everything)]);
    let requests = tokio_stream::StreamExt::chain(requests, tokio_stream::pending());
    // A linearizable read, so that this member knows the user and its role.
    everywhere[1].kv.clone().range(etcd::RangeRequest { key: "a/1".into(), ..Default::default() }).await.unwrap();
    let mut watch = everywhere[1].watch.clone().watch(requests).await.unwrap().into_inner();
    let mut next = async || {
        let message = tokio::time::timeout(wait::TIMEOUT, watch.message()).await.expect("an answer in time");
        message.unwrap().expect("a stream that goes on")
    };
    let created = next().await;
    assert!(created.created && !created.canceled);
    for _ in 0..2 {
        let refused = next().await;
        assert_eq!(
            (refused.canceled, &*refused.cancel_reason),
            (true, "rpc error: code = PermissionDenied desc = etcdserver: permission denied")
        );
    }

    manage(&root, &Change::TakeRole("a".to_owned(), "a".to_owned())).await.unwrap();
    for member in &everywhere {
        assert_denied("a write", member.kv.clone().put(put("a/1", 0)).await);
    }
    let ended = next().await;
    assert_eq!(
        (ended.watch_id, ended.canceled, &*ended.cancel_reason),
        (created.watch_id, true, "etcdserver: permission denied")
    );

    // So is a login, as soon as the password is set again.
    manage(&root, &Change::GiveRole("a".to_owned(), "a".to_owned())).await.unwrap();
    for member in &everywhere {
        member.kv.clone().put(put("a/1", 0)).await.unwrap();
    }
    manage(&root, &Change::SetPassword("a".to_owned())).await.unwrap();
    for member in &everywhere {
        assert_eq!(member.kv.clone().put(put("a/1", 0)).await.unwrap_err().code(), Code::Unauthenticated);
    }
}

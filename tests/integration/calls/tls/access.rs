//! Teams that share a cluster: `tls.access_file` says what each may do, over whichever API.

use d_engine_client::{Compare, KeyRange, Op, Revision, Txn};
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_proto::etcd::lease_client::LeaseClient;
use d_engine_proto::etcd::request_op::Request as EtcdOp;
use d_engine_proto::etcd::watch_client::WatchClient;
use d_engine_proto::etcd::watch_request::RequestUnion as Action;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use d_engine_proto::{ETCD_DESCRIPTOR_SET, EncodedCodec, FILE_DESCRIPTOR_SET, etcd};
use prost_reflect::DescriptorPool;
use tonic::Request;

use super::*;

const TABLES: &str = "[team]\nread = [\"shared/\"]\nwrite = [\"team/\"]\n\n[operator]\nadmin = true\n";
const FORBIDDEN: &str = "etcdserver: permission denied";

/// A node with [`TABLES`], and certificates for the names in it and for a stranger.
async fn start_shared() -> (Cluster, Pki) {
    let (mut cluster, pki) = prepare(1, "").await;
    for name in ["team", "operator", "stranger"] {
        pki.make(&["client", name]);
    }
    let tables = pki.path("access.toml");
    std::fs::write(&tables, TABLES).unwrap();
    let tls = format!("{}client_auth = \"optional\"\naccess_file = {tables:?}\n", pki.toml("n1"));
    cluster.node(1).write_config(&cluster.members(), &tls);
    cluster.start_all().await;
    (cluster, pki)
}

fn through(cluster: &Cluster, pki: &Pki, shown: Option<&str>) -> Through {
    Through { connector: pki.connector(shown.map(|name| (pki, name))), address: cluster.node(1).address }
}

async fn channel(through: Through) -> Channel {
    let endpoint = Endpoint::from_shared(format!("https://{}", through.address)).unwrap();
    endpoint.connect_with_connector(through).await.unwrap()
}

#[track_caller]
fn is_forbidden<T>(what: &str, result: Result<T, Error>) {
    let Err(error) = result else { panic!("{what} is allowed") };
    let expected = (ErrorKind::FailedPrecondition, Outcome::NotApplied);
    assert_eq!((error.kind(), error.outcome()), expected, "{what}: {error}");
    assert!(error.to_string().contains("tls.access_file"), "{what}: {error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_has_its_own_keys_and_no_others_until_the_file_says_otherwise() {
    let (cluster, pki) = start_shared().await;
    let addresses = cluster.addresses();
    let [team, operator, stranger] = ["team", "operator", "stranger"].map(|name| client(&addresses, pki.showing(name)));
    let foreign = operator.grant_lease(Duration::from_secs(600)).await.unwrap().lease;
    operator.put("shared/a", "1").await.unwrap();
    operator.put("other/a", "1").lease(foreign).await.unwrap();

    let own = team.grant_lease(Duration::from_secs(600)).await.unwrap().lease;
    team.put("team/a", "1").lease(own).await.unwrap();
    assert!(team.get("shared/a").await.unwrap().into_value().is_some());
    let reads_and_writes = Txn::new().when(Compare::exists("shared/a")).then(Op::put("team/b", "1"));
    assert!(team.txn(reads_and_writes).await.unwrap().succeeded);
    assert_eq!(team.range(KeyRange::prefix("team/")).all().await.unwrap().len(), 2);
    drop(team.watch_prefix("team/").await.unwrap());
    team.lock("team/job").acquire().await.unwrap().release().await.unwrap();
    assert_eq!(team.lease_time_to_live(own).keys().await.unwrap().keys.len(), 1);
    assert_eq!(team.revoke_lease(own).await.unwrap().deleted, 1);

    is_forbidden("a get", team.get("other/a").await);
    is_forbidden("one of several gets", team.get_many(["team/a", "other/a"]).await);
    is_forbidden("a range that goes further", team.range(KeyRange::between("team/", "team1")).await);
    is_forbidden("a range of everything", team.range(KeyRange::all()).await);
    is_forbidden("a watch", team.watch("other/a").await);
    is_forbidden("a watch of everything", team.watch_range(KeyRange::all()).await);
    is_forbidden("a put", team.put("shared/a", "2").await);
    is_forbidden("a deletion", team.delete("shared/a").await);
    is_forbidden("a deletion of a range", team.delete_range(KeyRange::prefix("other/")).await);
    is_forbidden("a swap", team.compare_and_swap("shared/a", Some("1"), "2").await);
    let compares = Txn::new().when(Compare::exists("other/a")).then(Op::put("team/a", "2"));
    is_forbidden("a comparison", team.txn(compares).await);
    let nested = Txn::new().then(Op::txn(Txn::new().otherwise(Op::delete("other/a"))));
    is_forbidden("a deletion that would not be applied", team.txn(nested).await);
    is_forbidden("the end of somebody's lease", team.revoke_lease(foreign).await);
    is_forbidden("the keys of somebody's lease", team.lease_time_to_live(foreign).keys().await);
    is_forbidden("a list of leases", team.leases().await);
    is_forbidden("a compaction", team.compact(Revision(1)).await);
    is_forbidden("a backup", team.snapshot(&addresses[0]).await);
    is_forbidden("a stranger's get", stranger.get("team/b").await);
    assert_eq!(stranger.members().await.unwrap().members.len(), 1);
    assert_eq!(operator.range(KeyRange::all()).all().await.unwrap().len(), 3, "nothing was deleted");
    operator.leases().await.unwrap();

    // In force for existing connections, too.
    replace(&pki.path("access.toml"), TABLES.replace("shared/", "other/").as_bytes());
    wait::until("the changed file", wait::TIMEOUT, || async { team.get("other/a").await.ok().map(drop) }).await;
    is_forbidden("what it says no longer", team.get("shared/a").await);
    replace(&pki.path("access.toml"), b"[team]\nreads = [\"shared/\"]\n");
    cluster.node(1).until_metric("d_engine_tls_reload_failures_total", |value| value >= 1.0).await;
    cluster.node(1).until_logged("unknown field `reads`").await;
    team.get("other/a").await.unwrap();
    let failing = "d_engine_tls_reload_failing{files=\"access_file\"}";
    cluster.node(1).until_metric(failing, |failing| failing == 1.0).await;
    replace(&pki.path("access.toml"), TABLES.as_bytes());
    cluster.node(1).until_metric(failing, |failing| failing == 0.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_when_the_access_file_revokes_its_permission() {
    let (cluster, pki) = start_shared().await;
    let team = client(&cluster.addresses(), pki.showing("team"));
    let mut revoked = team.watch_prefix("shared/").await.unwrap();
    let mut kept = team.watch_prefix("team/").await.unwrap();

    replace(&pki.path("access.toml"), TABLES.replace("shared/", "other/").as_bytes());
    let end = tokio::time::timeout(wait::TIMEOUT, revoked.next()).await.expect("the watch ends");
    is_forbidden("a watch that was open", end.unwrap());

    team.put("team/a", "1").await.unwrap();
    assert_eq!(kept.next().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_certificate_that_names_no_user_is_denied() {
    let (cluster, pki) = start_shared().await;
    let operator = client(&cluster.addresses(), pki.showing("operator"));
    let root = crate::users::user("root", "of root");
    let enable = Change::SetMode(d_engine_proto::v1::AccessMode::On.into());
    for change in [Change::AddUser(root), crate::users::role_of("root", "root"), enable] {
        crate::users::change(&operator, change).await;
    }
    let error = client(&cluster.addresses(), pki.showing("stranger")).put("k", "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::FailedPrecondition, Outcome::NotApplied), "{error}");
}

/// Tries every method there is, so that a new one is not open by mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_missing_from_the_access_file_find_the_members_and_nothing_else() {
    /// Methods with streams check every message, or refuse on the stream.
    const OPEN: [&str; 15] = [
        "d_engine.v1.Access/Login",
        "d_engine.v1.Cluster/Members",
        "d_engine.v1.Cluster/Status",
        "d_engine.v1.Control/Exchange",
        "d_engine.v1.Lease/KeepAlive",
        "d_engine.v1.Pipeline/Exchange",
        "d_engine.v1.Watch/Watch",
        "etcdserverpb.Auth/AuthStatus",
        "etcdserverpb.Auth/Authenticate",
        "etcdserverpb.Cluster/MemberList",
        "etcdserverpb.Lease/LeaseKeepAlive",
        "etcdserverpb.Maintenance/Alarm",
        "etcdserverpb.Maintenance/Status",
        "etcdserverpb.Watch/Watch",
        "v3electionpb.Election/Observe",
    ];
    let (cluster, pki) = start_shared().await;
    let mut methods = Vec::new();
    for set in [FILE_DESCRIPTOR_SET, ETCD_DESCRIPTOR_SET] {
        for service in DescriptorPool::decode(set).unwrap().services().filter(|service| service.name() != "Peer") {
            methods.extend(service.methods().map(|method| format!("{}/{}", service.full_name(), method.name())));
        }
    }
    assert!(OPEN.iter().all(|open| methods.iter().any(|method| method == open)), "{methods:?}");
    for shown in [None, Some("stranger")] {
        let mut client = tonic::client::Grpc::new(channel(through(&cluster, &pki, shown)).await);
        for method in &methods {
            client.ready().await.unwrap();
            let path = format!("/{method}").parse().unwrap();
            let answer = client.server_streaming(Request::new(Vec::new()), path, EncodedCodec).await;
            let refusal = answer.err().unwrap_or_else(|| tonic::Status::ok(""));
            let message = refusal.message();
            // An empty request may be malformed, which is told first.
            let is_refused = message.contains("tls.access_file")
                || message == FORBIDDEN
                || message.ends_with("field must be provided")
                || matches!(refusal.code(), Code::InvalidArgument | Code::NotFound);
            assert_eq!(is_refused, !OPEN.contains(&method.as_str()), "{shown:?} calls {method}: {message}");
        }
    }
}

/// Without a password, over each API and through the gateway: the caller's certificate counts, never the server's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_a_login_of_the_user_with_its_name() {
    let (cluster, pki) = start(1, "client_auth = \"optional\"\n").await;
    for name in ["team", "operator", "stranger"] {
        pki.make(&["client", name]);
    }
    let addresses = cluster.addresses();
    let [team, operator, stranger] = ["team", "operator", "stranger"].map(|name| client(&addresses, pki.showing(name)));
    let user = |name: &str| v1::UserPassword { user: name.to_owned(), ..Default::default() };
    let role = |user: &str, role: &str| v1::UserRole { user: user.to_owned(), role: role.to_owned() };
    let range = Some(v1::KeyRange { start: "team/".into(), end: "team0".into() });
    let grant = Some(v1::Grant { range, read: true, write: true });
    for change in [
        // One with the name of the server's certificate may do everything; who calls the server may not.
        Change::AddUser(user("n1")),
        Change::GiveRole(role("n1", "root")),
        Change::AddUser(user("root")),
        Change::GiveRole(role("root", "root")),
        Change::AddUser(user("operator")),
        Change::GiveRole(role("operator", "root")),
        Change::AddUser(user("team")),
        Change::AddRole("team".to_owned()),
        Change::Grant(v1::RoleGrant { role: "team".to_owned(), grant }),
        Change::GiveRole(role("team", "team")),
        Change::SetMode(v1::AccessMode::On.into()),
    ] {
        operator.change_access(change).await.unwrap();
    }
    operator.put("other/a", "1").await.unwrap();
    team.put("team/a", "1").await.unwrap();
    for refused in [team.get("other/a").await, stranger.get("team/a").await] {
        assert_eq!(refused.unwrap_err().outcome(), Outcome::NotApplied);
    }
    for (shown, key, code) in [
        (Some("team"), "dGVhbS9h", 200),
        (Some("team"), "b3RoZXIvYQ==", 403),
        (Some("operator"), "b3RoZXIvYQ==", 200),
        (Some("stranger"), "dGVhbS9h", 403),
        (None, "dGVhbS9h", 400),
    ] {
        let body = format!("{{\"key\": \"{key}\"}}");
        let answer = answer_of_gateway(through(&cluster, &pki, shown), "POST /v3/kv/range", &body).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code}")), "{shown:?} {key}: {answer}");
    }
}

/// What the port answers to a request as HTTP/1.1.
async fn answer_of_gateway(through: Through, call: &str, body: &str) -> String {
    let mut stream = through.connect().await.unwrap();
    let head = format!("{call} HTTP/1.1\r\nHost: n1\r\nContent-Length: {}\r\n", body.len());
    stream.write_all(format!("{head}Connection: close\r\n\r\n{body}").as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // The server may close the connection without saying so by TLS.
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_stubs_and_clients_of_etcd_may_do_the_same() {
    let (cluster, pki) = start_shared().await;
    let channel = channel(through(&cluster, &pki, Some("team"))).await;
    let mut stub = v1::kv_client::KvClient::new(channel.clone());
    let request = |key: &'static str| v1::PutRequest { key: key.into(), ..Default::default() };
    stub.put(request("team/a")).await.unwrap();
    assert_eq!(stub.put(request("shared/a")).await.unwrap_err().code(), Code::FailedPrecondition);

    let (mut kv, mut locks) = (KvClient::new(channel.clone()), LockClient::new(channel.clone()));
    let put = |key: &'static str| etcd::PutRequest { key: key.into(), ..Default::default() };
    let range = |key: &'static str, range_end: &'static str| etcd::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    let txn = |key| {
        let branch = |operation| vec![etcd::RequestOp { request: Some(operation) }];
        let nested = etcd::TxnRequest { failure: branch(EtcdOp::RequestPut(put(key))), ..Default::default() };
        etcd::TxnRequest { success: branch(EtcdOp::RequestTxn(nested)), ..Default::default() }
    };
    let lock = |name: &'static str| LockRequest { name: name.into(), lease: 0 };

    kv.put(put("team/a")).await.unwrap();
    kv.txn(txn("team/a")).await.unwrap();
    assert_eq!(kv.range(range("team/", "team0")).await.unwrap().into_inner().count, 1);
    locks.lock(lock("team/job")).await.unwrap();
    let leases = LeaseClient::new(channel.clone()).lease_leases(etcd::LeaseLeasesRequest {}).await.map(drop);
    for refused in [
        kv.put(put("shared/a")).await.map(drop),
        kv.txn(txn("shared/a")).await.map(drop),
        kv.range(range("team/", "\0")).await.map(drop),
        kv.compact(etcd::CompactionRequest { revision: 1, physical: false }).await.map(drop),
        locks.lock(lock("shared/job")).await.map(drop),
        leases,
    ] {
        let refused = refused.unwrap_err();
        assert_eq!((refused.code(), refused.message()), (Code::PermissionDenied, FORBIDDEN));
    }
    let create = etcd::WatchCreateRequest { key: "other/a".into(), ..Default::default() };
    let create = tokio_stream::once(etcd::WatchRequest { request_union: Some(Action::CreateRequest(create)) });
    let mut answers = WatchClient::new(channel).watch(create).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap();
    assert!(answer.canceled && answer.cancel_reason.ends_with(FORBIDDEN), "{answer:?}");

    // The gateway's JSON has keys in base64: team/a and other/a.
    for (shown, call, body, code) in [
        ("team", "POST /v3/kv/range", "{\"key\": \"dGVhbS9h\"}", 200),
        ("team", "POST /v3/kv/range", "{\"key\": \"b3RoZXIvYQ==\"}", 403),
        ("team", "GET /metrics", "", 403),
        ("operator", "GET /metrics", "", 200),
    ] {
        let answer = answer_of_gateway(through(&cluster, &pki, Some(shown)), call, body).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code}")), "{shown}: {call} {body}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_follows_the_file_and_names_certificates() {
    let (mut cluster, pki) = start_shared().await;
    let audit = pki.path("audit.log");
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &audit);
    cluster.node_mut(1).restart().await;
    let [team, member] = ["team", "n2"].map(|name| client(&cluster.addresses(), pki.showing(name)));
    let retention = Duration::from_secs(3600);
    member.keep_history("team/", retention).await.unwrap();
    team.put("team/a", "1").await.unwrap();
    member.put("team/a", "2").await.unwrap();

    let changes = team.history("team/a").await.unwrap().changes;
    let authors: Vec<_> = changes.iter().map(|change| change.author.as_deref()).collect();
    assert_eq!(authors, [Some("n2"), Some("team")]);
    is_forbidden("the history of other keys", team.history_prefix("t").await);
    is_forbidden("a rule", team.keep_history("team/", retention).await);
    is_forbidden("an erasure", team.erase_history(KeyRange::prefix("team/")).await);
    is_forbidden("the list of rules", team.history_rules().await);

    let first_line = || async {
        let text = std::fs::read_to_string(&audit).ok()?;
        serde_json::from_str::<serde_json::Value>(text.lines().next()?).ok()
    };
    let line = wait::until("the member's line", wait::TIMEOUT, first_line).await;
    assert!(line["user"].as_str().is_some_and(|user| user.contains("n2")) && line["address"].is_string(), "{line}");
}

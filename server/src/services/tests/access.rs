//! Tests authentication, authorization and the audit log on a single node.

use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{AccessMode, password::Form};
use serde_json::Value;

use super::*;
use crate::config::AuditScope;

const SECRET: &str = "hunter2";

async fn change(node: &Node, change: Change) {
    let change = v1::ChangeAccessRequest { change: Some(v1::AccessChange { change: Some(change) }) };
    // The embedding application has every permission.
    node.engine.change_auth(change, tokio::time::Instant::now() + TEST_TIMEOUT).await.unwrap();
}

/// Adds `root` and `app`, which may write below `app/`.
async fn add_users(node: &Node) {
    let password = |user: &str| {
        let password = Some(v1::Password { form: Some(Form::Text(SECRET.to_owned())) });
        v1::UserPassword { user: user.to_owned(), password, keep_old: false }
    };
    let role = |user: &str, role: &str| v1::UserRole { user: user.to_owned(), role: role.to_owned() };
    let range = Some(v1::KeyRange { start: "app/".into(), end: "app0".into() });
    let grant = v1::RoleGrant { role: "app".to_owned(), grant: Some(v1::Grant { range, read: true, write: true }) };
    for wanted in [
        Change::AddUser(password("root")),
        Change::GiveRole(role("root", "root")),
        Change::AddUser(password("app")),
        Change::AddRole("app".to_owned()),
        Change::Grant(grant),
        Change::GiveRole(role("app", "app")),
    ] {
        change(node, wanted).await;
    }
}

/// A request with the token of `user`.
async fn authenticated<T>(node: &Node, user: &str, message: T) -> Request<T> {
    let login = v1::LoginRequest { user: user.to_owned(), password: SECRET.to_owned() };
    let token = AccessClient::new(node.channel().await).login(login).await.unwrap().into_inner().token;
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", token.parse().unwrap());
    request
}

#[tokio::test]
async fn auth_dry_run_denies_no_request_and_counts_would_be_denials() {
    let node = Node::start().await;
    add_users(&node).await;
    change(&node, Change::SetMode(AccessMode::Rehearsal.into())).await;
    let counted = || {
        let text = node.metrics.encode(&node.engine.scrape_gauges()).unwrap();
        let line = text.lines().find(|line| line.starts_with("d_engine_rehearsed_refusals_total ")).unwrap();
        line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let mut kv = node.kv().await;
    kv.put(authenticated(&node, "app", put("app/a", "v")).await).await.unwrap();
    assert_eq!(counted(), 0);
    kv.put(put("app/a", "v")).await.unwrap();
    kv.get(authenticated(&node, "app", v1::GetRequest { key: "b".into(), read: None }).await).await.unwrap();
    kv.put(authenticated(&node, "app", put("b", "v")).await).await.unwrap();
    assert_eq!(counted(), 3);
    change(&node, Change::SetMode(AccessMode::On.into())).await;
    let rejected = kv.put(put("app/a", "v")).await.unwrap_err();
    assert_eq!((rejected.code(), details(&rejected).detail.outcome()), (Code::Unauthenticated, Outcome::NotApplied));
}

#[tokio::test]
async fn the_audit_log_has_who_did_what_but_no_value_and_no_secret() {
    let node = Node::start().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    node.engine.open_audit_log(&path, AuditScope::Writes, 0).unwrap();
    // A real node opens the audit log before it does this. It is not a request, so it gets no line.
    within(node.engine.enable_etcd_commands()).await;
    add_users(&node).await;
    change(&node, Change::SetMode(AccessMode::On.into())).await;
    let mut kv = node.kv().await;
    kv.put(authenticated(&node, "app", put("app/a", SECRET)).await).await.unwrap();
    kv.put(authenticated(&node, "app", put("b", SECRET)).await).await.unwrap_err();
    kv.get(authenticated(&node, "app", v1::GetRequest { key: "app/a".into(), read: None }).await).await.unwrap();
    kv.get(authenticated(&node, "app", v1::GetRequest { key: "c".into(), read: None }).await).await.unwrap_err();

    // Ten lines: seven changes, a put, and two denials. The log is written on another thread.
    let written = || Some(std::fs::read_to_string(&path).unwrap()).filter(|text| text.matches('\n').count() >= 10);
    let text = until_some("ten complete lines", written).await;
    assert!(!text.contains(SECRET), "{text}");
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let fields = |line: &Value| {
        let fields = ["user", "by", "call", "outcome"].map(|field| line[field].as_str().unwrap_or_default().to_owned());
        (fields.join(" "), line["keys"][0].as_str().unwrap_or_default().to_owned())
    };
    let expected = |line: &str, key: &str| (line.to_owned(), key.to_owned());
    assert_eq!(fields(&lines[0]), expected(" program Access/Change done", ""));
    assert_eq!(lines[0]["change"], "add user root");
    assert_eq!(fields(&lines[7]), expected("app password Kv/Put done", "app/a"));
    assert!(lines[7]["revision"].as_u64().unwrap() > 0 && lines[7]["address"] == "127.0.0.1");
    assert_eq!(fields(&lines[8]), expected("app password Kv/Put refused", "b"));
    assert_eq!(fields(&lines[9]), expected("app password Kv/Get refused", "c"));
    assert_eq!(lines.len(), 10);
}

#[tokio::test]
async fn a_user_sees_itself_alone() {
    let node = Node::start().await;
    add_users(&node).await;
    change(&node, Change::SetMode(AccessMode::On.into())).await;
    let mut access = AccessClient::new(node.channel().await);
    for (user, seen) in [("app", vec!["app"]), ("root", vec!["app", "root"])] {
        let shown = access.show(authenticated(&node, user, v1::ShowAccessRequest::default()).await).await.unwrap();
        assert_eq!(shown.into_inner().users.iter().map(|user| &*user.name).collect::<Vec<_>>(), seen);
    }
}

/// Covers all methods, so that a new method cannot be left without authentication by accident.
#[tokio::test]
async fn unauthenticated_caller_can_only_log_in() {
    let node = Node::start().await;
    add_users(&node).await;
    change(&node, Change::SetMode(AccessMode::On.into())).await;
    // These methods show whether a client has to authenticate. A watch stream answers each of its requests separately.
    let open = ["Access/Login", "Pipeline/Exchange", "Watch/Watch", "Lease/KeepAlive"];
    let open_in_etcd = ["Auth/AuthStatus", "Auth/Authenticate", "Watch/Watch", "Lease/LeaseKeepAlive"];
    let own =
        methods::METHODS.iter().filter(|method| !open.contains(method)).map(|method| format!("{PATH_PREFIX}{method}"));
    let etcds = methods::ETCD_METHODS.iter().filter(|method| !open_in_etcd.iter().any(|open| method.ends_with(open)));
    let mut calls = tonic::client::Grpc::new(node.channel().await);
    let mut checked = 0;
    for path in own.chain(etcds.map(|method| format!("/{method}"))) {
        calls.ready().await.unwrap();
        let answer = calls.server_streaming(Request::new(Vec::new()), path.parse().unwrap(), EncodedCodec).await;
        let rejected = match answer {
            Err(rejected) => rejected,
            Ok(answer) => match answer.into_inner().message().await {
                Err(rejected) => rejected,
                Ok(answer) => panic!("{path} serves an unauthenticated caller: {answer:?}"),
            },
        };
        // An empty request may be malformed, which is reported first.
        let rejection_codes = [
            Code::Unauthenticated,
            Code::InvalidArgument,
            Code::NotFound,
            Code::FailedPrecondition,
            Code::Unimplemented,
        ];
        let lacks_leader_key = rejected.message().contains("field must be provided");
        assert!(rejection_codes.contains(&rejected.code()) || lacks_leader_key, "{path}: {rejected:?}");
        checked += 1;
    }
    assert!(checked > 50, "{checked}");
    assert_eq!(node.engine.revision().get(), 0, "a denied request of etcd's API has used up the first revision");
}

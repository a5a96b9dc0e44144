//! Password authentication, which both APIs share: which passwords match, the throttle, and logins without a quorum.

use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use d_engine_client::{ClientBuilder, ErrorKind};
use d_engine_proto::etcd;
use d_engine_proto::v1::{self, AccessMode, access_change::Change, password::Form};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;
use futures_util::future::join_all;
use serde_json::json;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::Client;
use super::gateway::post;

fn user(name: &str, form: Form) -> v1::UserPassword {
    v1::UserPassword { user: name.to_owned(), password: Some(v1::Password { form: Some(form) }), keep_old: false }
}

fn text(password: &str) -> Form {
    Form::Text(password.to_owned())
}

fn builder(cluster: &Cluster, user: &str, password: &str) -> ClientBuilder {
    let builder = d_engine_client::Client::builder().endpoints(cluster.addresses());
    builder.user(user).password(password).call_timeout(wait::TIMEOUT)
}

/// Enables authentication with the users `root` and `app`, which may both do everything. Returns a client of `root`.
async fn enable(cluster: &Cluster) -> d_engine_client::Client {
    let root = builder(cluster, "root", "of root").build().unwrap();
    for (name, password) in [("root", "of root"), ("app", "hunter2")] {
        root.change_access(Change::AddUser(user(name, text(password)))).await.unwrap();
        let role = v1::UserRole { user: name.to_owned(), role: "root".to_owned() };
        root.change_access(Change::GiveRole(role)).await.unwrap();
    }
    root.change_access(Change::SetMode(AccessMode::On.into())).await.unwrap();
    root
}

async fn login(client: &Client, name: &str, password: &str) -> Result<Client, Status> {
    let mut request = tonic::Request::new(etcd::AuthenticateRequest { name: name.into(), password: password.into() });
    request.set_timeout(wait::TIMEOUT);
    let token = client.auth.clone().authenticate(request).await?.into_inner().token;
    Ok(Client::with_token(client.channel.clone(), Some(token)))
}

async fn outcome(client: &Client, name: &str, password: &str) -> Code {
    login(client, name, password).await.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// A client whose source address is the node's own, unlike that of other clients.
fn from_another_address(node: SocketAddr) -> Client {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).unwrap();
    Client::over(endpoint.local_address(Some(node.ip())).connect_lazy())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repetition_of_a_password_is_another_password() {
    let cluster = Cluster::start(1).await;
    let root = enable(&cluster).await;
    let client = Client::new(cluster.node(1).address);
    for (set, other) in [("hunter2", "hunter2hunter2"), ("abcabcabcabc", "abc"), ("abc", "abc\0abc"), ("a\0a", "a")] {
        root.change_access(Change::SetPassword(user("app", text(set)))).await.unwrap();
        assert_eq!(outcome(&client, "app", other).await, Code::InvalidArgument, "{other:?} for {set:?}");
        assert_eq!(outcome(&client, "app", set).await, Code::Ok, "{set:?}");
    }
    assert!(root.access(None).await.unwrap().users.iter().all(|user| !user.legacy_password_hash));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hashed_password_is_set_and_no_change_leaves_a_user_without_one() {
    let cluster = Cluster::start(1).await;
    let native = enable(&cluster).await;
    let client = Client::new(cluster.node(1).address);
    let root = login(&client, "root", "of root").await.unwrap();
    let change = async |hashed_password: String| {
        let request = etcd::AuthUserChangePasswordRequest { name: "app".into(), hashed_password, ..Default::default() };
        root.auth.clone().user_change_password(request).await
    };
    for unusable in [String::new(), "$2a$05$".to_owned(), BASE64_STANDARD.encode("no hash")] {
        assert_eq!(change(unusable).await.unwrap_err().code(), Code::InvalidArgument);
    }
    for unusable in [text(""), Form::Stored(v1::StoredPassword::default())] {
        let error = native.change_access(Change::SetPassword(user("app", unusable))).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }
    assert_eq!(outcome(&client, "app", "hunter2").await, Code::Ok);

    // The published test vector for `U*U`.
    let hash = BASE64_STANDARD.encode("$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW");
    change(hash.clone()).await.unwrap();
    let headers = format!("Authorization: {}\r\n", root.own_token());
    let added = json!({ "name": "added", "hashedPassword": hash });
    assert_eq!(post(cluster.node(1).address, "/v3/auth/user/add", &headers, &added).await.0, 200);
    for name in ["app", "added"] {
        assert_eq!(outcome(&client, name, "U*U").await, Code::Ok, "{name}");
        assert_eq!(outcome(&client, name, "hunter2").await, Code::InvalidArgument, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_with_an_outdated_password_lock_no_one_out() {
    let cluster = Cluster::start(1).await;
    enable(&cluster).await;
    let client = Client::new(cluster.node(1).address);
    let password = |number: usize| if number.is_multiple_of(11) { "outdated" } else { "hunter2" };
    // In batches, so that no request times out in an unoptimised build.
    for first in (0..2200).step_by(550) {
        let numbers = first..first + 550;
        let outcomes = join_all(numbers.clone().map(|number| outcome(&client, "app", password(number)))).await;
        for (number, outcome) in numbers.zip(outcomes) {
            assert_eq!(outcome, if password(number) == "hunter2" { Code::Ok } else { Code::InvalidArgument });
        }
    }
    assert_eq!(outcome(&client, "root", "of root").await, Code::Ok);
    let log = cluster.node(1).until_logged("wrong password").await;
    assert_eq!(log.matches("wrong password").count(), 1, "the password was checked once");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_guesses_is_throttled_in_every_api_and_told_so() {
    let cluster = Cluster::start(1).await;
    enable(&cluster).await;
    let address = cluster.node(1).address;
    let client = Client::new(address);
    // From now on the password is cached.
    assert_eq!(outcome(&client, "app", "hunter2").await, Code::Ok);
    let guess = async |guesser: usize| {
        for round in 0..u64::MAX {
            // Too long to be hashed, so that the allowance is used up however slow the machine is.
            outcome(&client, "app", &format!("{guesser:040} {round:040}")).await;
        }
    };
    let observe = async {
        let throttled =
            || async { (outcome(&client, "app", "hunter2").await == Code::ResourceExhausted).then_some(()) };
        wait::until("the right password to be throttled too", wait::TIMEOUT, throttled).await;
        let body = json!({ "name": "app", "password": "hunter2" });
        let throttled = || async { (post(address, "/v3/auth/authenticate", "", &body).await.0 == 429).then_some(()) };
        wait::until("the gateway to be throttled", wait::TIMEOUT, throttled).await;
        let put = || async { builder(&cluster, "app", "hunter2").build().unwrap().put("a", "b").await.err() };
        let error = wait::until("a native client to be throttled", wait::TIMEOUT, put).await;
        assert_eq!(error.kind(), ErrorKind::ResourceExhausted, "{error}");
        assert!(error.to_string().contains("too many failed authentication attempts"), "{error}");
        for _ in 0..20 {
            assert_eq!(outcome(&from_another_address(address), "root", "of root").await, Code::Ok);
        }
    };
    tokio::select! {
        _ = join_all((0..20).map(guess)) => unreachable!("the guessing never ends"),
        () = observe => {}
    }
    let admitted = || async { login(&client, "app", "hunter2").await.ok() };
    wait::until("the throttle to end", wait::TIMEOUT, admitted).await;
}

/// Node 3 misses a password change, and is then the only member that runs.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_login_shows_the_status_but_a_revoked_password_reaches_no_data() {
    let mut cluster = Cluster::start(3).await;
    let root = enable(&cluster).await;
    root.put("key", "secret").await.unwrap();
    let survivor = Client::new(cluster.node(3).address);
    let read = async |client: &Client, serializable: bool| {
        let request = etcd::RangeRequest { key: "key".into(), serializable, ..Default::default() };
        client.kv.clone().range(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    let knows_all =
        || async { (read(&login(&survivor, "app", "hunter2").await.ok()?, false).await == Code::Ok).then_some(()) };
    wait::until("node 3 to apply everything", wait::TIMEOUT, knows_all).await;
    cluster.node_mut(3).stop().await;
    root.change_access(Change::SetPassword(user("app", text("changed")))).await.unwrap();
    for id in [1, 2] {
        cluster.node_mut(id).kill();
    }
    cluster.node_mut(3).start();

    let operator =
        wait::until("a login", wait::TIMEOUT, || async { login(&survivor, "root", "of root").await.ok() }).await;
    let revoked = login(&survivor, "app", "hunter2").await.unwrap();
    assert_eq!(outcome(&survivor, "app", "changed").await, Code::Unavailable, "the client has to try other members");
    assert!(survivor.maintenance.clone().status(etcd::StatusRequest {}).await.is_err(), "credentials are needed");
    assert_eq!(operator.maintenance.clone().status(etcd::StatusRequest {}).await.unwrap().into_inner().leader, 0);
    let members = operator.cluster.clone().member_list(etcd::MemberListRequest::default()).await.unwrap();
    assert_eq!(members.into_inner().members.len(), 3);
    let native = builder(&cluster, "root", "of root").build().unwrap();
    let status = native.ask_status(&cluster.node(3).address.to_string(), v1::StatusRequest::default()).await.unwrap();
    assert!(!status.ready && status.last_log_index > 0, "{status:?}");

    let with_token = |token: &str| {
        let mut request = tonic::Request::new(v1::GetRequest {
            key: "key".into(),
            read: Some(v1::ReadOptions { consistency: v1::Consistency::Eventual.into(), ..Default::default() }),
        });
        request.metadata_mut().insert("authorization", token.parse().unwrap());
        request.set_timeout(Duration::from_secs(30));
        request
    };
    let mut kv = v1::kv_client::KvClient::new(survivor.channel.clone());
    assert_eq!(kv.get(with_token(&revoked.own_token())).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(kv.get(with_token(&revoked.own_token()[1..])).await.unwrap_err().code(), Code::Unauthenticated);

    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    wait::until("the revoked password to be rejected for good", wait::TIMEOUT, || async {
        let code = read(&revoked, true).await;
        assert_ne!(code, Code::Ok);
        (code == Code::Unauthenticated).then_some(())
    })
    .await;
    for node in cluster.nodes() {
        let client = Client::with_token(Client::new(node.address).channel, Some(operator.own_token()));
        let reads = || async { (read(&client, true).await == Code::Ok).then_some(()) };
        wait::until("the valid token to reach data", wait::TIMEOUT, reads).await;
    }
    native.put("key", "the client needs no restart").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_in_the_user_name_is_not_logged() {
    let cluster = Cluster::start(1).await;
    enable(&cluster).await;
    assert_eq!(outcome(&Client::new(cluster.node(1).address), "app:hunter2", "other").await, Code::InvalidArgument);
    let log = cluster.node(1).until_logged("unknown user").await;
    assert!(!log.contains("hunter2"), "{log}");
}

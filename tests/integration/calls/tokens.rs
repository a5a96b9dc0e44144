//! Login tokens expire, clients renew them unnoticed, and no password goes to another host in clear text.

use std::time::Duration;

use d_engine_client::{Client, ClientBuilder, Error, ErrorKind, Outcome};
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::access_client::AccessClient;
use d_engine_proto::v1::kv_client::KvClient;
use d_engine_proto::v1::{self, AccessMode};
use d_engine_tests::cluster::network::{self, PrivateNetwork};
use d_engine_tests::cluster::process::{bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;
use tonic::Code;

use crate::users::{add_users, switch, user};

const HOUR: i64 = 3600;

async fn log_in(cluster: &Cluster) -> v1::LoginResponse {
    let mut access = AccessClient::connect(format!("http://{}", cluster.node(1).address)).await.unwrap();
    let login = v1::LoginRequest { user: "root".to_owned(), password: "of root".to_owned() };
    access.login(login).await.unwrap().into_inner()
}

async fn read_with(cluster: &Cluster, token: &str) -> Code {
    let mut kv = KvClient::connect(format!("http://{}", cluster.node(1).address)).await.unwrap();
    let mut get = tonic::Request::new(v1::GetRequest { key: "key".into(), read: None });
    get.metadata_mut().insert("authorization", token.parse().unwrap());
    kv.get(get).await.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn a_token_expires_after_a_day_by_default() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, wall_clocks: true, ..Shape::stable() }).await;
    switch(&add_users(&cluster).await, AccessMode::On).await;
    let login = log_in(&cluster).await;
    assert_eq!(Duration::from_millis(login.ttl_ms), Duration::from_hours(24));
    cluster.wall_clock(1).unwrap().step(23 * HOUR);
    assert_eq!(read_with(&cluster, &login.token).await, Code::Ok);
    cluster.wall_clock(1).unwrap().step(25 * HOUR);
    assert_eq!(read_with(&cluster, &login.token).await, Code::Unauthenticated);
    cluster.node_mut(1).restart().await;
    assert_eq!(read_with(&cluster, &log_in(&cluster).await.token).await, Code::Ok);
    assert_eq!(read_with(&cluster, &login.token).await, Code::Unauthenticated, "a restart revives no token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_renews_its_token_before_any_member_rejects_it() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit");
    let extra = format!("[access]\naudit = 'all'\ntoken_idle_timeout_ms = 10000\naudit_file = '{}'\n", audit.display());
    let mut cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::stable() }).await;
    let root = add_users(&cluster).await;
    switch(&root, AccessMode::On).await;
    root.abort();
    let app = Client::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT);
    let app = app.user("app").password("first").connect().await.unwrap();
    let lock = app.lock("a/lock").ttl(2 * wait::TIMEOUT).acquire().await.unwrap();
    let mut watch = app.watch("a/key").await.unwrap();
    let count = |words: &[&str]| {
        let lines = std::fs::read_to_string(&audit).unwrap();
        lines.lines().filter(|line| words.iter().all(|word| line.contains(word))).count() as u64
    };

    // By the fourth login, the first token has expired.
    wait::until_count("renewals", 4, || count(&["Access/Login", "\"app\""])).await;
    let denials = count(&["refused"]);
    assert_eq!(app.stats().watch_resumes, 0);
    // As after a failover, the client opens all streams again, at a member that has never seen its token.
    cluster.node_mut(1).restart().await;
    app.put("a/key", "value").await.unwrap();
    watch.next().await.unwrap().unwrap();
    lock.release().await.unwrap();
    cluster.stop_all().await;
    assert_eq!(count(&["refused"]), denials, "{}", std::fs::read_to_string(&audit).unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_waits_for_its_login_blames_neither_the_leader_nor_the_quorum() {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::stable() }).await;
    switch(&add_users(&cluster).await, AccessMode::On).await;
    // The node delays its response to a wrong password, as a queue of logins would. The client keeps trying.
    let app = Client::builder().endpoints(cluster.addresses()).call_timeout(Duration::from_millis(50));
    let app = app.user("app").password("wrong").build().unwrap();
    let error = wait::until("a request to end during a login", wait::TIMEOUT, || async {
        let error = app.put("a/key", "value").await.unwrap_err();
        assert!(!error.message().contains("no leader"), "{error}");
        error.message().starts_with("authentication timed out").then_some(error)
    })
    .await;
    assert!(error.outcome() == Outcome::NotApplied && error.remedy().contains("logins queue up"), "{error}");
}

fn assert_withheld<T>(result: Result<T, Error>) {
    let error = result.err().expect("the request fails");
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidArgument, Outcome::NotApplied), "{error}");
    assert!(error.message().contains("http://"), "{error}");
}

#[test]
fn a_password_goes_to_another_host_without_tls_only_with_an_http_endpoint() {
    network::inside(|| async {
        let cluster = Cluster::start_with(Shape { network: Some(PrivateNetwork::lay(3)), ..Shape::stable() }).await;
        let follower = cluster.node(cluster.leader(&[]).await % 3 + 1).address.to_string();
        let root = |scheme: &str| -> ClientBuilder {
            let builder = Client::builder().endpoints([format!("{scheme}{follower}")]).call_timeout(wait::TIMEOUT);
            builder.user("root").password("of root")
        };
        for pipelined in [true, false] {
            let client = root("").pipelined(pipelined).connect().await.unwrap();
            client.put("key", "no password is needed yet").await.unwrap();
            assert_withheld(client.change_access(Change::AddUser(user("root", "of root"))).await);
        }
        // The endpoint also covers the leader.
        let allowed = root("http://").connect().await.unwrap();
        allowed.change_access(Change::AddUser(user("root", "of root"))).await.unwrap();
        allowed.change_access(crate::users::role_of("root", "root")).await.unwrap();
        let earlier = root("").connect().await.unwrap();
        switch(&allowed, AccessMode::On).await;
        allowed.put("key", "value").await.unwrap();
        assert_withheld(earlier.put("key", "other").await);
        let is_required = || async { Some(root("").connect().await).filter(Result::is_err) };
        assert_withheld(wait::until("the follower to require a login", wait::TIMEOUT, is_required).await);

        let from_etcd = |scheme: &str| {
            let mut import = bound_to_this_thread(&d_engine());
            import.args(["import", "--once", "--replace", "--etcd-user=root:of root", "--user=root:of root"]);
            import.args([format!("--from-etcd={scheme}{follower}"), format!("--endpoints=http://{follower}")]);
            String::from_utf8(import.output().unwrap().stderr).unwrap()
        };
        assert!(from_etcd("").contains("the password was not sent"));
        assert!(from_etcd("http://").contains("name the same cluster"));
    });
}

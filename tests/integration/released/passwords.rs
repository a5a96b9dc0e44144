//! Passwords during a rolling upgrade.

use d_engine_client::{Client, NodeId};
use d_engine_proto::v1::access_client::AccessClient;
use d_engine_proto::v1::{self, AccessMode, access_change::Change, password::Form};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use super::binary::{released, released_cluster, restart_with};

pub(crate) fn user(name: &str, password: &str) -> v1::UserPassword {
    let password = Some(v1::Password { form: Some(Form::Text(password.to_owned())) });
    v1::UserPassword { user: name.to_owned(), password, keep_old: false }
}

async fn accepts(cluster: &Cluster, id: u32, user: &str, password: &str) -> bool {
    token(cluster, id, user, password).await.is_some()
}

async fn token(cluster: &Cluster, id: u32, user: &str, password: &str) -> Option<String> {
    let mut access = AccessClient::connect(format!("http://{}", cluster.node(id).address)).await.unwrap();
    let login = v1::LoginRequest { user: user.to_owned(), password: password.to_owned() };
    Some(access.login(login).await.ok()?.into_inner().token)
}

/// A cluster of the release with authentication enabled, and a client of `root`.
async fn with_authentication() -> (Cluster, Client) {
    let cluster = released_cluster(Shape::stable()).await;
    let builder = Client::builder().user("root").password("rootroot").call_timeout(wait::TIMEOUT);
    let root = builder.endpoints(cluster.addresses()).build().unwrap();
    root.change_access(Change::AddUser(user("root", "rootroot"))).await.unwrap();
    root.change_access(Change::GiveRole(v1::UserRole { user: "root".into(), role: "root".into() })).await.unwrap();
    root.change_access(Change::SetMode(AccessMode::On.into())).await.unwrap();
    (cluster, root)
}

/// The leader hashes a password, so each version leads once. Each verifies the other's hash, also after a rollback.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn passwords_work_on_every_member_while_a_cluster_is_upgraded() {
    let (mut cluster, root) = with_authentication().await;
    restart_with(&mut cluster, 1, &d_engine()).await;
    for (leader, name) in [(1, "new"), (2, "old")] {
        root.transfer_leadership().to(NodeId(leader)).await.unwrap();
        root.change_access(Change::AddUser(user(name, "abcabc"))).await.unwrap();
        for id in 1..=3 {
            assert!(accepts(&cluster, id, name, "abcabc").await, "{name} on node {id}");
            assert!(!accepts(&cluster, id, name, "abc").await, "{name} has a legacy hash on node {id}");
        }
    }
    root.check().await.unwrap();
    restart_with(&mut cluster, 1, &released()).await;
    assert!(accepts(&cluster, 1, "new", "abcabc").await && accepts(&cluster, 1, "old", "abcabc").await);
    root.check().await.unwrap();
}

async fn accepts_token(cluster: &Cluster, id: u32, token: &str) -> bool {
    let mut access = AccessClient::connect(format!("http://{}", cluster.node(id).address)).await.unwrap();
    let mut show = tonic::Request::new(v1::ShowAccessRequest::default());
    show.metadata_mut().insert("authorization", token.parse().unwrap());
    access.show(show).await.err().is_none_or(|status| status.code() != tonic::Code::Unauthenticated)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn tokens_of_both_versions_work_on_every_member_through_an_upgrade_and_a_rollback() {
    let (mut cluster, root) = with_authentication().await;
    let mut tokens = vec![token(&cluster, 3, "root", "rootroot").await.unwrap()];
    for (restarted, binary) in [(1, d_engine()), (2, d_engine()), (3, d_engine()), (1, released())] {
        restart_with(&mut cluster, restarted, &binary).await;
        tokens.push(token(&cluster, restarted, "root", "rootroot").await.unwrap());
        for id in 1..=3 {
            for (number, token) in tokens.iter().enumerate() {
                assert!(accepts_token(&cluster, id, token).await, "token {number} on node {id}");
            }
        }
    }
    root.check().await.unwrap();
}

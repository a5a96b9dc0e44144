//! Passwords during a rolling upgrade.

use d_engine_client::{Client, ErrorKind, NodeId};
use d_engine_proto::v1::access_client::AccessClient;
use d_engine_proto::v1::{self, AccessMode, access_change::Change, password::Form};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use super::binary::{printed_version, released, released_cluster, restart_with};

fn user(name: &str, password: &str) -> v1::UserPassword {
    let password = Some(v1::Password { form: Some(Form::Text(password.to_owned())) });
    v1::UserPassword { user: name.to_owned(), password, keep_old: false }
}

async fn accepts(cluster: &Cluster, id: u32, user: &str, password: &str) -> bool {
    let mut access = AccessClient::connect(format!("http://{}", cluster.node(id).address)).await.unwrap();
    access.login(v1::LoginRequest { user: user.to_owned(), password: password.to_owned() }).await.is_ok()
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn passwords_work_on_every_member_while_a_cluster_is_upgraded() {
    match printed_version() {
        (0, ..3) => eprintln!("not run: releases before 0.3.0 have no passwords"),
        (0, 3) => upgrade_from_legacy_hashes().await,
        _ => upgrade_from_standard_hashes().await,
    }
}

/// The leader hashes a password, so each version leads once. Each verifies the other's hash, also after a rollback.
async fn upgrade_from_standard_hashes() {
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

async fn upgrade_from_legacy_hashes() {
    let (mut cluster, root) = with_authentication().await;
    let legacy = async || -> Vec<String> {
        let users = root.access(None).await.unwrap().users;
        users.into_iter().filter(|user| user.legacy_password_hash).map(|user| user.name).collect()
    };

    // The leader hashes the passwords of native clients.
    restart_with(&mut cluster, 1, &d_engine()).await;
    root.transfer_leadership().to(NodeId(1)).await.unwrap();
    root.change_access(Change::AddUser(user("app", "hunter2"))).await.unwrap();
    let weak = root.change_access(Change::SetPassword(user("app", "abcabc"))).await.unwrap_err();
    assert_eq!(weak.kind(), ErrorKind::FailedPrecondition, "`abc` would match: {weak}");
    for id in 1..=3 {
        assert!(accepts(&cluster, id, "root", "rootroot").await && accepts(&cluster, id, "app", "hunter2").await);
    }
    root.check().await.unwrap();

    for id in [2, 3] {
        restart_with(&mut cluster, id, &d_engine()).await;
    }
    // A wrong password that matches the legacy hash must not take the place of the right one.
    assert!(accepts(&cluster, 1, "root", "root").await && accepts(&cluster, 1, "root", "rootroot").await);
    assert_eq!(legacy().await, ["app", "root"]);
    root.change_access(Change::SetPassword(user("root", "rootroot"))).await.unwrap();
    assert_eq!(legacy().await, ["app"]);
    for id in 1..=3 {
        assert!(accepts(&cluster, id, "root", "rootroot").await && !accepts(&cluster, id, "root", "root").await);
    }

    // A member that is rolled back cannot check the new hash, but accepts its tokens and does not diverge.
    restart_with(&mut cluster, 3, &released()).await;
    assert!(accepts(&cluster, 3, "app", "hunter2").await && !accepts(&cluster, 3, "root", "rootroot").await);
    root.ask_status(&cluster.addresses()[2], v1::StatusRequest::default()).await.unwrap();
    root.change_access(Change::SetPassword(user("app", "hunter3"))).await.unwrap();
    root.check().await.unwrap();
}

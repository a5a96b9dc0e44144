//! Clients with a user and a password: they log in by themselves, whatever happens to users and servers meanwhile.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_client::{Client, ClientBuilder, Consistency, ErrorKind, KeyRange, Outcome};
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, AccessMode, operation, password::Form};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;

/// Longer than a restart of all servers takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn user(name: &str, password: &str) -> v1::UserPassword {
    let password = Some(v1::Password { form: Some(Form::Text(password.to_owned())) });
    v1::UserPassword { user: name.to_owned(), password, keep_old: false }
}

pub(crate) fn role_of(user: &str, role: &str) -> Change {
    Change::GiveRole(v1::UserRole { user: user.to_owned(), role: role.to_owned() })
}

pub(crate) async fn change(client: &Client, change: Change) {
    let change = Some(v1::AccessChange { change: Some(change) });
    client.request(operation::Request::ChangeAccess(v1::ChangeAccessRequest { change })).await.unwrap();
}

pub(crate) async fn switch(root: &Client, mode: AccessMode) {
    change(root, Change::SetMode(mode.into())).await;
}

fn builder(cluster: &Cluster) -> ClientBuilder {
    Client::builder().endpoints(cluster.addresses()).call_timeout(CALL_TIMEOUT)
}

/// Adds `root`, and `app`, who may read and write what begins with `a/`. Returns a client of `root`.
pub(crate) async fn add_users(cluster: &Cluster) -> Client {
    let root = builder(cluster).user("root").password("of root").connect().await.unwrap();
    change(&root, Change::AddUser(user("root", "of root"))).await;
    change(&root, role_of("root", "root")).await;
    change(&root, Change::AddRole("team-a".to_owned())).await;
    let range = Some(v1::KeyRange { start: "a/".into(), end: "a0".into() });
    let grant = Some(v1::Grant { range, read: true, write: true });
    change(&root, Change::Grant(v1::RoleGrant { role: "team-a".to_owned(), grant })).await;
    change(&root, Change::AddUser(user("app", "first"))).await;
    change(&root, role_of("app", "team-a")).await;
    root
}

/// Writes, reads and renews without pause; every call has to succeed.
async fn work(client: Client, key: String, written: Arc<AtomicU64>) {
    let lease = client.keep_lease(wait::TIMEOUT).await.unwrap();
    loop {
        let value = (written.load(Ordering::Relaxed) + 1).to_string();
        client.put(&key, value.clone()).lease(lease.id()).await.unwrap();
        for consistency in [Consistency::Linearizable, Consistency::Eventual] {
            client.get(&key).consistency(consistency).await.unwrap();
        }
        client.renew_lease(lease.id()).await.unwrap();
        assert!(lease.is_alive());
        written.fetch_add(1, Ordering::Relaxed);
    }
}

fn save(path: &Path, password: &str) {
    // As a secret of Kubernetes changes: at once.
    let new = path.with_extension("new");
    std::fs::write(&new, format!("{password}\n")).unwrap();
    std::fs::rename(new, path).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_goes_on_while_authentication_is_enabled_and_its_password_is_changed() {
    let mut cluster = Cluster::start(3).await;
    let root = add_users(&cluster).await;
    let password = cluster.directory().join("password");
    save(&password, "first");

    for pipelined in [true, false] {
        let client = builder(&cluster).user("app").password_file(&password).pipelined(pipelined);
        let client = client.connect().await.unwrap();
        let written = Arc::new(AtomicU64::new(0));
        // A key for each round: the watch may begin on a node that has not applied the last write of the round before.
        let key = format!("a/counter-{pipelined}");
        let mut watch = client.watch_range(KeyRange::prefix(&key)).await.unwrap();
        let worker = tokio::spawn(work(client.clone(), key, Arc::clone(&written)));
        let keeper = client.keep_lease(Duration::from_secs(6)).await.unwrap();
        let is_renewed = async || {
            // Compared with the previous check: the first one may have seen more time left than any later one does.
            let left = Cell::new(keeper.remaining());
            wait::until("a renewal", wait::TIMEOUT, || async {
                assert!(keeper.is_alive(), "the lease was lost");
                let now = keeper.remaining();
                (now > left.replace(now)).then_some(())
            })
            .await;
        };
        let goes_on = async |what: &str| {
            let until = written.load(Ordering::Relaxed) + 5;
            wait::until_count(what, until, || {
                assert!(!worker.is_finished(), "a call failed: {what}");
                written.load(Ordering::Relaxed)
            })
            .await;
        };

        goes_on("users are switched off").await;
        switch(&root, AccessMode::Rehearsal).await;
        goes_on("users are rehearsed").await;
        for node in cluster.nodes() {
            assert_eq!(node.metric("d_engine_rehearsed_refusals_total").await, Some(0.0), "nobody would be refused");
        }
        switch(&root, AccessMode::On).await;
        goes_on("users are switched on").await;
        is_renewed().await;

        let next = if pipelined { "second" } else { "first" };
        change(&root, Change::SetPassword(v1::UserPassword { keep_old: true, ..user("app", next) })).await;
        goes_on("there is another password").await;
        save(&password, next);
        // Ends all logins with the old password.
        change(&root, Change::SetPassword(user("app", next))).await;
        goes_on("only the other password is left").await;
        is_renewed().await;
        drop(keeper);

        cluster.stop_all().await;
        cluster.start_all().await;
        goes_on("all servers were restarted").await;
        switch(&root, AccessMode::Off).await;
        goes_on("users are switched off again").await;

        worker.abort();
        let last = written.load(Ordering::Relaxed);
        let mut seen = 0;
        while seen < last {
            for event in watch.next().await.unwrap().unwrap().events {
                let d_engine_client::WatchEvent::Put { kv, .. } = event else { continue };
                let value: u64 = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
                assert_eq!(value, seen + 1, "the watch missed a change, or saw one twice");
                seen = value;
            }
        }
    }
}

#[tokio::test]
async fn a_client_without_the_right_password_is_told_at_once_what_to_do() {
    let cluster = Cluster::start(1).await;
    switch(&add_users(&cluster).await, AccessMode::On).await;
    let anonymous = builder(&cluster).build().unwrap();
    let wrong = builder(&cluster).user("app").password("wrong").build().unwrap();
    for (client, cause) in [(anonymous, "has no credentials"), (wrong, "its password is wrong")] {
        let error = client.put("a/key", "value").await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unauthenticated, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains(cause), "{error}");
        assert!(error.remedy().contains("a valid password"), "{error}");
        let error = client.watch("a/key").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unauthenticated, "{error}");
    }
}

#[tokio::test]
async fn a_watch_ends_with_its_right() {
    let cluster = Cluster::start(1).await;
    let root = add_users(&cluster).await;
    switch(&root, AccessMode::On).await;
    let app = builder(&cluster).user("app").password("first").build().unwrap();
    let mut watch = app.watch_range(KeyRange::prefix("a/")).await.unwrap();
    change(&root, Change::TakeRole(v1::UserRole { user: "app".to_owned(), role: "team-a".to_owned() })).await;
    root.put("a/key", "a secret").await.unwrap();
    let refused = watch.next().await.unwrap().unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::FailedPrecondition, "{refused}");
    assert!(refused.is_permission_denied(), "{refused}");
}

#[tokio::test]
async fn denial_is_recognised_through_every_member_and_fails_the_reads_of_a_cache() {
    let cluster = Cluster::start(3).await;
    let root = add_users(&cluster).await;
    switch(&root, AccessMode::On).await;
    for address in cluster.addresses() {
        let app = Client::builder().endpoints([address]).only_endpoints(true).call_timeout(CALL_TIMEOUT);
        let app = app.user("app:first").build().unwrap();
        let denied = app.delete_range(KeyRange::prefix("b/")).await.unwrap_err();
        assert!(denied.is_permission_denied() && denied.remedy().contains("grant"), "{denied}");
        let denied = app.range(KeyRange::prefix("b/")).consistency(Consistency::Linearizable).await.unwrap_err();
        assert!(denied.is_permission_denied() && denied.message().contains(r#"prefix "b/""#), "{denied}");
    }
    let no_member = root.remove_member(d_engine_client::NodeId(9)).await.unwrap_err();
    assert_eq!((no_member.kind(), no_member.is_permission_denied()), (ErrorKind::FailedPrecondition, false));

    let app = builder(&cluster).user("app:first").build().unwrap();
    let cache = app.cache_prefix("a/").await.unwrap();
    assert_eq!(cache.get("a/key").unwrap(), None);
    change(&root, Change::TakeRole(v1::UserRole { user: "app".to_owned(), role: "team-a".to_owned() })).await;
    root.put("a/key", "a secret").await.unwrap();
    cache.wait_for(d_engine_client::Revision(u64::MAX)).await.unwrap_err();
    assert!(cache.get("a/key").unwrap_err().is_permission_denied());
    assert!(cache.view().unwrap_err().is_permission_denied());
}

#[tokio::test]
async fn a_cache_and_its_changes_recover_when_its_password_file_arrives() {
    let cluster = Cluster::start(1).await;
    let root = add_users(&cluster).await;
    switch(&root, AccessMode::On).await;
    let password = cluster.directory().join("password");
    save(&password, "first");
    let cache =
        builder(&cluster).user("app").password_file(&password).build().unwrap().cache_prefix("a/").await.unwrap();
    let mut changes = cache.changes();
    change(&root, Change::SetPassword(user("app", "second"))).await;
    root.put("a/key", "missed").await.unwrap();
    cache.wait_for(d_engine_client::Revision(u64::MAX)).await.unwrap_err();
    assert_eq!(cache.get("a/key").unwrap_err().kind(), ErrorKind::Unauthenticated);

    save(&password, "second");
    wait::until("the recovery", wait::TIMEOUT, || async { cache.get("a/key").ok()? }).await;
    let missed = changes.next().await.unwrap();
    assert_eq!((missed.merged, missed.after.unwrap().value), (true, "missed".into()));
    root.put("a/later", "").await.unwrap();
    assert_eq!(changes.next().await.unwrap().key, "a/later");
}

//! The console with authentication enabled.

use d_engine_client::{Client, KeyRange};
use d_engine_proto::v1::{self, access_change::Change};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

pub(crate) const PASSWORD: &str = "correct horse";

pub(crate) fn user(name: &str) -> Change {
    let password = Some(v1::Password { form: Some(v1::password::Form::Text(PASSWORD.to_owned())) });
    Change::AddUser(v1::UserPassword { user: name.to_owned(), password, ..v1::UserPassword::default() })
}

pub(crate) fn role_of(user: &str, role: &str) -> Change {
    Change::GiveRole(v1::UserRole { user: user.to_owned(), role: role.to_owned() })
}

fn grant(role: &str, range: KeyRange, write: bool) -> Change {
    let grant = Some(v1::Grant { range: Some(range.into()), read: true, write });
    Change::Grant(v1::RoleGrant { role: role.to_owned(), grant })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_limited_to_a_prefix_sees_the_keys_and_locks_it_may_read() {
    let cluster = Cluster::start(1).await;
    let root = Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT);
    let root = root.user("root").password(PASSWORD).build().unwrap();
    for change in [
        user("root"),
        role_of("root", "root"),
        user("<b>alice"),
        Change::AddRole("team-a".to_owned()),
        grant("team-a", KeyRange::prefix("teams/a/"), true),
        grant("team-a", KeyRange::key("motd"), false),
        role_of("<b>alice", "team-a"),
        Change::SetMode(v1::AccessMode::On.into()),
    ] {
        root.change_access(change).await.unwrap();
    }
    for key in ["motd", "teams/a/colour", "teams/b/hidden", "hidden"] {
        root.put(key, "blue").await.unwrap();
    }
    let _own = root.lock("teams/a/job").value("worker-1").acquire().await.unwrap();
    let _other = root.lock("teams/b/hidden-job").acquire().await.unwrap();
    let password = cluster.directory().join("password");
    std::fs::write(&password, PASSWORD).unwrap();
    let options = ["--write", "--user", "<b>alice", "--password-file", password.to_str().unwrap()];
    let browser = Browser::open(&cluster, &options).await;

    browser.follow("Keys").await;
    let shown = browser.see("table.keys", "teams/").await;
    assert!(shown.contains("motd") && !shown.contains("hidden"), "{shown}");
    browser.see("#user", "<b>alice").await;
    root.put("motd", "green").await.unwrap();
    browser.see("table", "green").await;
    browser.search("COLOUR").await;
    browser.see("table", "teams/a/colour").await;
    browser.go("keys", &[("prefix", "teams/b/")]).await;
    browser.see(".notice.bad", "Permission denied").await;
    assert!(browser.text("[role=search]").await.is_some());

    browser.follow("Locks").await;
    assert!(!browser.see("#locks", "worker-1").await.contains("hidden"));
    browser.follow("Leases").await;
    assert!(!browser.see("table", "worker-1 holds teams/a/job").await.contains("hidden"));
    browser.follow("Users").await;
    assert!(!browser.see("#users", "<b>alice").await.contains("root"));
    browser.see("#roles", "read, write prefix teams/a/").await;

    // A denied write loses nothing that was typed.
    browser.go("key-edit", &[("key", "motd")]).await;
    browser.fill("textarea", "a long text").await;
    browser.click("button.main").await;
    browser.see(".notice.bad", "Permission denied").await;
    assert_eq!(browser.edited().await, "a long text");
    drop(browser);

    // The cluster does not tell root who it is, and the password in --user is never shown.
    let browser = Browser::open(&cluster, &["--user", &format!("root:{PASSWORD}")]).await;
    assert_eq!(browser.see("#user", "root").await, "root");
    browser.follow("Users").await;
    assert!(browser.see("#users", "root you").await.contains("<b>alice"));
}

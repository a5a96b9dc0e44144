//! The members at a glance, and who may look at them.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use d_engine_client::Client;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::{self, TIMEOUT};

use crate::browser::Browser;

/// The variable that says where to put the picture for the README, if a new one is wanted. A TMPDIR in memory keeps
/// the servers from reporting the disk of this machine.
const PICTURE: &str = "PICTURE";

/// Whether the legend of a chart runs into the label of its scale, at any width of the chart.
const LABELS_OVERLAP: &str = "return [...document.querySelectorAll('figure')].some((figure) =>
    [120, 160, 200, 240, 280, 320, 360].some((width) => {
        figure.style.width = width + 'px';
        const scale = figure.querySelector('.top').getBoundingClientRect();
        const legends = [...figure.querySelectorAll('.value')].map((legend) => legend.getBoundingClientRect());
        figure.removeAttribute('style');
        return legends.some((legend) => legend.right > scale.left && legend.bottom > scale.top + 1);
    }))";

/// Writes and reads until it is dropped, so that the charts have something to show.
fn load(client: Client) -> impl Drop {
    struct Load(tokio::task::JoinHandle<()>);
    impl Drop for Load {
        fn drop(&mut self) {
            self.0.abort();
        }
    }
    Load(tokio::spawn(async move {
        for number in 0..u64::MAX {
            let _ = client.put(format!("load/{}", number % 100), number.to_string()).await;
            for _ in 0..5 {
                let _ = client.get("load/1").await;
            }
        }
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_dies_shows_on_the_open_page() {
    let mut cluster = Cluster::start_stable(3).await;
    let browser = Browser::open(&cluster, &[]).await;
    browser.see("#state", "All 3 members are healthy").await;
    let _load = load(cluster.client(Duration::from_secs(5)));
    let leader = cluster.leader(&[]).await;
    browser.see("#state", &format!("Member {leader} is the leader")).await;
    if std::env::var_os(PICTURE).is_some() {
        // The charts are worth looking at after a while.
        wait::pass(Duration::from_secs(100)).await;
    }

    browser.see("#charts", "write").await;
    assert_eq!(browser.run(LABELS_OVERLAP).await, false);

    cluster.node_mut(leader).kill();
    browser.see("#members tr.bad", "unreachable").await;
    assert!(browser.text("#members tr.bad").await.unwrap().starts_with(&leader.to_string()));
    let next = cluster.leader(&[leader]).await;
    browser.see("#state", "2 of 3 members are healthy").await;
    browser.see("#state", &format!("Member {next} is the leader")).await;
    browser.see("#leaders", &format!("Member {next} is the leader in term")).await;
    if let Some(file) = std::env::var_os(PICTURE) {
        wait::pass(Duration::from_secs(20)).await;
        std::fs::write(file, STANDARD.decode(browser.picture().await).unwrap()).unwrap();
    }

    cluster.start_all().await;
    browser.see("#state", "All 3 members are healthy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_is_read_only_by_default_and_explains_errors() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    client.put("kept", "as it is").await.unwrap();
    let browser = Browser::open(&cluster, &[]).await;
    browser.go("key", &[("key", "kept")]).await;
    browser.see("#current", "as it is").await;
    assert!(!browser.text("main").await.unwrap().contains("Edit"));
    let post = "return Promise.all(['key-save', 'key-delete', 'key-restore', 'keys-delete', 'keys-rollback'].map(async (page) => {
        const body = new URLSearchParams({ key: 'kept', prefix: 'k', keys: 1, revision: 1, from: 1, to: 0, value: 'changed' });
        return (await fetch(page, { method: 'POST', body })).status;
    }))";
    assert_eq!(browser.run(post).await, serde_json::json!([403, 403, 403, 403, 403]));
    assert_eq!(client.get("kept").await.unwrap().kv.unwrap().version, 1);
    browser.go("key-edit", &[("key", "kept")]).await;
    browser.see("main", "start it with --write").await;

    // Errors are pages of the console too, in words for its user.
    for (page, parameter, title) in [
        ("key", ("revision", "soon"), "Invalid input"),
        ("lease", ("id", "7"), "Lease not found"),
        ("elsewhere", ("key", "kept"), "Page not found"),
    ] {
        browser.go(page, &[parameter]).await;
        browser.see("h1", title).await;
        assert!(!browser.text("main").await.unwrap().contains("Outcome"));
    }
}

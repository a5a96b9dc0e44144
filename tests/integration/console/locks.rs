//! Who holds a lock, and who waits for it.

use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_names_its_holder_and_who_waits() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let first = client.lock("jobs/nightly").value("db-1").acquire().await.unwrap();
    let waiting = tokio::spawn(client.lock("jobs/nightly").value("db-2").acquire());
    let leader = client.election("scheduler").campaign("10.0.0.1:7000").await.unwrap();
    let browser = Browser::open(&cluster, &[]).await;
    browser.follow("Locks").await;
    browser.see("#locks", "10.0.0.1:7000").await;
    let shown = browser.see("#locks", "db-2").await;
    assert!(shown.contains("jobs/nightly") && shown.contains("db-1"), "{shown}");

    browser.follow("Leases").await;
    let shown = browser.see("table.leases", "db-1 holds jobs/nightly").await;
    assert!(shown.contains("db-2 waits for jobs/nightly") && shown.contains("scheduler/"), "{shown}");
    browser.follow("Locks").await;
    browser.see("#locks", "db-1").await;

    // The next holder moves up on the open page.
    first.release().await.unwrap();
    let second = waiting.await.unwrap().unwrap();
    browser.see("#locks tbody tr:first-child", "none").await;
    browser.search("Night").await;
    browser.see("#locks mark", "night").await;
    let shown = browser.see("#locks", "db-2").await;
    assert!(!shown.contains("scheduler"), "{shown}");
    second.release().await.unwrap();
    leader.resign().await.unwrap();
    browser.see("#locks", "No held lock or election found with Night in its name").await;
}

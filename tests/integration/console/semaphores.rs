//! Who holds the permits of a semaphore, and who waits for one.

use std::time::Duration;

use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_semaphore_names_all_its_holders_as_text() {
    let cluster = Cluster::start(1).await;
    let pool = cluster.client(TIMEOUT).semaphore("pool", 2).ttl(Duration::from_secs(3600));
    let _first = pool.clone().value("db-1").acquire().await.unwrap();
    let _second = pool.clone().value("<i>db-2</i>").acquire().await.unwrap();
    let _waiting = tokio::spawn(pool.value("db-3").acquire());
    let browser = Browser::open(&cluster, &[]).await;
    browser.follow("Locks").await;
    browser.see("#locks td[data-name=Waiters]", "db-3").await;
    let shown = browser.see("#locks td[data-name=Holder]", "2 of 2 permits in use").await;
    assert!(shown.contains("db-1") && shown.contains("<i>db-2</i>") && !shown.contains("db-3"), "{shown}");

    browser.follow("Leases").await;
    let shown = browser.see("table.leases", "<i>db-2</i> holds a permit of pool").await;
    assert!(shown.contains("db-3 waits for a permit of pool"), "{shown}");
}

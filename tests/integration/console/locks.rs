//! Who holds a lock, and who waits for it.

use std::time::Duration;

use d_engine_client::{Op, Txn};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

const TTL: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_names_its_holder_and_who_waits() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let first = client.lock("jobs/nightly").ttl(TTL).value("db-1").acquire().await.unwrap();
    // However many keys the holder's lease has, no waiter is taken for the holder.
    let puts = (0..120).map(|number| Op::put(format!("attached-{number}"), "").lease(first.lease()));
    client.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    let waiting = tokio::spawn(client.lock("jobs/nightly").ttl(TTL).value("db-2").acquire());
    let leader = client.election("scheduler").campaign("10.0.0.1:7000").await.unwrap();
    let browser = Browser::open(&cluster, &[]).await;
    browser.follow("Locks").await;
    browser.see("#locks", "10.0.0.1:7000").await;
    browser.see("#locks td[data-name=Waiters]", "db-2").await;
    assert_eq!(browser.see("#locks td[data-name=Holder]", "db").await, "db-1");
    browser.see("#locks td[data-name='Held for']", "at least").await;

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

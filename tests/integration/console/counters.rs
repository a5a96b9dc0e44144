//! Counters on the page of a key.

use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_is_incremented_whatever_other_clients_added_meanwhile() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    client.put("visits", "700\n").await.unwrap();
    let browser = Browser::open(&cluster, &["--write"]).await;
    browser.go("key", &[("key", "visits")]).await;
    browser.see("#increment", "Add to this counter").await;
    client.increment("visits", 77).await.unwrap();
    browser.see("#current", "777").await;
    browser.fill("#delta", "-7").await;
    browser.click("#increment button").await;
    browser.see(".notice.good", "revision 3").await;
    assert_eq!(client.get("visits").await.unwrap().into_value().unwrap(), "770");

    client.put("visits", "many").await.unwrap();
    browser.see("#current", "many").await;
    assert!(browser.text("#increment").await.is_none());
}

//! The page of a folder: searching it, following it, and deleting it.

use d_engine_client::KeyRange;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folder_is_searched_followed_and_deleted() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for key in ["config/settings.json", "config/db/Settings", "config/ ", "config-old/settings"] {
        client.put(key, "first").await.unwrap();
    }
    let browser = Browser::open(&cluster, &["--write"]).await;
    browser.go("keys", &[("prefix", "config/s")]).await;
    assert_eq!(browser.see("tbody th", "json").await, "settings.json");

    browser.follow("config/").await;
    browser.follow("\\x20").await;
    browser.see("#current pre", "first").await;
    browser.follow("config/").await;
    browser.search("ETTING").await;
    browser.see("mark", "etting").await;
    let shown = browser.see("table", "db/Settings").await;
    assert!(shown.contains("settings.json") && !shown.contains("old") && !shown.contains("x20"), "{shown}");

    // Hidden tabs leave the browser's six connections to the visible one.
    browser.open_in_background("key?key=config/settings.json", 6, "config/settings.json · d-engine").await;
    browser.follow("Clear search").await;
    browser.see("table", "x20").await;
    client.put("config/added", "live").await.unwrap();
    browser.see("table", "added").await;
    client.delete("config/settings.json").await.unwrap();
    client.put("config/added", "changed").await.unwrap();
    assert!(!browser.see("table", "changed").await.contains("settings.json"));

    browser.follow("Delete folder").await;
    browser.see("h1", "Delete 3 keys?").await;
    client.put("config/unseen", "").await.unwrap();
    browser.click("button.main").await;
    browser.see("h1", "Delete 4 keys?").await;
    browser.click("button.main").await;
    browser.see(".notice.good", "Deleted 4 keys").await;
    let left = client.range(KeyRange::all()).all().await.unwrap();
    assert_eq!(left.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"config-old/settings"]);
}

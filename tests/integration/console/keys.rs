//! Keys: a million of them, hostile ones, and ones that others change at the same time.

use std::time::Instant;

use d_engine_client::{Op, Txn};
use d_engine_proto::v1::access_change::Change;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_deletions_and_restores_overwrite_only_what_was_shown() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    client.put("config/limit", "10\n20").await.unwrap();
    let browser = Browser::open(&cluster, &["--write"]).await;
    browser.go("key", &[("key", "config/limit")]).await;
    browser.follow("Edit").await;
    browser.fill("textarea", "10\n30").await;

    client.put("config/limit", "11\n20").await.unwrap();
    browser.see("#meanwhile", "This key has changed").await;
    browser.click("button.main").await;
    browser.see("h1", "Edit conflict").await;
    browser.see("del", "11").await;
    let kept = client.get("config/limit").await.unwrap().into_value().unwrap();
    assert_eq!(kept, "11\n20");

    browser.click("button.main").await;
    browser.see(".notice.good", "revision 3").await;
    assert_eq!(client.get("config/limit").await.unwrap().into_value().unwrap(), "10\n30", "as it was typed");
    browser.see("#history", "revision 1").await;

    // The open page follows.
    client.put("config/limit", "99").await.unwrap();
    browser.see("#current", "99").await;
    browser.see("#history", "revision 4").await;
    browser.follow("Delete").await;
    browser.see("main", "This value will be deleted").await;
    browser.click("button.main").await;
    browser.see("#current", "does not exist").await;
    browser.see("#history", "Deleted").await;
    assert!(client.get("config/limit").await.unwrap().kv.is_none());
    let shown = browser.text("main").await.unwrap();
    assert!(!shown.contains("Edit") && !shown.contains("Download"), "{shown}");
    assert!(browser.text("a[href^=key-delete]").await.is_none());

    // The first version comes back, unless the key has changed since the confirmation was shown.
    browser.click("#history li:last-child .button").await;
    browser.see("h1", "Restore the value of revision 1").await;
    client.put("config/limit", "new").await.unwrap();
    browser.click("button.main").await;
    browser.see("del", "new").await;
    assert_eq!(client.get("config/limit").await.unwrap().into_value().unwrap(), "new");
    browser.click("button.main").await;
    browser.see(".notice.good", "revision 7").await;
    assert_eq!(client.get("config/limit").await.unwrap().into_value().unwrap(), "10\n20");

    // JSON is edited formatted, checked, and stored on one line again.
    client.put("config/db", r#"{"id":12345678901234567890123,"pool":5}"#).await.unwrap();
    browser.go("key", &[("key", "config/db")]).await;
    browser.see("#current .json-number", "12345678901234567890123").await;
    browser.follow("Edit").await;
    browser.see("#syntax", "Valid JSON").await;
    assert_eq!(browser.edited().await, "{\n  \"id\": 12345678901234567890123,\n  \"pool\": 5\n}");
    browser.fill("textarea", "{\n  \"pool\": 6,\n}").await;
    browser.see("#syntax", "Invalid JSON").await;
    browser.click("button.main").await;
    browser.see(".notice.bad", "line 3").await;
    assert_eq!(client.get("config/db").await.unwrap().kv.unwrap().version, 1);
    browser.fill("textarea", "{\n  \"pool\": 6.0\n}").await;
    browser.see("#syntax", "Valid JSON").await;
    browser.click("button.main").await;
    browser.see(".notice.good", "Change applied").await;
    assert_eq!(client.get("config/db").await.unwrap().into_value().unwrap(), r#"{"pool":6.0}"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markup_stays_text_wherever_it_is_shown() {
    const SCRIPT: &str =
        "</pre></textarea><script>window.owned = 1</script><img src=x onerror='document.title = \"owned\"'>";
    const TAKEN_OVER: &str = "return 'owned' in window || document.title.endsWith('owned')";
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let key = format!("{SCRIPT}/{SCRIPT}");
    client.put(&key, SCRIPT).await.unwrap();
    client.put("json", serde_json::json!({ SCRIPT: SCRIPT }).to_string()).await.unwrap();
    client.change_access(Change::AddRole(SCRIPT.to_owned())).await.unwrap();
    let lock = client.lock(SCRIPT).value(SCRIPT).acquire().await.unwrap();
    let browser = Browser::open(&cluster, &["--write"]).await;
    const SCRIPT_SHOWN: &str = "<script>window.owned";
    for (page, parameters, element, expected) in [
        // `</pre>` makes a folder.
        ("keys", vec![], "table", "</"),
        ("keys", vec![("view", "list")], "table", SCRIPT_SHOWN),
        ("keys", vec![("prefix", SCRIPT)], "h1", SCRIPT_SHOWN),
        ("key", vec![("key", &key[..])], "#current pre", SCRIPT_SHOWN),
        ("key-edit", vec![("key", &key[..])], "h1", SCRIPT_SHOWN),
        ("key-delete", vec![("key", &key[..])], "pre", SCRIPT_SHOWN),
        ("key-restore", vec![("key", &key[..]), ("from", "1")], ".path", SCRIPT_SHOWN),
        ("keys-delete", vec![("prefix", SCRIPT)], "ul", SCRIPT_SHOWN),
        ("keys-history", vec![], ".key", SCRIPT_SHOWN),
        ("keys-rollback", vec![("prefix", SCRIPT), ("to", "0")], "pre", SCRIPT_SHOWN),
        ("keys", vec![("find", SCRIPT)], "mark", SCRIPT_SHOWN),
        ("keys", vec![("at", SCRIPT)], ".notice.bad", "Invalid input"),
        ("key", vec![("key", "json")], ".json-string", SCRIPT_SHOWN),
        ("users", vec![], "#roles", SCRIPT_SHOWN),
        ("leases", vec![], "table", SCRIPT_SHOWN),
        ("locks", vec![], "table", SCRIPT_SHOWN),
        ("lease", vec![("id", &lock.lease().to_string()[..])], "main", SCRIPT_SHOWN),
        ("keys", vec![], "#changes", "None"),
    ] {
        browser.go(page, &parameters).await;
        browser.see(element, expected).await;
        assert_eq!(browser.run(TAKEN_OVER).await, false, "{page}");
    }
    // The same in what streams bring.
    wait::until("a change in the live list", TIMEOUT, || async {
        // The list begins when the page's stream has connected.
        client.put(&key, format!("{SCRIPT} again")).await.unwrap();
        browser.text("#changes").await?.contains("<script>").then_some(())
    })
    .await;
    browser.go("key", &[("key", &key)]).await;
    client.put(&key, format!("{SCRIPT} live")).await.unwrap();
    browser.see("#current pre", "live").await;
    assert_eq!(browser.run(TAKEN_OVER).await, false);
    lock.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_million_keys_are_listed_a_page_at_a_time() {
    const KEYS: u32 = 1_000_000;
    const AT_ONCE: u32 = 125;
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let begun = Instant::now();
    let writes = (0..KEYS / AT_ONCE).map(|batch| {
        let puts = (0..AT_ONCE).map(move |number| {
            let number = batch * AT_ONCE + number;
            Op::put(format!("devices/{:03}/{number:07}", number / 100_000), "on")
        });
        client.txn(puts.fold(Txn::new(), Txn::then)).into_future()
    });
    stream::iter(writes).buffer_unordered(64).try_for_each(|_| async { Ok(()) }).await.unwrap();
    client.put("elsewhere", "off").await.unwrap();
    println!("written in {:?}", begun.elapsed());

    let browser = Browser::open(&cluster, &[]).await;
    let begun = Instant::now();
    // A page does not wait long for the numbers of keys.
    wait::until("a million keys", TIMEOUT, || async {
        browser.go("keys", &[]).await;
        browser.text("table").await?.contains("1,000,000 keys").then_some(())
    })
    .await;
    browser.see("table", "elsewhere").await;
    browser.follow("devices/").await;
    browser.see("table", "009/").await;
    browser.follow("007/").await;
    browser.see("table", "0700099").await;
    browser.follow("Next").await;
    browser.see("table", "0700100").await;
    browser.follow("Show as a flat list").await;
    browser.see("table", "devices/007/0700000").await;
    browser.search("99999").await;
    wait::until("the last key of the folder", TIMEOUT, || async {
        // A search reads for a limited time, and then offers to continue.
        let shown = browser.text("#keys").await.filter(|shown| shown.contains("filtered by"))?;
        browser.run("document.querySelector('a[rel=next]')?.click()").await;
        shown.contains("0799999").then_some(())
    })
    .await;
    println!("read in {:?}", begun.elapsed());
}

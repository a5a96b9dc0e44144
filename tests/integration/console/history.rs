//! Who changed a key and when, and the way back to an earlier state.

use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{Client, KeyRange, Op, Revision, Txn};
use d_engine_proto::v1::{AccessMode, access_change::Change};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::browser::Browser;
use crate::users::{PASSWORD, role_of, user};

const DAY: Duration = Duration::from_secs(86_400);
const AUTHOR: &str = "<b>alice";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_shown_and_restored_after_compaction_and_an_outage() {
    let mut cluster = Cluster::start(1).await;
    let [root, alice] = ["root", AUTHOR].map(|name| {
        let builder = Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT);
        builder.user(name).password(PASSWORD).build().unwrap()
    });
    let enable = Change::SetMode(AccessMode::On.into());
    for change in [user("root"), role_of("root", "root"), user(AUTHOR), role_of(AUTHOR, "root"), enable] {
        root.change_access(change).await.unwrap();
    }
    root.put("config/pool", "before the rule").await.unwrap();
    let begin = compact(&root).await;
    root.keep_history("config/", DAY).await.unwrap();
    root.put("config/pool", "ten").await.unwrap();
    alice.put("config/pool", "twenty").await.unwrap();
    alice.delete("config/pool").await.unwrap();
    compact(&root).await;
    cluster.kill_all();
    wait::pass(Duration::from_secs(1)).await;
    cluster.start_all().await;

    let browser = Browser::open(&cluster, &["--write", "--user", &format!("root:{PASSWORD}")]).await;
    deleted_key_has_times_and_authors(&browser, &root, begin).await;
    compacted_versions_are_viewed_and_restored(&browser, &root).await;
    folder_is_rolled_back_as_shown(&browser, &root, &alice).await;
    quiet_folder_is_listed_as_of_a_time(&browser, &root).await;
    key_that_got_a_ttl_is_not_reported_as_written(&browser, &root).await;
    long_history_has_pages(&browser, &root).await;
    restore_without_a_rule_outlasts_a_compaction(&browser, &root).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_times_that_the_history_reaches_are_suggested() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, wall_clocks: true, ..Shape::default() }).await;
    cluster.wall_clock(1).unwrap().step(-2 * 3600);
    cluster.start_all().await;
    cluster.client(TIMEOUT).keep_history("config/", DAY).await.unwrap();
    let browser = Browser::open(&cluster, &[]).await;
    let offered = "return [document.querySelector('#at').placeholder, \
                   ...[...document.querySelectorAll('#usual option')].map((option) => option.value)]";
    for (page, parameter) in [("keys", "prefix"), ("key", "key")] {
        browser.go(page, &[(parameter, "config/")]).await;
        assert_eq!(browser.run(offered).await, json!(["Time or revision", "5m ago", "1h ago"]));
        browser.go(page, &[(parameter, "other/")]).await;
        assert_eq!(browser.run(offered).await, json!(["Revision"]));
    }
}

/// Compacts all earlier changes, and returns the oldest revision that is left.
async fn compact(client: &Client) -> Revision {
    let revision = client.put("elsewhere", "").await.unwrap().header.revision;
    client.compact(revision).await.unwrap();
    revision
}

async fn value(client: &Client, key: &str) -> String {
    String::from_utf8(client.get(key).await.unwrap().into_value().unwrap().into()).unwrap()
}

async fn deleted_key_has_times_and_authors(browser: &Browser, root: &Client, begin: Revision) {
    browser.go("keys", &[("prefix", "config/")]).await;
    browser.follow("History").await;
    browser.see(".versions li", &format!("by {AUTHOR}")).await;
    browser.follow("config/pool").await;
    browser.see("#current", "does not exist").await;
    browser.see("#begin", &format!("The history begins after revision {begin}. Times and authors are kept")).await;
    browser.see("#history li", "Deleted").await;
    let authors =
        browser.run("return [...document.querySelectorAll('.author')].map((author) => author.innerText)").await;
    assert_eq!(authors, json!([format!("by {AUTHOR}"), format!("by {AUTHOR}"), "by root"]));

    let changes = root.history("config/pool").await.unwrap().changes;
    let kept =
        changes.iter().map(|change| change.time.unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs().to_string());
    let shown =
        "return [...document.querySelectorAll('.when time')].map((time) => `${Date.parse(time.innerText) / 1000}`)";
    assert_eq!(browser.run(shown).await, json!(kept.collect::<Vec<_>>()));
}

async fn compacted_versions_are_viewed_and_restored(browser: &Browser, root: &Client) {
    let time = browser.run("return document.querySelector('.when time').dateTime").await;
    browser.fill("#at", time.as_str().unwrap()).await;
    browser.click(".moment button").await;
    browser.see("#current", "did not exist at that revision").await;
    browser.fill("#at", "1d ago").await;
    browser.click(".moment button").await;
    browser.see(".notice.bad", "The history is too short").await;

    browser.click("#history li:nth-child(3) a.hint").await;
    browser.see("#current pre", "ten").await;
    browser.follow("Back to the current state").await;
    browser.click("#history li:last-child .button").await;
    browser.see("h1", "Restore the value of revision 1?").await;
    browser.click("button.main").await;
    browser.see("#history li", "by root").await;
    assert_eq!(value(root, "config/pool").await, "before the rule");
}

async fn folder_is_rolled_back_as_shown(browser: &Browser, root: &Client, alice: &Client) {
    let release = Txn::new().then(Op::put("config/pool", "broken")).then(Op::put("config/added", "new"));
    let release = alice.txn(release).await.unwrap().header.revision;
    alice.put("config/session", "").ttl(DAY).await.unwrap();
    compact(root).await;
    browser.go("keys-history", &[("prefix", "config/")]).await;
    browser.click(&format!("#revision-{release} .button")).await;
    browser.see("button.main", "Roll back 2 keys").await;
    browser.see("del", "broken").await;
    browser.see("#skipped", "config/session").await;

    alice.put("config/pool", "hotfix").await.unwrap();
    browser.click("button.main").await;
    browser.see(".notice.bad", &format!("was changed by {AUTHOR}")).await;
    browser.see("del", "hotfix").await;
    assert_eq!(value(root, "config/pool").await, "hotfix");
    browser.click("button.main").await;
    browser.see(".notice.good", "Change applied").await;
    let left = root.range(KeyRange::prefix("config/")).all().await.unwrap();
    assert_eq!(left.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [&b"config/pool"[..], b"config/session"]);
    assert_eq!(value(root, "config/pool").await, "before the rule");

    browser.go("keys", &[("prefix", "config/"), ("at", &release.to_string())]).await;
    browser.follow("see the keys that differ").await;
    browser.see("ins", "broken").await;
    browser.go("keys-rollback", &[("prefix", "config/"), ("to", "0")]).await;
    browser.see("h1", "The history is too short").await;
}

async fn quiet_folder_is_listed_as_of_a_time(browser: &Browser, root: &Client) {
    root.put("config/quiet/key", "unchanged for long").await.unwrap();
    compact(root).await;
    browser.go("key", &[("key", "config/quiet/key")]).await;
    let time = browser.run("return document.querySelector('.when time').dateTime").await;
    let at = ("at", time.as_str().unwrap());
    browser.go("keys", &[("prefix", "config/quiet/"), at]).await;
    browser.see("table.keys", "unchanged for long").await;
    root.put("config/quiet/key", "changed").await.unwrap();
    browser.go("keys", &[("prefix", "config/quiet/"), at]).await;
    browser.see("table.keys", "unchanged for long").await;

    browser.go("keys", &[at]).await;
    browser.see(".notice.bad", "Enter a revision, or open a folder that has a rule").await;
    browser.go("keys", &[("prefix", "config/quiet/"), ("at", "9000-01-01")]).await;
    browser.see(".notice.bad", "in the future").await;
}

async fn key_that_got_a_ttl_is_not_reported_as_written(browser: &Browser, root: &Client) {
    let good = root.put("config/late/key", "good").await.unwrap().header.revision;
    root.put("config/late/key", "bad").await.unwrap();
    browser.go("keys-rollback", &[("prefix", "config/late/"), ("to", &good.to_string())]).await;
    root.put("config/late/key", "worse").ttl(DAY).await.unwrap();
    browser.click("button.main").await;
    browser.see("#skipped", "config/late/key").await;

    browser.go("key-new", &[("prefix", "config/late/key")]).await;
    browser.fill("textarea", "worse").await;
    browser.click("button.main").await;
    browser.see("h1", "The key already exists").await;
}

async fn long_history_has_pages(browser: &Browser, root: &Client) {
    for number in 1..=52 {
        root.put("config/long/key", format!("value {number}.")).await.unwrap();
    }
    for (page, parameter) in [("keys-history", ("prefix", "config/long/")), ("key", ("key", "config/long/key"))] {
        browser.go(page, &[parameter]).await;
        browser.follow("Older changes").await;
        browser.see(".versions ins", "value 2.").await;
    }
    browser.follow("Restore").await;
    browser.see("ins", "value 2.").await;
}

async fn restore_without_a_rule_outlasts_a_compaction(browser: &Browser, root: &Client) {
    root.put("plain", "old").await.unwrap();
    compact(root).await;
    let later = root.put("elsewhere", "").await.unwrap().header.revision;
    root.put("plain", "new").await.unwrap();
    browser.go("key", &[("key", "plain")]).await;
    browser.see("#begin", "Without a history rule").await;
    assert_eq!(browser.text("time").await, None);
    // The link as it was loaded, which a live update would replace.
    let restore = browser.run("return document.querySelector('#history .button').href").await;
    root.compact(later).await.unwrap();
    browser.visit(restore.as_str().unwrap()).await;
    browser.click("button.main").await;
    browser.see(".notice.good", "Change applied").await;
    assert_eq!(value(root, "plain").await, "old");
}

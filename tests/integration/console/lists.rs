//! Lists and tables: how they follow changes, are searched, and fit into a window.

use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{Client, OnceResult, Op, Txn};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;
use serde_json::json;

use crate::browser::Browser;

const HOUR: Duration = Duration::from_secs(3600);

/// The words in tables that span two lines, and whether the page is wider than its window.
const LAYOUT_PROBLEMS: &str = "const problems = [];
    for (const table of document.querySelectorAll('tbody')) {
        const texts = document.createTreeWalker(table, NodeFilter.SHOW_TEXT);
        while (texts.nextNode()) for (const word of texts.currentNode.data.matchAll(/\\w+/g)) {
            const range = new Range();
            range.setStart(texts.currentNode, word.index);
            range.setEnd(texts.currentNode, word.index + word[0].length);
            if (new Set([...range.getClientRects()].map((line) => line.top)).size > 1) problems.push(word[0]);
        }
    }
    if (document.documentElement.scrollWidth > innerWidth) problems.push('the page is too wide');
    return problems";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_stay_current_searchable_and_readable() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let browser = Browser::open(&cluster, &[]).await;
    pages_of_a_lease_notice_its_end(&browser, &client).await;
    focus_stays_on_its_key(&browser, &client).await;
    search_finds_a_name_as_it_is_listed(&browser, &client).await;
    tables_break_no_word(&browser, &client).await;
}

async fn pages_of_a_lease_notice_its_end(browser: &Browser, client: &Client) {
    for (page, afterwards) in [("lease", "has expired or was revoked"), ("leases", "No leases found")] {
        let lease = client.grant_lease(HOUR).await.unwrap().lease;
        client.put("leased", "").lease(lease).await.unwrap();
        browser.go(page, &[("id", &lease.to_string())]).await;
        browser.see("table", "leased").await;
        client.revoke_lease(lease).await.unwrap();
        assert!(!browser.see("main", afterwards).await.contains("leased"));
    }
}

async fn focus_stays_on_its_key(browser: &Browser, client: &Client) {
    const FOCUSED: &str = "return document.activeElement.closest('a')?.textContent ?? null";
    for key in ["focus/b", "focus/d", "focus/f"] {
        client.put(key, "").await.unwrap();
    }
    browser.go("keys", &[("prefix", "focus/")]).await;
    browser.run("document.querySelector('#keys a[href$=Fd]').focus()").await;
    for (added, deleted, focused) in
        [("a", "none", json!("d")), ("c", "f", json!("d")), ("e", "a", json!("d")), ("g", "d", json!(null))]
    {
        let put = Op::put(format!("focus/{added}"), format!("added {added}"));
        client.txn(Txn::new().then(put).then(Op::delete(format!("focus/{deleted}")))).await.unwrap();
        browser.see("#keys", &format!("added {added}")).await;
        assert_eq!(browser.run(FOCUSED).await, focused, "after adding {added}");
    }
}

async fn search_finds_a_name_as_it_is_listed(browser: &Browser, client: &Client) {
    for key in ["names/db/ two  spaces\u{a0}", "names/other"] {
        client.put(key, "").await.unwrap();
    }
    for parameters in [[("prefix", "names/db/"), ("view", "folders")], [("prefix", "names/"), ("view", "list")]] {
        browser.go("keys", &parameters).await;
        let listed = browser.see("tbody th", r"\x20two\x20\x20spaces").await;
        browser.search(&listed).await;
        assert_eq!(browser.see("tbody mark", "spaces").await, listed);
    }
}

async fn tables_break_no_word(browser: &Browser, client: &Client) {
    let holder = "deployment@production-worker-17.example.internal, process 4711 (reconciliation)";
    let lock = client.lock("billing/reconciliation").ttl(HOUR).value(holder);
    let _held = lock.clone().acquire().await.unwrap();
    let _waiting = tokio::spawn(lock.acquire());
    let once = client.once("invoices/consolidation", UNIX_EPOCH + Duration::from_secs(1_600_000_000));
    let OnceResult::Won(run) = once.label("reconciliation").ttl(HOUR).claim().await.unwrap() else { panic!("lost") };
    run.finish(Err("the connection to the accounting database was unexpectedly interrupted".to_owned())).await.unwrap();
    client.put("config/payments/providers/reconciliation/interval", "30s").await.unwrap();
    for (page, text) in
        [("keys", "interval"), ("locks", "1\n"), ("jobs", "interrupted"), ("leases", "waits for"), ("", "healthy")]
    {
        browser.go(page, &[("view", "list")]).await;
        browser.see("table", text).await;
        for width in [780, 1000, 1200] {
            browser.resize(width).await;
            browser.until(&format!("innerWidth === {width}")).await;
            assert_eq!(browser.run(LAYOUT_PROBLEMS).await, json!([]), "{page} at {width} px");
        }
    }
}

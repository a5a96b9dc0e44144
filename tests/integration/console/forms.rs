//! The forms that change keys, used as people use a browser.

use std::time::Duration;

use d_engine_client::Client;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::browser::Browser;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_write_what_the_user_saw_exactly_once() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let browser = Browser::open(&cluster, &["--write"]).await;
    restored_draft_overwrites_no_newer_change(&browser, &client).await;
    double_click_is_one_change(&browser, &client).await;
    repeated_form_is_no_conflict(&browser, &client).await;
    edit_keeps_the_remaining_ttl(&browser, &client).await;
    name_of_a_new_key_continues_the_prefix(&browser, &client).await;
}

async fn restored_draft_overwrites_no_newer_change(browser: &Browser, client: &Client) {
    client.put("draft", "first").await.unwrap();
    browser.go("key-edit", &[("key", "draft")]).await;
    browser.fill("textarea", "mine").await;
    // A page with this listener is not kept in the back/forward cache, as any page is not after some minutes.
    browser.run("addEventListener('unload', () => {})").await;
    browser.follow("Locks").await;
    browser.see("h1", "Locks").await;
    client.put("draft", "theirs").await.unwrap();
    browser.back().await;
    browser.until("document.querySelector('textarea')?.value === 'mine'").await;
    browser.see("#meanwhile", "This key has changed").await;
    browser.click("button.main").await;
    browser.see("h1", "Edit conflict").await;
    browser.see("del", "theirs").await;
    assert_eq!(client.get("draft").await.unwrap().into_value().unwrap(), "theirs");
}

async fn double_click_is_one_change(browser: &Browser, client: &Client) {
    for (page, button, expected) in [
        ("key-edit", "button.main", Some("7")),
        ("key", "#increment button", Some("8")),
        ("key-delete", "button.main", None),
    ] {
        let before = client.put("twice", "7").await.unwrap().header.revision;
        browser.go(page, &[("key", "twice")]).await;
        browser.see(button, "").await;
        // Whether a second request would do harm depends on timing, so the submissions themselves are counted.
        let double_click = format!(
            "const [button, sent] = [document.querySelector('{button}'), []];
            addEventListener('submit', (event) => sent.push(!event.defaultPrevented));
            button.click();
            button.click();
            return sent"
        );
        assert_eq!(browser.run(&double_click).await, json!([true, false]), "{page}");
        browser.see(".notice.good", &format!("Change applied at revision {}.", before.next())).await;
        let after = client.get("twice").await.unwrap();
        assert_eq!(after.header.revision, before.next(), "{page}");
        assert_eq!(after.into_value().as_deref(), expected.map(str::as_bytes), "{page}");
    }
}

async fn repeated_form_is_no_conflict(browser: &Browser, client: &Client) {
    const SEND_FORM: &str = "const form = document.querySelector('form[method=post]');
        return fetch(form.action, { method: 'POST', body: new URLSearchParams(new FormData(form)) }).then((sent) => sent.ok)";
    client.put("repeated", "value").await.unwrap();
    for page in ["key-edit", "key-delete"] {
        browser.go(page, &[("key", "repeated")]).await;
        assert_eq!(browser.run(SEND_FORM).await, true);
        browser.click("button.main").await;
        browser.see(".notice.good", "already been made").await;
    }
}

async fn edit_keeps_the_remaining_ttl(browser: &Browser, client: &Client) {
    let remaining = async || {
        let lease = client.get("session").await.unwrap().kv.unwrap().lease.unwrap();
        client.lease_time_to_live(lease).await.unwrap()
    };
    client.put("session", "old").ttl(HOUR).await.unwrap();
    browser.go("key-edit", &[("key", "session")]).await;
    browser.fill("textarea", "new").await;
    let before = wait::until("the TTL to run", TIMEOUT, || async {
        Some(remaining().await.remaining).filter(|remaining| *remaining < HOUR)
    });
    let before = before.await;
    browser.click("button.main").await;
    browser.see("#current pre", "new").await;
    assert!(remaining().await.ttl <= before);
}

async fn name_of_a_new_key_continues_the_prefix(browser: &Browser, client: &Client) {
    browser.go("key-new", &[("prefix", "config/")]).await;
    browser.until("document.activeElement.id === 'key'").await;
    browser.type_text("pool").await;
    browser.click("button.main").await;
    browser.see(".notice.good", "Change applied").await;
    assert!(client.get("config/pool").await.unwrap().kv.is_some());
}

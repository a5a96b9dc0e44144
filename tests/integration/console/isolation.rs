//! Other servers and other users of the machine learn nothing that opens the console.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Request;
use axum::response::Html;
use d_engine_tests::cluster::{Cluster, http};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::json;
use tokio::net::TcpListener;

use crate::browser::{Browser, REBOUND_HOST, console};

/// Starts another web server on 127.0.0.1. Returns its port, and the URL and headers of each request that it receives.
async fn neighbour() -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&received);
    let router = Router::new().fallback(move |request: Request| {
        log.lock().unwrap().push(format!("{} {:?}", request.uri(), request.headers()));
        std::future::ready(Html("<h1>Neighbour</h1>"))
    });
    tokio::spawn(axum::serve(listener, router).into_future());
    (port, received)
}

/// Puts a launcher into `directory` that starts no browser, but writes its arguments to `xdg-open.arguments`.
fn fake_launcher(directory: &Path) {
    let launcher = directory.join("xdg-open");
    fs::write(&launcher, "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\n").unwrap();
    fs::set_permissions(launcher, Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_local_servers_learn_nothing_that_opens_the_console() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    client.put("kept", "private value").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    fake_launcher(directory.path());
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
    let mut command = console(&cluster);
    command.arg("--write").env("PATH", path).env("TMPDIR", directory.path());
    let browser = Browser::beside(command).await;
    let (host, secret) = browser.address.trim_start_matches("http://").trim_end_matches('/').split_once('/').unwrap();

    // The arguments of the browser name a file that only the user can read, and that file opens the console.
    let arguments = wait::until("the browser to be started", TIMEOUT, || async {
        fs::read_to_string(directory.path().join("xdg-open.arguments")).ok().filter(|line| line.ends_with('\n'))
    });
    let arguments = arguments.await;
    assert!(!arguments.contains(secret) && !arguments.contains(host), "{arguments}");
    assert_eq!(fs::metadata(arguments.trim()).unwrap().permissions().mode() & 0o077, 0);
    browser.visit(&format!("file://{}", arguments.trim())).await;
    browser.see("nav", "Cluster").await;

    // The user goes from the console to another server, under both names of this machine.
    let (port, received) = neighbour().await;
    for name in ["localhost", "127.0.0.1"] {
        browser.go("key", &[("key", "kept")]).await;
        browser.see("#current", "private value").await;
        browser.run(&format!("location.href = 'http://{name}:{port}/'")).await;
        browser.see("h1", "Neighbour").await;
        let visible = browser.run("return [document.referrer, document.cookie, window.name]").await;
        assert_eq!(visible, json!(["", "", ""]));
    }
    let received = received.lock().unwrap().join("\n");
    assert!(received.contains("user-agent"), "{received}");
    assert!(!received.contains(secret) && !received.contains("cookie") && !received.contains(host), "{received}");

    // Its page cannot read the console or write through it, not even if it is given the secret.
    for base in [format!("http://{host}/"), browser.address.clone()] {
        let script = format!("const base = {};", json!(base)) + EMBED_AND_POST;
        assert_eq!(browser.run(&script).await, json!({ "fetch": "blocked", "frame": "blocked", "window": "blocked" }));
    }
    assert_eq!(client.get("kept").await.unwrap().into_value().unwrap(), "private value");

    browser.visit(&browser.address.replace("127.0.0.1", REBOUND_HOST)).await;
    browser.see("body", "Access denied").await;
    browser.visit(&format!("http://{host}/key?key=kept")).await;
    browser.see("body", "Access denied").await;
    let host: SocketAddr = host.parse().unwrap();
    let (status, body) = wait::until("a response", TIMEOUT, || async { http::get(host, "/").await.ok() }).await;
    assert!(status == 403 && !body.contains(secret), "{status} {body}");

    // A URL that was copied without its last slash still works.
    browser.visit(browser.address.trim_end_matches('/')).await;
    browser.follow("Keys").await;
    browser.see("table", "private value").await;
}

/// Posts a deletion to the console at `base`, then tries to read a page of it in three ways.
const EMBED_AND_POST: &str = "return (async () => {
    const page = base + 'key?key=kept';
    const attempt = async (read) => { try { return await read(); } catch { return 'blocked'; } };
    const body = new URLSearchParams({ key: 'kept', revision: 1 });
    await attempt(() => fetch(base + 'key-delete', { method: 'POST', mode: 'no-cors', credentials: 'include', body }));
    const frame = Object.assign(document.createElement('iframe'), { src: page });
    await new Promise((loaded) => { frame.onload = loaded; document.body.append(frame); });
    const opened = window.open(page);
    const place = () => (opened.closed ? 'blocked' : opened.location.href);
    while ((await attempt(place)) === 'about:blank') await new Promise((next) => setTimeout(next, 20));
    return {
        fetch: await attempt(async () => (await fetch(page, { credentials: 'include' })).text()),
        frame: await attempt(() => frame.contentWindow.location.href),
        window: await attempt(place),
    };
})()";

//! Chromium without a window, with the pages of a console.
//!
//! It is driven by WebDriver, which is a few requests in JSON: <https://www.w3.org/TR/webdriver2/>. The libraries for it
//! change how half of the workspace is compiled.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::wait::{self, TIMEOUT};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// How WebDriver marks an element in JSON.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// A foreign host name that the browser resolves to loopback, as after DNS rebinding.
pub(crate) const REBOUND_HOST: &str = "rebound.test";

/// The command that starts a console for the cluster.
pub(crate) fn console(cluster: &Cluster) -> Command {
    let mut command = bound_to_this_thread(&d_engine());
    command.args(["console", "-o", "json", "--endpoints", &cluster.addresses().join(",")]);
    command
}

/// A console and a browser that shows it.
pub(crate) struct Browser {
    http: Client<HttpConnector, Body>,
    /// The address of the browser's session.
    session: String,
    /// The process of the browser, which outlives its driver.
    process: Option<Pid>,
    /// The URL that the console printed, with its secret.
    pub(crate) address: String,
    _console: Process,
    _driver: Process,
    /// Dropped after the driver, so that no other test takes the port while it is in use.
    _port_reservation: TcpListener,
    _directory: TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(process) = self.process {
            // An error means that it has ended already.
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

impl Browser {
    /// Starts `d-engine console` with these options for the cluster, and opens its address.
    pub(crate) async fn open(cluster: &Cluster, options: &[&str]) -> Self {
        let mut command = console(cluster);
        command.arg("--no-open").args(options);
        let browser = Self::beside(command).await;
        browser.visit(&browser.address).await;
        browser.see("nav", "Cluster").await;
        browser
    }

    /// Starts a console with this command, and a browser that shows nothing yet.
    pub(crate) async fn beside(command: Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (console, _, output) = Process::start_to_talk_to(command, &directory.path().join("console.log"));
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line).unwrap();
        let address = serde_json::from_str::<Value>(&line).unwrap()["address"].as_str().unwrap().to_owned();

        let (port, port_reservation) = reserve_port();
        let driver = start_driver(directory.path(), port).await;
        let mut browser = Self {
            http: Client::builder(TokioExecutor::new()).build_http(),
            session: format!("http://127.0.0.1:{port}/session"),
            process: None,
            address,
            _console: console,
            _driver: driver,
            _port_reservation: port_reservation,
            _directory: directory,
        };
        // Root may only use it without a sandbox, and containers have a small /dev/shm.
        let arguments = ["--headless", "--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu", "--hide-scrollbars"];
        let resolver = format!("--host-resolver-rules=MAP {REBOUND_HOST} 127.0.0.1");
        let arguments = [&arguments[..], &[&resolver, "--no-proxy-server"]].concat();
        let options = json!({ "args": arguments, "binary": "/usr/bin/chromium" });
        let wanted = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": options } } });
        let session = browser.ask("POST", "", &wanted).await.unwrap();
        let process = session["capabilities"]["goog:processID"].as_i64().unwrap();
        browser.process = Pid::from_raw(process.try_into().unwrap());
        browser.session += &format!("/{}", session["sessionId"].as_str().unwrap());
        browser.resize(1200).await;
        browser
    }

    /// Opens a URL, as if it was typed.
    pub(crate) async fn visit(&self, url: &str) {
        self.ask("POST", "/url", &json!({ "url": url })).await.unwrap();
    }

    /// Presses the Back button.
    pub(crate) async fn back(&self) {
        self.ask("POST", "/back", &json!({})).await.unwrap();
    }

    /// Sets the width of the window in pixels.
    pub(crate) async fn resize(&self, width: u32) {
        self.ask("POST", "/window/rect", &json!({ "width": width, "height": 860 })).await.unwrap();
    }

    /// Types wherever the caret is.
    pub(crate) async fn type_text(&self, text: &str) {
        self.devtools("Input.insertText", &json!({ "text": text })).await;
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) async fn until(&self, expression: &str) {
        let script = format!("return {expression}");
        wait::until(expression, TIMEOUT, || async { (self.run(&script).await == true).then_some(()) }).await;
    }

    /// Sends a command to the browser; the error is its name.
    async fn ask(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = if method == "GET" { Body::empty() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(format!("{}{path}", self.session)).body(body).unwrap();
        let answer = self.http.request(request).await.unwrap();
        let is_done = answer.status().is_success();
        let answer = to_bytes(Body::new(answer.into_body()), ANSWER_BYTES_MAX).await.unwrap();
        let value = serde_json::from_slice::<Value>(&answer).unwrap()["value"].take();
        if is_done { Ok(value) } else { Err(value["error"].as_str().unwrap_or_default().to_owned()) }
    }

    /// Runs a script in the page, and returns what it does.
    pub(crate) async fn run(&self, script: &str) -> Value {
        self.ask("POST", "/execute/sync", &json!({ "script": script, "args": [] })).await.unwrap()
    }

    /// The text in the editor of a value.
    pub(crate) async fn edited(&self) -> Value {
        self.run("return document.querySelector('textarea').value").await
    }

    /// A picture of the page, as a PNG in base64.
    pub(crate) async fn picture(&self) -> String {
        self.ask("GET", "/screenshot", &Value::Null).await.unwrap().as_str().unwrap().to_owned()
    }

    /// Opens a page of the console in `tabs` background tabs, and waits until all of them have this title.
    pub(crate) async fn open_in_background(&self, page: &str, tabs: usize, title: &str) {
        let target = json!({ "url": format!("{}{page}", self.address), "background": true });
        for _ in 0..tabs {
            self.devtools("Target.createTarget", &target).await;
        }
        wait::until("the background tabs", TIMEOUT, || async {
            let targets = self.devtools("Target.getTargets", &json!({})).await;
            let loaded = targets["targetInfos"].as_array()?.iter().filter(|target| target["title"] == title);
            (loaded.count() >= tabs).then_some(())
        })
        .await;
    }

    /// Sends a command of Chromium's own protocol, for what WebDriver cannot do.
    async fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.ask("POST", "/goog/cdp/execute", &json!({ "cmd": command, "params": parameters })).await.unwrap()
    }

    /// Opens another page of the console.
    pub(crate) async fn go(&self, page: &str, parameters: &[(&str, &str)]) {
        // The browser writes the parameters as an address needs them.
        let script = format!("return new URLSearchParams({}).toString()", json!(parameters));
        let query = self.run(&script).await;
        self.visit(&format!("{}{page}?{}", self.address, query.as_str().unwrap())).await;
    }

    /// Waits until an element contains this text, and returns all that it contains.
    pub(crate) async fn see(&self, element: &str, text: &str) -> String {
        wait::until(&format!("{text:?} in {element}"), TIMEOUT, || async {
            let shown = self.text(element).await?;
            shown.contains(text).then_some(shown)
        })
        .await
    }

    /// The text of the first such element as a reader sees it; `None` if there is none now.
    pub(crate) async fn text(&self, element: &str) -> Option<String> {
        let id = self.find("css selector", element).await?;
        let text = self.ask("GET", &format!("/element/{id}/text"), &Value::Null).await.ok()?;
        text.as_str().map(str::to_owned)
    }

    /// Clicks on a link with this text.
    pub(crate) async fn follow(&self, link: &str) {
        self.click_on("link text", link).await;
    }

    /// Clicks on the first such element.
    pub(crate) async fn click(&self, element: &str) {
        self.click_on("css selector", element).await;
    }

    async fn click_on(&self, by: &str, what: &str) {
        wait::until(&format!("{what:?} to click on"), TIMEOUT, || async {
            let id = self.find(by, what).await?;
            self.ask("POST", &format!("/element/{id}/click"), &json!({})).await.ok()
        })
        .await;
    }

    /// Searches for this text with the search field of the page.
    pub(crate) async fn search(&self, text: &str) {
        self.fill("[role=search] input[type=search]", text).await;
        self.click("[role=search] button").await;
    }

    /// Replaces the text of a field by typing.
    pub(crate) async fn fill(&self, element: &str, text: &str) {
        let id = wait::until(element, TIMEOUT, || self.find("css selector", element)).await;
        self.ask("POST", &format!("/element/{id}/clear"), &json!({})).await.unwrap();
        self.ask("POST", &format!("/element/{id}/value"), &json!({ "text": text })).await.unwrap();
    }

    async fn find(&self, by: &str, what: &str) -> Option<String> {
        let found = self.ask("POST", "/element", &json!({ "using": by, "value": what })).await.ok()?;
        found[ELEMENT].as_str().map(str::to_owned)
    }
}

/// A port for the driver, which only listens on localhost. With `--port=0`, it takes a port that is free for IPv6, and
/// exits if a connection of another test has the same one for IPv4. These ports are below those of connections, and
/// tests reserve one by listening on it at another address.
fn reserve_port() -> (u16, TcpListener) {
    let reserve = |port| {
        let reservation = TcpListener::bind(("127.0.0.2", port)).ok()?;
        TcpListener::bind(("127.0.0.1", port)).is_ok().then_some((port, reservation))
    };
    (19_515..20_000).find_map(reserve).expect("a free port")
}

/// Starts the program through which tests use the browser. Both end with the test.
async fn start_driver(directory: &Path, port: u16) -> Process {
    let mut command = bound_to_this_thread(Path::new("chromedriver"));
    command.arg(format!("--port={port}")).env("HOME", directory).env("TMPDIR", directory);
    let mut driver = Process::start(command, &directory.join("driver.log"));
    wait::until("chromedriver", TIMEOUT, || {
        let (ended, output) = (driver.ended(), driver.output());
        assert!(ended.is_none(), "chromedriver, which `make setup` installs, has exited: {output}");
        async move { output.contains("started successfully").then_some(()) }
    })
    .await;
    driver
}

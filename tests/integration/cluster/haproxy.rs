//! A real HAProxy whose configuration `d-engine render` keeps current, with the files of examples/render-haproxy.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::source::root;
use d_engine_tests::wait::{self, TIMEOUT};
use k8s_openapi::jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const SETTING: &str = "config/web/cache-seconds";
const PASSWORD: &str = "opensesame";

fn example(file: &str) -> PathBuf {
    root().join("examples/render-haproxy").join(file)
}

/// `d-engine` as a client of the cluster.
fn client(cluster: &Cluster, user: Option<&str>) -> Command {
    let mut command = bound_to_this_thread(&d_engine());
    command.args(["--timeout=60s", "--endpoints", &cluster.addresses().join(",")]).current_dir(cluster.directory());
    command.envs(user.into_iter().flat_map(|user| [("D_ENGINE_USER", user), ("D_ENGINE_PASSWORD", PASSWORD)]));
    command
}

/// Runs a command that must succeed, and returns its output.
fn run(cluster: &Cluster, user: Option<&str>, arguments: &[&str]) -> String {
    let output = client(cluster, user).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn address(cluster: &Cluster, port: u16) -> SocketAddr {
    SocketAddr::new(cluster.node(1).address.ip(), port)
}

/// The whole response, if its status is 200.
fn get(address: SocketAddr) -> Result<String, String> {
    let mut response = String::new();
    let exchanged = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: example\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut response)
    });
    match exchanged {
        Ok(_) if response.starts_with("HTTP/1.") && response.contains(" 200 ") && response.contains("\r\n\r\nweb") => {
            Ok(response)
        }
        _ => Err(format!("{exchanged:?}: {response:?}")),
    }
}

/// `render`, and the HAProxy that its reload command starts. Both are killed on drop.
struct Proxy {
    render: Process,
    directory: PathBuf,
    address: SocketAddr,
}

impl Proxy {
    fn start(cluster: &Cluster, user: Option<&str>) -> Self {
        let (directory, address) = (cluster.directory().join("run"), address(cluster, 8080));
        std::fs::create_dir(&directory).unwrap();
        let mut command = client(cluster, user);
        command.arg("render").arg(example("haproxy.cfg.j2")).args(["run/haproxy.cfg", "--follow-restore"]);
        command.args(["--prefix", "services/web/", "--prefix", "config/web/"]);
        command.args(["--check", r#"haproxy -c -q -f "$D_ENGINE_FILE""#, "--reload", r#""$RELOAD""#]);
        command.env("RELOAD", example("reload")).env("HOST", address.ip().to_string());
        Self { render: Process::start(command, &directory.join("render.log")), directory, address }
    }

    fn configuration(&self) -> String {
        std::fs::read_to_string(self.directory.join("haproxy.cfg")).unwrap_or_default()
    }

    async fn until_responds_with(&self, words: &str) {
        let responds = async || get(self.address).ok().filter(|response| response.contains(words));
        wait::until(&format!("a response with {words:?}"), TIMEOUT, responds).await;
    }

    /// Waits until HAProxy has loaded a file with exactly these instances.
    async fn until_lists(&self, instances: &[u16]) {
        let expected: Vec<String> = instances.iter().map(|id| format!("{}:808{id}", self.address.ip())).collect();
        wait::until(&format!("HAProxy to have {expected:?}"), TIMEOUT, async || {
            let configuration = self.configuration();
            let servers = configuration.lines().filter_map(|line| line.trim().strip_prefix("server "));
            let is_written = servers.filter_map(|server| Some(server.split_once(' ')?.1)).eq(&expected);
            let is_loaded = self.directory.join(".haproxy.cfg.render").metadata().is_ok_and(|state| state.len() == 0);
            (is_written && is_loaded).then_some(())
        })
        .await;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.render.kill();
        let haproxy = std::fs::read_to_string(self.directory.join("haproxy.pid")).unwrap_or_default();
        if let Some(haproxy) = haproxy.trim().parse().ok().and_then(Pid::from_raw) {
            let _ = kill_process(haproxy, Signal::KILL);
        }
        // Shown if the test fails.
        println!("{}", self.render.output());
    }
}

/// A web server, and the `register` that checks it.
struct Instance {
    server: Process,
    register: Process,
}

impl Instance {
    fn start(cluster: &Cluster, user: Option<&str>, id: u16) -> Self {
        let (name, address) = (format!("web{id}"), address(cluster, 8080 + id));
        let log = cluster.directory().join(format!("{name}.log"));
        let mut server = bound_to_this_thread(Path::new("python3"));
        server.arg(example("web.py")).args([&name, &address.ip().to_string(), &address.port().to_string()]);
        let mut register = client(cluster, user);
        register.args(["register", &format!("services/web/{name}"), &address.to_string(), "--follow-restore"]);
        register.args(["--check-http", &format!("http://{address}/")]);
        Self { server: Process::start(server, &log), register: Process::start(register, &log) }
    }
}

/// Clients that send one request after another, each until its first failure.
struct Load {
    clients: Vec<JoinHandle<Result<(), String>>>,
    responses: Arc<AtomicU64>,
    is_done: Arc<AtomicBool>,
}

impl Load {
    fn start(address: SocketAddr) -> Self {
        let (responses, is_done) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let client = |_| {
            let (responses, is_done) = (Arc::clone(&responses), Arc::clone(&is_done));
            std::thread::spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    get(address)?;
                    responses.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        };
        Self { clients: (0..2).map(client).collect(), responses, is_done }
    }

    /// Waits for further responses, and fails if any request has failed.
    async fn check(&mut self) {
        let goal = self.responses.load(Ordering::Relaxed) + 50;
        let failed = || self.clients.iter().position(JoinHandle::is_finished);
        let is_reached = || self.responses.load(Ordering::Relaxed) >= goal;
        wait::until("responses", TIMEOUT, async || (is_reached() || failed().is_some()).then_some(())).await;
        if let Some(client) = failed() {
            panic!("a request failed: {:?}", self.clients.remove(client).join().unwrap());
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn no_request_fails_while_instances_and_the_leader_are_killed() {
    let mut cluster = Cluster::start_stable(3).await;
    let [mut first, mut second, mut third] = [1, 2, 3].map(|id| Instance::start(&cluster, None, id));
    let proxy = Proxy::start(&cluster, None);
    proxy.until_lists(&[1, 2, 3]).await;
    let mut load = Load::start(proxy.address);
    load.check().await;

    // The application crashes, and its health check fails.
    first.server.kill();
    proxy.until_lists(&[2, 3]).await;
    load.check().await;

    // A whole machine crashes together with the leader, and its lease expires.
    let leader = cluster.leader(&[]).await;
    cluster.node_mut(leader).kill();
    second.register.kill();
    second.server.kill();
    let _fourth = Instance::start(&cluster, None, 4);
    proxy.until_lists(&[3, 4]).await;
    load.check().await;

    // No registration adds a directive, or keeps later changes from HAProxy.
    let target = address(&cluster, 8084);
    for (key, value) in [
        ("services/web/line", format!("{target}\n    http-request deny # injected")),
        ("services/web/word", format!("{target} disabled # injected")),
        ("services/web/bytes", r"\xff".to_owned()),
        ("services/web/key\n    http-request deny # injected", "${HOST}:8084".to_owned()),
    ] {
        run(&cluster, None, &["kv", "put", "--encoding=text", key, &value]);
    }
    assert!(third.register.stop(TIMEOUT).await.success());
    proxy.until_lists(&[4]).await;
    assert!(!proxy.configuration().contains("injected"));

    // Without a quorum, the last configuration keeps serving.
    cluster.kill_all();
    wait::until("render to report the outage", TIMEOUT, async || {
        let log = proxy.render.output();
        log.rsplit("reloaded").next().is_some_and(|last| last.contains("cannot reach a leader")).then_some(())
    })
    .await;
    load.check().await;
}

#[tokio::test]
async fn a_setting_is_traced_to_its_author_and_rolled_back_after_compaction_restart_and_restore() {
    let (mut cluster, root) = (Cluster::start_stable(1).await, Some("root"));
    std::fs::write(cluster.directory().join("password"), PASSWORD).unwrap();
    for line in [
        "role add editor",
        "role grant-permission editor readwrite config/ --prefix",
        "user add root --role root --new-password-file password",
        "user add alice --role editor --new-password-file password",
        "user add bob --role editor --new-password-file password",
        "history keep config/ --for 90d",
        "auth enable",
    ] {
        run(&cluster, None, &line.split(' ').collect::<Vec<_>>());
    }
    let (_instance, proxy) = (Instance::start(&cluster, root, 1), Proxy::start(&cluster, root));
    run(&cluster, Some("alice"), &["kv", "put", SETTING, "60"]);
    proxy.until_responds_with("max-age=60\r").await;
    let before = Timestamp::now();
    run(&cluster, Some("bob"), &["kv", "put", SETTING, "9999"]);
    let after = Timestamp::now();
    run(&cluster, Some("bob"), &["kv", "put", "config/web/extra", "1"]);
    proxy.until_responds_with("max-age=9999\r").await;

    let written: Value =
        serde_json::from_str(&run(&cluster, root, &["kv", "put", "other", "1", "-o", "json"])).unwrap();
    run(&cluster, root, &["compact", &written["header"]["revision"].to_string()]);
    cluster.node_mut(1).restart().await;
    run(&cluster, root, &["snapshot", "save", "backup"]);
    let backup = cluster.directory().join("backup");
    cluster.restore(&backup).await;

    let history = |cluster: &Cluster| -> Vec<Value> {
        let printed = run(cluster, Some("alice"), &["kv", "get", SETTING, "--history", "-o", "json"]);
        serde_json::from_str::<Value>(&printed).unwrap()["history"].as_array().unwrap().clone()
    };
    let changes = history(&cluster);
    let [good, bad] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!([&good["author"], &bad["author"]], ["alice", "bob"]);
    let time: Timestamp = bad["time"].as_str().unwrap().parse().unwrap();
    assert!(
        (before.as_millisecond()..=after.as_millisecond()).contains(&time.as_millisecond()),
        "{before} {time} {after}"
    );
    let revision = good["revision"].to_string();
    let compacted = client(&cluster, root).args(["kv", "get", SETTING, "--revision", &revision]).output().unwrap();
    assert!(!compacted.status.success(), "only the kept history has the old value");

    run(&cluster, Some("alice"), &["kv", "rollback", "config/", "--prefix", "--to", &revision]);
    proxy.until_responds_with("max-age=60\r").await;
    assert_eq!(run(&cluster, root, &["kv", "range", "--prefix", "config/", "--count-only"]).trim(), "1");
    assert_eq!(history(&cluster)[2]["author"], "alice");
}

//! The agent: campaigns while its application can work, answers load balancers, and notifies the application by a hook.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_client::{Client, FencingToken, KeyRange};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, built, d_engine};
use d_engine_tests::cluster::{Cluster, http};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::Value;
use tempfile::TempDir;

const ELECTION: &str = "elections/app";

/// An agent whose application can work while the file `able` exists, and whose hook writes its role changes to
/// `history`.
struct Agent {
    process: Process,
    address: SocketAddr,
    able: PathBuf,
    history: PathBuf,
}

/// The token that an agent shows at `/primary` while it leads.
pub(crate) async fn primary(address: SocketAddr) -> Option<FencingToken> {
    let (status, body) = http::get(address, "/primary").await.ok()?;
    let answer: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(answer["ok"], status == 200, "{body}");
    (status == 200).then(|| answer["token"].as_str().unwrap().parse().unwrap())
}

impl Agent {
    fn start(cluster: &Cluster, directory: &TempDir, number: u16, hook: &str, options: &[&str]) -> Self {
        std::fs::write(directory.path().join(format!("able-{number}")), "").unwrap();
        Self::start_beside(cluster, directory, number, hook, options)
    }

    /// Like `start`, but the application cannot work at first.
    fn start_beside(cluster: &Cluster, directory: &TempDir, number: u16, hook: &str, options: &[&str]) -> Self {
        Self::start_by(bound_to_this_thread(&built("d-engine-lead")), cluster, directory, number, hook, options)
    }

    fn start_by(
        mut command: Command,
        cluster: &Cluster,
        directory: &TempDir,
        number: u16,
        hook: &str,
        options: &[&str],
    ) -> Self {
        let file = |name: &str| directory.path().join(format!("{name}-{number}"));
        let (able, history) = (file("able"), file("history"));
        let host: IpAddr = cluster.nodes()[0].address.ip();
        let address = SocketAddr::from((host, 9280 + number));
        command.args(["agent", ELECTION, &format!("app-{number}:80"), "--listen", &address.to_string()]);
        command.args(["--endpoints", &cluster.addresses().join(",")]);
        // The interval is also the timeout of a check, which has to start a shell.
        command.args(["--check-command", r#"test -e "$ABLE""#, "--check-interval", "2s", "--check-failures", "2"]);
        // With the default TTL, a stall of two seconds would demote the application.
        if !options.contains(&"--ttl") {
            command.args(["--ttl", "1h"]);
        }
        command.args(["--hook", hook]).args(options).env("ABLE", &able).env("HISTORY", &history);
        let process = Process::start(command, &file("log"));
        Self { process, address, able, history }
    }

    async fn leads(&self) -> FencingToken {
        wait::until("the agent to lead", TIMEOUT, || primary(self.address)).await
    }

    async fn answers(&self, path: &str, status: u16) {
        wait::until(&format!("{path} to be {status}"), TIMEOUT, || async {
            matches!(http::get(self.address, path).await, Ok((found, _)) if found == status).then_some(())
        })
        .await;
    }

    async fn logs(&self, words: &str) {
        wait::until(words, TIMEOUT, || async { self.process.output().contains(words).then_some(()) }).await;
    }

    /// Waits for the promotion of [`PROMOTES_SLOWLY`], and returns its directory in `/proc`.
    async fn promotion(&self) -> PathBuf {
        let found = || async { self.history().strip_suffix('\n').map(|id| PathBuf::from(format!("/proc/{id}"))) };
        wait::until("the promotion to begin", TIMEOUT, found).await
    }

    fn history(&self) -> String {
        std::fs::read_to_string(&self.history).unwrap_or_default()
    }

    async fn has_history(&self, history: &str) {
        wait::until(&format!("the hook to have heard {history:?}"), TIMEOUT, || async {
            (self.history() == history).then_some(())
        })
        .await;
    }
}

const TELL: &str = r#"set -u; echo "$D_ENGINE_ROLE $D_ENGINE_FENCING_TOKEN" >>"$HISTORY""#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_leads_while_its_application_works_and_tells_the_hook_of_each_change() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let mut one = Agent::start(&cluster, &directory, 1, TELL, &[]);
    let first = one.leads().await;
    let client = cluster.client(TIMEOUT);
    let election = client.election(ELECTION);
    let said = wait::until("the address to be known", TIMEOUT, || async {
        election.leader().await.unwrap().filter(|leader| !leader.value.is_empty())
    });
    let said = said.await;
    assert_eq!((&said.value[..], said.token), (&b"app-1:80"[..], first));

    let two = Agent::start(&cluster, &directory, 2, TELL, &["--ttl", "8s"]);
    two.answers("/replica", 200).await;
    two.answers("/primary", 503).await;
    one.answers("/replica", 503).await;
    // The request that HAProxy sends by default.
    let mut options = Command::new("curl");
    options.args(["--silent", "--fail", "--request", "OPTIONS", &format!("http://{}/primary", one.address)]);
    assert!(options.output().unwrap().status.success());
    assert_eq!(one.history(), format!("replica \nprimary {first}\n"));

    std::fs::remove_file(&one.able).unwrap();
    let second = two.leads().await;
    assert!(second > first, "{second} after {first}");
    one.answers("/health", 503).await;
    one.answers("/replica", 503).await;
    one.has_history(&format!("replica \nprimary {first}\nreplica {first}\n")).await;

    std::fs::write(&one.able, "").unwrap();
    one.answers("/replica", 200).await;
    drop(two);
    let third = one.leads().await;
    assert!(third > second, "{third} after {second}");

    // When stopped, the agent first notifies its application, then gives up the lead at once.
    assert!(one.process.stop(TIMEOUT).await.success());
    assert!(one.history().ends_with(&format!("primary {third}\nreplica {third}\n")), "{}", one.history());
    assert_eq!(election.leader().await.unwrap(), None);
}

/// No server confirms the lease any more, so the agent cannot know whether it still leads. A restarted server gives the
/// lease its full time again, which the test does not wait for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_cannot_reach_the_cluster_does_not_lead_until_that_is_back() {
    let mut cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&cluster, &directory, 1, TELL, &["--ttl", "8s"]);
    let first = agent.leads().await;
    let client = Client::builder().endpoints(cluster.addresses()).build().unwrap();
    cluster.node_mut(1).process().pause();
    agent.answers("/primary", 503).await;
    agent.has_history(&format!("replica \nprimary {first}\nreplica {first}\n")).await;
    agent.answers("/replica", 200).await;
    // Calls that the agent has started by now end before this one.
    client.get("x").await.unwrap_err();
    cluster.node_mut(1).kill();
    cluster.start_all().await;
    let second = agent.leads().await;
    assert!(second > first, "{second} after {first}");
    let candidates = client.range(KeyRange::prefix(format!("{ELECTION}/"))).revision(second.revision).all().await;
    assert_eq!(candidates.unwrap().len(), 1, "the former lead was over when the agent campaigned");
}

/// A hook that hangs blocks nothing for good, and never runs beside another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_that_does_not_end_is_ended_and_its_replica_does_not_lead() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let hangs = r#"
        echo "$D_ENGINE_ROLE begins" >>"$HISTORY"
        trap '' TERM
        while test "$D_ENGINE_ROLE" = primary; do sleep 1; done
        echo "$D_ENGINE_ROLE ends" >>"$HISTORY""#;
    let agent = Agent::start(&cluster, &directory, 1, hangs, &["--hook-timeout", "3s"]);
    let twice = "replica begins\nreplica ends\nprimary begins\nreplica begins\nreplica ends\nprimary begins\n";
    wait::until("a second attempt to lead", TIMEOUT, || async {
        assert_eq!(primary(agent.address).await, None);
        agent.history().starts_with(twice).then_some(())
    })
    .await;
}

/// The agent loses the lead while the hook for gaining it still runs: the last state wins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_ends_the_hook_for_the_gain() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let slow = r#"
        echo "$D_ENGINE_ROLE begins" >>"$HISTORY"
        while test "$D_ENGINE_ROLE" = primary; do sleep 1; done"#;
    let agent = Agent::start(&cluster, &directory, 1, slow, &["--hook-timeout", "1h"]);
    agent.has_history("replica begins\nprimary begins\n").await;
    std::fs::remove_file(&agent.able).unwrap();
    agent.has_history("replica begins\nprimary begins\nreplica begins\n").await;
}

/// The error output of an agent that refuses these arguments.
fn refused(arguments: &[&str]) -> String {
    let mut command = Command::new(built("d-engine-lead"));
    command.args(arguments).env_remove("D_ENGINE_ENDPOINTS");
    let output = command.output().unwrap();
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn options_that_cannot_work_are_refused_with_the_remedy() {
    let agent = ["agent", "e", "10.0.0.1:80"];
    let with = |more: &[&'static str]| refused(&[&agent[..], more].concat());
    assert!(with(&[]).contains("--check-http"), "a check is needed");
    assert!(with(&["--check-tcp", "a:1", "--check-command", "true"]).contains("cannot be used with"));
    assert!(with(&["--check-http", "https://127.0.0.1/"]).contains("HTTPS is not supported"));
    assert!(with(&["--check-command", "true", "--ttl", "100ms"]).contains("at least 1s"));
    assert!(with(&["--check-command", "true", "--ttl", "5"]).contains("a unit is expected"));
    assert!(with(&["--check-command", "true"]).contains("D_ENGINE_ENDPOINTS"));
    assert!(with(&["--check-tcp", "5432"]).contains("`5432` is not HOST:PORT"));
    assert!(with(&["--check-command", " "]).contains("must not be empty"));
    assert!(refused(&["proxy", "--listen", "127.0.0.1:0", "--election", ""]).contains("must not be empty"));
    for (address, is_valid) in
        [("8080", false), ("a b", false), ("a:80800", false), ("pod-0", true), ("http://a/", true)]
    {
        let said = refused(&["agent", "e", address, "--check-command", "true"]);
        assert_eq!(said.contains("is not HOST:PORT"), !is_valid, "{said}");
    }
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let said = refused(&["proxy", "--listen", &address, "--replica", "127.0.0.1:1=http://127.0.0.1:1/primary"]);
    assert!(said.contains(&format!("cannot listen on {address}")), "{said}");
}

/// An application that has not been told to stand by may still be active, so its replica does not campaign, and its
/// agent does not exit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_that_fails_is_repeated_before_the_replica_campaigns_and_before_the_agent_ends() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let fails_first = r#"
        echo "$D_ENGINE_ROLE" >>"$HISTORY"
        case $(wc -l <"$HISTORY") in 1 | 4) exit 1 ;; esac"#;
    let mut agent = Agent::start(&cluster, &directory, 1, fails_first, &[]);
    agent.leads().await;
    assert_eq!(agent.history(), "replica\nreplica\nprimary\n");
    assert!(agent.process.stop(TIMEOUT).await.success());
    assert_eq!(agent.history(), "replica\nreplica\nprimary\nreplica\nreplica\n");
}

/// A former agent may have been killed and have left the application active.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_begins_tells_its_application_to_stand_by_though_that_fails_its_checks() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start_beside(&cluster, &directory, 1, TELL, &[]);
    agent.has_history("replica \n").await;
    agent.answers("/health", 503).await;
    agent.logs("the application is unhealthy").await;
}

/// The promotion is an orphan in a session of its own, and ignores SIGTERM.
const PROMOTES_SLOWLY: &str = r#"
    test "$D_ENGINE_ROLE" = primary || exit 0
    (setsid sh -c 'trap "" TERM; echo $$ >"$HISTORY"; exec sleep 100' &)
    sleep 100"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_process_of_a_stopped_hook_is_left_when_the_successor_leads() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    let one = Agent::start(&cluster, &directory, 1, PROMOTES_SLOWLY, &["--hook-timeout", "1h"]);
    let promotion = one.promotion().await;
    assert!(promotion.exists());
    std::fs::remove_file(&one.able).unwrap();
    Agent::start(&cluster, &directory, 2, TELL, &[]).leads().await;
    assert!(!promotion.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_is_stopped_although_its_agent_is_paused_or_killed() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    for (number, is_killed, ttl) in [(1, false, "3s"), (2, true, "1h")] {
        let mut agent =
            Agent::start(&cluster, &directory, number, PROMOTES_SLOWLY, &["--hook-timeout", "1h", "--ttl", ttl]);
        let promotion = agent.promotion().await;
        if is_killed {
            agent.process.kill();
        } else {
            agent.process.pause();
        }
        wait::until("the promotion to end", TIMEOUT, || async { (!promotion.exists()).then_some(()) }).await;
    }
}

/// Like a hook that starts its application with `sudo`. Runs only if this user may become another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_the_agent_may_not_kill_does_not_prevent_the_demotion() {
    let no_kill = ["--bounding-set=-kill", "--inh-caps=-kill"];
    let trial = Command::new("setpriv").args(no_kill).args(["setpriv", "--reuid=65534", "true"]).status();
    if !trial.is_ok_and(|status| status.success()) {
        // Bypasses the output capture of the test runner, since a test that was not run must be seen.
        drop(writeln!(std::io::stderr(), "a hook of another user: not run: this user may not become one"));
        return;
    }
    let hook = r#"
        test -n "$D_ENGINE_FENCING_TOKEN" || exit 0
        exec >>"$HISTORY"
        test "$D_ENGINE_ROLE" = primary || exec echo demoted
        setpriv --reuid=65534 sh -c 'echo $$; exec sleep 300' & wait"#;
    let (cluster, directory) = (Cluster::start(1).await, tempfile::tempdir().unwrap());
    let mut command = bound_to_this_thread(Path::new("setpriv"));
    command.args(no_kill).arg(built("d-engine-lead"));
    let agent = Agent::start_by(command, &cluster, &directory, 1, hook, &["--hook-timeout", "1h"]);
    std::fs::write(&agent.able, "").unwrap();
    let daemon = agent.promotion().await;
    std::fs::remove_file(&agent.able).unwrap();
    agent.logs("cannot be killed").await;
    assert!(agent.history().contains("demoted"));
    let killed = Command::new("sh").args(["-c", "kill $0"]).arg(daemon.file_name().unwrap()).status();
    assert!(killed.unwrap().success());
}

/// Otherwise the hook would end with the agent, and the application might stay active.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_is_asked_to_end_waits_for_its_hook_and_exits_with_its_result() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    for code in [0, 3] {
        let hook = format!(r#"echo begins >"$HISTORY"; sleep 1; echo ends >>"$HISTORY"; exit {code}"#);
        let mut agent = Agent::start_beside(&cluster, &directory, code, &hook, &[]);
        wait::until("the hook", TIMEOUT, || async { agent.history().starts_with("begins").then_some(()) }).await;
        assert_eq!(agent.process.stop(TIMEOUT).await.success(), code == 0);
        assert_eq!(agent.history(), "begins\nends\n");
    }
}

async fn until_published(client: &Client, address: &str) {
    let found = || async { client.election(ELECTION).leader().await.ok()?.filter(|leader| leader.value == address) };
    wait::until(&format!("the election's value to be {address:?}"), TIMEOUT, found).await;
}

/// The delay never ends, so whatever the test sees has happened before the hook.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_agent_withdraws_its_address_before_it_demotes_the_application() {
    let cluster = Cluster::start(1).await;
    let (client, directory) = (cluster.client(TIMEOUT), tempfile::tempdir().unwrap());
    let mut killed = Agent::start(&cluster, &directory, 1, TELL, &[]);
    until_published(&client, "app-1:80").await;
    killed.process.kill();
    let before = killed.history();
    let restarted = Agent::start(&cluster, &directory, 1, TELL, &["--demote-delay", "1h"]);
    until_published(&client, "").await;
    restarted.answers("/primary", 503).await;
    assert_eq!(restarted.history(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_requested_failover_needs_a_standby_and_waits_for_the_primary() {
    let cluster = Cluster::start(1).await;
    let (client, directory) = (cluster.client(TIMEOUT), tempfile::tempdir().unwrap());
    let endpoints = cluster.addresses().join(",");
    let failover = ["failover", ELECTION, "--endpoints", &endpoints];
    assert!(refused(&failover).contains("has no leader"));
    let one = Agent::start(&cluster, &directory, 1, TELL, &[]);
    let first = one.leads().await;
    assert!(refused(&failover).contains("no healthy standby"));
    let two = Agent::start(&cluster, &directory, 2, TELL, &[]);
    wait::until("a standby", TIMEOUT, || async { client.lock(ELECTION).status().await.unwrap().waiters.pop() }).await;

    let output = Command::new(built("d-engine-lead")).args(failover).output().unwrap();
    let second = primary(two.address).await.unwrap_or_else(|| panic!("{output:?}"));
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("app-2:80 is the primary, token {second}\n"));
    assert_eq!(one.history(), format!("replica \nprimary {first}\nreplica {first}\n"));

    wait::until("a standby", TIMEOUT, || async { client.lock(ELECTION).status().await.unwrap().waiters.pop() }).await;
    two.process.pause();
    assert!(
        refused(&[&failover[..], &["--wait-timeout", "500ms"]].concat()).contains("no other replica became active")
    );
    assert_eq!(primary(one.address).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_requested_failover_fails_if_the_old_primary_is_elected_again() {
    let cluster = Cluster::start(1).await;
    let (client, directory) = (cluster.client(TIMEOUT), tempfile::tempdir().unwrap());
    let _one = Agent::start(&cluster, &directory, 1, TELL, &[]);
    until_published(&client, "app-1:80").await;
    let _two = Agent::start(&cluster, &directory, 2, r#"test "$D_ENGINE_ROLE" = replica"#, &[]);
    wait::until("a standby", TIMEOUT, || async { client.lock(ELECTION).status().await.unwrap().waiters.pop() }).await;
    let said = refused(&["failover", ELECTION, "--endpoints", &cluster.addresses().join(",")]);
    assert!(said.contains("app-1:80 is the primary again"), "{said}");
}

/// With a TTL of an hour, the end of the lease cannot be what demotes the application.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_steps_down_and_exits_after_a_restore() {
    let mut cluster = Cluster::start(1).await;
    let (backup, directory) = (cluster.back_up(), tempfile::tempdir().unwrap());
    let mut agent = Agent::start(&cluster, &directory, 1, TELL, &[]);
    let token = agent.leads().await;
    agent.logs("the replica is active").await;
    cluster.restore(&backup).await;
    assert!(!agent.process.exit(TIMEOUT).await.success());
    assert_eq!(agent.history(), format!("replica \nprimary {token}\nreplica {token}\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_steps_down_without_its_permission_and_notices_a_deletion_afterwards() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("password"), "secret-1").unwrap();
    let run = |line: &str| {
        let mut command = Command::new(d_engine());
        command.args(["--endpoints", &cluster.addresses().join(","), "--timeout", "1m"]).args(line.split(' '));
        let output = command.current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    run("user add root --new-password-file password --role root");
    run("role add app");
    run("role grant-permission app readwrite elections/app/ --prefix");
    run("user add app --new-password-file password --role app");
    run("auth enable");
    let agent = Agent::start(&cluster, &directory, 1, TELL, &["--user", "app:secret-1"]);
    agent.logs("the replica is active").await;
    run("--user root:secret-1 user revoke-role app app");
    agent.answers("/replica", 200).await;
    run("--user root:secret-1 user grant-role app app");
    let token = agent.leads().await;
    run("--user root:secret-1 kv del --prefix elections/app/");
    let demoted = || async { agent.history().contains(&format!("replica {token}\n")).then_some(()) };
    wait::until("the demotion", TIMEOUT, demoted).await;
}

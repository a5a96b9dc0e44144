//! The ledger in three processes, under load and faults. Each deposit pays 1 into an account of its own, so the balances
//! show how often each was applied.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use d_engine_example_custom_state_machine::Command;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::programs::Programs;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;

/// Restarted members need snapshots.
const SHORT_LOG: &str = "[raft.snapshot]\nmax_log_entries_before_snapshot = 20\nretained_log_entries = 2\n";
const CLIENTS: u16 = 9;

type Balances = BTreeMap<String, u64>;

struct Cluster(Programs);

impl Cluster {
    fn new() -> Self {
        let binary = env!("CARGO_BIN_EXE_d-engine-example-custom-state-machine");
        let mut cluster = Self(Programs::prepared(env!("CARGO_MANIFEST_DIR"), binary, SHORT_LOG));
        for id in 1..=3 {
            let file = cluster.0.directory().join(format!("n{id}.toml"));
            let monitoring = format!("[monitoring]\nlisten_address = \"{}\"\n", cluster.0.address(10_000 + id));
            fs::write(&file, fs::read_to_string(&file).unwrap() + &monitoring).unwrap();
            cluster.start(id);
        }
        cluster
    }

    fn start(&mut self, id: u16) {
        self.0.start(id, &[&format!("n{id}")]);
    }

    async fn leader(&self) -> u16 {
        wait::until("a leader", TIMEOUT, || async {
            for id in 1..=3 {
                if matches!(http::get(self.0.address(10_000 + id), "/primary").await, Ok((200, _))) {
                    return Some(id);
                }
            }
            None
        })
        .await
    }

    async fn balances(&self, id: u16) -> Balances {
        wait::until(&format!("a read on node {id}"), TIMEOUT, || async {
            serde_json::from_str(&http::get(self.0.address(8080 + id), "/").await.ok()?.1).ok()
        })
        .await
    }

    /// Runs `d-engine` until it succeeds.
    async fn operate(&self, arguments: &[&str]) {
        let (directory, endpoint) = (self.0.directory(), self.0.address(9081).to_string());
        wait::until(&arguments.join(" "), TIMEOUT, || async {
            let mut command = bound_to_this_thread(&d_engine());
            command.current_dir(directory).args(["--endpoints", &endpoint]).args(arguments);
            Process::start(command, &directory.join("cli.log")).exit(TIMEOUT).await.success().then_some(())
        })
        .await;
    }

    /// The guide's steps: kills all nodes and moves their data to `aside`, restores node 1, and adds node 2.
    async fn rebuild(&mut self, aside: &str, how: &str, source: &str) {
        std::mem::take(&mut self.0.running).values_mut().for_each(Process::kill);
        fs::rename(self.0.directory().join("data"), self.0.directory().join(aside)).unwrap();
        self.0.start(1, &["n1", how, source]);
        let mut restore = self.0.running.remove(&1).unwrap();
        assert!(restore.exit(TIMEOUT).await.success(), "{}", restore.output());
        (1..=2).for_each(|id| self.start(id));
        self.operate(&["member", "add", &self.0.address(9082).to_string()]).await;
    }
}

/// Returns how often the deposit may have been applied.
async fn deposit(node: SocketAddr, account: String) -> RangeInclusive<u64> {
    let body = serde_json::to_string(&Command::Deposit { account, amount: 1 }).unwrap();
    let post = move || {
        let mut stream = TcpStream::connect(node)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let headers = format!("Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        stream.write_all(format!("POST / HTTP/1.1\r\nHost: {node}\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        let mut response = String::new();
        io::Result::Ok(stream.read_to_string(&mut response).map_or(String::new(), |_| response))
    };
    match tokio::task::spawn_blocking(post).await.unwrap() {
        Ok(response) if response.contains(r#"{"Ok":"#) => 1..=1,
        Ok(response) if response.contains("OUTCOME_NOT_APPLIED") => 0..=0,
        _ => 0..=1,
    }
}

#[derive(Default)]
struct Load {
    acknowledged: AtomicUsize,
    is_over: AtomicBool,
}

impl Load {
    async fn client(&self, client: u16, node: SocketAddr) -> Vec<(String, RangeInclusive<u64>)> {
        let mut history = Vec::new();
        while !self.is_over.load(SeqCst) {
            let account = format!("{client}-{}", history.len());
            let times = deposit(node, account.clone()).await;
            if times.contains(&0) {
                wait::pass(Duration::from_millis(20)).await;
            } else {
                self.acknowledged.fetch_add(1, SeqCst);
            }
            history.push((account, times));
        }
        history
    }

    async fn progresses(&self) {
        let goal = self.acknowledged.load(SeqCst) + 100;
        wait::until("more deposits", TIMEOUT, || async { (self.acknowledged.load(SeqCst) >= goal).then_some(()) })
            .await;
    }
}

#[tokio::test]
async fn balances_are_right_after_kills_pauses_a_lost_quorum_and_a_restore() {
    let (mut cluster, load) = (Cluster::new(), Load::default());
    let clients: Vec<_> =
        (0..CLIENTS).map(|client| load.client(client, cluster.0.address(8081 + client % 3))).collect();
    let faults = async {
        for round in 0..8 {
            load.progresses().await;
            for id in 1..=3 {
                let acknowledged = load.acknowledged.load(SeqCst);
                assert!(cluster.balances(id).await.len() >= acknowledged, "a stale read on node {id}");
            }
            let leader = cluster.leader().await;
            let killed = match round % 4 {
                0 => vec![leader],
                1 => vec![leader, leader % 3 + 1],
                2 => vec![1, 2, 3],
                _ => {
                    cluster.0.running[&leader].pause();
                    load.progresses().await;
                    cluster.0.running[&leader].resume();
                    continue;
                }
            };
            killed.iter().for_each(|id| cluster.0.kill(*id));
            if killed.len() == 1 {
                load.progresses().await;
            }
            killed.iter().for_each(|id| cluster.start(*id));
        }
        load.is_over.store(true, SeqCst);
    };
    let (histories, ()) = tokio::join!(join_all(clients), faults);
    let mut history = histories.concat();
    let check = |history: &[(String, RangeInclusive<u64>)], balances: &Balances| {
        for (account, times) in history {
            let balance = balances.get(account).copied().unwrap_or(0);
            assert!(times.contains(&balance), "deposit {account} was applied {balance} times, not {times:?}");
        }
    };
    for id in 1..=3 {
        check(&history, &cluster.balances(id).await);
    }

    cluster.operate(&["snapshot", "save", "backup"]).await;
    history.push(("after the backup".into(), deposit(cluster.0.address(8083), "after the backup".into()).await));
    check(&history, &cluster.balances(3).await);
    cluster.rebuild("lost", "recover", "lost/n3").await;
    check(&history, &cluster.balances(2).await);

    cluster.rebuild("recovered", "restore", "backup").await;
    history.last_mut().unwrap().1 = 0..=0;
    check(&history, &cluster.balances(2).await);
    wait::until("a deposit in the new cluster", TIMEOUT, || async {
        (deposit(cluster.0.address(8082), "new".into()).await == (1..=1)).then_some(())
    })
    .await;
    cluster.0.stop().await;
}

#[tokio::test]
async fn recorded_backup_is_restored() {
    let mut cluster = Cluster::new();
    cluster.leader().await;
    cluster
        .rebuild("old", "restore", concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/ledger.snapshot"))
        .await;
    assert_eq!(cluster.balances(2).await, [("alice".to_owned(), 100)].into());
}

#[tokio::test]
async fn a_backup_from_a_follower_needs_the_leader_unless_it_is_eventual() {
    let cluster = Cluster::new();
    let follower = cluster.leader().await % 3 + 1;
    cluster.balances(follower).await;
    let address = |id: u16| cluster.0.address(9080 + id).to_string();
    let save = async |endpoints: String, options: &[&str]| {
        let mut command = bound_to_this_thread(&d_engine());
        command.current_dir(cluster.0.directory()).args(["--endpoints", &endpoints, "snapshot", "save"]).args(options);
        let mut process = Process::start(command, &cluster.0.directory().join(format!("{}.log", options[0])));
        (process.exit(TIMEOUT).await.success(), process.output())
    };
    let all = [follower, follower % 3 + 1, (follower + 1) % 3 + 1].map(address).join(",");
    for (is_saved, output) in [
        save(address(follower), &["discovered"]).await,
        save(all, &["listed", "--only-endpoints"]).await,
        save(address(follower), &["eventual", "--only-endpoints", "--consistency=eventual"]).await,
    ] {
        assert!(is_saved, "{output}");
    }
    let follower = cluster.leader().await % 3 + 1;
    let (is_saved, output) = save(address(follower), &["alone", "--only-endpoints"]).await;
    assert!(!is_saved && output.contains("the leader, which knows the latest commands"), "{output}");
}

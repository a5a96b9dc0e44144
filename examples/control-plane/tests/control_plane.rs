//! Real agents, real PostgreSQL and real writers, in a network whose links can be cut. Agents are killed, paused and
//! partitioned, chosen by a seed. Afterwards every acknowledged row exists, and no two primaries have acknowledged rows
//! at the same time.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use d_engine_client::Client;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::process::Process;
use d_engine_tests::faults::nemesis;
use d_engine_tests::seed::seed;
use d_engine_tests::source::transcript;
use d_engine_tests::wait;
use fastrand::Rng;
use tempfile::TempDir;

const AGENTS: u32 = 3;
const WITNESS: u32 = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Longer than the default, for a loaded machine. A failover must still fit into the TTL of the primary's lease.
const LEASE: &str = "[raft.read_consistency]\nlease_duration_ms = 500\n";
/// Pause between two rows of one writer. Each runs a process: without a pause they would use up the machine.
const PAUSE: Duration = Duration::from_millis(250);

/// A row whose insertion was acknowledged.
#[derive(Clone, Debug)]
struct Acknowledged {
    row: String,
    /// The agent whose PostgreSQL acknowledged it.
    agent: u32,
    /// PostgreSQL's own count of promotions.
    timeline: u32,
    begun: Duration,
    ended: Duration,
}

/// Checks that no primary acknowledged a row that was begun after a later primary had already acknowledged one, and
/// that each timeline belongs to one agent. Returns the number of timelines.
fn check_timelines(acknowledged: &[Acknowledged]) -> Result<usize, String> {
    let mut owners = BTreeMap::new();
    for ack in acknowledged {
        let owner = *owners.entry(ack.timeline).or_insert(ack.agent);
        if owner != ack.agent {
            return Err(format!("timeline {} is acknowledged by agents {owner} and {}", ack.timeline, ack.agent));
        }
    }
    for &timeline in owners.keys() {
        let first = acknowledged.iter().filter(|ack| ack.timeline > timeline).min_by_key(|ack| ack.ended);
        let last = acknowledged.iter().filter(|ack| ack.timeline == timeline).max_by_key(|ack| ack.begun);
        if let (Some(first), Some(last)) = (first, last)
            && last.begun > first.ended
        {
            return Err(format!("two primaries at a time: {last:?} after {first:?}"));
        }
    }
    Ok(owners.len())
}

/// The agents' shared state, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    term: u64,
    primary: u32,
    standby: Option<u32>,
}

struct Agents {
    network: PrivateNetwork,
    directory: TempDir,
    processes: BTreeMap<u32, Process>,
    client: Client,
}

impl Agents {
    fn start() -> Self {
        let network = PrivateNetwork::lay(AGENTS);
        let directory = tempfile::Builder::new().prefix("d-engine-control-plane-").tempdir().unwrap();
        // PostgreSQL runs as another user.
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let address = |id: u32| format!("{}:9081", End::Node(id).address());
        let members: Vec<String> =
            (1..=AGENTS).map(|id| format!("{{ id = {id}, address = \"{}\" }}", address(id))).collect();
        for id in 1..=AGENTS {
            let own = if id == WITNESS { String::new() } else { format!("{}:5432", End::Node(id).address()) };
            let text = format!(
                "[cluster]\nnode_id = {id}\napplication_address = \"{own}\"\ninitial_cluster = [{}]\n\
                 db_root_dir = \"{}\"\n[access]\ninsecure = true\n[network]\ncall_timeout_ms = 1000\n{LEASE}",
                members.join(", "),
                directory.path().join(format!("engine{id}")).display(),
            );
            std::fs::write(directory.path().join(format!("n{id}.toml")), text).unwrap();
        }
        let client = Client::builder().endpoints((1..=AGENTS).map(address)).build().unwrap();
        let mut agents = Self { network, directory, processes: BTreeMap::new(), client };
        for id in 1..=AGENTS {
            agents.start_one(id);
        }
        agents
    }

    fn start_one(&mut self, id: u32) {
        let mut command = PrivateNetwork::command(id);
        command.args(["setpriv", "--pdeathsig", "KILL", env!("CARGO_BIN_EXE_control-plane"), "--config"]);
        command.arg(self.directory.path().join(format!("n{id}.toml")));
        command.arg("--postgres").arg(self.directory.path().join(format!("postgres{id}")));
        let log = self.directory.path().join(format!("agent{id}.log"));
        self.processes.insert(id, Process::start(command, &log));
    }

    fn kill(&mut self, id: u32) {
        self.processes.remove(&id).expect("it runs").kill();
    }

    async fn state(&self) -> Option<State> {
        let found = self.client.get("postgres/state").await.ok()?.into_value()?;
        let found: serde_json::Value = serde_json::from_slice(&found).unwrap();
        let number = |name: &str| found[name].as_u64();
        let agent = |name: &str| number(name).map(|agent| u32::try_from(agent).unwrap());
        Some(State { term: number("term")?, primary: agent("primary")?, standby: agent("standby") })
    }

    async fn in_sync(&self) -> State {
        wait::until("a standby in sync", TIMEOUT, || async {
            self.state().await.filter(|state| state.standby.is_some())
        })
        .await
    }

    /// Waits until a primary with a standby in sync has acknowledged `rows` more rows, and has another in flight. The
    /// previous fault, or a stall, may still cause a promotion meanwhile, so each term has its own count.
    async fn in_sync_after(&self, rows: u64) -> State {
        let first_counts = RefCell::new(BTreeMap::new());
        wait::until("rows from the primary, and one in flight", TIMEOUT, || async {
            let state = self.state().await.filter(|state| state.standby.is_some())?;
            let count = count_of(state.primary).load(Ordering::Relaxed);
            let before = *first_counts.borrow_mut().entry(state.term).or_insert(count);
            let is_in_flight = UNDER_WAY[state.primary as usize - 1].load(Ordering::Relaxed) > 0;
            (count - before >= rows && is_in_flight).then_some(state)
        })
        .await
    }

    fn print(&self) {
        for id in 1..=AGENTS {
            let log = std::fs::read_to_string(self.directory.path().join(format!("agent{id}.log")));
            println!("--- agent {id}\n{}", log.unwrap_or_default());
        }
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        if thread::panicking() {
            self.print();
            self.directory.disable_cleanup(true);
            println!("the files are kept in {}", self.directory.path().display());
        }
    }
}

fn psql() -> PathBuf {
    let directory = Command::new("pg_config").arg("--bindir").output().map(|output| output.stdout).unwrap_or_default();
    Path::new(String::from_utf8_lossy(&directory).trim_end()).join("psql")
}

/// The result of a statement on an agent's PostgreSQL; `None` if it failed, or if its outcome is unknown.
fn sql(psql: &Path, agent: u32, statement: &str) -> Option<String> {
    let server = format!("host={} user=postgres dbname=postgres connect_timeout=2", End::Node(agent).address());
    let output = Command::new("timeout").arg("4").arg(psql).args(["-XAtq", "-c", statement, &server]).output().unwrap();
    // A commit whose wait for the standby was cut short is reported with a warning.
    (output.status.success() && output.stderr.is_empty())
        .then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
}

/// How many rows each agent's PostgreSQL has acknowledged.
static ACKNOWLEDGED: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];

/// How many inserts are in flight to each agent's PostgreSQL.
static UNDER_WAY: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];

fn count_of(agent: u32) -> &'static AtomicU64 {
    &ACKNOWLEDGED[agent as usize - 1]
}

/// Inserts into one agent's PostgreSQL, primary or not, until the sender of `going` is dropped.
fn write_to(agent: u32, writer: u32, start: Instant, going: Receiver<()>) -> JoinHandle<Vec<Acknowledged>> {
    let psql = psql();
    thread::spawn(move || {
        let mut acknowledged = Vec::new();
        for number in 0.. {
            if going.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                break;
            }
            let row = format!("{agent}-{writer}-{number}");
            let insert = format!(
                "INSERT INTO written VALUES ('{row}') RETURNING substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)"
            );
            let under_way = &UNDER_WAY[agent as usize - 1];
            under_way.fetch_add(1, Ordering::Relaxed);
            let begun = start.elapsed();
            let answer = sql(&psql, agent, &insert);
            under_way.fetch_sub(1, Ordering::Relaxed);
            if let Some(timeline) = answer {
                let timeline = u32::from_str_radix(&timeline, 16).unwrap();
                count_of(agent).fetch_add(1, Ordering::Relaxed);
                acknowledged.push(Acknowledged { row, agent, timeline, begun, ended: start.elapsed() });
            }
        }
        acknowledged
    })
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    CutOffFromAgents,
    CutOffFromAll,
}

#[derive(Clone, Copy, Debug)]
enum Target {
    Primary,
    Standby,
    Witness,
}

/// Every fault once on the primary, so that the standby is promoted, and some on others, in random order.
fn schedule(rng: &mut Rng) -> Vec<(Fault, Target)> {
    let cut = if rng.bool() { Fault::CutOffFromAgents } else { Fault::CutOffFromAll };
    let mut faults: Vec<_> = [Fault::Kill, Fault::Pause, cut].map(|fault| (fault, Target::Primary)).to_vec();
    let other = rng.choice([Fault::Kill, Fault::Pause, cut]).unwrap();
    faults.push((other, Target::Standby));
    faults.push((rng.choice([Fault::Kill, Fault::Pause, cut]).unwrap(), Target::Witness));
    rng.shuffle(&mut faults);
    faults
}

/// Returns false if a fault of the primary caused no promotion: on a slow machine it may have given up its standby just
/// before, which then may not be promoted.
async fn inflict(agents: &mut Agents, rng: &mut Rng, fault: Fault, target: Target) -> bool {
    // Without a row in flight, a fault would test nothing.
    let state = agents.in_sync_after(10).await;
    let id = match target {
        Target::Primary => state.primary,
        Target::Standby => state.standby.unwrap(),
        Target::Witness => WITNESS,
    };
    println!("{fault:?} of {target:?}, agent {id}, in term {}", state.term);
    match fault {
        Fault::Kill => agents.kill(id),
        Fault::Pause => agents.processes[&id].pause(),
        Fault::CutOffFromAgents => agents.network.isolate(End::Node(id), false),
        Fault::CutOffFromAll => agents.network.isolate(End::Node(id), true),
    }
    let mut as_meant = true;
    if matches!(target, Target::Primary) {
        let followed = wait::until("the promotion of the standby", TIMEOUT, || async {
            agents.state().await.filter(|now| now.term > state.term || now.standby.is_none())
        })
        .await;
        as_meant = followed.term > state.term;
    }
    wait::pass(Duration::from_millis(rng.u64(500..4_000))).await;
    match fault {
        Fault::Kill => agents.start_one(id),
        Fault::Pause => agents.processes[&id].resume(),
        Fault::CutOffFromAgents | Fault::CutOffFromAll => agents.network.heal(),
    }
    as_meant
}

/// PostgreSQL runs as a user of its own, if this user is root, possibly only in a namespace.
fn may_become_postgres() -> bool {
    let status = Command::new("setpriv").args(["--reuid", "postgres", "true"]).status();
    let may = status.is_ok_and(|status| status.success());
    if !may {
        // Bypasses the output capture of the test runner: a test that was not run must be visible.
        drop(writeln!(std::io::stderr(), "control-plane: not run: this user may not become the user postgres"));
    }
    may
}

#[test]
fn no_acknowledged_row_is_lost_and_no_two_primaries_acknowledge() {
    if !may_become_postgres() {
        return;
    }
    network::inside(|| async {
        let mut rng = Rng::with_seed(seed());
        let mut agents = Agents::start();
        let psql = psql();
        let first = agents.in_sync().await;
        // An attempt that has timed out may have created it. A notice about that would count as a failure.
        let create = "SET client_min_messages = warning; CREATE TABLE IF NOT EXISTS written (row text PRIMARY KEY)";
        wait::until("a table", TIMEOUT, || async { sql(&psql, agents.state().await?.primary, create) }).await;

        let start = Instant::now();
        let (go_on, writers): (Vec<_>, Vec<_>) = (0..4)
            .map(|writer| {
                let (go_on, going) = mpsc::sync_channel(1);
                (go_on, write_to(1 + writer % 2, writer, start, going))
            })
            .unzip();
        for (fault, target) in schedule(&mut rng) {
            let mut tries = 1;
            while !inflict(&mut agents, &mut rng, fault, target).await {
                tries += 1;
                assert!(tries <= 5, "{fault:?} of the primary promotes nobody");
            }
        }
        let last = agents.in_sync_after(1).await;
        drop(go_on);
        let mut acknowledged: Vec<_> = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
        acknowledged.sort_by_key(|ack| ack.ended);

        let timelines = check_timelines(&acknowledged).unwrap();
        let silence = acknowledged.windows(2).map(|pair| pair[1].ended - pair[0].ended).max().unwrap();
        println!(
            "{} rows acknowledged on {timelines} timelines in {:?}, the longest silence {silence:?}",
            acknowledged.len(),
            start.elapsed(),
        );
        assert!(last.term >= first.term + 3, "the faults to the primary promoted the other: {last:?}");
        assert!(timelines >= 4, "rows were acknowledged by every primary");

        for agent in [last.primary, last.standby.unwrap()] {
            wait::until(&format!("every acknowledged row on agent {agent}"), TIMEOUT, || async {
                let rows = sql(&psql, agent, "SELECT row FROM written").unwrap_or_default();
                let rows: BTreeSet<&str> = rows.lines().collect();
                let lost: Vec<_> = acknowledged.iter().filter(|ack| !rows.contains(ack.row.as_str())).collect();
                assert!(agent != last.primary || rows.is_empty() || lost.is_empty(), "lost on the primary: {lost:?}");
                lost.is_empty().then_some(())
            })
            .await;
        }

        // PostgreSQL fails on the primary, while its agent lives.
        let state = agents.in_sync().await;
        let data = agents.directory.path().join(format!("postgres{}/data", state.primary));
        std::fs::rename(&data, data.with_extension("lost")).unwrap();
        wait::until("the promotion of the standby", TIMEOUT, || async {
            agents.state().await.filter(|now| now.term > state.term)
        })
        .await;

        // An engine that was removed cannot go on, and the supervisor of the agent must notice. The primary can go on.
        let state = agents.in_sync().await;
        let removed = state.standby.unwrap();
        nemesis::remove(&agents.client, removed).await;
        let mut removed = agents.processes.remove(&removed).unwrap();
        assert!(!removed.exit(TIMEOUT).await.success(), "{}", removed.output());
        wait::until("the primary to go on alone", TIMEOUT, || async {
            agents.state().await.filter(|now| now.term == state.term && now.standby.is_none())
        })
        .await;

        for mut process in std::mem::take(&mut agents.processes).into_values() {
            assert!(process.stop(TIMEOUT).await.success(), "an agent stops in good order");
        }
    });
}

#[test]
fn the_readme_shows_what_happens() {
    if !may_become_postgres() {
        return;
    }
    let _ = transcript::run_readme(Path::new(env!("CARGO_MANIFEST_DIR")));
}

#[test]
fn a_planted_second_primary_is_caught() {
    let ack = |agent, timeline, begun, ended| Acknowledged {
        row: String::new(),
        agent,
        timeline,
        begun: Duration::from_secs(begun),
        ended: Duration::from_secs(ended),
    };
    assert_eq!(check_timelines(&[ack(1, 1, 1, 2), ack(1, 1, 3, 6), ack(2, 2, 4, 5), ack(1, 3, 7, 8)]), Ok(3));
    assert!(
        check_timelines(&[ack(1, 1, 1, 2), ack(2, 2, 4, 5), ack(1, 1, 6, 7)]).unwrap_err().contains("two primaries")
    );
    assert!(check_timelines(&[ack(1, 1, 1, 2), ack(2, 1, 4, 5)]).unwrap_err().contains("timeline 1"));
}

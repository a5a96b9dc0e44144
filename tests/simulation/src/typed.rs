//! A run of three [`Replica`]s of an application's own state machine, through faults of nodes, disks and links, and a
//! rolling upgrade. The machine checks each command that any node applies against the first node that has applied it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_proto::v1::Outcome;
use d_engine_server::config::{InitialClusterState, RaftNodeConfig};
use d_engine_server::embedded::{EmbeddedError, Leader, LocalClientError, Replica};
use d_engine_server::node::StorageHandle;
use d_engine_server::state_machine::{Context, Machine, StoreTime};
use d_engine_tests::wait;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::actions::links;
use crate::clock::{self, Until};
use crate::disk::Disk;
use crate::host::Host;
use crate::network::{self, Effect};
use crate::process::Process;
use crate::run::STEPS;
use crate::settings::{Joining, Placement, Settings, client_address, one_in, peer_address, time_between};
use crate::trace;

const NODES: u32 = 3;
const SETTINGS: Settings = Settings { has_snapshots: true, ..Settings::DEFAULT };
const WRITERS_PER_NODE: usize = 2;
/// After the last fault, all nodes are upgraded, have all commands and have fired all timers within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

thread_local! {
    static RECORD: RefCell<Record> = RefCell::default();
}

/// What has happened on all nodes.
#[derive(Default)]
struct Record {
    /// When faults and writers end.
    end: Duration,
    last_id: u64,
    /// For each command: how many came before it, and its log index, version and time.
    applied: BTreeMap<u64, (u64, u64, u32, StoreTime)>,
    acknowledged: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
    /// The nodes that have recovered.
    finished: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct Journal<const VERSION: u32> {
    length: u64,
    timers: BTreeSet<StoreTime>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Append { id: u64, version: u32, decided_in: Option<u64>, timer: Option<Duration>, payload: Payload },
    Fire(StoreTime),
}

/// Has each shape that the log must encode without loss.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Payload {
    Nothing,
    Optional(Option<Box<Self>>),
    Pair(i8, String),
    Map(BTreeMap<u64, Vec<Self>>),
}

impl Payload {
    fn of(id: u64) -> Self {
        match id % 4 {
            0 => Self::Nothing,
            1 => Self::Optional((id > 4).then(|| Box::new(Self::of(id / 4)))),
            2 => Self::Pair(-1, id.to_string()),
            _ => Self::Map(BTreeMap::from([(id, vec![Self::of(id / 4)])])),
        }
    }
}

impl<const VERSION: u32> Machine for Journal<VERSION> {
    const NAME: &'static str = "journal";
    const VERSION: u32 = VERSION;
    type Command = Command;
    /// The ID of the command.
    type Response = u64;

    fn required_version(command: &Command) -> u32 {
        if let Command::Append { version, .. } = command { *version } else { 0 }
    }

    fn apply(&mut self, command: Command, context: &Context) -> u64 {
        let (id, version, decided_in, timer) = match command {
            Command::Append { id, version, decided_in, timer, payload } => {
                demand(payload == Payload::of(id), || format!("command {id} has arrived with {payload:?}"));
                (id, version, decided_in, timer)
            }
            Command::Fire(due) => {
                demand(context.time >= due, || format!("the timer for {due:?} has fired early, at {context:?}"));
                self.timers.remove(&due);
                return 0;
            }
        };
        let own = (self.length, context.index, context.version, context.time);
        let first = RECORD.with_borrow_mut(|record| *record.applied.entry(id).or_insert(own));
        demand(own == first, || format!("command {id} was applied as {first:?}, and again as {own:?}"));
        demand(context.version >= version, || format!("command {id} of version {version} was applied at {context:?}"));
        let is_in_its_term = decided_in.is_none_or(|term| term == context.term);
        demand(is_in_its_term, || format!("command {id} of term {decided_in:?} was applied at {context:?}"));
        self.timers.extend(timer.map(|after| context.time.after(after)));
        self.length += 1;
        id
    }

    fn next_timer(&self) -> Option<(StoreTime, Command)> {
        self.timers.first().map(|due| (*due, Command::Fire(*due)))
    }
}

fn demand(holds: bool, violation: impl FnOnce() -> String) {
    if !holds {
        trace::fail(violation());
    }
}

fn has_ended() -> bool {
    RECORD.with_borrow(|record| clock::elapsed() >= record.end)
}

/// Executes a new command, and records the result. Returns whether it has succeeded.
async fn append(
    version: u32,
    decided_in: Option<u64>,
    execute: impl AsyncFnOnce(Command) -> Result<u64, LocalClientError>,
) -> bool {
    let id = RECORD.with_borrow_mut(|record| {
        record.last_id += 1;
        record.last_id
    });
    let timer = (one_in(10) && !has_ended()).then(|| time_between(10, 5000));
    let result = execute(Command::Append { id, version, decided_in, timer, payload: Payload::of(id) }).await;
    trace::include(&(id, &result));
    RECORD.with_borrow_mut(|record| match &result {
        Ok(response) => {
            demand(*response == id, || format!("command {id} got the response of command {response}"));
            record.acknowledged.insert(id);
        }
        Err(error) if error.outcome() == Outcome::NotApplied => _ = record.rejected.insert(id),
        Err(_) => {}
    });
    wait::pass(time_between(10, 1000)).await;
    result.is_ok()
}

/// The application. It ends only if its node does.
async fn run<const VERSION: u32>(config: RaftNodeConfig, log: StorageHandle) -> Result<(), EmbeddedError> {
    let replica = &Replica::start_simulated(config, log, Journal::<VERSION>::default()).await?;
    let write = async |_| {
        while !has_ended() {
            append(fastrand::u32(..=VERSION), None, async |command| replica.execute(command).await).await;
        }
    };
    let decide = async {
        while !has_ended() {
            // The decisions outlive the leadership, as they do in a process that was paused.
            let leader = match tokio::time::timeout(RECOVERY_MAX / 10, replica.while_leader(keep)).await {
                Ok(Ok(Some(leader))) => leader,
                Ok(Ok(None)) | Err(_) => continue,
                Ok(Err(_)) => return,
            };
            let execute = async |command| leader.execute(command).await;
            while !has_ended() && append(0, Some(leader.term()), execute).await {}
        }
    };
    let read = async {
        while !has_ended() {
            let least = RECORD.with_borrow(|record| record.applied.len() as u64);
            if let Ok(length) = replica.read(|journal| journal.length).await {
                demand(length >= least, || format!("a read has found {length} of {least} applied commands"));
            }
            wait::pass(time_between(10, 1000)).await;
        }
    };
    let work = async {
        tokio::join!(join_all((0..WRITERS_PER_NODE).map(write)), decide, read);
        while !append(VERSION, None, async |command| replica.execute(command).await).await {}
        if VERSION > 0 && replica.wait_for(|journal| journal.timers.is_empty().then_some(())).await.is_ok() {
            RECORD.with_borrow_mut(|record| record.finished += 1);
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        ended = replica.engine().ended() => ended,
        never = work => never,
    }
}

async fn keep<M>(leader: Leader<M>) -> Leader<M> {
    leader
}

struct Node {
    id: u32,
    host: Rc<Host>,
    directory: PathBuf,
    disk: Disk,
    process: Option<Process<Result<(), EmbeddedError>>>,
    downtime: Until,
    /// When it is restarted with the next version; `None` once it was.
    upgrade: Option<Duration>,
}

impl Node {
    fn new(id: u32, place: &Path, end: Duration) -> Self {
        let host = Host { number: id.try_into().unwrap_or(u16::MAX), name: format!("n{id}"), ..Host::default() };
        network::assign(&peer_address(id), host.number);
        let (directory, upgrade) = (place.join(&host.name), Some(end.mul_f64(fastrand::f64())));
        Self {
            id,
            host: Rc::new(host),
            directory,
            disk: Disk::default(),
            process: None,
            downtime: Until::default(),
            upgrade,
        }
    }

    fn step(&mut self) -> Result<(), String> {
        if self.upgrade.take_if(|time| *time <= clock::elapsed()).is_some() {
            trace::say(&format!("n{} is upgraded", self.id));
            self.kill(clock::elapsed());
        }
        if self.process.is_none() && !self.downtime.is_active() {
            let peers = (1..=NODES).map(|id| (id, peer_address(id))).collect();
            let (client_address, state) = (client_address(self.id), InitialClusterState::New);
            let placement = Placement { client_address, peers, joining: Joining::NoMember, state };
            let (config, host) = (SETTINGS.config(self.id, self.directory.clone(), &placement), Rc::clone(&self.host));
            self.process = Some(match self.upgrade {
                Some(_) => Process::start(host, run::<0>(config, self.disk.mount().into())),
                None => Process::start(host, run::<1>(config, self.disk.mount().into())),
            });
        }
        let ended = self.process.as_mut().and_then(|process| process.step(SETTINGS.step));
        ended.map_or(Ok(()), |ended| Err(format!("n{} stopped by itself: {ended:?}", self.id)))
    }

    fn kill(&mut self, restart: Duration) {
        self.downtime.extend(restart);
        self.disk.kill();
        self.process = None;
    }

    fn disturb(&mut self, end: Duration) {
        let host = self.host.number;
        let other = (host + fastrand::u16(..2)) % 3 + 1;
        let fault = match (fastrand::u32(..11), &self.process) {
            (0, Some(process)) => {
                process.pause.extend(end);
                "is paused"
            }
            (1..4, _) => {
                links::cut_hosts(vec![host], other, end, |_| true);
                "is partitioned"
            }
            (4, _) => {
                links::cut_hosts(vec![host], other, end, move |beyond| beyond == other);
                "loses a link"
            }
            (5, _) => {
                network::disturb(Effect::Delay(time_between(50, 1000)), end, move |route| route.touches(host));
                "has slow links"
            }
            (6, _) => {
                network::reset(|route| route.touches(host));
                "loses its connections"
            }
            (7, _) => {
                self.host.hung_disk.extend(end);
                "has a hung disk"
            }
            (8, _) => {
                self.host.hung_state_machine.extend(end);
                "has a hung state machine"
            }
            (9, _) => {
                self.kill(end);
                self.disk.cut_power();
                "loses power"
            }
            _ => {
                self.kill(end);
                "is killed"
            }
        };
        trace::say(&format!("n{} {fault}, until {end:?}", self.id));
    }
}

/// Simulates faults for `duration`, and the recovery from them. The nodes keep their files in `place`.
pub(crate) fn simulate(duration: Duration, place: &Path) -> Result<(), String> {
    trace::count("typed machine");
    RECORD.with_borrow_mut(|record| record.end = duration);
    let mut nodes: Vec<_> = (1..=NODES).map(|id| Node::new(id, place, duration)).collect();
    let result = step_to_the_end(&mut nodes, duration);
    // What the nodes log when they are dropped would hide the last events.
    trace::end();
    result?;
    RECORD.with_borrow(|Record { applied, acknowledged, rejected, .. }| {
        let lost = acknowledged.iter().find(|id| !applied.contains_key(id));
        let unwanted = rejected.iter().find(|id| applied.contains_key(id));
        match (lost, unwanted) {
            (Some(id), _) => Err(format!("command {id} was acknowledged, and never applied")),
            (_, Some(id)) => Err(format!("command {id} was reported as not applied, and was applied")),
            (None, None) => Ok(()),
        }
    })
}

fn step_to_the_end(nodes: &mut [Node], end: Duration) -> Result<(), String> {
    let mut next_fault = time_between(1000, 4000);
    while RECORD.with_borrow(|record| record.finished < NODES) {
        let now = clock::elapsed();
        if now > end + RECOVERY_MAX {
            return Err(format!("the nodes have not recovered {RECOVERY_MAX:?} after the last fault"));
        } else if (next_fault..end).contains(&now) {
            nodes[fastrand::usize(..nodes.len())].disturb(end.min(now + time_between(100, 6000)));
            next_fault = now + time_between(200, 6000);
        }
        STEPS.fetch_add(1, Ordering::Relaxed);
        network::deliver();
        nodes.iter_mut().try_for_each(Node::step)?;
        trace::verdict()?;
        clock::set_elapsed(now + SETTINGS.step);
    }
    Ok(())
}

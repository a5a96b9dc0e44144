//! A machine: one data directory, and a supervisor that keeps a node running on it. A machine never loses its data.
//! Instead, it is destroyed, and an empty machine takes over its addresses.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, fs};

use d_engine_client::NodeId;
use d_engine_server::config::InitialClusterState;
use d_engine_server::consensus::{Consensus, Member, Membership};
use d_engine_server::engine::Engine;
use d_engine_server::node::{NodeBuilder, NodeError};
use d_engine_server::storage::{Durability, LogPosition, MemoryStorageEngine, SegmentStorageEngine, StorageState};
use d_engine_tests::cluster::allow_new_cluster;
use d_engine_tests::cluster::direct::DirectNode;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::clock::{self, Until};
use crate::configuration::Configuration;
use crate::disk::{Disk, copy_log};
use crate::host::Host;
use crate::process::Process;
use crate::settings::{Joining, LEASE_MAX, PORT, Placement, Settings};
use crate::{network, trace};

/// Longer than an election, so that a request outlasts one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Two nodes that have had no fault for so long hear each other.
pub(crate) const RECONNECT_TIME: Duration = Duration::from_secs(3);

pub(crate) struct Machine {
    /// The ID of its node. Several machines may have the same.
    pub(crate) id: u32,
    pub(crate) host: Rc<Host>,
    /// The configuration of the next start.
    pub(crate) settings: Cell<Settings>,
    pub(crate) placement: RefCell<Placement>,
    /// The data directory, without the log.
    pub(crate) directory: PathBuf,
    /// The log.
    pub(crate) disk: Disk,
    pub(crate) image: RefCell<Option<Image>>,
    /// A connection that reaches this machine, whichever has its member's addresses.
    pub(crate) direct: DirectNode,
    /// The supervisor starts no node before this.
    pub(crate) downtime: Until,
    /// The end of the last fault that may have kept its node from responding.
    pub(crate) disturbance: Until,
    pub(crate) started_at: Cell<Duration>,
    /// Whether its node has ever stopped because the cluster refused it.
    pub(crate) is_refused: Cell<bool>,
    /// Set if it has come back after its member had moved: how many more rejections its supervisor retries.
    pub(crate) retries: Cell<Option<u32>>,
    /// Whether another node has stopped because it found both this machine and its copy.
    pub(crate) is_reported_as_copy: Cell<bool>,
    /// Whether its node has stopped because other members have lost entries that it has committed.
    pub(crate) has_log_conflict: Cell<bool>,
    /// As last seen, also while the node is down.
    pub(crate) configuration: RefCell<Rc<Configuration>>,
    /// Counts the starts and ends of all processes with its ID.
    starts: Arc<AtomicU64>,
    process: RefCell<Option<Process<Result<(), NodeError>>>>,
    engine: RefCell<Option<Engine>>,
    skips_pre_vote: Cell<bool>,
    /// The files that [`corrupt_snapshots`](Self::corrupt_snapshots) has changed, with their true content.
    corrupt_files: RefCell<Vec<(PathBuf, Vec<u8>)>>,
    told_to_stop: Notify,
}

impl Machine {
    pub(crate) fn new(
        id: u32,
        host: Host,
        settings: Settings,
        placement: Placement,
        starts: Arc<AtomicU64>,
        place: &Path,
    ) -> Rc<Self> {
        let directory = place.join(&host.name);
        let address = format!("{}:{PORT}", host.name);
        network::assign(&address, host.number);
        Rc::new(Self {
            id,
            host: Rc::new(host),
            settings: Cell::new(settings),
            placement: RefCell::new(placement),
            directory,
            disk: Disk::default(),
            image: RefCell::default(),
            direct: DirectNode::new(&address, REQUEST_TIMEOUT, Arc::clone(&starts)),
            downtime: Until::default(),
            disturbance: Until::default(),
            started_at: Cell::new(clock::elapsed()),
            is_refused: Cell::new(false),
            retries: Cell::new(None),
            is_reported_as_copy: Cell::new(false),
            has_log_conflict: Cell::new(false),
            configuration: RefCell::default(),
            starts,
            process: RefCell::default(),
            engine: RefCell::default(),
            skips_pre_vote: Cell::new(false),
            corrupt_files: RefCell::default(),
            told_to_stop: Notify::new(),
        })
    }

    /// Starts the node if that is due, and runs it for one step. Returns its result if it has ended.
    pub(crate) fn step(self: &Rc<Self>, step: Duration) -> Option<Result<(), NodeError>> {
        if !self.is_running() && !self.downtime.is_active() {
            trace::say(&format!("{self} starts"));
            self.starts.fetch_add(1, Ordering::SeqCst);
            self.started_at.set(clock::elapsed());
            self.disturbance.extend(clock::elapsed());
            self.process.replace(Some(Process::start(Rc::clone(&self.host), Rc::clone(self).run())));
        }
        self.process.borrow_mut().as_mut()?.step(step)
    }

    async fn run(self: Rc<Self>) -> Result<(), NodeError> {
        let mut config = self.settings.get().config(self.id, self.directory.clone(), &self.placement.borrow());
        // A founder that needs no other node accepts members only with the state `existing`. Its operator then allows
        // each bootstrap that the state `new` would.
        let Placement { joining, state, .. } = *self.placement.borrow();
        if self.id == 1 && joining == Joining::AllButFirst && state == InitialClusterState::New {
            config.cluster.initial_cluster_state = InitialClusterState::Existing;
            allow_new_cluster(&self.directory);
        }
        let node = NodeBuilder::new(config).storage_engine(self.disk.mount()).start().await?;
        self.engine.replace(node.engine().cloned());
        self.skips_pre_vote.set(false);
        node.run_until(self.told_to_stop.notified()).await
    }

    /// Runs a task in the node's process; `None` if that is down.
    pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(&self, task: F) -> Option<JoinHandle<F::Output>> {
        self.process.borrow().as_ref()?.spawn(task)
    }

    /// Tells Raft only of a change, because that wakes it, which takes time and could hide a lost wakeup.
    pub(crate) fn skip_pre_vote(&self, skips: bool) {
        if self.skips_pre_vote.replace(skips) != skips
            && let Some(node) = self.node()
        {
            node.set_pre_vote(!skips);
        }
    }

    /// As SIGKILL. The node starts again at `restart`.
    pub(crate) fn kill(&self, restart: Duration) {
        self.downtime.extend(restart);
        self.disturbance.extend(restart);
        self.starts.fetch_add(1, Ordering::SeqCst);
        self.disk.kill();
        self.engine.take();
        self.process.take();
        self.repair_files();
    }

    /// The running node misreads a file of each snapshot. The stored data stays intact, so the next start reads it well.
    pub(crate) fn corrupt_snapshots(&self) {
        self.repair_files();
        let (snapshots, is_cut) = (fs::read_dir(self.directory.join("snapshots")), fastrand::bool());
        let snapshots = snapshots.into_iter().flatten().flatten();
        for snapshot in snapshots.filter(|it| it.file_name().to_string_lossy().starts_with("snapshot-")) {
            let file = snapshot.path().join("state/CURRENT");
            let Ok(content) = fs::read(&file) else { continue };
            let wrong = if is_cut { Vec::new() } else { content.to_ascii_lowercase() };
            // It may be a hard link.
            fs::remove_file(&file).and_then(|()| fs::write(&file, wrong)).expect("the file can be replaced");
            self.corrupt_files.borrow_mut().push((file, content));
        }
    }

    fn repair_files(&self) {
        for (file, content) in self.corrupt_files.take().into_iter().filter(|(file, _)| file.exists()) {
            fs::write(file, content).expect("the file can be written");
        }
    }

    /// As SIGTERM.
    pub(crate) fn stop(&self) {
        self.told_to_stop.notify_waiters();
    }

    /// Restarts the node with other settings. It stays down for a while, because with a shorter lease it would forget a
    /// longer promise.
    pub(crate) fn reconfigure(&self) {
        self.kill(clock::elapsed() + LEASE_MAX);
        self.settings.update(Settings::redrawn);
    }

    /// As SIGSTOP, with SIGCONT at `end`.
    pub(crate) fn pause(&self, end: Duration) {
        if let Some(process) = &*self.process.borrow() {
            process.pause.extend(end);
            self.disturbance.extend(end);
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.process.borrow().as_ref().is_some_and(|process| process.pause.is_active())
    }

    /// Whether it has had no fault for so long that it hears every other machine of which that is true.
    pub(crate) fn is_calm(&self) -> bool {
        self.disturbance.end() + RECONNECT_TIME < clock::elapsed()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.borrow().is_some()
    }

    /// `None` unless the node has started.
    pub(crate) fn node(&self) -> Option<Consensus> {
        self.engine.borrow().as_ref().map(|engine| engine.consensus().clone())
    }

    /// `None` unless the node has started.
    pub(crate) fn engine(&self) -> Option<Engine> {
        self.engine.borrow().clone()
    }

    /// Whether the node believes that it leads.
    pub(crate) fn leads(&self) -> bool {
        self.node().is_some_and(|node| node.leads())
    }

    pub(crate) fn configuration(&self) -> Rc<Configuration> {
        Rc::clone(&self.configuration.borrow())
    }

    /// An address that no other machine ever has.
    pub(crate) fn own_address(&self) -> String {
        format!("{self}:{PORT}")
    }

    pub(crate) fn peer_address(&self) -> String {
        self.placement.borrow().peers[&self.id].clone()
    }

    /// Whether connections to its peer address reach it.
    pub(crate) fn has_its_address(&self) -> bool {
        network::resolve(&self.peer_address()) == Some(self.host.number)
    }

    /// Whether the membership has its ID at its peer address.
    pub(crate) fn is_recorded_in(&self, members: &Membership) -> bool {
        members.get(NodeId(self.id)).is_some_and(|member| member.peer_address == self.peer_address())
    }

    /// Whether it has not moved, by its own log.
    pub(crate) fn records_own_address(&self) -> bool {
        self.is_recorded_in(&self.configuration().members)
    }

    /// Whether etcd's `MemberUpdate` has replaced this machine's address in the member's record.
    pub(crate) fn has_to_move(&self, member: &Member) -> bool {
        member.application_address.ends_with(&format!("moved-from={}", self.peer_address()))
    }

    /// What the log has stored as safely as it is configured to.
    pub(crate) fn stored(&self) -> StorageState {
        self.disk.state(if self.settings.get().syncs_later { Durability::OperatingSystem } else { Durability::Fsync })
    }

    pub(crate) fn last_entry(&self) -> Option<LogPosition> {
        let stored = self.stored();
        stored.last.max(stored.purged)
    }

    pub(crate) fn incarnation(&self) -> Option<u64> {
        Some(self.stored().identity?.incarnation)
    }

    pub(crate) fn cluster_id(&self) -> Option<u64> {
        self.stored().identity?.cluster_id
    }

    pub(crate) fn knows_of_rollback(&self) -> bool {
        self.directory.join("ROLLED_BACK").exists()
    }

    /// A node with another data directory is another node, whatever its ID.
    pub(crate) fn is_in(&self, members: &Membership) -> bool {
        members.get(NodeId(self.id)).is_some_and(|member| Some(member.incarnation) == self.incarnation())
    }

    /// Copies the data as a snapshot of the volume would, also while the node runs. `None` before the first start.
    pub(crate) fn take_image(&self) -> Option<Image> {
        self.incarnation()?;
        self.repair_files();
        let directory = self.directory.with_extension(format!("image-{}", fastrand::u64(..)));
        copy(&self.directory, &directory).expect("the directory can be copied");
        Some(Image { directory, log: self.disk.image() })
    }

    /// Replaces all data. The node must be down.
    pub(crate) fn load_image(&self, image: &Image) {
        self.remove_files();
        copy(&image.directory, &self.directory).expect("the image can be copied");
        self.disk.replace(&image.log);
        self.has_log_conflict.set(false);
    }

    pub(crate) fn remove_files(&self) {
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory).expect("the directory can be removed");
        }
    }

    /// Takes the log that a release or a restore has written into the data directory.
    pub(crate) fn move_log_to_disk(&self) {
        let log = self.directory.join("log");
        self.disk.load(&SegmentStorageEngine::open(&log).expect("the log can be opened"));
        fs::remove_dir_all(log).expect("the log can be removed");
    }
}

impl PartialEq for Machine {
    fn eq(&self, other: &Self) -> bool {
        self.host.number == other.host.number
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host.name)
    }
}

/// A copy of the data of a machine.
pub(crate) struct Image {
    directory: PathBuf,
    log: MemoryStorageEngine,
}

impl Image {
    /// Puts the log into files, and returns the complete data directory.
    pub(crate) fn write_log(&self) -> &Path {
        copy_log(&self.log, &SegmentStorageEngine::open(self.directory.join("log")).expect("a log can be made"));
        &self.directory
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() { copy(&from, &to)? } else { fs::copy(from, to).map(drop)? }
    }
    Ok(())
}

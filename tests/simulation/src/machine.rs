//! A machine: its disk, its data directory, and the node that runs on it.

use std::cell::{Cell, Ref, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d_engine_server::consensus::Consensus;
use d_engine_server::node::NodeBuilder;
use d_engine_server::storage::{Durability, LogPosition, MemoryStorageEngine, SegmentStorageEngine};
use tokio::sync::Notify;

use crate::disk::Disk;
use crate::settings::{Settings, name};
use crate::trace;

/// A machine, whether or not its node runs.
pub(crate) struct Machine {
    pub(crate) id: u32,
    settings: Cell<Settings>,
    /// The data directory of its node, without the log.
    pub(crate) directory: PathBuf,
    /// The log.
    pub(crate) disk: Disk,
    /// The log in the image of the machine, if there is one.
    image: RefCell<Option<MemoryStorageEngine>>,
    pub(crate) told_to_stop: Notify,
    /// Whether it is not in the cluster, and has to be added.
    pub(crate) joins: Cell<bool>,
    /// Whether its node may end by itself.
    pub(crate) may_end: Cell<bool>,
    /// How often it has lost its data.
    pub(crate) losses: Cell<usize>,
    /// A member that its next start's configuration lists at another address.
    pub(crate) misplaced: Cell<Option<(u32, String)>>,
    pub(crate) starts: Arc<AtomicU64>,
    /// While the node runs.
    node: RefCell<Option<Consensus>>,
}

impl Machine {
    pub(crate) fn new(id: u32, settings: Settings, place: &Path) -> Rc<Self> {
        let machine = Self {
            id,
            settings: Cell::new(settings),
            directory: place.join(name(id)),
            disk: Disk::default(),
            image: RefCell::new(None),
            told_to_stop: Notify::new(),
            joins: Cell::new(false),
            may_end: Cell::new(false),
            losses: Cell::new(0),
            misplaced: Cell::new(None),
            starts: Arc::default(),
            node: RefCell::new(None),
        };
        if let Some(release) = settings.upgrades {
            release.unpack(id, &machine.directory);
            machine.move_log_to_disk();
        }
        Rc::new(machine)
    }

    /// Runs a node until it is told to stop, or must end.
    pub(crate) async fn run(self: Rc<Self>) -> turmoil::Result {
        self.starts.fetch_add(1, Ordering::SeqCst);
        let mut config = self.settings.get().config(self.id, self.directory.clone(), self.joins.get());
        if let Some((id, address)) = self.misplaced.take() {
            config.cluster.initial_cluster[id as usize - 1].address = address;
        }
        let disk = self.disk.mount();
        let mount = disk.mount;
        let run = async {
            let node = NodeBuilder::new(config).storage_engine(disk).start().await?;
            self.node.replace(node.engine().map(|engine| engine.consensus().clone()));
            node.run_until(self.told_to_stop.notified()).await
        };
        let ended = run.await;
        self.forget_node();
        match ended {
            Ok(()) => Ok(()),
            // It was killed, and noticed that first by its disk.
            Err(_) if !self.disk.belongs_to(mount) => Ok(()),
            Err(error) if self.may_end.get() => {
                trace::say(&format!("n{} ended: {error}", self.id));
                Ok(())
            }
            Err(error) => Err(format!("n{} ended by itself: {error}", self.id).into()),
        }
    }

    /// `None` unless it runs.
    pub(crate) fn node(&self) -> Ref<'_, Option<Consensus>> {
        self.node.borrow()
    }

    /// To be called when its node is gone.
    pub(crate) fn forget_node(&self) {
        self.node.take();
    }

    /// The incarnation of its data directory, and the last entry that is stored there as safely as it is configured.
    pub(crate) fn stored(&self) -> Option<(u64, Option<LogPosition>)> {
        let durability = if self.settings.get().syncs_later { Durability::OperatingSystem } else { Durability::Fsync };
        let state = self.disk.state(durability);
        Some((state.identity?.incarnation, state.last.max(state.purged)))
    }

    /// From its next start on, the node is configured differently.
    pub(crate) fn reconfigure(&self) {
        self.settings.set(self.settings.get().redrawn());
        trace::say(&format!("n{} gets {:?}", self.id, self.settings.get()));
    }

    /// Sets the machine back to its image, if there is one, and returns true; otherwise, makes one. The node must have
    /// ended.
    pub(crate) fn set_back(&self) -> bool {
        let image = self.directory.with_extension("image");
        let Some(log) = self.image.take() else {
            copy(&self.directory, &image).expect("the directory can be copied");
            self.image.replace(Some(self.disk.image()));
            return false;
        };
        self.disk.replace(&log);
        fs::remove_dir_all(&self.directory).expect("the directory can be removed");
        fs::rename(image, &self.directory).expect("its image can take its place");
        true
    }

    /// The data is gone, as when the machine is replaced. The node must have ended.
    pub(crate) fn lose_data(&self) {
        self.losses.set(self.losses.get() + 1);
        self.disk.replace(&MemoryStorageEngine::new());
        if self.image.take().is_some() {
            fs::remove_dir_all(self.directory.with_extension("image")).expect("the image can be removed");
        }
        fs::remove_dir_all(&self.directory).expect("the directory can be removed");
    }

    /// The machine is empty until it gets the returned log back with [`mount`](Self::mount). The node must have ended.
    pub(crate) fn unmount(&self) -> MemoryStorageEngine {
        let log = self.disk.image();
        self.disk.replace(&MemoryStorageEngine::new());
        fs::rename(&self.directory, self.directory.with_extension("volume")).expect("the directory can be moved");
        log
    }

    /// The node must have ended.
    pub(crate) fn mount(&self, log: &MemoryStorageEngine) {
        self.disk.replace(log);
        fs::remove_dir_all(&self.directory).expect("the directory can be removed");
        fs::rename(self.directory.with_extension("volume"), &self.directory).expect("the directory can be moved");
    }

    /// Takes the log that a release or a restore has written into the data directory.
    pub(crate) fn move_log_to_disk(&self) {
        let log = self.directory.join("log");
        self.disk.load(&SegmentStorageEngine::open(&log).expect("the log can be opened"));
        fs::remove_dir_all(log).expect("the log can be removed");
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

//! The registry of the embedded engines in this process. A starting engine uses it to wait until a stopping engine has
//! released the same data directory.

use std::path::{Path, PathBuf};

use d_engine_common::text;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::engine_task::NodeExitResult;
use crate::limits::ABANDON_TIMEOUT;

/// An engine of this process whose directory may still be open.
#[derive(Clone)]
pub(super) struct OpenEngine {
    pub(super) directory: PathBuf,
    pub(super) stop_requested: watch::Receiver<bool>,
    /// The node's exit result; `None` while it runs.
    pub(super) ended: watch::Receiver<Option<NodeExitResult>>,
    /// The channel closes once the engine has closed all its files and ports.
    pub(super) released: watch::Receiver<()>,
}

static OPEN_ENGINES: Mutex<Vec<OpenEngine>> = Mutex::new(Vec::new());

impl OpenEngine {
    /// Registers this engine, and waits for every engine of this process that has the same directory open and is
    /// shutting down. It does not wait for an engine that keeps running: the start then fails, because the directory is
    /// locked.
    pub(super) async fn register_and_wait_for_directory(mut self) {
        self.directory = std::path::absolute(&self.directory).unwrap_or(self.directory);
        let stopping: Vec<_> = {
            let mut engines = OPEN_ENGINES.lock();
            // `has_changed` fails on a closed channel, so this forgets the engines that have released their directory.
            engines.retain(|engine| engine.released.has_changed().is_ok());
            let stopping = engines.iter().filter(|engine| engine.is_stopping()).cloned().collect();
            engines.push(self.clone());
            stopping
        };
        for mut engine in stopping {
            if !is_same_directory(&engine.directory, &self.directory) {
                continue;
            }
            // Nothing is abandoned here: the timeout only sets the interval between warnings.
            while tokio::time::timeout(ABANDON_TIMEOUT, engine.released.changed()).await.is_err() {
                tracing::warn!(
                    directory = %text::path(&self.directory),
                    "the start waits for the previous engine to stop: its disk, state machine or runtime may be hung"
                );
            }
        }
    }

    /// Whether the engine has ended or was asked to stop. A dropped sender also means "stop".
    fn is_stopping(&self) -> bool {
        *self.stop_requested.borrow() || self.stop_requested.has_changed().is_err() || self.ended.borrow().is_some()
    }
}

fn is_same_directory(a: &Path, b: &Path) -> bool {
    a == b || a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

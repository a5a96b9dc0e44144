//! What a node of a local cluster does for its [launcher](super::launcher): it reports when it is ready, and it ends
//! when the launcher is gone.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use d_engine_common::text;
use d_engine_server::engine::Engine;
use rustix::process::{Signal, getpid, kill_process};

use super::launcher::POLL_PERIOD;
use crate::failure::Failure;

pub(super) const DEV_DIRECTORY_PREFIX: &str = "d-engine-dev-";
/// The clients' test clusters create such a directory.
const TEST_DIRECTORY_PREFIX: &str = "d-engine-testing-";

/// The directory of a local cluster is deleted with all its contents, so a mistyped flag must not name another one.
pub(super) fn check_directory(directory: &Path) -> Result<(), Failure> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(DEV_DIRECTORY_PREFIX) || name.starts_with(TEST_DIRECTORY_PREFIX) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "{} is not the directory of a local cluster: its name must begin with {DEV_DIRECTORY_PREFIX} or \
         {TEST_DIRECTORY_PREFIX}",
        text::path(directory)
    )))
}

/// The file in which a node says whether it has become ready. The launcher cannot send a request instead: the node's
/// settings may require TLS and credentials that only the application has.
#[derive(Clone, Debug)]
pub(crate) struct StatusFile(PathBuf);

impl StatusFile {
    const READY: &str = "ready";

    pub(super) fn of(directory: &Path, id: u32) -> Self {
        Self(directory.join(format!("node-{id}.status")))
    }

    /// Writes why the node is not ready, until it is.
    pub(super) async fn report(self, engine: Engine) {
        let mut written = None;
        while written.as_deref() != Some(Self::READY) {
            let status = engine.problem().unwrap_or_else(|| Self::READY.to_owned());
            if written.as_ref() != Some(&status) && fs::write(&self.0, &status).is_ok() {
                written = Some(status);
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    /// `None` once the node has become ready.
    pub(super) fn problem(&self) -> Option<String> {
        let status = fs::read_to_string(&self.0).unwrap_or_else(|_| "it is still starting".to_owned());
        (status != Self::READY).then_some(status)
    }
}

/// Held by a node while it runs. Stops the node when the launcher is gone, and then deletes the cluster's directory on
/// drop. Every node does that, so the last one leaves nothing behind.
pub(super) struct LauncherWatch {
    directory: PathBuf,
    is_orphan: Arc<AtomicBool>,
}

impl LauncherWatch {
    pub(super) fn start(directory: &Path) -> Result<Self, Failure> {
        check_directory(directory)?;
        let is_orphan = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&is_orphan);
        let watch = move || {
            // The launcher writes nothing, and an error means the same as the end of the pipe.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            noted.store(true, Ordering::Release);
            let _ = kill_process(getpid(), Signal::TERM);
        };
        let spawned = std::thread::Builder::new().name("d-engine-launcher".into()).spawn(watch);
        spawned.map_err(Failure::io("cannot start a thread"))?;
        Ok(Self { directory: directory.to_owned(), is_orphan })
    }
}

impl Drop for LauncherWatch {
    fn drop(&mut self) {
        if self.is_orphan.load(Ordering::Acquire) {
            // This fails if another node still writes there, and that node tries again.
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

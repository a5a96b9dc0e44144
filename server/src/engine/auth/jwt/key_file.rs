//! Loads and reloads the public keys that verify JWTs, from `access.jwt_key_file`. Exactly the keys that can be read
//! from that file now are trusted.
//!
//! Unlike a TLS certificate, a key does not stay in use when its file becomes empty, unreadable or invalid: emptying or
//! deleting the file is how an operator revokes the last key.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use d_engine_common::text;
use d_engine_common::tls::pem::{self, PemError};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::signature::PublicKey;
use crate::storage::FileIoGate;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A key is removed only if it is still missing after this time: `cp` leaves a file empty for a moment, which must not
/// end the open streams of clients whose tokens were signed with a key that stays in the file.
const KEY_REMOVAL_DELAY: Duration = Duration::from_millis(200);

/// How long a request waits for another thread that is reading the file.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// Enough for several hundred keys, even if each is given as a certificate.
const FILE_BYTES_MAX: u64 = 1 << 20;

type Keys = Vec<Arc<PublicKey>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFileError {
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("is larger than the limit of {FILE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("contains no RSA, ECDSA or Ed25519 public key or certificate in PEM format")]
    NoKey,
    #[error("is invalid: {0}")]
    Invalid(#[from] PemError),
}

pub(super) struct KeyFile {
    path: PathBuf,
    /// False for a pipe, which can be read only once.
    is_reloadable: bool,
    trusted: ArcSwap<Keys>,
    /// The file's modification time at the last check for new keys. The lock is held from reading the file to storing
    /// its keys, so that an older read never brings a removed key back.
    modified: Mutex<Option<SystemTime>>,
    changed: watch::Sender<()>,
    reload_requested: Notify,
}

impl KeyFile {
    pub(super) fn load(path: &Path) -> Result<Self, KeyFileError> {
        Ok(Self {
            path: path.to_owned(),
            is_reloadable: path.is_file(),
            trusted: ArcSwap::from_pointee(read_keys(path)?),
            modified: Mutex::new(None),
            changed: watch::Sender::new(()),
            reload_requested: Notify::new(),
        })
    }

    pub(super) fn trusted(&self) -> Arc<Keys> {
        self.trusted.load_full()
    }

    pub(super) fn trusts(&self, key: &Arc<PublicKey>) -> bool {
        self.trusted.load().contains(key)
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(super) fn request_reload(&self) {
        self.reload_requested.notify_one();
    }

    /// Trusts the keys that were added to the file, if it was modified. Removes none. Called for a request whose token
    /// matches no trusted key.
    pub(super) fn add_new_keys(&self) {
        // If the file's mount hangs, only the thread that holds the lock may hang with it.
        let Some(mut modified) = self.modified.try_lock_for(LOCK_TIMEOUT) else { return };
        let modified_now = std::fs::metadata(&self.path).and_then(|file| file.modified()).ok();
        if self.is_reloadable && std::mem::replace(&mut *modified, modified_now) != modified_now {
            let added = read_keys(&self.path).unwrap_or_default().into_iter().filter(|key| !self.trusts(key));
            self.store(self.trusted().iter().cloned().chain(added).collect());
        }
    }

    /// Reloads the file periodically, and when asked to. Never returns.
    pub(super) async fn keep_reloading(self: Arc<Self>, io_gate: &FileIoGate) {
        if !self.is_reloadable {
            tracing::warn!("access.jwt_key_file is not a regular file, so its keys are not reloaded until a restart");
            return std::future::pending().await;
        }
        let mut last_failure = None;
        loop {
            if tokio::time::timeout(RELOAD_INTERVAL, self.reload_requested.notified()).await.is_ok() {
                tracing::info!("reloading access.jwt_key_file on request");
                last_failure = None;
            }
            if self.run_blocking(io_gate, Self::reload_unless_removing).await == Some(true) {
                last_failure = None;
                continue;
            }
            // A trusted key is missing, or the file is invalid. It may be half written, so read it again after a while.
            tokio::time::sleep(KEY_REMOVAL_DELAY).await;
            let failure =
                self.run_blocking(io_gate, Self::reload).await.and_then(Result::err).map(|error| error.to_string());
            if let Some(problem) = failure.as_ref().filter(|_| failure != last_failure) {
                let path = text::path(&self.path);
                tracing::warn!("access.jwt_key_file = {path} {problem}; every JWT is rejected until it has a key");
            }
            last_failure = failure;
        }
    }

    /// Runs `work` on a blocking thread. Returns `None` if the node or the runtime is shutting down.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        io_gate: &FileIoGate,
        work: fn(&Self) -> T,
    ) -> Option<T> {
        let file = Arc::clone(self);
        match crate::work::spawn_blocking(io_gate.unless_closed(move || work(&file))).await {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            done => done.ok()?.ok(),
        }
    }

    /// Reloads the file if it is valid and contains all trusted keys. Returns whether it did.
    fn reload_unless_removing(&self) -> bool {
        let _reading = self.modified.lock();
        let keys = read_keys(&self.path).ok().filter(|keys| self.trusted().iter().all(|key| keys.contains(key)));
        keys.map(|keys| self.store(keys)).is_some()
    }

    /// Trusts exactly the keys in the file; none after an error.
    pub(super) fn reload(&self) -> Result<(), KeyFileError> {
        let _reading = self.modified.lock();
        read_keys(&self.path).map(|keys| self.store(keys)).inspect_err(|_| self.store(Keys::new()))
    }

    fn store(&self, keys: Keys) {
        if keys != *self.trusted() {
            let count = keys.len();
            self.trusted.store(Arc::new(keys));
            self.changed.send_replace(());
            tracing::info!(keys = count, "reloaded access.jwt_key_file");
        }
    }
}

fn read_keys(path: &Path) -> Result<Keys, KeyFileError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(KeyFileError::TooLarge);
    }
    let blocks = pem::blocks(&bytes)?.into_iter().filter(|block| !block.belongs_to_private_key());
    let keys = blocks.map(|block| PublicKey::from_pem(&block.text()).map(Arc::new).ok_or_else(|| block.unexpected()));
    let keys: Keys = keys.collect::<Result<_, _>>()?;
    if keys.is_empty() { Err(KeyFileError::NoKey) } else { Ok(keys) }
}

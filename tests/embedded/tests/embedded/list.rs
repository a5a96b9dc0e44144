//! A named state machine that lives in memory, offers a digest, and makes a beginner's mistakes on request.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use d_engine::prelude::*;
use d_engine::server::state_machine::StateDigest;
use d_engine::server::storage::LogPosition;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::TIMEOUT;

use super::parts::Parts;

/// Where its snapshots have their file.
const SAVED: &str = ".nested/LOG";

#[derive(Clone, Default)]
pub(super) struct List {
    pub(super) parts: Arc<Parts>,
    pub(super) name: Option<&'static str>,
    /// Changes what `applied` reports.
    pub(super) mistake: Option<fn(&mut AppliedState)>,
    /// Added to its hash.
    pub(super) skew: u64,
    pub(super) digest_version: u32,
}

impl List {
    pub(super) async fn start(&self, fleet: &Fleet, id: u32) -> Result<EmbeddedEngine, EmbeddedError> {
        EmbeddedEngine::start_machine(config(fleet, id), self.clone()).await
    }

    /// Starts node 1, and waits until it is ready.
    pub(super) async fn ready(&self, fleet: &Fleet) -> EmbeddedEngine {
        let engine = self.start(fleet, 1).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine
    }
}

pub(super) fn config(fleet: &Fleet, id: u32) -> RaftNodeConfig {
    RaftNodeConfig::default().with_override_config(fleet.config(id)).unwrap()
}

impl StateMachine for List {
    fn state_machine_name(&self) -> &'static str {
        self.name.unwrap_or("list")
    }

    fn applied(&self) -> AppliedState {
        let mut applied = self.parts.applied();
        self.mistake.inspect(|mistake| mistake(&mut applied));
        applied
    }

    fn durable(&self) -> Option<LogPosition> {
        None
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        self.parts.apply(entry)
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        Ok(query)
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        std::fs::create_dir_all(directory.join(SAVED)).unwrap();
        self.parts.save(&directory.join(SAVED))
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.parts.restore(&directory.join(SAVED))
    }

    fn state_digest(&self) -> Option<StateDigest> {
        Some(StateDigest { version: self.digest_version, hash: self.parts.commands().len() as u64 + self.skew })
    }
}

//! The [feature level](crate::feature_level) that each member last reported, saved in a file. A feature may be used
//! only if every member supports it. With the saved levels, the first use of a feature does not need a response from a
//! member that is down, even after this node has restarted.
//!
//! The levels are in a separate file, because a record in the log or the store would itself
//! prevent a downgrade. Each line has a member's ID, its incarnation in hexadecimal, its level, and the word
//! `dates-tokens`. A member without a readable line has to respond before a feature is used.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use d_engine_common::{guard, reached, text};
use d_engine_proto::{NodeId, v1};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::network::Peers;
use crate::consensus::types::Membership;
use crate::feature_level::FeatureLevel;
use crate::storage::layout::PEER_FEATURE_LEVELS_FILE;
use crate::storage::{FileIoGate, durable_file};

/// The maximum bytes to read from the file: enough for thousands of members.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Only 0.9.0 reads this word. After a downgrade without it, a node would accept login tokens that never expire.
const DATES_TOKENS: &str = "dates-tokens";

/// Each member's incarnation and level, by its ID.
type Entries = BTreeMap<u32, (u64, u32)>;

/// Why a feature level cannot be used yet. Of several errors, the smallest is reported, so the variant that a retry
/// cannot resolve comes first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum FeatureLevelError {
    #[error("{0} runs an older version: upgrade it")]
    OlderMember(String),
    #[error("node {0} does not respond, so its version is unknown: {1}")]
    NoResponse(NodeId, String),
    #[error("this node does not know the members yet")]
    UnknownMembers,
}

#[derive(Default)]
pub(crate) struct PeerFeatureLevels {
    entries: Mutex<Entries>,
    has_unsaved_changes: AtomicBool,
    /// Locked while the file is written, so that writes do not overlap.
    path: Mutex<PathBuf>,
}

impl PeerFeatureLevels {
    /// Reads the file in a data directory, if there is one.
    pub(crate) async fn load(data_directory: &Path) -> Self {
        let path = data_directory.join(PEER_FEATURE_LEVELS_FILE);
        let levels = Self { path: Mutex::new(path.clone()), ..Self::default() };
        if let Ok(Ok(entries)) = crate::work::spawn_blocking(move || read(&path)).await
            && guard!("saved-levels")
        {
            reached!("level/loaded");
            *levels.entries.lock() = entries;
        }
        levels
    }

    /// Records a member's response. Its level is lower than before if the member was downgraded.
    pub(crate) fn note_hello_response(&self, hello: &v1::HelloResponse) {
        let entry = (hello.incarnation, hello.feature_level);
        if self.entries.lock().insert(hello.node_id, entry) != Some(entry) {
            self.has_unsaved_changes.store(true, Ordering::Release);
        }
    }

    /// Whether a member supports a level, by its last response; `None` if this incarnation has never responded.
    fn supports(&self, id: u32, incarnation: u64, level: FeatureLevel) -> Option<bool> {
        let (known_incarnation, reported_level) = *self.entries.lock().get(&id)?;
        (known_incarnation == incarnation).then_some(level.number() <= reported_level)
    }

    /// Asks every other member whether it supports a level. If a member does not respond within `timeout`, the level in
    /// its last response is used. A member that has not started yet is checked when it starts.
    pub(crate) async fn check_members(
        &self,
        peers: &Peers,
        membership: &Membership,
        level: FeatureLevel,
        timeout: Duration,
    ) -> Result<(), FeatureLevelError> {
        if membership.members.is_empty() {
            return Err(FeatureLevelError::UnknownMembers);
        }
        let others = membership
            .members
            .iter()
            .filter(|(id, (member, _))| id.get() != peers.local.node_id && member.has_started());
        let responses = others.map(async |(id, (member, _))| {
            let hello = peers.probe_member_within(id.get(), member, timeout).await;
            let is_supported = hello
                .inspect(|hello| self.note_hello_response(hello))
                .map(|hello| level.number() <= hello.feature_level);
            match is_supported.or_else(|reason| self.supports(id.get(), member.incarnation, level).ok_or(reason)) {
                Ok(true) => None,
                Ok(false) => Some(FeatureLevelError::OlderMember(format!("node {id}"))),
                Err(reason) => Some(FeatureLevelError::NoResponse(*id, reason)),
            }
        });
        join_all(responses).await.into_iter().flatten().min().map_or(Ok(()), Err)
    }

    /// Writes the file, without former members, if a level has changed.
    pub(super) async fn save(self: &Arc<Self>, file_io_gate: &FileIoGate, is_member: impl Fn(u32) -> bool) {
        if !self.has_unsaved_changes.swap(false, Ordering::AcqRel) {
            return;
        }
        self.entries.lock().retain(|id, _| is_member(*id));
        let levels = Arc::clone(self);
        let saving = file_io_gate.unless_closed(move || {
            let path = levels.path.lock();
            let entries = levels.entries.lock().clone();
            if let Err(error) = write(&path, &entries) {
                // Remove the old file: it may overstate the level of a member that was downgraded since.
                let _ = fs::remove_file(&*path);
                tracing::warn!(
                    file = %text::path(&path),
                    %error,
                    "cannot save the members' feature levels; after a restart, the first use of a feature will need \
                     all members"
                );
            }
        });
        let _ = crate::work::spawn_blocking(saving).await;
    }
}

fn read(path: &Path) -> io::Result<Entries> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let parse_line = |line: &str| {
        let mut words = line.split_whitespace();
        let id: u32 = words.next()?.parse().ok()?;
        let incarnation = u64::from_str_radix(words.next()?, 16).ok()?;
        let level: u32 = words.next()?.parse().ok()?;
        Some((id, (incarnation, level)))
    };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(parse_line).collect())
}

fn write(path: &Path, entries: &Entries) -> io::Result<()> {
    let lines =
        entries.iter().map(|(id, (incarnation, level))| format!("{id} {incarnation:016x} {level} {DATES_TOKENS}\n"));
    durable_file::replace(path, &path.with_extension("new"), lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn load(directory: &Path) -> Arc<PeerFeatureLevels> {
        Arc::new(PeerFeatureLevels::load(directory).await)
    }

    #[tokio::test]
    async fn last_reported_level_survives_a_restart_also_after_a_downgrade() {
        let directory = tempfile::tempdir().unwrap();
        for (feature_level, has_counters) in [(5, true), (3, false)] {
            let levels = load(directory.path()).await;
            levels.note_hello_response(&v1::HelloResponse {
                node_id: 2,
                incarnation: 0xab,
                feature_level,
                ..Default::default()
            });
            levels.save(&FileIoGate::default(), |_| true).await;
            let levels = load(directory.path()).await;
            assert_eq!(levels.supports(2, 0xab, FeatureLevel::Counters), Some(has_counters));
            assert_eq!(levels.supports(2, 0xcd, FeatureLevel::Counters), None, "a replacement may be older");
            let file = fs::read_to_string(directory.path().join(PEER_FEATURE_LEVELS_FILE)).unwrap();
            assert_eq!(file, format!("2 00000000000000ab {feature_level} dates-tokens\n"), "as 0.9.0 reads it");
        }
    }

    #[tokio::test]
    async fn corrupt_lines_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(PEER_FEATURE_LEVELS_FILE), b"1 \xff 5\n2 00000000000000ab 5\n3 ab").unwrap();
        let levels = load(directory.path()).await;
        assert_eq!([1, 2, 3].map(|id| levels.supports(id, 0xab, FeatureLevel::Users)), [None, Some(true), None]);
    }
}

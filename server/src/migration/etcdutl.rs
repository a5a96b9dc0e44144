//! Converts an etcd data directory that `etcdutl snapshot restore` has written into a d-engine data directory. This is
//! possible only if no etcd has appended a log entry to that directory since the restore.
//!
//! Until then, all members of the restored cluster have the same data, so each can convert its own directory. etcd's
//! WAL shows that state: its only log entries add the members, one entry each, and its snapshot record has the index of
//! the last of these entries.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use d_engine_proto::{NodeId, Term};
use prost::Message;
use serde_json::Value;

use super::wal::{self, ENTRY_RECORD, Entry, METADATA_RECORD, SNAPSHOT_RECORD, Snapshot};
use super::{EtcdData, Migrated, MigrationError, RestoreOptions};
use crate::backup::io_error;
use crate::config::{LogEngine, MemberUrl};

/// `raftpb.EntryConfChange`: the kind of a log entry that changes the membership.
const MEMBER_ENTRY: i32 = 1;

/// `etcdserverpb.Metadata`
#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

/// `raftpb.ConfChange`
#[derive(Message)]
struct MemberChange {
    #[prost(uint64, tag = "3")]
    member_id: u64,
    /// The member, as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// A directory that `etcdutl` has restored, with the cluster that was passed to `etcdutl`.
pub(crate) struct EtcdutlRestore {
    database: PathBuf,
    node_id: NodeId,
    peer_addresses: BTreeMap<NodeId, String>,
    names: BTreeMap<NodeId, String>,
    /// The time at which the WAL was written or copied here, in Unix seconds, used as a Raft term. A candidate whose
    /// log ends in an earlier term is left over from an earlier restore, so the restored member does not vote for it.
    pub(crate) restored_at: Term,
    /// etcd's cluster ID, which etcdutl derives from the members and its `--initial-cluster-token`.
    cluster_id: u64,
}

impl EtcdutlRestore {
    /// Reads the WAL in `wal_directory`, which defaults to `wal` in etcd's directory `member`. Returns `None` if etcd
    /// has run there since the restore. Blocks.
    ///
    /// # Errors
    /// If the WAL is missing, corrupt or unreadable.
    pub(crate) fn find(member_directory: &Path, wal_directory: Option<&Path>) -> Result<Option<Self>, MigrationError> {
        let files = wal::files_with_entries_after(wal_directory.unwrap_or(&member_directory.join("wal")), 0)?;
        // A restore leaves exactly one WAL file, which begins at index 0.
        let [(0, file)] = &files[..] else { return Ok(None) };
        let (mut metadata, mut members, mut entry_count, mut snapshot_index) =
            (Metadata::default(), BTreeMap::new(), 0, 0);
        let (previous_checksum, is_last_file) = (None, true);
        wal::read_records(file, previous_checksum, is_last_file, |record| {
            match record.kind {
                METADATA_RECORD => metadata = Metadata::decode(record.data)?,
                SNAPSHOT_RECORD => snapshot_index = Snapshot::decode(record.data)?.index,
                ENTRY_RECORD => {
                    entry_count += 1;
                    members.extend(added_member(Entry::decode(record.data)?));
                }
                _ => {}
            }
            Ok(())
        })?;
        // Uses ctime, because a copy of the directory that is restored a second time would keep its mtime.
        let ctime_seconds = file.metadata().map_err(io_error("read", file))?.ctime();
        // Node IDs count from 1 in the order of the member names, as the command `d-engine etcd` assigns them.
        let with_node_ids = || (1..).map(NodeId).zip(members.values());
        let this_member = with_node_ids().find(|(_, (id, _))| *id == metadata.member_id);
        // etcd has not run if the snapshot record has the index of the last entry, and every entry adds a member.
        let is_as_restored = entry_count == snapshot_index && entry_count == members.len() as u64;
        Ok(this_member.filter(|_| is_as_restored).map(|(node_id, _)| Self {
            database: member_directory.join("snap/db"),
            node_id,
            peer_addresses: with_node_ids().map(|(id, (_, address))| (id, address.clone())).collect(),
            names: (1..).map(NodeId).zip(members.keys().cloned()).collect(),
            restored_at: Term(ctime_seconds.unsigned_abs()),
            cluster_id: metadata.cluster_id,
        }))
    }

    /// Creates this member's node in the new directory `into`, as [`EtcdData::restore`] does. The revision is not
    /// bumped: the operator has already chosen it with `etcdutl`.
    pub(crate) fn convert(self, into: &Path, log_engine: LogEngine) -> Result<Migrated, MigrationError> {
        let file = File::open(&self.database).map_err(io_error("open", &self.database))?;
        let verify_checksum = true;
        let data = EtcdData::open(file, &self.database, verify_checksum, &mut |_, _, _| {})?;
        let options = RestoreOptions {
            cluster_token: format!("{:x}", self.cluster_id),
            log_engine,
            names: self.names,
            continue_revisions: true,
            ..RestoreOptions::new(into.to_owned(), self.node_id, self.peer_addresses)
        };
        data.restore(&options, &mut |_, _, _| {})
    }
}

fn added_member(entry: Entry) -> Option<(String, (u64, String))> {
    let change = MemberChange::decode(entry.data).ok().filter(|_| entry.kind == MEMBER_ENTRY)?;
    let member: Value = serde_json::from_slice(&change.context).ok()?;
    let url = member["peerURLs"].as_array()?.iter().filter_map(|url| MemberUrl::parse(url.as_str()?).ok()).min()?;
    Some((member["name"].as_str()?.to_owned(), (change.member_id, url.address)))
}

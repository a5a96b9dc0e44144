//! The errors that stop a node, at startup or later.

use std::path::PathBuf;
use std::sync::Arc;

use d_engine_common::text;
use d_engine_proto::{LogIndex, NodeId, Term};

use super::membership_refused::MembershipRefused;
use crate::storage::StorageError;
use crate::storage::layout::DIVERGED_FILE;
use crate::storage::owner_file::OWNER_FILE;

/// Why a node does not start, or had to stop.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, but the configuration says node {expected}: correct \
         cluster.node_id or cluster.db_root_dir; if this is node {expected}, move the directory aside, because \
         node {found} may need it"
    )]
    OtherNodesDirectory {
        /// The configured node.
        expected: NodeId,
        /// The directory's node.
        found: NodeId,
    },
    /// The log was lost, but the state machine's data was not.
    #[error(
        "the state machine has applied entry {applied}, but the log ends at {last}: if the machine lost power while \
         raft.persistence.strategy was MemFirst, start the node with MemFirst once, then with DiskFirst; otherwise the \
         log directory was lost or replaced: restore it, or, if the other voters are a quorum, remove the member from \
         the cluster, move the whole data directory aside and add it again; without a quorum, keep the directory, \
         which may have the only copy of writes"
    )]
    StateWithoutLog {
        /// The last entry applied.
        applied: LogIndex,
        /// The last entry of the log; 0: none.
        last: LogIndex,
    },
    /// Log and state machine contradict each other.
    #[error(
        "the state machine has applied entry {index} of term {applied}, but that entry has term {found} in the log: \
         the state and the log are from different nodes, or committed writes were lost; move the whole data directory \
         away and keep it, as it may have the only copy of those writes; then remove the member and add it again"
    )]
    StateOfAnotherLog {
        /// The entry.
        index: LogIndex,
        /// Its term, as the state machine knows it.
        applied: Term,
        /// Its term in the log.
        found: Term,
    },
    /// The data directory cannot be used, or the disk failed.
    #[error(transparent)]
    Storage(#[from] Arc<StorageError>),
    /// The peers' responses show that this node must not run as a member, for example because it was removed.
    #[error(transparent)]
    Refused(#[from] MembershipRefused),
    /// A task or thread that the node relies on panicked: a bug.
    #[error(
        "{task} panicked, and the node cannot run without it: restart the node, and report this bug with the node's \
         log"
    )]
    Panicked {
        /// The task or thread.
        task: &'static str,
    },
    /// This node's state has diverged from that of the other members.
    #[error(
        "the state of this node diverged from the cluster's after log entry {index} (hash {ours:016x}, expected \
         {right:016x}), so the node must not serve requests; if the other voters are a quorum, remove the member \
         from the cluster, move its data aside and add it again; otherwise keep the data, which may have the only \
         copy of writes"
    )]
    Diverged {
        /// The entry after which the states were compared.
        index: LogIndex,
        /// The hash of this node's state.
        ours: u64,
        /// The correct hash: that of the cluster's state.
        right: u64,
    },
    /// As [`Diverged`](Self::Diverged), found in an earlier run.
    #[error("the file {DIVERGED_FILE} marks this data directory as unusable: {found}")]
    MarkedDiverged {
        /// The description that the earlier run recorded.
        found: String,
    },
    /// The node was asked to stop. This ends its tasks, but is not a failure.
    #[error("consensus was stopped")]
    Stopped,
    /// openraft failed to start, or stopped with an error.
    #[error("consensus stopped: {0}")]
    Raft(String),
    /// The snapshot directory was written by a node with another log.
    #[error(
        "the snapshot in {} belongs to another node than this log: if the log's volume is not mounted, mount it; if \
         engines share the directory, give each its own cluster.db_root_dir; if the log is lost, move the snapshot \
         away and keep it, because it may be the last copy of the data",
        text::path(path)
    )]
    OtherNodesSnapshots {
        /// The snapshot directory.
        path: PathBuf,
    },
    /// The state machine's data was written in another cluster than the log.
    #[error("the state machine's data belongs to another cluster than the log: open the log and the state of one node")]
    OtherClustersState,
    /// The node has run a different state machine before.
    #[error(
        "this node's data was written by the state machine {found:?}, but the node now runs {expected:?}: start the \
         application that wrote it; if only the name has changed, delete {}",
        text::path(&path.join(OWNER_FILE))
    )]
    OtherStateMachine {
        /// The snapshot directory, which records the name.
        path: PathBuf,
        /// The name of the state machine that was started.
        expected: &'static str,
        /// The recorded name.
        found: String,
    },
}

//! Starts a node with `cluster.self_replacement`: if its data is corrupt or has diverged, and the cluster can do
//! without it, the data is moved aside (*quarantined*) and the node starts empty. The leader then demotes the member to
//! a learner, accepts the new data directory, and promotes it once it has caught up
//! (`consensus::membership::replacement`).
//!
//! A node that finds corruption while it runs marks its data directory and stops; its next start moves the data. If the
//! cluster needs that node, the next start ignores the mark and uses the data as far as it can.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_proto::v1;
use futures_util::future::BoxFuture;

use super::{Components, Node, NodeError, ShutdownGuard, run_blocking};
use crate::clock::Moment;
use crate::config::RaftNodeConfig;
use crate::consensus::{AddressBook, DiscoveryClient, StartError};
use crate::limits::QUARANTINE_WAIT;
use crate::metrics::Metrics;
use crate::storage::layout::{LOG_CONFLICT_FILE, effective_data_directory};
use crate::storage::{FileIoGate, Identity, StorageError, quarantine, read_log_state};
use crate::tls::NodeTls;

/// Pause between two rounds of asking the members.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const TASK_NAME: &str = "moving corrupt data aside";

/// Whether a node that has failed with this configuration found its data corrupt, and will replace itself if it is
/// started again: see `cluster.self_replacement`. Reads a small file.
#[must_use]
pub fn recovers_by_restart(config: &RaftNodeConfig) -> bool {
    may_quarantine(config)
        && quarantine::read_corruption_marker(&effective_data_directory(&config.cluster.db_root_dir)).is_some()
}

/// Whether the configuration allows the node to move corrupt data aside. Both must hold:
/// - `cluster.self_replacement` is enabled.
/// - `initial_cluster` lists another member that does not have the status `joining` (to be added later). A node that
///   lists no other member may have the only copy of the data, and a node that lists only joining members could form a
///   new cluster once it is empty.
pub(super) fn may_quarantine(config: &RaftNodeConfig) -> bool {
    config.cluster.self_replacement && config.lists_another_founder()
}

/// Starts a node that keeps its log and its state in its data directory. The future is boxed, so that its code is not
/// compiled again for every application.
pub(super) fn start_or_quarantine(
    config: RaftNodeConfig,
    shutdown_guard: ShutdownGuard,
    opens_grpc_port: bool,
) -> BoxFuture<'static, Result<Node, NodeError>> {
    Box::pin(async move {
        let root = effective_data_directory(&config.cluster.db_root_dir);
        let components = |was_quarantined| Components {
            was_quarantined,
            shutdown_guard: shutdown_guard.clone(),
            ..Components::default()
        };
        let assemble = |was_quarantined| Node::assemble(config.clone(), components(was_quarantined), opens_grpc_port);
        let (start_after_quarantine, start_with_data) = (|| assemble(true), || assemble(false));
        // An interrupted quarantine is finished even if `cluster.self_replacement` has been disabled since.
        if quarantine::is_unfinished(&root) {
            blocking_with_guard(&shutdown_guard, move || quarantine::resume(&root)).await??;
            return start_after_quarantine().await;
        }
        if let Some(reason) = quarantine::read_corruption_marker(&root) {
            if quarantine_if_expendable(&config, &shutdown_guard, reason).await? {
                return start_after_quarantine().await;
            }
            quarantine::remove_corruption_marker(&root)?;
            // If the node finds the corruption again, it must exit instead of restarting itself forever. Without a
            // `quarantine_directory`, it does not mark its data again.
            let mut node = start_with_data().await?;
            node.quarantine_directory = None;
            return Ok(node);
        }
        match start_with_data().await {
            Err(error)
                if is_corruption(&error, &root)
                    && quarantine_if_expendable(&config, &shutdown_guard, error.to_string()).await? =>
            {
                start_after_quarantine().await
            }
            started => started,
        }
    })
}

/// Runs blocking work that locks the data directory before the node has opened it. The work holds `shutdown_guard`, so
/// the next start of the node waits for the work to finish, even if the async runtime ends first.
async fn blocking_with_guard<T: Send + 'static>(
    shutdown_guard: &ShutdownGuard,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let shutdown_guard = shutdown_guard.clone();
    run_blocking(TASK_NAME, move || {
        let _shutdown_guard = shutdown_guard;
        work()
    })
    .await
}

/// Marks the data directory if the node has stopped because of its data.
pub(super) async fn mark_if_corrupt(failure: &NodeError, root: PathBuf, io_gate: &FileIoGate) {
    if !is_corruption(failure, &root) {
        return;
    }
    let reason = failure.to_string();
    let write_marker = io_gate.unless_closed(move || quarantine::write_corruption_marker(&root, &reason));
    if let Ok(Ok(Err(error))) = run_blocking(TASK_NAME, write_marker).await {
        tracing::error!(%error, "self-replacement: cannot mark the data directory as corrupt");
    }
}

/// Whether the error says that files in `root` are corrupt, or that their state has diverged.
///
/// A log that is missing, or that contradicts the state or the leader's log, does not count: a volume may not be
/// mounted, or this node may have the only copy of writes that the other members have lost. Once the node has recorded
/// such a log conflict, no error counts as corruption.
fn is_corruption(error: &NodeError, root: &Path) -> bool {
    if root.join(LOG_CONFLICT_FILE).exists() {
        return false;
    }
    let storage = match error {
        NodeError::Consensus(StartError::Diverged { .. } | StartError::MarkedDiverged { .. }) => return true,
        // The state is ahead of the log. If the log has entries, it has lost its newest file; otherwise it is missing.
        NodeError::Consensus(StartError::StateWithoutLog { last, .. }) => return last.get() > 0,
        NodeError::Consensus(StartError::Storage(error)) => &**error,
        NodeError::Storage(error) => error,
        _ => return false,
    };
    matches!(storage, StorageError::Corrupt { path, .. } if path.starts_with(root))
}

/// Moves the data aside only if both hold: the configuration allows a quarantine, and the cluster can do without the
/// data. Returns whether the data was moved.
async fn quarantine_if_expendable(
    config: &RaftNodeConfig,
    shutdown_guard: &ShutdownGuard,
    reason: String,
) -> Result<bool, NodeError> {
    if !may_quarantine(config) {
        return Ok(false);
    }
    tracing::error!(
        reason,
        "self-replacement: this node's data is corrupt; checking that the cluster can do without it"
    );
    if let Err(why_not) = wait_until_expendable(config, shutdown_guard).await? {
        tracing::error!("self-replacement: the corrupt data stays in place, because {why_not}");
        return Ok(false);
    }
    let root = effective_data_directory(&config.cluster.db_root_dir);
    blocking_with_guard(shutdown_guard, move || quarantine::move_aside(&root, &reason)).await??;
    Ok(true)
}

/// Waits until the cluster can do without this node's data. After a timeout, the inner error says why it cannot. The
/// wait is needed because the other members may have to elect a leader first.
async fn wait_until_expendable(
    config: &RaftNodeConfig,
    shutdown_guard: &ShutdownGuard,
) -> Result<Result<(), String>, NodeError> {
    let cluster = &config.cluster;
    let (own, others): (Vec<_>, Vec<_>) =
        cluster.initial_cluster.iter().partition(|member| member.id == cluster.node_id);
    let own_address = own.first().map_or("", |own| &own.address);
    let addresses: Vec<_> = others.into_iter().map(|other| other.address.clone()).collect();
    let owned_config = config.clone();
    let (tls, identity) = blocking_with_guard(shutdown_guard, move || {
        let has_tls = owned_config.tls.is_on() || owned_config.peer.cert_file.is_some();
        let tls = has_tls.then(|| NodeTls::load(&owned_config, &Arc::<Metrics>::default()));
        (tls.transpose(), read_log_state(&owned_config.cluster.db_root_dir).and_then(|log| log.identity))
    })
    .await?;
    let discovery = DiscoveryClient::new(
        AddressBook::load(&effective_data_directory(&cluster.db_root_dir)).await,
        tls?.and_then(|tls| tls.peers),
    );
    let deadline = Moment::now() + QUARANTINE_WAIT;
    loop {
        let hellos =
            discovery.query_all_members(&addresses).await.map_err(|reasons| format!("no leader is known ({reasons})"));
        let expendable = hellos.and_then(|hellos| check_expendable(cluster.node_id, own_address, identity, &hellos));
        if expendable.is_ok() || Moment::now() >= deadline {
            return Ok(expendable);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the reason to keep the data of node `id`, unless all of these hold:
/// - The data is this member's own. `identity` has the node and cluster IDs from the corrupt log, if it is readable.
/// - The other voters that follow one leader are a quorum, which proves that the cluster has all committed writes.
/// - The cluster would accept a replacement of the member at `address`.
///
/// `hellos` are the other members' handshake responses.
fn check_expendable(
    id: u32,
    address: &str,
    identity: Option<Identity>,
    hellos: &[v1::HelloResponse],
) -> Result<(), String> {
    let others = || hellos.iter().filter(|hello| hello.node_id != id);
    let leader = others().find(|hello| hello.node_id == hello.leader_id).ok_or("no leader responds")?;
    let is_foreign = |identity: Identity| {
        identity.node_id.get() != id || identity.cluster_id.is_some_and(|own| own != leader.cluster_id)
    };
    if identity.is_some_and(is_foreign) {
        return Err(
            "it belongs to another node or cluster: check cluster.db_root_dir and cluster.initial_cluster".into()
        );
    }
    let is_member = leader.members.iter().any(|member| member.id == id && member.address == address);
    if !is_member {
        return Err(format!("the cluster has no member {id} at {address}"));
    }
    let voters = || leader.members.iter().filter(|member| !member.learner);
    let follows_leader = |voter: &&v1::InitialMember| {
        others().any(|hello| {
            (hello.node_id, hello.cluster_id, hello.leader_id) == (voter.id, leader.cluster_id, leader.node_id)
        })
    };
    let (responding, voter_count) = (voters().filter(follows_leader).count(), voters().count());
    if !Quorum::of(voter_count).is_reached_by(responding) {
        return Err(format!(
            "the cluster may need it: {responding} of the {voter_count} voters respond, which is no quorum"
        ));
    }
    if !leader.allows_self_replacement {
        return Err("the leader does not have cluster.self_replacement enabled".into());
    }
    if others().any(|hello| hello.replaced_too_often.contains(&id)) {
        return Err("this member has reached the limit of self-replacements: check its disk and its memory".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LogIndex, NodeId};

    use super::*;

    #[test]
    fn only_corrupt_files_and_a_diverged_state_count_as_corruption() {
        let path = || PathBuf::from("/data/log");
        let corrupt = |path| StorageError::Corrupt { what: "log".into(), path, message: String::new() };
        let errors: [(NodeError, bool); 10] = [
            (corrupt(path()).into(), true),
            (StartError::Storage(corrupt(path()).into()).into(), true),
            (StartError::MarkedDiverged { found: String::new() }.into(), true),
            (corrupt("the data directory".into()).into(), false),
            (StorageError::Io { action: "write", path: path(), message: "the disk is full".into() }.into(), false),
            (StorageError::NewerFormat { path: path(), found: 2, supported: 1 }.into(), false),
            (StorageError::Locked { path: path() }.into(), false),
            (StartError::StateWithoutLog { applied: LogIndex(1), last: LogIndex(0) }.into(), false),
            (StartError::StateWithoutLog { applied: LogIndex(2), last: LogIndex(1) }.into(), true),
            (StartError::OtherNodesDirectory { expected: NodeId(1), found: NodeId(2) }.into(), false),
        ];
        for (error, expected) in errors {
            assert_eq!(is_corruption(&error, Path::new("/data")), expected, "{error}");
        }
    }

    #[test]
    fn log_conflict_prevents_quarantine_of_corrupt_data() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        let error = StorageError::Corrupt { what: "state".into(), path, message: String::new() }.into();
        assert!(is_corruption(&error, root.path()));
        std::fs::write(root.path().join(LOG_CONFLICT_FILE), "").unwrap();
        assert!(!is_corruption(&error, root.path()));
    }

    #[test]
    fn data_is_expendable_only_if_other_voters_have_quorum_and_allow_replacement() {
        // A change to a healthy three-voter cluster, and a part of the expected error (empty: no error).
        type Row = (fn(&mut Vec<v1::HelloResponse>, &mut Identity), &'static str);
        let rows: [Row; 9] = [
            (|_, _| {}, ""),
            (|hellos, _| drop(hellos.remove(0)), "no leader"),
            (|hellos, _| drop(hellos.remove(1)), "1 of the 3 voters"),
            (|hellos, _| hellos[0].members[1].learner = true, "1 of the 2 voters"),
            (|hellos, _| drop(hellos[0].members.pop()), "no member 3"),
            (|hellos, _| hellos[0].allows_self_replacement = false, "does not have"),
            (|hellos, _| hellos[1].replaced_too_often = vec![3], "the limit"),
            (|_, identity| identity.cluster_id = Some(8), "another node or cluster"),
            (|_, identity| identity.node_id = NodeId(2), "another node or cluster"),
        ];
        for (change, expected) in rows {
            let member = |id| v1::InitialMember { id, address: format!("n{id}"), ..Default::default() };
            let hello = |node_id| v1::HelloResponse {
                node_id,
                cluster_id: 7,
                leader_id: 1,
                allows_self_replacement: true,
                members: (1..=3).map(member).collect(),
                ..Default::default()
            };
            let mut hellos = vec![hello(1), hello(2)];
            let mut identity = Identity { node_id: NodeId(3), incarnation: 33, cluster_id: Some(7) };
            change(&mut hellos, &mut identity);
            let why_not = check_expendable(3, "n3", Some(identity), &hellos).err().unwrap_or_default();
            assert!(why_not.contains(expected) && why_not.is_empty() == expected.is_empty(), "{expected}: {why_not}");
        }
    }
}

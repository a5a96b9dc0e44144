//! Starts a node with `cluster.self_replacement`: if its data is corrupt or has diverged, and the cluster can do without
//! it, the data is moved aside and the node starts empty. `consensus::membership::replacement` does the rest.
//!
//! A node that finds corruption while it runs marks its data directory and stops; its next start moves the data. If the
//! cluster needs that node, the next start ignores the mark and uses the data as far as it can.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::v1;
use futures_util::future::BoxFuture;

use super::{Node, NodeError, Parts, blocking};
use crate::clock::Moment;
use crate::config::RaftNodeConfig;
use crate::consensus::{AddressBook, Inquiry, StartError};
use crate::limits::QUARANTINE_WAIT;
use crate::metrics::Metrics;
use crate::storage::layout::LOG_DIRECTORY;
use crate::storage::log_engine::open_log;
use crate::storage::{Identity, StorageError, has_log, quarantine};
use crate::tls::PortsTls;

/// Pause between two rounds of asking the members.
const PAUSE: Duration = Duration::from_millis(250);
const TASK: &str = "moving corrupt data aside";

/// Whether a node that has failed with this configuration found its data corrupt, and will replace itself if it is
/// started again: see `cluster.self_replacement`. Reads a small file.
#[must_use]
pub fn recovers_by_restart(config: &RaftNodeConfig) -> bool {
    may_quarantine(config) && quarantine::marked(&config.cluster.db_root_dir).is_some()
}

/// A node that knows no other member may have the only copy.
pub(super) fn may_quarantine(config: &RaftNodeConfig) -> bool {
    config.member.self_replacement && config.cluster.initial_cluster.len() > 1
}

/// Starts a node that keeps its log and its state in its data directory. Boxed for the same reason as `Node::assemble`.
pub(super) fn start(config: RaftNodeConfig, serves: bool) -> BoxFuture<'static, Result<Node, NodeError>> {
    Box::pin(async move {
        let root = config.cluster.db_root_dir.clone();
        let assemble =
            |was_quarantined| Node::assemble(config.clone(), Parts { was_quarantined, ..Parts::default() }, serves);
        // Even if the setting was disabled since.
        if quarantine::is_unfinished(&root) {
            blocking(TASK, move || quarantine::resume(&root)).await??;
            return assemble(true).await;
        }
        if let Some(reason) = quarantine::marked(&root) {
            if move_aside_if_spare(&config, reason).await? {
                return assemble(true).await;
            }
            quarantine::unmark(&root)?;
        }
        match assemble(false).await {
            Err(error) if is_corruption(&error, &root) && move_aside_if_spare(&config, error.to_string()).await? => {
                assemble(true).await
            }
            started => started,
        }
    })
}

/// Marks the data directory if the node has stopped because of its data.
pub(super) async fn remember(failure: &NodeError, root: PathBuf) {
    if !is_corruption(failure, &root) {
        return;
    }
    let reason = failure.to_string();
    if let Ok(Err(error)) = blocking(TASK, move || quarantine::mark(&root, &reason)).await {
        tracing::error!(%error, "self-replacement: cannot mark the data directory as corrupt");
    }
}

/// Whether the error says that files in `root` are corrupt, or that their state has diverged.
///
/// A log that is missing, or that contradicts the state or the leader's log, does not count: a volume may not be mounted,
/// or this node may have the only copy of writes that the other members have lost. The last of these errors names no
/// file.
fn is_corruption(error: &NodeError, root: &Path) -> bool {
    let storage = match error {
        NodeError::Consensus(StartError::Diverged { .. } | StartError::MarkedDiverged { .. }) => return true,
        NodeError::Consensus(StartError::Storage(error)) => &**error,
        NodeError::Storage(error) => error,
        _ => return false,
    };
    matches!(storage, StorageError::Corrupt { path, .. } if path.starts_with(root))
}

/// Returns whether the data was moved aside.
async fn move_aside_if_spare(config: &RaftNodeConfig, reason: String) -> Result<bool, NodeError> {
    if !may_quarantine(config) {
        return Ok(false);
    }
    tracing::error!(
        reason,
        "self-replacement: this node's data is corrupt; checking that the cluster can do without it"
    );
    if let Err(obstacle) = wait_until_spare(config).await? {
        tracing::error!("self-replacement: the corrupt data stays in place, because {obstacle}");
        return Ok(false);
    }
    let root = config.cluster.db_root_dir.clone();
    blocking(TASK, move || quarantine::move_aside(&root, &reason)).await??;
    Ok(true)
}

/// The inner error says why the cluster cannot do without this node's data. It waits, since the other members may have
/// to elect a leader first.
async fn wait_until_spare(config: &RaftNodeConfig) -> Result<Result<(), String>, NodeError> {
    let cluster = &config.cluster;
    let (own, others): (Vec<_>, Vec<_>) =
        cluster.initial_cluster.iter().partition(|member| member.id == cluster.node_id);
    let own_address = own.first().map_or("", |own| &own.address);
    let addresses: Vec<_> = others.into_iter().map(|other| other.address.clone()).collect();
    let loaded = config.clone();
    let (tls, identity) = blocking(TASK, move || {
        let has_tls = loaded.tls.is_on() || loaded.peer.cert_file.is_some();
        let tls = has_tls.then(|| PortsTls::load(&loaded, &Arc::<Metrics>::default()));
        (tls.transpose(), read_identity(&loaded.cluster.db_root_dir))
    })
    .await?;
    let inquiry = Inquiry::new(AddressBook::load(&cluster.db_root_dir).await, tls?.and_then(|tls| tls.peers));
    let deadline = Moment::now() + QUARANTINE_WAIT;
    loop {
        let hellos = inquiry.survey(&addresses).await.map_err(|reasons| format!("no leader is known ({reasons})"));
        let spare = hellos.and_then(|hellos| check_spare(cluster.node_id, own_address, identity, &hellos));
        if spare.is_ok() || Moment::now() >= deadline {
            return Ok(spare);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// `None` if the log is too corrupt to tell.
fn read_identity(root: &Path) -> Option<Identity> {
    let log = has_log(root).then(|| open_log(None, &root.join(LOG_DIRECTORY)))?;
    log.ok()?.state().ok()?.identity
}

/// Checks that the members that gave these responses have all committed writes without node `id`, and would replace it.
fn check_spare(id: u32, address: &str, identity: Option<Identity>, hellos: &[v1::HelloResponse]) -> Result<(), String> {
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
    if !leader.members.iter().any(|member| member.id == id && member.address == address) {
        return Err(format!("the cluster has no member {id} at {address}"));
    }
    let voters = || leader.members.iter().filter(|member| !member.learner);
    let follows = |voter: &&v1::InitialMember| {
        others().any(|hello| {
            (hello.node_id, hello.cluster_id, hello.leader_id) == (voter.id, leader.cluster_id, leader.node_id)
        })
    };
    let (responding, voters) = (voters().filter(follows).count(), voters().count());
    if 2 * responding <= voters {
        return Err(format!(
            "the cluster may need it: {responding} of the {voters} voters respond, which is no quorum"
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

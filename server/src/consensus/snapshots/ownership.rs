//! Checks at startup that the snapshots and the state machine's files (the *state*) belong to the node whose log was
//! opened. An embedding application chooses the three locations separately, so it can mix them up.
//!
//! The log stores its node's identity, and the snapshot directory has a file that names its owner, a [`SnapshotOwner`].
//! The state names no owner, because its format may be the application's, and a snapshot directory may lack the
//! file. Both are therefore recognised by the membership that they contain: it lists the members' incarnations, which
//! are random, so two clusters have none in common.

use std::collections::BTreeSet;
use std::sync::Arc;

use d_engine_proto::LogIndex;

use super::{Snapshot, SnapshotStore};
use crate::consensus::failure::StartError;
use crate::consensus::types::{Payload, RaftMembership, entry};
use crate::state_machine::{AppliedState, StateMachine, are_state_machines_compatible};
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::{Identity, StorageEngine};

/// Checks the snapshots and the state, and records this node as the owner. A directory without a snapshot may change
/// its owner. Blocks.
pub(crate) fn check_and_claim_ownership(
    snapshots: &SnapshotStore,
    identity: Identity,
    engine: &dyn StorageEngine,
    state_machine: &dyn StateMachine,
) -> Result<(), StartError> {
    let (path, name, applied) = (snapshots.root.clone(), state_machine.state_machine_name(), state_machine.applied());
    let recorded = SnapshotOwner::read(&path);
    match (&recorded, snapshots.current()) {
        (Some(owner), _) if owner.incarnation == identity.incarnation => {
            // A node without a cluster ID has never joined, for example because the cluster rejected its kind of state
            // machine. It has no data yet, so it may start again with another state machine.
            let is_compatible =
                identity.cluster_id.is_none() || are_state_machines_compatible(name, &owner.state_machine);
            if !is_compatible {
                return Err(StartError::OtherStateMachine { path, expected: name, found: owner.state_machine.clone() });
            }
        }
        (Some(_), Some(_)) => return Err(StartError::OtherNodesSnapshots { path }),
        (None, Some(snapshot)) if is_unrelated(&snapshot, identity, engine, &applied)? => {
            if applied.position < Some(snapshot.position()) {
                return Err(StartError::OtherNodesSnapshots { path });
            }
            // The snapshot may be another cluster's, or may merely predate all current members. Discarding it is safe
            // in both cases, because the state is at least as new, and another snapshot can be built from it.
            drop(snapshot);
            snapshots.discard_current().map_err(Arc::new)?;
        }
        _ => {}
    }
    check_state(snapshots, engine, &applied)?;
    let owner =
        SnapshotOwner { node_id: identity.node_id, incarnation: identity.incarnation, state_machine: name.to_owned() };
    // A failed write is not fatal, because a node must be able to start on a full disk.
    if recorded.as_ref() != Some(&owner)
        && let Err(error) = owner.write(&path)
    {
        tracing::warn!(%error, "cannot record the owner of the snapshot directory; the next start tries again");
    }
    Ok(())
}

/// Whether the snapshot's membership has neither this node nor any member that this node knows. False if this node
/// knows no member: it may have received a snapshot from before it was added.
fn is_unrelated(
    snapshot: &Snapshot,
    identity: Identity,
    engine: &dyn StorageEngine,
    applied: &AppliedState,
) -> Result<bool, StartError> {
    let in_snapshot = snapshot.manifest.membership().and_then(|(_, bytes)| decode_incarnations(bytes));
    let Some(in_snapshot) = in_snapshot.filter(|all| !all.contains(&identity.incarnation)) else { return Ok(false) };
    let known_members = match &applied.membership {
        Some((_, bytes)) => decode_incarnations(bytes),
        // The state has no membership: it is kept in memory, or was never flushed. Use the log's first entry instead,
        // if it has not been purged.
        None => initial_incarnations(engine)?,
    };
    Ok(known_members.is_some_and(|known_members| in_snapshot.is_disjoint(&known_members)))
}

/// The incarnations of the members that formed the cluster, if the log still has its first entry.
fn initial_incarnations(engine: &dyn StorageEngine) -> Result<Option<BTreeSet<u64>>, StartError> {
    // Entry 0 is the initial membership.
    let record = engine.read(LogIndex(0), LogIndex(1), 0).map_err(Arc::new)?.pop();
    Ok(match record.and_then(|record| entry::decode(record).ok()).map(|entry| entry.payload) {
        Some(Payload::Membership(membership)) => Some(incarnations(&membership)),
        _ => None,
    })
}

/// Checks that the state belongs to this log: its last applied membership must equal the log entry at the same
/// position, or, if that entry was purged, the snapshot's membership.
fn check_state(
    snapshots: &SnapshotStore,
    engine: &dyn StorageEngine,
    applied: &AppliedState,
) -> Result<(), StartError> {
    let Some((position, bytes)) = &applied.membership else { return Ok(()) };
    let next = LogIndex(position.index.get().saturating_add(1));
    let record = engine.read(position.index, next, 0).map_err(Arc::new)?.pop();
    let logged = record.filter(|record| record.position == *position).and_then(|record| entry::decode(record).ok());
    let expected = match logged.map(|entry| entry.payload) {
        Some(Payload::Membership(membership)) => Some(incarnations(&membership)),
        Some(_) => return Err(StartError::OtherClustersState),
        None => snapshots.current().and_then(|snapshot| {
            snapshot
                .manifest
                .membership()
                .filter(|(at, _)| at == position)
                .and_then(|(_, bytes)| decode_incarnations(bytes))
        }),
    };
    match expected.zip(decode_incarnations(bytes)) {
        Some((expected, found)) if expected != found => Err(StartError::OtherClustersState),
        _ => Ok(()),
    }
}

fn decode_incarnations(membership: &[u8]) -> Option<BTreeSet<u64>> {
    entry::decode_membership(membership).ok().as_ref().map(incarnations)
}

/// The members' incarnations. A member that was added but has never started has none yet.
fn incarnations(membership: &RaftMembership) -> BTreeSet<u64> {
    membership.nodes().filter(|(_, member)| member.has_started()).map(|(_, member)| member.incarnation).collect()
}

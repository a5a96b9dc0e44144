//! The commands of operators. Each has a client of its own, so several may run at once, and any may be interrupted.

use std::collections::BTreeSet;
use std::fs;
use std::rc::Rc;

use d_engine_client::{Error, NodeId, Revision};
use d_engine_proto::etcdserverpb::CompactionRequest;
use d_engine_proto::v1::{self, access_change::Change, change_member_request::Change as MemberChange};
use d_engine_server::backup::{self, Archive};
use d_engine_server::consensus::Membership;
use d_engine_tests::wait;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Turn, unique};
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::{restore, trace};

/// The storage format of a store that has roles.
const FORMAT_FOR_ROLES: u32 = 5;

/// Sometimes the leadership is transferred back at once, so work that a leader has begun ends in a later term.
pub(super) async fn transfer(Turn { cluster, victim, .. }: Turn) {
    let (client, leader) = (cluster.client(), cluster.leader());
    let transfer_to = async |id: u32| {
        let response = interruptible(client.transfer_leadership().to(NodeId(id))).await;
        if let Some(winner) = response.and_then(|it| it.leader).filter(|winner| winner.id != NodeId(id)) {
            cluster.report(format!("a transfer to member {id} was reported as done, but member {} leads", winner.id));
        }
    };
    if leader.as_ref() == Some(&victim) {
        interruptible(client.transfer_leadership()).await;
    } else {
        transfer_to(victim.id).await;
    }
    if let Some(leader) = leader.filter(|_| one_in(3)) {
        transfer_to(leader.id).await;
    }
}

pub(super) async fn add(Turn { cluster, victim, .. }: Turn) {
    let member = v1::AddMember { peer_address: victim.peer_address(), stays_learner: one_in(4) };
    repeat(cluster, victim.id, MemberChange::Add(member)).await;
}

pub(super) async fn remove(Turn { cluster, victim, .. }: Turn) {
    repeat(cluster, victim.id, MemberChange::Remove(v1::RemoveMember { id: victim.id })).await;
}

pub(super) async fn promote(Turn { cluster, victim, .. }: Turn) {
    repeat(cluster, victim.id, MemberChange::Promote(v1::PromoteMember { id: victim.id })).await;
}

pub(super) async fn demote(Turn { cluster, victim, .. }: Turn) {
    repeat(cluster, victim.id, MemberChange::Demote(v1::DemoteMember { id: victim.id })).await;
}

/// Asks for a change of a member, and often asks again without waiting, at every node that believes that it leads.
async fn repeat(cluster: &Cluster, id: u32, change: MemberChange) {
    let (client, force) = (cluster.client(), one_in(6));
    let request = match &change {
        MemberChange::Add(member) if member.stays_learner => client.add_learner(&member.peer_address),
        MemberChange::Add(member) => client.add_member(&member.peer_address),
        MemberChange::Remove(_) => client.remove_member(NodeId(id)),
        MemberChange::Promote(_) => client.promote_member(NodeId(id)),
        MemberChange::Demote(_) => client.demote_member(NodeId(id)),
    };
    // The client would not ask a leader that has lost its lease.
    let ask_directly = async |leader: Rc<Machine>| {
        let request = leader.direct.timed(v1::ChangeMemberRequest { change: Some(change.clone()), force });
        check_change(cluster, id, &change, leader.direct.cluster().change_member(request)).await;
    };
    let again = async {
        if fastrand::bool() {
            wait::pass(time_between(10, 2000)).await;
            join_all(cluster.leaders().into_iter().filter(|leader| cluster.has(leader)).map(ask_directly)).await;
        }
    };
    tokio::join!(check_change(cluster, id, &change, if force { request.force() } else { request }), again);
}

/// If the request succeeds, a membership that was the committed one meanwhile must show its result.
async fn check_change<T, E>(
    cluster: &Cluster,
    id: u32,
    change: &MemberChange,
    request: impl IntoFuture<Output = Result<T, E>>,
) {
    let first = cluster.invariants.borrow().memberships().len().saturating_sub(1);
    if interruptible(request).await.is_none() {
        return;
    }
    // Whether the member votes afterwards; `None` if it is no member.
    let (done, results): (_, &[_]) = match change {
        MemberChange::Add(_) => ("added", &[Some(false), Some(true)]),
        MemberChange::Remove(_) => ("removed", &[None]),
        MemberChange::Promote(_) => ("promoted", &[Some(true)]),
        MemberChange::Demote(_) => ("demoted", &[Some(false)]),
    };
    trace::say(&format!("an operator has {done} member {id}"));
    // A single voter can commit several memberships within one step, of which only the last is seen.
    let shows_result = |members: &Membership| {
        members.voters().count() == 1 || results.contains(&members.members.get(&NodeId(id)).map(|(_, votes)| *votes))
    };
    if !cluster.invariants.borrow().memberships()[first..].iter().any(|members| shows_result(members)) {
        cluster.report(format!("member {id} was reported as {done}, which no committed membership shows"));
    }
}

/// A leader may list an old membership, but only one that was committed.
pub(super) async fn list_members(Turn { cluster, victim, .. }: Turn) {
    let victim = fastrand::choice(cluster.leaders()).filter(|leader| cluster.has(leader)).unwrap_or(victim);
    let Ok(response) = victim.direct.cluster().members(victim.direct.timed(v1::MembersRequest::default())).await else {
        return;
    };
    let listed: BTreeSet<_> = response.get_ref().members.iter().map(|member| NodeId(member.id)).collect();
    // As in `check_change`, a single voter may have committed memberships that were not seen.
    let explains = |members: &Rc<Membership>| members.voters().count() == 1 || members.members.keys().eq(&listed);
    let was_committed = cluster.invariants.borrow().memberships().iter().any(explains);
    if !listed.is_empty() && !was_committed && victim.leads() {
        cluster.report(format!("{victim} lists the members {listed:?}, which were never committed"));
    }
}

async fn interruptible<T, E>(request: impl IntoFuture<Output = Result<T, E>>) -> Option<T> {
    timeout(if one_in(4) { time_between(20, 500) } else { OPERATOR_TIMEOUT }, request).await.ok()?.ok()
}

pub(super) async fn backup(turn: Turn) {
    save_backup(turn.cluster, &turn.victim).await;
}

/// Tries to save a backup. One that has arrived must be intact.
pub(crate) async fn save_backup(cluster: &Cluster, machine: &Machine) {
    let client = cluster.client();
    let receive = async {
        let (mut snapshot, mut bytes) = (client.snapshot(&machine.own_address()).await?, Vec::new());
        while let Some(piece) = snapshot.next().await? {
            bytes.extend(piece);
        }
        Ok::<_, Error>(bytes)
    };
    let Some(bytes) = interruptible(receive).await.filter(|_| cluster.model.borrow().promises_safety()) else { return };
    let path = cluster.place.join(format!("backups/{}", cluster.ledger.borrow().backups.len()));
    fs::create_dir_all(cluster.place.join("backups")).expect("the directory can be made");
    fs::write(&path, bytes).expect("the backup can be written");
    if let Err(error) = Archive::open(&path).and_then(|archive| archive.verify()) {
        cluster.report(format!("the backup of {machine} is corrupt: {error}"));
    }
    trace::say(&format!("a backup of {machine} is saved"));
    cluster.ledger.borrow_mut().backups.push(path);
}

/// Recovers a copy of a member's volume, as for staging. The copy may be taken at any point of a catch-up.
pub(super) async fn recover_copy(Turn { cluster, victim, .. }: Turn) {
    // It costs as much as several other requests.
    if !one_in(4) || victim.node().is_none_or(|node| node.progress().applied.get() == 0) {
        return;
    }
    let image = victim.take_image().expect("it has started");
    let node = restore::new_node(victim.id, cluster.place.join("staging"));
    if let Err(error) = backup::force_recover(image.write_log(), &node) {
        cluster.report(format!("a copy of {victim} cannot be recovered: {error}"));
    }
    let _ = fs::remove_dir_all(node.data_directory);
}

/// A node whose state differs stops. That fails the run, unless a fault explains it.
pub(super) async fn check(turn: Turn) {
    interruptible(turn.cluster.client().check()).await;
}

/// Compacts through either API. etcd's API must then reject the same revision.
pub(super) async fn compact(Turn { cluster, victim, .. }: Turn) {
    let oldest = cluster.ledger.borrow().compactable.saturating_sub(fastrand::u64(..20));
    let compact_as_etcd = async || {
        let request = CompactionRequest { revision: oldest.cast_signed(), ..Default::default() };
        victim.direct.etcd().compact(victim.direct.timed(request)).await.is_ok()
    };
    let is_compacted = if fastrand::bool() {
        compact_as_etcd().await
    } else {
        interruptible(cluster.client().compact(Revision(oldest))).await.is_some()
    };
    if is_compacted && oldest > 1 && compact_as_etcd().await {
        cluster.report(format!("the history before revision {oldest} was compacted twice"));
    }
}

pub(super) async fn add_role(Turn { cluster, .. }: Turn) {
    let role = unique("role");
    if interruptible(cluster.client().change_access(Change::AddRole(role.clone()))).await.is_some() {
        let mut ledger = cluster.ledger.borrow_mut();
        ledger.roles.push(role);
        ledger.require_format(FORMAT_FOR_ROLES);
    }
}

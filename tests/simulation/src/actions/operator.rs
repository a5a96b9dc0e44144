//! The commands of operators. Each has a client of its own, so several may run at once, and any may be interrupted.

use std::collections::BTreeSet;
use std::fs;

use d_engine_client::{ChangeMember, Client, Error, NodeId, Revision};
use d_engine_proto::v1::{self, access_change::Change};
use d_engine_server::backup::Archive;
use d_engine_server::consensus::Membership;
use d_engine_tests::wait;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Turn, unique};
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::trace;

/// The storage format of a store that has roles.
const FORMAT_FOR_ROLES: u32 = 5;

pub(super) async fn transfer(turn: Turn) {
    let request = turn.cluster.client().transfer_leadership();
    let is_leader = turn.cluster.leader().as_ref() == Some(&turn.victim);
    interruptible(if is_leader { request } else { request.to(NodeId(turn.victim.id)) }).await;
}

pub(super) async fn add(Turn { cluster, victim, .. }: Turn) {
    let (address, stays_learner) = (victim.peer_address(), one_in(4));
    let request =
        |client: Client| if stays_learner { client.add_learner(&address) } else { client.add_member(&address) };
    repeat(cluster, request, victim.id, "added", |votes| votes.is_some()).await;
}

pub(super) async fn remove(Turn { cluster, victim, .. }: Turn) {
    *cluster.ledger.borrow_mut().removals.entry(victim.id).or_default() += 1;
    let request = |client: Client| client.remove_member(NodeId(victim.id));
    repeat(cluster, request, victim.id, "removed", |votes| votes.is_none()).await;
}

pub(super) async fn promote(Turn { cluster, victim, .. }: Turn) {
    let request = |client: Client| client.promote_member(NodeId(victim.id));
    repeat(cluster, request, victim.id, "promoted", |votes| votes == Some(true)).await;
}

pub(super) async fn demote(Turn { cluster, victim, .. }: Turn) {
    let request = |client: Client| client.demote_member(NodeId(victim.id));
    repeat(cluster, request, victim.id, "demoted", |votes| votes == Some(false)).await;
}

/// Gets whether a member votes, or `None` if it is no member.
type IsDone = fn(Option<bool>) -> bool;

/// Asks for a change, and often asks again without waiting, at every node that believes that it leads.
async fn repeat(cluster: &Cluster, request: impl Fn(Client) -> ChangeMember, id: u32, done: &str, is_done: IsDone) {
    let ask = |client| change(cluster, request(client), id, done, is_done);
    let again = async {
        if fastrand::bool() {
            wait::pass(time_between(10, 2000)).await;
            let leaders = cluster.leaders().into_iter().filter(|leader| cluster.has(leader));
            join_all(leaders.map(|leader| ask(cluster.client_of(&leader)))).await;
        }
    };
    tokio::join!(ask(cluster.client()), again);
}

/// If the request succeeds, a membership that was the committed one meanwhile must show its result.
async fn change(cluster: &Cluster, request: ChangeMember, id: u32, done: &str, is_done: IsDone) {
    let first = cluster.invariants.borrow().memberships().len().saturating_sub(1);
    if interruptible(if one_in(6) { request.force() } else { request }).await.is_none() {
        return;
    }
    trace::say(&format!("an operator has {done} member {id}"));
    // A single voter can commit several memberships within one step, of which only the last is seen.
    let shows_result = |members: &Membership| {
        members.voters().count() == 1 || is_done(members.members.get(&NodeId(id)).map(|(_, votes)| *votes))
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
    let was_committed = cluster.invariants.borrow().memberships().iter().any(|it| it.members.keys().eq(&listed));
    if !listed.is_empty() && !was_committed && victim.leads() {
        cluster.report(format!("{victim} lists the members {listed:?}, which were never committed"));
    }
}

async fn interruptible<T>(request: impl IntoFuture<Output = Result<T, Error>>) -> Option<T> {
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
        Ok(bytes)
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

/// A node whose state differs stops. That fails the run, unless a fault explains it.
pub(super) async fn check(turn: Turn) {
    interruptible(turn.cluster.client().check()).await;
}

pub(super) async fn compact(Turn { cluster, .. }: Turn) {
    let oldest = cluster.ledger.borrow().compactable.saturating_sub(fastrand::u64(..20));
    interruptible(cluster.client().compact(Revision(oldest))).await;
}

pub(super) async fn add_role(Turn { cluster, .. }: Turn) {
    let role = unique("role");
    if interruptible(cluster.client().change_access(Change::AddRole(role.clone()))).await.is_some() {
        let mut ledger = cluster.ledger.borrow_mut();
        ledger.roles.push(role);
        ledger.require_format(FORMAT_FOR_ROLES);
    }
}

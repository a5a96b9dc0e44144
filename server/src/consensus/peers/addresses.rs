//! The peer address of each member. That is the address in the membership in this node's log, unless this node has
//! accepted the member's move before the log records it. A node accepts a move without the leader only if its own
//! configuration has the new address, or if the two nodes are the only voters. Otherwise voters could disagree on which
//! process is the member, and which is a clone (`docs/internals/clones-and-moves.md`).
//!
//! Every lookup first reads the latest membership. If a background task updated the addresses instead, a node could
//! count a member's clone towards a quorum for as long as that task is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use d_engine_common::guard;
use d_engine_proto::v1;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use parking_lot::{Mutex, MutexGuard};

use super::confinement::Confinement;
use super::wire::log_id_from_wire;
use crate::consensus::log::Raft;
use crate::consensus::types::{LogId, Member, StoredMembership, TypeConfig, watch_server_state};

pub(crate) struct Addresses {
    /// openraft's watch channel with the latest membership. A lookup takes the channel's read lock. No caller borrows
    /// from this channel, so a lookup cannot deadlock with a caller that holds other metrics of openraft.
    server_metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>,
    known: Mutex<KnownAddresses>,
}

impl Addresses {
    pub(crate) fn new(node_id: u32, initial_cluster: &[v1::InitialMember]) -> Self {
        let configured = initial_cluster.iter().map(|member| (member.id, member.address.clone())).collect();
        let confinement = Confinement::new(node_id, initial_cluster);
        let known = KnownAddresses { node_id, configured, confinement, ..KnownAddresses::default() };
        Self { server_metrics: OnceLock::new(), known: Mutex::new(known) }
    }

    /// Starts following the membership in this node's log. Must finish before a leader can reach the node.
    pub(crate) async fn track_membership(&self, raft: &Raft) {
        let memberships = raft.with_raft_state(|state| {
            (state.membership_state.effective().clone(), state.membership_state.committed().clone())
        });
        // If openraft has stopped, the node fails with its error.
        if let Ok((latest, committed)) = memberships.await {
            let mut known = self.known.lock();
            known.update(&latest, &committed);
            known.end_confinement_unless_required();
        }
        // When the simulation disables the guard `stream-address`, it also reads the membership from a channel that
        // lags. Otherwise streams would rarely lead to a former address, and the simulation would not notice the
        // missing guard.
        #[expect(clippy::disallowed_methods, reason = "`watch_server_state` lags behind by a task")]
        self.server_metrics
            .get_or_init(|| if guard!("stream-address") { raft.server_metrics() } else { watch_server_state(raft) });
    }

    /// The addresses under the latest membership. Blocks all other lookups until it is dropped.
    pub(crate) fn current(&self) -> MutexGuard<'_, KnownAddresses> {
        let mut known = self.known.lock();
        if let Some(server_metrics) = self.server_metrics.get() {
            let state = server_metrics.borrow_watched();
            known.update(&state.membership_config, &state.committed_membership_config);
        }
        known
    }
}

#[derive(Default)]
pub(crate) struct KnownAddresses {
    node_id: u32,
    /// The last membership in the log, committed or not.
    membership: Arc<StoredMembership>,
    committed: Option<LogId>,
    /// The addresses from the setting `initial_cluster`. Each is removed once this process sees it in a membership that
    /// is committed or superseded, so those that remain may be moves that the log has yet to record.
    configured: BTreeMap<u32, String>,
    /// The new address of each member whose move this node has accepted.
    moves: BTreeMap<u32, String>,
    confinement: Option<Confinement>,
}

impl KnownAddresses {
    /// The address of a member. `member` may be an outdated record, so its address is used only if the latest
    /// membership has no member with this ID and incarnation.
    pub(crate) fn address_of<'a>(&'a self, id: u32, member: &'a Member) -> &'a str {
        let latest = self.member_record(id).filter(|latest| latest.incarnation == member.incarnation);
        latest.map_or(&member.peer_address, |latest| self.moves.get(&id).unwrap_or(&latest.peer_address))
    }

    pub(crate) fn is_confined_as_possible_clone(&self) -> bool {
        self.confinement.is_some()
    }

    pub(crate) fn may_contact(&self, address: &str) -> bool {
        self.confinement.as_ref().is_none_or(|it| it.allows(address) || self.moves.values().any(|to| to == address))
    }

    pub(crate) fn note_response(&mut self, address: &str, hello: &v1::HelloResponse) {
        self.confinement.take_if(|it| it.note_response(address, hello).is_break());
    }

    pub(crate) fn note_incoming_hello(&mut self) {
        self.confinement.take_if(|it| it.ends_on_incoming_hello());
    }

    pub(crate) fn has_unrecorded_moves(&self) -> bool {
        !self.moves.is_empty()
    }

    /// Every node starts confined.
    fn end_confinement_unless_required(&mut self) {
        self.confinement.take_if(|it| !it.applies_under(self.node_id, &self.membership));
    }

    pub(super) fn member_record(&self, id: u32) -> Option<&Member> {
        self.membership.membership().get_node(&id)
    }

    /// A member's address in `initial_cluster`, as long as that address may be a new one that the log has yet to
    /// record. Once the log has recorded a configured address, only the log counts: after the member's next move, a
    /// clone may run at that address.
    pub(crate) fn configured_new_address(&self, id: u32) -> Option<&str> {
        self.configured.get(&id).map(String::as_str)
    }

    pub(crate) fn unrecorded_new_address(&self, id: u32) -> Option<&str> {
        self.moves.get(&id).map(String::as_str).or_else(|| self.configured_new_address(id))
    }

    /// Whether the process that responds at `address` is a stale copy that was left there when its member moved away.
    pub(crate) fn is_stale_copy_at_old_address(&self, address: &str, hello: &v1::HelloResponse) -> bool {
        let (id, latest) = (hello.node_id, *self.membership.log_id());
        let is_recorded_elsewhere =
            |member: &Member| member.incarnation == hello.incarnation && member.peer_address != address;
        // First exception: the move is uncommitted, and the member is one of only two voters. If the member returns to
        // its old address, this node must accept it there, because this node alone can neither commit nor undo the
        // move.
        let may_return =
            latest != self.committed && are_the_only_two_voters(self.membership.get_joint_config(), self.node_id, id);
        // Second exception: the other members all moved while this member was down. Their leader then erased this
        // member's addresses from the membership, which shows as an empty `client_address`. But this node's
        // configuration says that the member has stayed at `address`.
        let has_stayed = self.member_record(id).is_some_and(|member| member.client_address.is_empty())
            && self.configured_new_address(id) == Some(address);
        self.member_record(id).is_some_and(is_recorded_elsewhere)
            && hello.in_place_at.is_some_and(|position| Some(log_id_from_wire(position)) < latest)
            && !may_return
            && !has_stayed
            && guard!("left-behind")
    }

    /// Uses `address` for a member until the member's record changes, and returns whether the address was accepted.
    /// `member` is the record under which the caller found that the member does not respond at its known address.
    ///
    /// The address is accepted if it is the recorded one, or if this node may accept the move without the leader. It is
    /// rejected if the log has moved or replaced the member since that record, because a clone may run at `address`.
    pub(super) fn accept_new_address(&mut self, id: u32, member: &Member, address: &str) -> bool {
        let is_record_unchanged =
            |latest: &Member| latest.incarnation == member.incarnation && latest.peer_address == member.peer_address;
        if !self.member_record(id).is_some_and(is_record_unchanged) {
            return false;
        }
        if address == member.peer_address {
            self.moves.remove(&id);
            return true;
        }
        let may_accept = self.may_accept_move_alone(self.membership.get_joint_config(), id, address);
        if may_accept {
            self.moves.insert(id, address.to_owned());
        }
        may_accept
    }

    /// Whether this node may decide alone that a member that no longer responds at its old address has moved to
    /// `address`. The rule also applies if either node is a learner, since a learner may be a voter in a newer log.
    pub(crate) fn may_accept_move_alone(&self, voter_sets: &[BTreeSet<u32>], id: u32, address: &str) -> bool {
        guard!(
            "move-quorum",
            self.configured_new_address(id) == Some(address) || are_the_only_two_voters(voter_sets, self.node_id, id)
        )
    }

    pub(crate) fn accepted_moves_stay_valid_under(&self, voter_sets: &[BTreeSet<u32>]) -> bool {
        self.moves.iter().all(|(id, address)| self.may_accept_move_alone(voter_sets, *id, address))
    }

    fn update(&mut self, latest: &Arc<StoredMembership>, committed: &StoredMembership) {
        if latest.log_id() == self.membership.log_id() && *committed.log_id() == self.committed {
            return;
        }
        self.committed = *committed.log_id();
        // Configured addresses that the log has recorded are dropped. The previous membership counts too, because a
        // node that catches up may replace a membership without seeing it committed.
        let superseded = Some(&*self.membership).filter(|before| before.log_id() < latest.log_id());
        for (id, member) in superseded.into_iter().chain([committed]).flat_map(StoredMembership::nodes) {
            self.configured.retain(|configured, address| (configured, &*address) != (id, &member.peer_address));
        }
        let mut moves = std::mem::take(&mut self.moves);
        // An accepted move ends if the member's record changes, or if the new voters no longer let this node accept it
        // alone.
        moves.retain(|id, address| {
            latest.membership().get_node(id) == self.member_record(*id)
                && self.may_accept_move_alone(latest.get_joint_config(), *id, address)
        });
        (self.membership, self.moves) = (Arc::clone(latest), moves);
        // openraft's metrics are still empty right after the start.
        if latest.log_id().is_some() {
            self.end_confinement_unless_required();
        }
    }
}

/// Whether these are the only two voters, and `other` can commit nothing without `me`. In joint consensus, `other` may
/// already have switched to the last set.
fn are_the_only_two_voters(voter_sets: &[BTreeSet<u32>], me: u32, other: u32) -> bool {
    let voters: BTreeSet<u32> = voter_sets.iter().flatten().copied().collect();
    voters == BTreeSet::from([me, other]) && voter_sets.last().is_some_and(|last| last.contains(&me))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftMembership;

    fn member_at(address: &str) -> Member {
        Member { peer_address: address.to_owned(), ..Member::default() }
    }

    /// The addresses of node 2, whose configuration has member 1 at "configured".
    fn known() -> KnownAddresses {
        KnownAddresses { node_id: 2, configured: [(1, "configured".to_owned())].into(), ..KnownAddresses::default() }
    }

    /// A membership with these voters among members 1 to 3, and with member 1 at `address`.
    fn membership_entry(index: u64, voters: &[u32], address: &str) -> Arc<StoredMembership> {
        let members = BTreeMap::from([(1, member_at(address)), (2, member_at("second")), (3, member_at("third"))]);
        let membership = RaftMembership::new(vec![voters.iter().copied().collect()], members).unwrap();
        Arc::new(StoredMembership::new(Some(LogId::new_term_index(1, index)), membership))
    }

    /// Appends and commits a membership with member 1 at `address`.
    fn commit(known: &mut KnownAddresses, voters: &[u32], address: &str) {
        let next = membership_entry(known.committed.map_or(0, |last| last.index() + 1), voters, address);
        known.update(&next, &next);
    }

    #[test]
    fn committed_address_overrides_stale_record_and_locally_accepted_address() {
        let mut known = known();
        commit(&mut known, &[1, 2], "first");
        assert!(known.accept_new_address(1, &member_at("first"), "accepted"));
        commit(&mut known, &[1, 2], "recorded");
        assert!(!known.accept_new_address(1, &member_at("first"), "first"));
        assert!(!known.accept_new_address(1, &member_at("first"), "accepted"));
        assert_eq!(known.address_of(1, &member_at("first")), "recorded");
    }

    #[test]
    fn configured_address_authorizes_address_change_only_until_committed() {
        let mut known = known();
        commit(&mut known, &[1, 2, 3], "first");
        assert!(!known.accept_new_address(1, &member_at("first"), "elsewhere"));
        assert!(known.accept_new_address(1, &member_at("first"), "configured"));
        assert_eq!(known.address_of(1, &member_at("first")), "configured");

        commit(&mut known, &[1, 2, 3], "configured");
        commit(&mut known, &[1, 2, 3], "elsewhere");
        assert!(!known.accept_new_address(1, &member_at("elsewhere"), "configured"));
        assert_eq!(known.address_of(1, &member_at("elsewhere")), "elsewhere");
    }

    #[test]
    fn uncommitted_entry_consumes_configured_address_unless_truncated() {
        let [first, configured, later] = [(0, "first"), (1, "configured"), (9, "elsewhere")]
            .map(|(index, address)| membership_entry(index, &[1, 2, 3], address));
        for (next, expected) in [(&later, None), (&first, Some("configured"))] {
            let mut known = known();
            known.update(&configured, &first);
            known.update(next, next);
            assert_eq!(known.configured_new_address(1), expected);
        }
    }

    #[test]
    fn process_is_stale_copy_only_at_old_address_from_its_outdated_log() {
        // The entry at index 5 moves member 1 to "new". `in_place_at` is the index of the latest membership of the
        // process that responds at `address`, if that membership records it there.
        let is_stale_copy = |voters: &[u32], committed, address, in_place_at: Option<u64>| {
            let mut known = known();
            known.update(&membership_entry(5, voters, "new"), &membership_entry(committed, voters, "new"));
            let in_place_at = in_place_at.map(|index| v1::LogId { term: 1, index });
            known.is_stale_copy_at_old_address(
                address,
                &v1::HelloResponse { node_id: 1, in_place_at, ..Default::default() },
            )
        };
        assert!(is_stale_copy(&[1, 2, 3], 4, "old", Some(1)));
        assert!(is_stale_copy(&[1, 2], 5, "old", Some(1)));
        assert!(!is_stale_copy(&[1, 2], 4, "old", Some(1)), "the move cannot be committed without it");
        assert!(!is_stale_copy(&[1, 2, 3], 5, "old", None), "it moves back");
        assert!(!is_stale_copy(&[1, 2, 3], 5, "old", Some(6)), "it has moved back");
        assert!(!is_stale_copy(&[1, 2, 3], 5, "new", Some(1)), "it lags");
        assert!(!is_stale_copy(&[1, 2, 3], 5, "configured", Some(1)), "it has never reported from the new address");
    }

    #[test]
    fn two_voter_address_change_requires_this_node_in_every_quorum() {
        assert!(are_the_only_two_voters(&[[1, 2].into()], 2, 1));
        assert!(are_the_only_two_voters(&[[1].into(), [1, 2].into()], 2, 1));
        assert!(are_the_only_two_voters(&[[1, 2].into(), [2].into()], 2, 1));
        assert!(!are_the_only_two_voters(&[[1, 2].into(), [1].into()], 2, 1));
        assert!(!are_the_only_two_voters(&[[1, 2].into(), [1, 2, 3].into()], 2, 1));
        assert!(!are_the_only_two_voters(&[[1, 2, 3].into(), [1, 2].into()], 2, 1));
    }
}

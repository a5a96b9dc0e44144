//! Chooses the node of an attempt, and records what its failure says about the node. The topology makes the choice;
//! here calls wait for it.

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{DetailedStatus, ErrorCode};
use tokio::time::Instant;

use super::deadline::{Deadline, WaitError};
use super::shared::{Shared, State};
use crate::connection::{Address, SUSPECT_AFTER};
use crate::protocol::{Cause, Failure};
use crate::topology::{Pick, Refusal, Route, ServedBy};
use crate::types::{Error, ErrorKind, Leader, Outcome};

/// Why no node could be chosen.
pub(crate) enum NoRoute {
    Ended(WaitError),
    /// Every node that answers refuses this client.
    Refused(Refusal),
}

/// What a failed attempt says of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    Nothing,
    /// Another node may lead: a reason to refresh the member list.
    AskForMembers,
    /// The node named another leader.
    OtherLeader,
}

impl Shared {
    /// Waits until there is a node to ask, and returns its address.
    pub(crate) async fn choose(
        &self,
        served_by: ServedBy,
        tried: &[Address],
        deadline: &Deadline<'_>,
    ) -> Result<Address, NoRoute> {
        loop {
            // Created before the choice, so that no change after it is missed.
            let changed = self.changed.notified();
            let now = Instant::now();
            if now >= deadline.at {
                return Err(NoRoute::Ended(WaitError::Deadline));
            }
            let retry_at = {
                let state = &mut *self.state.lock();
                match state.topology.pick(served_by, tried, now, &mut state.rng) {
                    Pick::Node(address) => return Ok(address),
                    Pick::Wait(retry_at) => {
                        if let Some(refusal) = state.topology.refusal() {
                            return Err(NoRoute::Refused(refusal.clone()));
                        }
                        retry_at.map_or(deadline.at, |again| again.min(deadline.at))
                    }
                }
            };
            // Each round ends with a change, so rounds go on while a request waits. A stream tries the nodes in turn.
            if served_by != ServedBy::Home {
                self.network.refresh_requested.notify_one();
            }
            match deadline.sooner(retry_at).wait(changed).await {
                Ok(()) | Err(WaitError::Deadline) => {}
                Err(ended) => return Err(NoRoute::Ended(ended)),
            }
        }
    }

    /// Waits until there is a node to ask. Returns the route to it, and whether another attempt could follow.
    pub(super) async fn choose_route(
        &self,
        served_by: ServedBy,
        tried: &[Address],
        deadline: &Deadline<'_>,
    ) -> Result<(Arc<Route>, bool), NoRoute> {
        let address = self.choose(served_by, tried, deadline).await?;
        Ok(self.route_to(&mut self.state.lock(), &address, Instant::now()))
    }

    /// Like [`choose_route`](Self::choose_route), but returns `None` instead of waiting.
    pub(super) fn try_route(
        &self,
        served_by: ServedBy,
        tried: &[Address],
        deadline: &Deadline<'_>,
        now: Instant,
    ) -> Option<(Arc<Route>, bool)> {
        if now >= deadline.at {
            return None;
        }
        if tried.is_empty()
            && let Some(route) = self.routes.get(served_by)
        {
            return Some((route, true));
        }
        let state = &mut *self.state.lock();
        let Pick::Node(address) = state.topology.pick(served_by, tried, now, &mut state.rng) else { return None };
        Some(self.route_to(state, &address, now))
    }

    /// Returns the route to a chosen node, and whether another attempt could follow. If so, it also fills the route
    /// cache for the next calls.
    fn route_to(&self, state: &mut State, address: &Address, now: Instant) -> (Arc<Route>, bool) {
        let connection = |address: &Address| self.network.connections.ready(address);
        let another = state.budget.affords_one(now, self.counters.calls());
        if another && self.settings.pipelined {
            state.topology.cache_routes(now, connection);
        }
        (Arc::new(state.topology.route_to(address, connection(address))), another)
    }

    /// Returns the route to a node that is asked whatever is known of it.
    pub(super) fn route(&self, address: &Address) -> Arc<Route> {
        Arc::new(self.state.lock().topology.route_to(address, self.network.connections.ready(address)))
    }

    /// Resolves when an attempt by `route` has become pointless: another node is known to lead, or the connection was
    /// dropped. The latter counts only from `doubtful_at` on, as a slow link that is busy with requests is silent for a
    /// while, too.
    pub(super) async fn until_obsolete(&self, route: &Route, doubtful_at: Instant) {
        loop {
            // Created before the check, so that no change after it is missed. Each refresh ends with one.
            let changed = self.changed.notified();
            let leads_elsewhere = route.leads && self.state.lock().topology.leads_elsewhere(&route.address);
            if leads_elsewhere || (Instant::now() >= doubtful_at && self.was_discarded(route)) {
                return;
            }
            if Instant::now() < doubtful_at {
                // Either way, the state has to be checked again.
                let _ = tokio::time::timeout_at(doubtful_at, changed).await;
            } else {
                changed.await;
            }
        }
    }

    /// Records that a node has forwarded a call to the leader, which cannot be reached from here.
    pub(super) fn note_forwarded(&self, address: &Address) {
        if self.state.lock().topology.forwarded(address) {
            self.changed.notify_waiters();
        }
    }

    /// Whether the connection of a route has been discarded.
    fn was_discarded(&self, route: &Route) -> bool {
        let ready = self.network.connections.ready(&route.address);
        route.connection.as_ref().is_some_and(|used| ready.is_none_or(|ready| !Arc::ptr_eq(&ready, used)))
    }

    /// Records what a failed attempt says about its node. Returns whether it named another leader.
    pub(crate) fn note_failure(&self, address: &Address, failure: &Failure) -> bool {
        let news = self.note(address, failure);
        match news {
            News::Nothing => {}
            News::AskForMembers => self.network.refresh_requested.notify_one(),
            News::OtherLeader => self.notice_leader(),
        }
        news == News::OtherLeader
    }

    /// The same for the control stream or a watch. All clients of a member lose those at once, so each only moves on to
    /// the next member, without asking all of them.
    pub(crate) fn note_stream_failure(&self, address: &Address, failure: &Failure) {
        let is_refused =
            matches!(failure, Failure::WrongCluster(_) | Failure::NotSent(Cause { is_wrong_port: true, .. }));
        if is_refused || !self.state.lock().control.is_supported {
            self.note_failure(address, failure);
            return;
        }
        if failure.is_refused_as(ErrorCode::Unavailable) {
            self.note_leaderless(address);
        }
        if matches!(failure.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded) {
            let state = &mut *self.state.lock();
            state.topology.failed(address, failure.message(), Instant::now(), &mut state.rng);
        }
        self.look_for_other_members();
    }

    /// Tries the advertised addresses that have never answered, so that streams can move there.
    pub(super) fn look_for_other_members(&self) {
        if self.state.lock().topology.has_unproven_address() {
            self.network.refresh_requested.notify_one();
        }
    }

    /// Records that the node at `address` has no leader. If that lasts, a new connection may lead to one that has.
    pub(super) fn note_leaderless(&self, address: &Address) {
        let has_lasted = {
            let state = &mut *self.state.lock();
            state.topology.leaderless(address, Instant::now(), &mut state.rng)
        };
        if has_lasted {
            self.network.connections.close(address);
        }
    }

    /// As [`note_failure`](Self::note_failure), for a request for the members. It requests another refresh only after
    /// the first failure since the node's last answer, as that one may be due to its connection. Otherwise the client would
    /// ask for the members all the time while a node is down.
    pub(super) fn note_members_failure(&self, address: &Address, failure: &Failure) {
        let was_missed = self.state.lock().topology.has_failed(address);
        if self.note(address, failure) == News::OtherLeader {
            self.notice_leader();
        }
        if self.state.lock().topology.has_failed(address) != was_missed {
            self.network.refresh_requested.notify_one();
        }
    }

    fn note(&self, address: &Address, failure: &Failure) -> News {
        if matches!(failure.code(), Some(ErrorCode::NotLeader | ErrorCode::Unavailable)) {
            self.note_leaderless(address);
        }
        let now = Instant::now();
        let state = &mut *self.state.lock();
        match failure {
            // A short attempt says more about the caller's deadline than about the node. But another node may lead by
            // now, and a client whose calls are all so short would never find out.
            Failure::TimedOut { after, .. } if *after < SUSPECT_AFTER => News::AskForMembers,
            Failure::NotSent(_) | Failure::Lost(_) | Failure::TimedOut { .. } | Failure::WrongCluster(_) => {
                state.topology.failed(address, failure.message(), now, &mut state.rng);
                if matches!(failure, Failure::WrongCluster(_)) {
                    state.topology.forget_leader_at(address);
                }
                News::AskForMembers
            }
            Failure::LoginFailed(..) | Failure::Closed { .. } | Failure::Cancelled { .. } => News::Nothing,
            Failure::ServerError(status) => self.note_refusal(address, status, state, now),
        }
    }

    /// The error of a call for which no node was found in time.
    pub(crate) fn unserved(&self, operation: &'static str, served_by: ServedBy, timeout: Duration) -> Error {
        let what = match served_by {
            ServedBy::Leader => "no leader was found",
            ServedBy::PreferLeader | ServedBy::Any | ServedBy::Home => "no node was available",
        };
        let (mut problems, addresses) = {
            let topology = &self.state.lock().topology;
            (topology.problems(), topology.addresses())
        };
        // The call may end before any attempt has.
        if problems.is_empty() {
            problems.extend(addresses.iter().filter_map(|address| self.network.connections.unresolved(address)));
        }
        let why = if problems.is_empty() { String::new() } else { format!(": {}", problems.join("; ")) };
        let message = format!("{what} within {timeout:?}{why}");
        Error::new(operation, ErrorKind::Unavailable, Outcome::NotApplied, message)
    }

    fn note_refusal(&self, address: &Address, status: &DetailedStatus, state: &mut State, now: Instant) -> News {
        match status.code() {
            Some(ErrorCode::NotLeader) => {
                self.counters.redirects.add();
                state.topology.denied(address, now);
            }
            Some(ErrorCode::Unavailable | ErrorCode::Internal | ErrorCode::LeadershipLost) => {
                state.topology.denied(address, now);
                state.topology.failed(address, &status.message, now, &mut state.rng);
            }
            _ => return News::Nothing,
        }
        if status.detail.leader.clone().is_some_and(|hint| state.topology.hint(Leader::from(hint), now)) {
            self.changed.notify_waiters();
            News::OtherLeader
        } else {
            News::AskForMembers
        }
    }
}

//! Chooses the node for an attempt, and reports failed attempts to the topology. The topology makes the choice; the
//! functions here wait until it can.

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{DetailedStatus, ErrorCode};
use tokio::time::Instant;

use super::deadline::{Deadline, WaitError};
use super::shared::{Shared, State};
use crate::connection::{Address, SUSPECT_AFTER};
use crate::protocol::{Failure, Problem};
use crate::topology::{Pick, Rejection, Route, ServedBy};
use crate::types::{Error, ErrorCause, ErrorKind, Leader, Outcome};

pub(crate) enum NoRoute {
    Ended(WaitError),
    Rejected(Rejection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterHint {
    Nothing,
    /// The leader may have changed.
    RefreshMembers,
    NewLeader,
}

impl Shared {
    pub(crate) async fn choose(
        &self,
        served_by: ServedBy,
        tried: &[Address],
        deadline: &Deadline<'_>,
    ) -> Result<Address, NoRoute> {
        loop {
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
                        if let Some(rejection) = state.topology.rejection() {
                            return Err(NoRoute::Rejected(rejection.clone()));
                        }
                        retry_at.map_or(deadline.at, |again| again.min(deadline.at))
                    }
                }
            };
            // Each refresh round ends by notifying `changed`, so rounds continue for as long as a request waits. A
            // stream needs no refresh: it tries the nodes in turn.
            if served_by != ServedBy::Sticky {
                self.network.refresh_requested.notify_one();
            }
            match deadline.sooner(retry_at).wait(changed).await {
                Ok(()) | Err(WaitError::Deadline) => {}
                Err(ended) => return Err(NoRoute::Ended(ended)),
            }
        }
    }

    /// Waits until a node is available. Returns the route to it, and whether another attempt could follow.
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
        let can_retry = state.budget.has_token(now, self.counters.calls());
        if can_retry && self.settings.pipelined {
            state.topology.cache_routes(now, connection);
        }
        (Arc::new(state.topology.route_to(address, connection(address))), can_retry)
    }

    pub(super) fn route(&self, address: &Address) -> Arc<Route> {
        Arc::new(self.state.lock().topology.route_to(address, self.network.connections.ready(address)))
    }

    /// Records that a node has forwarded a call to the leader, which cannot be reached from here.
    pub(super) fn note_forwarded(&self, address: &Address) {
        if self.state.lock().topology.record_forwarded(address) {
            self.changed.notify_waiters();
        }
    }

    /// Reports a failed attempt to the topology. Returns whether the node named a new leader.
    pub(crate) fn note_failure(&self, address: &Address, failure: &Failure) -> bool {
        let cluster_hint = self.update_topology(address, failure);
        match cluster_hint {
            ClusterHint::Nothing => {}
            ClusterHint::RefreshMembers => self.network.refresh_requested.notify_one(),
            ClusterHint::NewLeader => self.notice_leader(),
        }
        cluster_hint == ClusterHint::NewLeader
    }

    /// Reports a failure of the control stream or a watch. All clients of a member lose their streams at once, so each
    /// client only moves on to the next member, without querying all members.
    pub(crate) fn note_stream_failure(&self, address: &Address, failure: &Failure) {
        let is_rejected = matches!(
            failure,
            Failure::WrongCluster(_)
                | Failure::NotSent(Problem { cause: Some(ErrorCause::WrongPort | ErrorCause::CertificateRevoked), .. })
        );
        if is_rejected || !self.state.lock().control.is_supported {
            self.note_failure(address, failure);
            return;
        }
        if failure.is_rejected_with(ErrorCode::Unavailable) {
            self.note_leaderless(address);
        }
        if matches!(failure.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded) {
            let state = &mut *self.state.lock();
            state.topology.record_failure(address, failure.problem(), Instant::now(), &mut state.rng);
        }
        self.look_for_other_members();
    }

    /// Tries the advertised addresses that have never answered, so that streams can move there.
    pub(super) fn look_for_other_members(&self) {
        if self.state.lock().topology.has_untested_address() {
            self.network.refresh_requested.notify_one();
        }
    }

    /// Records that the node at `address` has no leader. If that lasts, closes the connection: behind a load balancer,
    /// a new connection may reach a node that has a leader.
    pub(super) fn note_leaderless(&self, address: &Address) {
        let has_lasted = {
            let state = &mut *self.state.lock();
            state.topology.record_leaderless(address, Instant::now(), &mut state.rng)
        };
        if has_lasted {
            self.network.connections.close(address);
        }
    }

    /// Like [`note_failure`](Self::note_failure), for a request for the member list. It requests another refresh only
    /// after the first failure since the node's last response, because that failure may be due to the connection.
    /// Otherwise the client would refresh continuously while a node is down.
    pub(super) fn note_members_failure(&self, address: &Address, failure: &Failure) {
        let had_failed = self.state.lock().topology.has_failed(address);
        if self.update_topology(address, failure) == ClusterHint::NewLeader {
            self.notice_leader();
        }
        if self.state.lock().topology.has_failed(address) != had_failed {
            self.network.refresh_requested.notify_one();
        }
    }

    fn update_topology(&self, address: &Address, failure: &Failure) -> ClusterHint {
        if matches!(failure.code(), Some(ErrorCode::NotLeader | ErrorCode::Unavailable)) {
            self.note_leaderless(address);
        }
        let now = Instant::now();
        let state = &mut *self.state.lock();
        match failure {
            // A short attempt says more about the caller's deadline than about the node. But another node may lead by
            // now, and a client whose calls are all so short would never find out.
            Failure::TimedOut { after, .. } if *after < SUSPECT_AFTER => ClusterHint::RefreshMembers,
            Failure::NotSent(_) | Failure::Lost(_) | Failure::TimedOut { .. } | Failure::WrongCluster(_) => {
                state.topology.record_failure(address, failure.problem(), now, &mut state.rng);
                if matches!(failure, Failure::WrongCluster(_)) {
                    state.topology.forget_leader_at(address);
                }
                ClusterHint::RefreshMembers
            }
            Failure::LoginFailed(..) | Failure::Closed { .. } | Failure::Cancelled { .. } => ClusterHint::Nothing,
            Failure::ServerError(status) => self.note_rejection(address, status, state, now),
        }
    }

    /// The error of a call for which no node was found in time. It blames the lack of a leader only if a node has
    /// responded, because a client that reaches none knows nothing about the cluster.
    pub(crate) fn no_node_error(&self, operation: &'static str, served_by: ServedBy, timeout: Duration) -> Error {
        let (mut problems, addresses, has_response, knows_leader) = {
            let topology = &self.state.lock().topology;
            let addresses = topology.addresses();
            let has_response = addresses.iter().any(|address| topology.has_answered(address));
            (topology.problems(), addresses, has_response, topology.leader().is_some())
        };
        // The call may end before any attempt has.
        if problems.is_empty() {
            problems.extend(addresses.iter().filter_map(|address| self.network.connections.unresolved(address)));
        }
        let is_leaderless = served_by == ServedBy::Leader && has_response && !knows_leader;
        // Without a leader, the problems of single nodes only explain why there is no quorum.
        let causes = problems.iter().filter_map(|problem| problem.cause);
        let cause = if is_leaderless { Some(ErrorCause::NoLeader) } else { causes.min_by_key(|cause| cause.number()) };
        let problems: Vec<String> = problems.into_iter().map(|problem| problem.message).collect();
        let message = match (is_leaderless, problems.is_empty()) {
            (true, true) => format!("no leader was found within {timeout:?}"),
            (true, false) => format!("no leader was found within {timeout:?}: {}", problems.join("; ")),
            (false, true) => format!("no node was available within {timeout:?}"),
            (false, false) => format!("{} (after {timeout:?})", problems.join("; ")),
        };
        Error::new(operation, ErrorKind::Unavailable, Outcome::NotApplied, message).with_cause(cause)
    }

    fn note_rejection(
        &self,
        address: &Address,
        status: &DetailedStatus,
        state: &mut State,
        now: Instant,
    ) -> ClusterHint {
        match status.code() {
            Some(ErrorCode::NotLeader) => {
                self.counters.redirects.add();
                state.topology.record_not_leader(address, now);
            }
            Some(ErrorCode::Unavailable | ErrorCode::Internal | ErrorCode::LeadershipLost) => {
                state.topology.record_not_leader(address, now);
                let problem = Problem { message: status.message.clone(), cause: status.cause() };
                state.topology.record_failure(address, problem, now, &mut state.rng);
            }
            _ => return ClusterHint::Nothing,
        }
        if status.detail.leader.clone().is_some_and(|hint| state.topology.record_leader_hint(Leader::from(hint), now)) {
            self.changed.notify_waiters();
            ClusterHint::NewLeader
        } else {
            ClusterHint::RefreshMembers
        }
    }
}

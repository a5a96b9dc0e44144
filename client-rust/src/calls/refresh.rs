//! Refreshes the member list and the leader, and closes the connections that are no longer needed. A *round* queries
//! the known nodes in parallel.
//!
//! The [control stream](super::control) announces changes, so an idle client refreshes only until it has found the
//! cluster. It refreshes again when a request fails, is overdue or waits for a leader. Only servers without a control
//! stream are polled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{ErrorCode, v1};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::shared::{CloseOnDrop, Shared, State};
use crate::connection::{Address, backoff};
use crate::protocol::Failure;
use crate::topology::Rejection;
use crate::types::{ErrorCause, ErrorKind};

const REFRESH_PERIOD: Duration = Duration::from_secs(30);
/// The period while only one address is known: if that node is lost, no other node can report the members that joined
/// it.
const REFRESH_PERIOD_SINGLE_ADDRESS: Duration = Duration::from_secs(1);
/// The period while a node is marked as failed: the other nodes do its work until it responds to a refresh.
const REFRESH_PERIOD_NODE_DOWN: Duration = Duration::from_secs(5);
/// The first period while another node forwards to the leader, which is slower than reaching the leader directly. It
/// doubles with each round, up to `REFRESH_PERIOD_NODE_DOWN`.
const REFRESH_PERIOD_FORWARDED: Duration = Duration::from_millis(100);
/// The shortest time between two rounds, however many calls request a refresh: with a usable leader, and without.
const REFRESH_GAP_WITH_LEADER: Duration = Duration::from_millis(100);
const REFRESH_GAP: Duration = Duration::from_millis(20);
/// The longest gap while the control stream is expected to announce the next leader. Its member may be partitioned.
const REFRESH_GAP_WITH_STREAM: Duration = Duration::from_millis(500);
/// How long the gap between rounds stays short without a leader. By default, the followers campaign a second after a
/// hung leader's last message, and the client's search begins later than that message. So the client notices the end of
/// a usual failover at once.
const FAILOVER_TIME: Duration = Duration::from_secs(1);
/// Upper bound for the gap after `FAILOVER_TIME`. The gap then grows and is random, because the requests of thousands
/// of clients may be what keeps the nodes from electing a leader.
const REFRESH_GAP_MAX: Duration = Duration::from_secs(1);
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);
/// A request for the member list gets twice as long as the last such request to that node took, up to this limit.
const QUERY_TIMEOUT_MAX: Duration = Duration::from_secs(8);
const SWEEP_PERIOD: Duration = Duration::from_secs(5);

pub(super) async fn run_refresh_loop(guard: CloseOnDrop) {
    let CloseOnDrop(shared) = &guard;
    let mut queries = MemberQueries {
        shared,
        in_flight: BTreeSet::new(),
        latencies: BTreeMap::new(),
        answers: FuturesUnordered::new(),
    };
    let (mut leaderless_rounds, mut search_began) = (0, Instant::now());
    let mut forwarded_rounds = 0;
    loop {
        let (calls, generation) = (shared.counters.calls(), shared.generation());
        refresh(shared, &mut queries).await;
        if shared.generation() != generation {
            let epoch = shared.state.lock().topology.epoch();
            shared.warn(&format!("the cluster was restored, and has epoch {epoch}"), "the client continues on it");
        }
        let (gap, delay) = {
            let mut state = shared.state.lock();
            if state.topology.leader_is_usable() {
                leaderless_rounds = 0;
                forwarded_rounds = if state.topology.leader_is_forwarded_to() { forwarded_rounds + 1 } else { 0 };
                let period = match &state.topology {
                    _ if forwarded_rounds > 0 => period_while_forwarded(forwarded_rounds),
                    topology if topology.addresses().len() < 2 && !shared.settings.only_endpoints => {
                        REFRESH_PERIOD_SINGLE_ADDRESS
                    }
                    topology if topology.has_failed_node() => REFRESH_PERIOD_NODE_DOWN,
                    _ => REFRESH_PERIOD,
                };
                // Random, so that clients that lost a node at the same moment do not all ask at once.
                (REFRESH_GAP_WITH_LEADER, period.mul_f64(0.5 + state.rng.f64() / 2.0))
            } else {
                if leaderless_rounds == 0 {
                    search_began = Instant::now();
                }
                leaderless_rounds += 1;
                let mut gap = gap_without_leader(search_began.elapsed(), &mut state.rng);
                if expects_announcement(&state) {
                    gap = gap.max(REFRESH_GAP_WITH_STREAM.mul_f64(0.5 + state.rng.f64() / 2.0));
                }
                (gap, backoff(leaderless_rounds, &mut state.rng))
            }
        };
        let mut pause = std::pin::pin!(async {
            tokio::time::sleep(gap).await;
            let (idle_since, mut delay) = (Instant::now(), delay);
            while tokio::time::timeout(delay, shared.network.refresh_requested.notified()).await.is_err()
                && !needs_polling(shared, calls)
            {
                delay = REFRESH_PERIOD_NODE_DOWN;
            }
            idle_since.elapsed()
        });
        let idle = loop {
            tokio::select! {
                idle = &mut pause => break idle,
                Some(_) = queries.next() => {}
            }
        };
        // An announcement has ended the last search for a leader, so the next search starts with short gaps again.
        if idle > FAILOVER_TIME && shared.state.lock().control.is_supported {
            leaderless_rounds = 0;
        }
    }
}

/// Whether to run a round that no request has triggered. With a control stream, such a round only brings failed nodes
/// back into use, and only for a client that has made more than this number of `calls`.
fn needs_polling(shared: &Shared, calls: u64) -> bool {
    let State { control, topology, .. } = &*shared.state.lock();
    !control.is_supported
        || (shared.counters.calls() != calls && (topology.has_failed_node() || !topology.leader_is_usable()))
}

/// Whether the control stream will announce the next leader. The stream does not announce a leader again that has
/// briefly responded with `NotLeader`.
fn expects_announcement(State { control, topology, .. }: &State) -> bool {
    control.open.as_ref().is_some_and(|member| !member.has_led && (topology.leader().is_some() || !member.knows_leader))
}

/// Closes the connections that carry neither requests nor streams, unless the client needs them for polling. It
/// also looks for an outage, which spares an idle client a second timer.
pub(super) async fn sweep(shared: Arc<Shared>) {
    let mut outage = None;
    loop {
        tokio::time::sleep(SWEEP_PERIOD).await;
        shared.warn_of_outage(&mut outage);
        let mut unused = {
            let state = shared.state.lock();
            let Some(member) = &state.control.open else { continue };
            state.topology.sweep_unused().filter(|address| **address != member.address).cloned().collect::<Vec<_>>()
        };
        unused.retain(|address| !shared.network.watches.has_link(address));
        unused.iter().for_each(|address| shared.network.connections.close(address));
    }
}

fn period_while_forwarded(round: u32) -> Duration {
    REFRESH_PERIOD_FORWARDED.saturating_mul(1 << (round - 1).min(16)).min(REFRESH_PERIOD_NODE_DOWN)
}

fn gap_without_leader(searched_for: Duration, rng: &mut fastrand::Rng) -> Duration {
    let bound = REFRESH_GAP_MAX.min(searched_for / 5);
    if searched_for < FAILOVER_TIME { REFRESH_GAP } else { bound.mul_f64(rng.f64()).max(REFRESH_GAP) }
}

/// The requests for the member list that are in flight: at most one for each address, with its own deadline.
struct MemberQueries<'a> {
    shared: &'a Shared,
    in_flight: BTreeSet<Address>,
    /// How long the last request to each address took, without connecting.
    latencies: BTreeMap<Address, Duration>,
    answers: FuturesUnordered<BoxFuture<'a, Answer>>,
}

type Answer = (Address, Duration, Result<v1::MembersResponse, Failure>);

impl MemberQueries<'_> {
    /// Queries the nodes that have no request in flight, and returns their addresses. It uses unary calls, which cannot
    /// get stuck in a pipeline that the node no longer reads.
    fn query_nodes(&mut self, until: Instant) -> BTreeSet<Address> {
        let shared = self.shared;
        let mut addresses = {
            let state = &mut *shared.state.lock();
            let mut addresses = state.topology.addresses();
            self.latencies.retain(|address, _| addresses.contains(address));
            // A leader that is merely slow must not make all its clients connect to all members.
            if expects_announcement(state) && state.topology.leader_is_usable() {
                let is_connected = |address: &Address| shared.network.connections.ready(address).is_some();
                addresses.retain(|address| is_connected(address) || !state.topology.has_answered(address));
                // The control stream may have a connection of its own.
                addresses.extend(state.control.open.as_ref().map(|member| member.address.clone()));
            }
            // The first node that responds gets the client's streams.
            state.rng.shuffle(&mut addresses);
            addresses
        };
        addresses.retain(|address| self.in_flight.insert(address.clone()));
        for address in addresses.iter().cloned() {
            let grown = self.latencies.get(&address).map_or(Duration::ZERO, |took| QUERY_TIMEOUT_MAX.min(2 * *took));
            let query = async move {
                let timeout = match shared.connection(&address, &shared.deadline(until), Instant::now()).await {
                    Ok(connection) => {
                        shared.settings.connect_timeouts.wait.max(connection.silence_allowed()).max(grown)
                    }
                    Err(failure) => return (address, Duration::ZERO, Err(failure)),
                };
                let begun = Instant::now();
                let answer =
                    shared.send_to_node(&address, v1::MembersRequest {}, &shared.deadline(begun + timeout), None).await;
                (address, begun.elapsed(), answer)
            };
            self.answers.push(query.boxed());
        }
        addresses.into_iter().collect()
    }

    /// Waits for the next answer or failure, and records it. `None` if no request is in flight. Dropping the future
    /// loses nothing.
    async fn next(&mut self) -> Option<(Address, Result<(), Failure>)> {
        let (address, took, answer) = self.answers.next().await?;
        self.latencies.insert(address.clone(), took);
        self.in_flight.remove(&address);
        if answer.as_ref().is_ok_and(|response| response.leader.is_none()) {
            self.shared.note_leaderless(&address);
        }
        let answer = answer.map(|response| self.shared.update_members(&response));
        if let Err(failure) = &answer {
            tracing::debug!(%address, cause = failure.message(), "could not fetch the member list from a node");
            self.shared.note_members_failure(&address, failure);
        }
        Some((address, answer))
    }
}

/// Runs one round: queries all known nodes at once. The round does not wait for nodes that respond much later than the
/// first, nor for nodes that have not responded to the last round, so that a hung node does not delay the discovery of
/// a new leader. A late response still counts: a node that failed is used again only once it has responded, however far
/// away it is.
async fn refresh(shared: &Shared, queries: &mut MemberQueries<'_>) {
    shared.counters.refreshes.add();
    let mut deadline = Instant::now() + shared.settings.connect_timeouts.wait;
    let mut awaited = queries.query_nodes(deadline);
    let (mut answered, mut rejection) = (false, None);
    while !awaited.is_empty()
        && let Ok(Some((address, answer))) = tokio::time::timeout_at(deadline, queries.next()).await
    {
        awaited.remove(&address);
        match answer {
            Ok(()) => {
                answered = true;
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
            Err(failure) => {
                let cause = failure.cause();
                let kind = match &failure {
                    Failure::WrongCluster(_) => ErrorKind::WrongCluster,
                    // Once the members are known, the responder may be a proxy that cannot reach the cluster for a
                    // while.
                    Failure::NotSent(_)
                        if cause == Some(ErrorCause::WrongPort) && !shared.state.lock().topology.has_members() =>
                    {
                        ErrorKind::WrongCluster
                    }
                    Failure::NotSent(_) if cause == Some(ErrorCause::CertificateRevoked) => ErrorKind::Unauthenticated,
                    Failure::LoginFailed(kind, _) => *kind,
                    failure if failure.is_rejected_with(ErrorCode::Unauthenticated) => ErrorKind::Unauthenticated,
                    Failure::ServerError(status) if status.is_permission_denied() => failure.kind(),
                    _ => continue,
                };
                let is_denial = matches!(&failure, Failure::ServerError(status) if status.is_permission_denied());
                let message = format!("{address}: {}", failure.message());
                rejection = Some(Rejection { kind, cause, is_denial, message });
            }
        }
    }
    let mut state = shared.state.lock();
    if let Some(rejection) = rejection
        && !answered
    {
        if rejection.kind == ErrorKind::WrongCluster && guard!("restore-lock") {
            shared.cluster_replaced.notify_waiters();
        }
        if rejection.kind != ErrorKind::WrongCluster || !shared.follow_restore(&mut state) {
            state.topology.set_rejection(rejection);
        }
    }
    shared.changed.notify_waiters();
    shared.network.connections.retain(|address| state.topology.knows(address));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partitioned_leader_is_queried_again_soon_and_then_seldom() {
        let seconds = |rounds: u32| (1..=rounds).map(period_while_forwarded).sum::<Duration>().as_secs_f64();
        assert!(seconds(3) < 1.0);
        assert_eq!(period_while_forwarded(u32::MAX), REFRESH_PERIOD_NODE_DOWN);
    }

    #[test]
    fn clients_that_lost_their_leader_ask_quickly_during_a_usual_fail_over_and_then_leave_the_nodes_in_peace() {
        let seed = 3;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut rounds_until = |end: Duration, mut searched_for: Duration| {
            let mut rounds = 0;
            while searched_for < end {
                searched_for += gap_without_leader(searched_for, &mut rng);
                rounds += 1;
            }
            rounds
        };
        assert_eq!(rounds_until(FAILOVER_TIME, Duration::ZERO), 50);
        let later = rounds_until(FAILOVER_TIME * 11, FAILOVER_TIME);
        assert!((20..50).contains(&later), "seed {seed}: {later} rounds in ten seconds");
    }
}

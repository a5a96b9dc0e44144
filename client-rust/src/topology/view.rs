//! The client's view of the cluster, and the choice of the node for each attempt.
//!
//! The topology learns from three sources: the seeds, which are never forgotten, the member lists that nodes report,
//! and the result of each attempt at an address. A hint about the leader counts only if its term is newer than the one
//! known, so that a node with an old view cannot send the client back to a deposed leader.
//!
//! A leader that this client cannot reach may still lead: another node then forwards leader-only requests to it. During
//! an election, no node can forward. So until some node has forwarded a request successfully, only a few calls probe
//! for a forwarder.
//!
//! An address stands for one member only if that member alone advertises it. Any other address may be a load balancer,
//! which leads to another member with each connection or stream.
//!
//! The client of an embedded engine uses only its local node, which forwards to the leader. It never backs off from
//! that node, which may still serve eventual reads and watches. Only its writes wait, until a leader is known.
//!
//! Every change that may lead to another choice clears the route cache.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{Epoch, NodeId, Term, v1};
use tokio::time::Instant;

use super::routes::{EndpointStats, Route, RouteCache, Routes, ServedBy};
use crate::connection::{Address, Connection, backoff};
use crate::protocol::Problem;
use crate::types::{Error, ErrorCause, ErrorKind, Leader, Member, Outcome};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pick {
    Node(Address),
    /// No node now. Choose again when the topology changes, or at this moment.
    Wait(Option<Instant>),
}

#[derive(Debug, Default)]
struct Node {
    id: Option<NodeId>,
    stats: Arc<EndpointStats>,
    failures: u32,
    /// The end of the backoff: the node is not chosen before this moment. Invariant: only set after a failure.
    avoid_until: Option<Instant>,
    /// Why the last attempt failed; `None` after an answer.
    problem: Option<Problem>,
    /// When the node last reported that it has no leader, and the deadline after which the client reconnects.
    leaderless: Option<(Instant, Instant)>,
}

impl Node {
    fn available(&self, now: Instant) -> bool {
        self.avoid_until.is_none_or(|until| until <= now)
    }

    /// Whether the last attempt failed. An attempt at such a node may wait for the whole connect timeout, so other
    /// nodes come first until it has responded to any request, even one for the member list.
    fn has_failed(&self) -> bool {
        self.failures > 0
    }
}

#[derive(Debug, Default)]
pub(crate) struct Topology {
    seeds: Vec<Address>,
    /// Whether the client uses only the seeds. Each seed may lead to any member, and to a different member each time.
    only_seeds: bool,
    /// The node in this process, if the client uses only that node.
    local: Option<Address>,
    members: BTreeMap<NodeId, Option<Address>>,
    nodes: BTreeMap<Address, Node>,
    leader: Option<(Leader, Option<Address>)>,
    /// The newest term in which a leader was known. Invariant: at least the term of `leader`.
    term: Term,
    /// Until when hints to the leader of `term` are ignored, after that leader itself has responded with `NotLeader`.
    ignore_hints_until: Option<Instant>,
    /// The cluster ID of the first response; responses with another ID are rejected.
    cluster_id: Option<u64>,
    /// The restore epoch of the first response from a node with data, because only such a node knows it. Responses with
    /// another epoch are rejected.
    epoch: Option<u64>,
    /// The highest later epoch that has answered since this cluster last did, and its cluster id.
    restored: Option<(u64, u64)>,
    /// Set while every node that answers rejects this client.
    rejection: Option<Rejection>,
    leader_changes: u64,
    /// The node that has forwarded a call to the leader, and has not failed to forward since.
    forwarder: Option<Address>,
    /// The earliest moment at which another call may probe whether a node forwards to the leader.
    next_forward_probe: Option<Instant>,
    sticky_node: Option<Address>,
    routes: RouteCache,
}

/// The reason why nodes reject every request of this client: they belong to another cluster, or do not know its user.
#[derive(Clone, Debug)]
pub(crate) struct Rejection {
    pub(crate) kind: ErrorKind,
    pub(crate) cause: Option<ErrorCause>,
    pub(crate) is_denial: bool,
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn error(self, operation: &'static str) -> Error {
        let error = Error::new(operation, self.kind, Outcome::NotApplied, self.message);
        error.with_cause(self.cause).with_permission_denied(self.is_denial)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WrongCluster(pub(crate) String);

/// How long hints to a leader that has responded with `NotLeader` are ignored. It may lead the same term again once it
/// reaches a quorum.
const NOT_LEADER_HOLDOFF: Duration = Duration::from_millis(100);

const FORWARD_PROBE_GAP: Duration = Duration::from_millis(100);

/// How long a node may be without a leader before the client tries another, at least. An election takes less.
pub(crate) const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// Nodes whose latencies differ by less are about equally near, and share the streams of a fleet.
const LATENCY_TOLERANCE_NS: u64 = 20_000_000;

/// For how many sweeps an unused connection to the leader is kept, for a client that writes now and then.
const LEADER_IDLE_SWEEPS: u32 = 4;

impl Topology {
    pub(crate) fn new(seeds: Vec<Address>, only_seeds: bool, routes: RouteCache) -> Self {
        let nodes = seeds.iter().map(|seed| (seed.clone(), Node::default())).collect();
        Self { seeds, only_seeds, nodes, routes, ..Self::default() }
    }

    pub(crate) fn in_process(routes: RouteCache) -> Self {
        Self { local: Some(Address::in_process()), ..Self::new(vec![Address::in_process()], true, routes) }
    }

    pub(crate) fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref().map(|(leader, _)| leader)
    }

    /// The restore epoch of the cluster; 0 before the first answer of a node with data.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.unwrap_or(0))
    }

    pub(crate) fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    /// All addresses worth querying: members, seeds, and a leader that the member list lacks.
    pub(crate) fn addresses(&self) -> Vec<Address> {
        let listed = self.members.values().flatten();
        let mut addresses: Vec<_> = listed.chain(&self.seeds).chain(self.unlisted_leader()).cloned().collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    fn unlisted_leader(&self) -> Option<&Address> {
        let (leader, address) = self.leader.as_ref()?;
        if self.members.contains_key(&leader.id) { None } else { address.as_ref() }
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    pub(crate) fn is_discovered(&self) -> bool {
        self.has_members() || self.leader.is_some()
    }

    /// Whether a leader is known that has not failed, or has answered since, or that another node forwards to.
    pub(crate) fn leader_is_usable(&self) -> bool {
        self.local_with_leader().is_some() || self.leader_answers() || self.usable_forwarder().is_some()
    }

    /// The node in this process, while a leader is known: the node is the leader, or forwards to it.
    fn local_with_leader(&self) -> Option<&Address> {
        self.local.as_ref().filter(|_| self.leader.is_some())
    }

    pub(crate) fn leader_is_forwarded_to(&self) -> bool {
        !self.leader_answers() && !self.only_seeds && self.usable_forwarder().is_some()
    }

    fn leader_answers(&self) -> bool {
        self.leader_addresses().any(|address| !self.has_failed(address))
    }

    /// Whether a call to `address` reaches the leader itself.
    pub(crate) fn is_leader_address(&self, address: &Address) -> bool {
        let is_direct = (!self.only_seeds || self.local.is_some()) && !self.may_be_balancer(address);
        // After an old DNS answer, the leader's name may lead to the member that has taken over its previous IP address.
        let responder = self.nodes.get(address).and_then(|node| node.id);
        let is_other_member = responder.zip(self.leader()).is_some_and(|(id, leader)| id != leader.id);
        is_direct && !is_other_member && self.leader_addresses().any(|known| known == address)
    }

    /// Whether the next connection or stream to `address` may lead to another member.
    pub(crate) fn may_be_balancer(&self, address: &Address) -> bool {
        let is_hinted = self.leader.as_ref().is_some_and(|(_, hinted)| hinted.as_ref() == Some(address));
        let advertisers = self.members.values().flatten().filter(|listed| *listed == address).count();
        self.local.is_none() && advertisers.max(usize::from(is_hinted)) != 1
    }

    pub(crate) fn leads_elsewhere(&self, address: &Address) -> bool {
        self.leader.is_some() && !self.leader_addresses().any(|known| known == address)
    }

    /// Whether `route` led to a leader that has been replaced. If its node is not known to be the leader, it may forward
    /// to the former leader, or be that leader behind a load balancer.
    pub(crate) fn has_new_leader(&self, route: &Route) -> bool {
        if route.is_leader { self.leads_elsewhere(&route.address) } else { self.leader_changes != route.leader_changes }
    }

    /// Chooses the node for the next attempt of a call. `tried` lists the nodes that this call has already tried.
    pub(crate) fn pick(
        &mut self,
        served_by: ServedBy,
        tried: &[Address],
        now: Instant,
        rng: &mut fastrand::Rng,
    ) -> Pick {
        if let Some(local) = &self.local {
            let needs_leader = served_by == ServedBy::Leader && self.leader.is_none();
            return if needs_leader { Pick::Wait(None) } else { Pick::Node(local.clone()) };
        }
        match served_by {
            ServedBy::Leader => match self.pick_leader(now) {
                Pick::Node(leader) if !self.has_failed(&leader) => Pick::Node(leader),
                unreachable => self.pick_forwarder(unreachable, tried, now),
            },
            ServedBy::PreferLeader => match self.pick_leader(now) {
                Pick::Node(leader) if !tried.contains(&leader) && !self.has_failed(&leader) => Pick::Node(leader),
                _ => self.pick_any(tried, now, rng),
            },
            ServedBy::Any => self.pick_any(tried, now, rng),
            ServedBy::Sticky => self.pick_sticky(tried, now, rng),
        }
    }

    /// The same node as before, unless it was tried. Otherwise a random one of the nearest members. Earlier failures do
    /// not count: an idle client never learns that a member is back, so a rolling restart would herd all onto one.
    fn pick_sticky(&mut self, tried: &[Address], now: Instant, rng: &mut fastrand::Rng) -> Pick {
        let proven = || self.nodes.iter().filter(|(address, node)| self.is_seed_or_reached(address, node));
        let best = proven().filter(|(_, node)| node.available(now)).min_by_key(|(address, node)| {
            let is_member = node.id.is_some_and(|id| self.members.contains_key(&id));
            let distance = node.stats.load().1 + rng.u64(..LATENCY_TOLERANCE_NS);
            // Once all were tried, the first of them is next: the last one has only just failed.
            (
                tried.iter().position(|it| it == *address),
                !is_member,
                self.sticky_node.as_ref() != Some(*address),
                distance,
            )
        });
        match best.map(|(address, _)| address.clone()) {
            Some(address) => Pick::Node(self.sticky_node.insert(address).clone()),
            None => Pick::Wait(proven().filter_map(|(_, node)| node.avoid_until).min()),
        }
    }

    /// Whether an address is a seed, or a member's that has answered. Members may advertise addresses that this client
    /// cannot reach, and a lease has no time to wait for each of them.
    fn is_seed_or_reached(&self, address: &Address, node: &Node) -> bool {
        self.seeds.contains(address) || (node.id.is_some() && self.is_listed(address))
    }

    /// Whether a member advertises an address that has never responded, and that streams therefore do not use yet.
    pub(crate) fn has_untested_address(&self) -> bool {
        self.nodes.iter().any(|(address, node)| self.is_listed(address) && !self.is_seed_or_reached(address, node))
    }

    fn pick_leader(&self, now: Instant) -> Pick {
        let available = self.leader_addresses().filter(|address| self.available(address, now));
        // Of several equal ones, this takes the first.
        match available.min_by_key(|address| self.has_failed(address)) {
            Some(address) => Pick::Node(address.clone()),
            None => Pick::Wait(self.leader_addresses().filter_map(|address| self.avoided_until(address)).min()),
        }
    }

    /// Chooses the node that forwards to the leader, or a node to probe. Without either, returns `direct`, the choice
    /// among the leader's own addresses.
    fn pick_forwarder(&mut self, direct: Pick, tried: &[Address], now: Instant) -> Pick {
        if let Some(forwarder) = self.usable_forwarder() {
            return Pick::Node(forwarder.clone());
        }
        if self.leader.is_none() {
            return direct;
        }
        let wait = self.next_forward_probe.filter(|at| *at > now);
        // Addresses that have never answered may be as unreachable as the leader's.
        let is_member = |node: &Node| node.id.is_some_and(|id| self.members.contains_key(&id));
        let answering = self.nodes.iter().filter(|(_, node)| is_member(node) && !node.has_failed());
        let best = answering.min_by_key(|(address, node)| (tried.contains(address), node.stats.load()));
        match (best, direct) {
            (Some((address, _)), _) if wait.is_none() => {
                self.next_forward_probe = Some(now + FORWARD_PROBE_GAP);
                Pick::Node(address.clone())
            }
            (Some(_), Pick::Wait(retry_at)) => Pick::Wait(retry_at.into_iter().chain(wait).min()),
            (_, direct) => direct,
        }
    }

    fn usable_forwarder(&self) -> Option<&Address> {
        let forwarder = self.forwarder.as_ref().filter(|_| self.leader.is_some())?;
        self.nodes.get(forwarder).filter(|node| !node.has_failed()).map(|_| forwarder)
    }

    /// Records that the node at `address` has forwarded a call to the leader. Returns whether that is new.
    pub(crate) fn record_forwarded(&mut self, address: &Address) -> bool {
        let is_new = self.forwarder.as_ref() != Some(address);
        if is_new {
            self.forwarder = Some(address.clone());
            self.routes.clear();
        }
        is_new
    }

    fn pick_any(&self, tried: &[Address], now: Instant, rng: &mut fastrand::Rng) -> Pick {
        let untried = |address: &Address| !tried.contains(address);
        let fresh = self.pick_least_loaded(now, rng, untried);
        match fresh.or_else(|| self.pick_least_loaded(now, rng, |_| true)) {
            Some(address) => Pick::Node(address),
            None => Pick::Wait(self.candidates().filter_map(|(_, node)| node.avoid_until).min()),
        }
    }

    /// The node with the fewest calls in flight, and the fastest of these. Nodes that have failed are taken only if
    /// there is no other.
    fn pick_least_loaded(
        &self,
        now: Instant,
        rng: &mut fastrand::Rng,
        wanted: impl Fn(&Address) -> bool,
    ) -> Option<Address> {
        let load = |node: &Node| (node.has_failed(), node.stats.load());
        let mut best: Option<(&Address, &Node)> = None;
        let mut equals = 0;
        for (address, node) in self.candidates() {
            if !node.available(now) || !wanted(address) {
                continue;
            }
            match best.map(|(_, best)| load(node).cmp(&load(best))) {
                Some(Ordering::Greater) => continue,
                Some(Ordering::Equal) => equals += 1,
                Some(Ordering::Less) | None => equals = 1,
            }
            // Reservoir sampling: each of the equals is chosen with the same probability.
            if equals == 1 || rng.u32(0..equals) == 0 {
                best = Some((address, node));
            }
        }
        best.map(|(address, _)| address.clone())
    }

    /// The nodes that may serve a read: members and seeds, with two exceptions. A seed is skipped if it is another
    /// address of a member that is reachable directly. A node that is not a member is skipped as long as any member is
    /// healthy: it may have left the cluster, and serve stale data.
    fn candidates(&self) -> impl Iterator<Item = (&Address, &Node)> {
        let is_healthy = move |member: &Address| !self.has_failed(member);
        let any_is_healthy = self.members.values().flatten().any(is_healthy);
        let is_redundant = move |address: &Address, node: &Node| match node.id.and_then(|id| self.members.get(&id)) {
            Some(Some(advertised)) => advertised != address && is_healthy(advertised),
            Some(None) => false,
            None => any_is_healthy && !self.is_listed(address),
        };
        let is_known = move |address: &Address| self.seeds.contains(address) || self.is_listed(address);
        self.nodes.iter().filter(move |(address, node)| is_known(address) && !is_redundant(address, node))
    }

    fn is_listed(&self, address: &Address) -> bool {
        self.members.values().flatten().any(|member| member == address)
    }

    /// The addresses of the leader, best first: the one of the hint, the one of the member list, and seeds that turned
    /// out to be the leader.
    fn leader_addresses(&self) -> impl Iterator<Item = &Address> {
        let leader = self.leader.as_ref();
        let hinted = leader.and_then(|(_, address)| address.as_ref());
        let id = leader.map(|(leader, _)| leader.id);
        let listed = id.and_then(|id| self.members.get(&id)).and_then(Option::as_ref);
        let aliases = self.nodes.iter().filter(move |(_, node)| id.is_some() && node.id == id);
        hinted.into_iter().chain(listed).chain(aliases.map(|(address, _)| address))
    }

    fn available(&self, address: &Address, now: Instant) -> bool {
        self.nodes.get(address).is_none_or(|node| node.available(now))
    }

    pub(crate) fn has_failed(&self, address: &Address) -> bool {
        self.nodes.get(address).is_some_and(Node::has_failed)
    }

    pub(crate) fn has_answered(&self, address: &Address) -> bool {
        self.nodes.get(address).is_some_and(|node| node.id.is_some() && !node.has_failed())
    }

    pub(crate) fn has_failed_node(&self) -> bool {
        self.addresses().iter().any(|address| self.has_failed(address))
    }

    fn avoided_until(&self, address: &Address) -> Option<Instant> {
        self.nodes.get(address).and_then(|node| node.avoid_until)
    }

    pub(crate) fn route_to(&mut self, address: &Address, connection: Option<Arc<Connection>>) -> Route {
        let node = self.nodes.entry(address.clone()).or_default();
        let identity = self.cluster_id.zip(self.epoch).zip(node.id);
        let identity = identity.map(|((cluster_id, epoch), id)| (cluster_id, epoch, id.get()));
        let stats = Arc::clone(&node.stats);
        let (is_leader, leader_changes) = (self.is_leader_address(address), self.leader_changes);
        Route { address: address.clone(), connection, stats, identity, is_leader, leader_changes }
    }

    /// Fills the cache with the routes for first attempts. Only nodes that have not failed are cached: they are
    /// preferred to all others, so no choice changes by the passing of time alone.
    pub(crate) fn cache_routes(&mut self, now: Instant, connection: impl Fn(&Address) -> Option<Arc<Connection>>) {
        let leader = match self.pick_leader(now) {
            Pick::Node(address) if !self.has_failed(&address) => Some(address),
            Pick::Node(_) | Pick::Wait(_) => self.local_with_leader().cloned(),
        };
        let forwarder = self.usable_forwarder().cloned();
        let any = self.candidates().filter(|(_, node)| !node.has_failed());
        let any: Vec<Address> = any.map(|(address, _)| address.clone()).collect();
        let mut route = |address: Address| Some(Arc::new(self.route_to(&address, Some(connection(&address)?))));
        let (leader, forwarder) = (leader.and_then(&mut route), forwarder.and_then(&mut route));
        // Also those without a connection, which is closed while reads go to a nearer node.
        let any = any.iter().map(|address| Arc::new(self.route_to(address, connection(address)))).collect();
        self.routes.set(Routes { leader, forwarder, any });
    }

    pub(crate) fn record_answer(
        &mut self,
        address: &Address,
        header: &v1::ResponseHeader,
        latency: Duration,
    ) -> Result<(), WrongCluster> {
        self.check_cluster(header)?;
        let node = self.nodes.entry(address.clone()).or_default();
        let id = if header.node_id == 0 { node.id } else { Some(NodeId(header.node_id)) };
        if node.id != id || node.avoid_until.is_some() || self.rejection.is_some() {
            self.routes.clear();
        }
        node.id = id;
        self.rejection = None;
        node.failures = 0;
        node.avoid_until = None;
        node.problem = None;
        node.stats.record_latency(latency);
        node.stats.set_healthy(true);
        Ok(())
    }

    /// Checks that a header names the known cluster, as far as the responding node knows its cluster: it knows no
    /// cluster ID before it has joined, and no epoch until its data has arrived.
    pub(crate) fn check_cluster(&mut self, header: &v1::ResponseHeader) -> Result<(), WrongCluster> {
        if header.cluster_id == 0 {
            return Ok(());
        }
        let cluster_id = *self.cluster_id.get_or_insert(header.cluster_id);
        let epoch = Some(header.epoch).filter(|epoch| *epoch != 0 || header.revision != 0);
        if cluster_id != header.cluster_id || epoch.zip(self.epoch).is_some_and(|(answered, known)| answered != known) {
            if Epoch(header.epoch) > self.epoch() {
                self.restored = self.restored.max(Some((header.epoch, header.cluster_id)));
            }
            return Err(WrongCluster(format!(
                "the node belongs to cluster {:016x}, restore epoch {}; this client talks to cluster \
                 {cluster_id:016x}, restore epoch {}",
                header.cluster_id,
                header.epoch,
                self.epoch()
            )));
        }
        self.restored = None;
        if self.epoch.is_none() && epoch.is_some() {
            self.epoch = epoch;
            self.routes.clear();
        }
        Ok(())
    }

    pub(crate) fn has_seen_restore(&self) -> bool {
        self.restored.is_some()
    }

    /// Starts over with the restored cluster, if one has responded. The members' addresses are kept, because that
    /// cluster may be at none of the seeds.
    pub(crate) fn adopt_restored(&mut self) -> bool {
        let Some((epoch, cluster_id)) = self.restored else { return false };
        *self = Self {
            cluster_id: Some(cluster_id),
            epoch: Some(epoch),
            local: self.local.take(),
            members: std::mem::take(&mut self.members),
            nodes: self.nodes.keys().map(|address| (address.clone(), Node::default())).collect(),
            leader_changes: self.leader_changes,
            ..Self::new(self.seeds.clone(), self.only_seeds, self.routes.clone())
        };
        self.routes.clear();
        true
    }

    /// Backs off from an address. Failures of attempts that were already in flight do not prolong the backoff.
    pub(crate) fn record_failure(
        &mut self,
        address: &Address,
        problem: Problem,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) {
        let node = self.nodes.entry(address.clone()).or_default();
        node.problem = Some(problem);
        node.stats.set_healthy(false);
        self.routes.clear();
        if self.local.is_none() && node.available(now) {
            // With jitter alone the delay may be nearly zero, and a dead node would be asked again at once.
            node.avoid_until = Some(now + Self::AVOID_MIN + backoff(node.failures, rng));
            node.failures = node.failures.saturating_add(1);
        }
    }

    const AVOID_MIN: Duration = Duration::from_millis(20);

    /// Records that the node at `address` has no leader. Returns whether it is time for a new connection.
    pub(crate) fn record_leaderless(&mut self, address: &Address, now: Instant, rng: &mut fastrand::Rng) -> bool {
        let may_be_balancer = self.may_be_balancer(address);
        let Some(node) = self.nodes.get_mut(address).filter(|_| may_be_balancer) else { return false };
        let ongoing = node.leaderless.filter(|(last, _)| now < *last + LEADERLESS_MAX);
        let end = ongoing.map_or_else(|| now + LEADERLESS_MAX.mul_f64(1.0 + rng.f64() / 2.0), |(_, end)| end);
        node.leaderless = (now < end).then_some((now, end));
        now >= end
    }

    /// Counts a sweep, and yields the addresses to which no request has gone for a while.
    pub(crate) fn sweep_unused(&self) -> impl Iterator<Item = &Address> {
        self.nodes.iter().filter_map(|(address, node)| {
            let takes_writes = self.leader_addresses().chain(&self.forwarder).any(|known| known == address);
            (node.stats.sweep() >= if takes_writes { LEADER_IDLE_SWEEPS } else { 1 }).then_some(address)
        })
    }

    pub(crate) fn set_rejection(&mut self, rejection: Rejection) {
        self.rejection = Some(rejection);
        // Makes the next response update the topology, which clears the rejection.
        self.nodes.values().for_each(|node| node.stats.set_healthy(false));
    }

    pub(crate) fn rejection(&self) -> Option<&Rejection> {
        self.rejection.as_ref()
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let failed = self.nodes.iter().filter_map(|(address, node)| Some((address, node.problem.as_ref()?)));
        failed.map(|(address, problem)| Problem { message: format!("{address}: {problem}"), ..*problem }).collect()
    }

    /// Records the leader that a node named. Returns whether that is new.
    pub(crate) fn record_leader_hint(&mut self, leader: Leader, now: Instant) -> bool {
        let denied = self.ignore_hints_until.is_some_and(|until| now < until);
        let newer = leader.term > self.term || (leader.term == self.term && self.leader.is_none() && !denied);
        if !newer || leader.id.get() == 0 {
            return false;
        }
        if self.term.get() != 0 && leader.term > self.term {
            self.leader_changes += 1;
        }
        self.term = leader.term;
        self.ignore_hints_until = None;
        let address = self.usable(&leader.client_address);
        self.leader = Some((leader, address));
        self.routes.clear();
        true
    }

    fn usable(&self, address: &str) -> Option<Address> {
        Address::parse(address).ok().filter(|address| !self.only_seeds || self.seeds.contains(address))
    }

    /// Records that the node at `address` is not the leader. If it was the known leader, no leader is known now.
    pub(crate) fn record_not_leader(&mut self, address: &Address, now: Instant) {
        if self.forwarder.as_ref() == Some(address) {
            self.forwarder = None;
            self.routes.clear();
        }
        // The node in this process also responds with `NotLeader` when it cannot reach the leader.
        if self.local_with_leader().is_some() || self.leader_addresses().any(|known| known == address) {
            self.leader = None;
            self.ignore_hints_until = Some(now + NOT_LEADER_HOLDOFF);
            self.routes.clear();
        }
    }

    /// Records that a node of another cluster answered at `address`. If it was taken for the leader, its term came from
    /// the other cluster, too, as errors do not carry a cluster id. So both are forgotten.
    pub(crate) fn forget_leader_at(&mut self, address: &Address) {
        if self.leader_addresses().any(|known| known == address) {
            self.leader = None;
            self.term = Term(0);
            self.ignore_hints_until = None;
            self.routes.clear();
        }
    }

    /// Replaces the member list. Seeds are kept, and so is what is known about addresses still in use.
    pub(crate) fn set_members(&mut self, members: impl IntoIterator<Item = Member>) {
        let members: BTreeMap<_, _> =
            members.into_iter().map(|member| (member.id, self.usable(&member.client_address))).collect();
        if members.is_empty() {
            return;
        }
        self.members = members;
        self.routes.clear();
        for address in self.addresses() {
            self.nodes.entry(address).or_default();
        }
        let keep = self.addresses();
        let leader = self.leader.as_ref().and_then(|(_, address)| address.clone());
        self.nodes.retain(|address, node| {
            node.stats.is_in_use() || keep.binary_search(address).is_ok() || leader.as_ref() == Some(address)
        });
    }

    /// Whether `address` is still in use, so that a connection to it is worth keeping.
    pub(crate) fn knows(&self, address: &Address) -> bool {
        self.nodes.contains_key(address)
    }
}

#[cfg(test)]
#[path = "view_tests.rs"]
mod tests;

//! Routes to nodes: the address, connection and statistics that an attempt needs.
//!
//! The topology chooses a node under a lock. As long as nothing changes it would choose the same way again, so its
//! choice is cached where calls find it without the lock. Every change clears the cache. A call that read the cache
//! just before a change uses the route that was right then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use d_engine_proto::v1;

use crate::connection::{Address, Connection};

/// How long a penalty lasts. Afterwards the node gets reads again, because the client would otherwise never find out
/// that it has recovered: reads go to the nearest node.
const PENALTY_DURATION: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedBy {
    /// Only the leader: writes and lease reads. If it cannot be reached, another node forwards them to it.
    Leader,
    /// The leader if it can be reached, otherwise any node: linearizable reads, which followers serve too.
    PreferLeader,
    /// The nearest, least loaded node: eventual reads.
    Any,
    /// One node for as long as it works, so that one connection is enough: the control stream and watches.
    Sticky,
}

/// The load and latency statistics that all attempts at one node share, for as long as the topology knows its address.
#[derive(Debug, Default)]
pub(crate) struct EndpointStats {
    in_flight: AtomicU32,
    /// Sweeps for unused connections since the last attempt ended.
    idle_sweeps: AtomicU32,
    /// Smoothed latency of answers; 0 before the first one.
    latency_ns: AtomicU64,
    /// The longest recent wait for an answer that did not come; 0 if there was none.
    penalty_ns: AtomicU64,
    /// Whether the node answered last time. A further answer then tells the topology nothing new.
    healthy: AtomicBool,
}

impl EndpointStats {
    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.idle_sweeps.store(0, Ordering::Relaxed);
    }

    /// Counts a sweep, and returns for how many whole periods between sweeps there was no attempt.
    pub(super) fn sweep(&self) -> u32 {
        if self.is_in_use() { 0 } else { self.idle_sweeps.fetch_add(1, Ordering::Relaxed) }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// The attempts in flight, and the latency or the penalty, whichever is greater.
    pub(crate) fn load(&self) -> (u32, u64) {
        let latency = self.latency_ns.load(Ordering::Relaxed).max(self.penalty_ns.load(Ordering::Relaxed));
        (self.in_flight.load(Ordering::Relaxed), latency)
    }

    /// Records the latency of an answer. Of two concurrent updates, one may be lost.
    pub(crate) fn record_latency(&self, latency: Duration) {
        let latency = nanoseconds(latency);
        let smoothed = match self.latency_ns.load(Ordering::Relaxed) {
            0 => latency,
            smoothed => smoothed - smoothed / 8 + latency / 8,
        };
        self.latency_ns.store(smoothed, Ordering::Relaxed);
    }

    /// Records how long a failed attempt waited. Returns whether the caller has to run
    /// [`clear_penalty`](Self::clear_penalty).
    pub(crate) fn penalize(&self, wait: Duration) -> bool {
        self.penalty_ns.fetch_max(nanoseconds(wait), Ordering::Relaxed) == 0
    }

    pub(crate) async fn clear_penalty(self: Arc<Self>) {
        tokio::time::sleep(PENALTY_DURATION).await;
        self.penalty_ns.store(0, Ordering::Relaxed);
    }

    pub(crate) fn set_healthy(&self, healthy: bool) {
        self.healthy.store(healthy, Ordering::Relaxed);
    }
}

/// At least 1, as 0 means that there is no value.
fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX >> 3).clamp(1, u64::MAX >> 3)
}

pub(crate) type Identity = (u64, u64, u32);

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) address: Address,
    /// `None` if there was no connection yet.
    pub(crate) connection: Option<Arc<Connection>>,
    pub(crate) stats: Arc<EndpointStats>,
    pub(crate) identity: Option<Identity>,
    /// Whether this is the leader's address, and always reaches the leader.
    pub(crate) is_leader: bool,
    /// How many leader changes the client had seen when it chose this route.
    pub(super) leader_changes: u64,
}

impl Route {
    pub(crate) fn forwards(&self, served_by: ServedBy) -> bool {
        !self.is_leader && served_by != ServedBy::Any
    }

    /// If the response comes from the expected, healthy node, records its latency and returns true: the topology needs
    /// no update then.
    pub(crate) fn record_if_expected(&self, header: &v1::ResponseHeader, latency: Duration) -> bool {
        let expected = self.stats.healthy.load(Ordering::Relaxed)
            && self.identity == Some((header.cluster_id, header.epoch, header.node_id));
        if expected {
            self.stats.record_latency(latency);
        }
        expected
    }
}

#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) leader: Option<Arc<Route>>,
    /// The node that forwards to a leader which cannot be reached.
    pub(crate) forwarder: Option<Arc<Route>>,
    pub(crate) any: Vec<Arc<Route>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RouteCache(Arc<ArcSwapOption<Routes>>);

impl RouteCache {
    /// To be called under the lock of the topology.
    pub(crate) fn set(&self, routes: Routes) {
        self.0.store(Some(Arc::new(routes)));
    }

    pub(crate) fn clear(&self) {
        self.0.store(None);
    }

    pub(crate) fn get(&self, served_by: ServedBy) -> Option<Arc<Route>> {
        let routes = self.0.load();
        let routes = routes.as_ref()?;
        match served_by {
            ServedBy::Leader => routes.leader.clone().or_else(|| routes.forwarder.clone()),
            ServedBy::PreferLeader => routes.leader.clone(),
            ServedBy::Any => routes.any.iter().min_by_key(|route| route.stats.load()).cloned(),
            ServedBy::Sticky => None,
        }
    }
}

//! Forwards the requests of a member's clients that only the leader can serve. Consensus carries them as opaque bytes.
//!
//! A stream is a FIFO, so there is one stream for each [`Lane`]. Lease renewals and the requests of a lightly loaded
//! client then do not wait behind a busy client's requests before they reach the leader's [queue](super::queue). The
//! leader serves forwarded requests concurrently, so they are unordered, whether on one stream or on several.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::flow::Flow;
use super::queue::LIGHT_COST_MAX;
use crate::consensus::election::LeaderInfo;
use crate::consensus::peers::{ForwardError, Forwarder};
use crate::feature_level::FeatureLevel;
use crate::limits::PROPOSAL_OVERHEAD_BYTES;

/// Serves a forwarded request within a timeout, and returns the response.
pub type ForwardHandler = Arc<dyn Fn(Bytes, Duration) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// Which stream a request takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Leases,
    Light,
    Heavy,
}

/// This node's handler for forwarded requests, and its streams to the leader.
#[derive(Default)]
pub(crate) struct Forwarding {
    handler: OnceLock<ForwardHandler>,
    level: OnceLock<Box<dyn Fn() -> FeatureLevel + Send + Sync>>,
    /// The streams to the last leader that requests were forwarded to, by [`Lane`].
    forwarders: [Mutex<Option<(LeaderInfo, Forwarder)>>; 3],
    /// The cost of each flow's requests that wait for their responses.
    outstanding: Mutex<BTreeMap<Flow, usize>>,
}

/// A forwarded request, whose cost counts for its flow until this value is dropped.
pub(crate) struct Outstanding<'a> {
    forwarding: &'a Forwarding,
    flow: Flow,
    cost: usize,
    lane: Lane,
}

impl fmt::Debug for Forwarding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarding").finish_non_exhaustive()
    }
}

impl Forwarding {
    /// See [`Consensus::serve_forwarded`](crate::consensus::Consensus::serve_forwarded).
    pub(crate) fn serve(&self, handler: ForwardHandler, level: impl Fn() -> FeatureLevel + Send + Sync + 'static) {
        let _ = self.handler.set(handler);
        let _ = self.level.set(Box::new(level));
    }

    pub(crate) fn handler(&self) -> Option<&ForwardHandler> {
        self.handler.get()
    }

    pub(crate) fn begin(&self, flow: Flow, request: &Bytes) -> Outstanding<'_> {
        let cost = request.len() + PROPOSAL_OVERHEAD_BYTES;
        let total = *self.outstanding.lock().entry(flow).and_modify(|total| *total += cost).or_insert(cost);
        let lane = match flow {
            Flow::Leases => Lane::Leases,
            _ if total <= LIGHT_COST_MAX => Lane::Light,
            _ => Lane::Heavy,
        };
        Outstanding { forwarding: self, flow, cost, lane }
    }

    /// The cluster's feature level, which a new member must support.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.level.get().map_or(FeatureLevel::Base, |level| level())
    }
}

impl Outstanding<'_> {
    /// The request's stream to this leader; opens one if there is none.
    pub(crate) fn forwarder(
        &self,
        leader: LeaderInfo,
        open: impl FnOnce() -> Result<Forwarder, ForwardError>,
    ) -> Result<Forwarder, ForwardError> {
        let mut known = self.forwarding.forwarders[self.lane as usize].lock();
        if let Some((to, forwarder)) = &*known
            && *to == leader
            && !forwarder.has_ended()
        {
            return Ok(forwarder.clone());
        }
        let forwarder = open()?;
        *known = Some((leader, forwarder.clone()));
        Ok(forwarder)
    }
}

impl Drop for Outstanding<'_> {
    fn drop(&mut self) {
        let mut outstanding = self.forwarding.outstanding.lock();
        match outstanding.get_mut(&self.flow) {
            Some(total) if *total > self.cost => *total -= self.cost,
            _ => drop(outstanding.remove(&self.flow)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requests_of_a_busy_client_take_the_stream_for_heavy_flows() {
        let forwarding = Forwarding::default();
        let client = |port| Flow::Connection(([127, 0, 0, 1], port).into());
        let (small, large) = (Bytes::from_static(b"small"), Bytes::from(vec![0; 1 << 20]));
        let flood: Vec<_> = (0..1000).map(|_| forwarding.begin(client(1), &small)).collect();
        assert_eq!([flood[999].lane, forwarding.begin(client(2), &large).lane], [Lane::Heavy; 2]);
        assert_eq!(forwarding.begin(client(2), &small).lane, Lane::Light);
        assert_eq!(forwarding.begin(Flow::Leases, &large).lane, Lane::Leases);
        drop(flood);
        assert!(forwarding.outstanding.lock().is_empty());
    }
}

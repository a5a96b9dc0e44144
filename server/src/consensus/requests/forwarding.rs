//! Forwards leader-only client requests from a follower to the leader. The Raft layer carries these requests as opaque
//! bytes.
//!
//! A stream is a FIFO, so there is one stream for each [`StreamClass`]. Lease renewals and the requests of a lightly
//! loaded client then do not wait behind a busy client's requests before they reach the leader's [queue](super::queue).
//! The leader serves forwarded requests concurrently, so they are unordered, whether on one stream or on several.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::flow::ProposalFlow;
use super::queue::LIGHT_FLOW_COST_MAX;
use crate::consensus::election::LeaderInfo;
use crate::consensus::peers::{ForwardError, Forwarder};
use crate::feature_level::FeatureLevel;
use crate::limits::PROPOSAL_OVERHEAD_BYTES;

pub(crate) type ForwardHandler = Arc<dyn Fn(Bytes, Duration) -> BoxFuture<'static, Bytes> + Send + Sync>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamClass {
    Leases,
    Light,
    Heavy,
}

#[derive(Default)]
pub(crate) struct Forwarding {
    handler: OnceLock<ForwardHandler>,
    feature_level: OnceLock<Box<dyn Fn() -> FeatureLevel + Send + Sync>>,
    /// The streams to the last leader that requests were forwarded to, by [`StreamClass`].
    forwarders: [Mutex<Option<(LeaderInfo, Forwarder)>>; 3],
    /// The cost of each flow's requests that wait for their responses: their bytes, plus a fixed overhead for each.
    outstanding: Mutex<BTreeMap<ProposalFlow, usize>>,
}

pub(crate) struct OutstandingRequest<'a> {
    forwarding: &'a Forwarding,
    flow: ProposalFlow,
    cost: usize,
    stream_class: StreamClass,
}

impl fmt::Debug for Forwarding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarding").finish_non_exhaustive()
    }
}

impl Forwarding {
    pub(crate) fn set_handler(
        &self,
        handler: ForwardHandler,
        feature_level: impl Fn() -> FeatureLevel + Send + Sync + 'static,
    ) {
        let _ = self.handler.set(handler);
        let _ = self.feature_level.set(Box::new(feature_level));
    }

    pub(crate) fn handler(&self) -> Option<&ForwardHandler> {
        self.handler.get()
    }

    /// Counts a request for its flow, and chooses its stream by the flow's outstanding cost, including this request.
    pub(crate) fn track_request(&self, flow: ProposalFlow, request: &Bytes) -> OutstandingRequest<'_> {
        let cost = request.len() + PROPOSAL_OVERHEAD_BYTES;
        let total = *self.outstanding.lock().entry(flow).and_modify(|total| *total += cost).or_insert(cost);
        let stream_class = match flow {
            ProposalFlow::Leases => StreamClass::Leases,
            _ if total <= LIGHT_FLOW_COST_MAX => StreamClass::Light,
            _ => StreamClass::Heavy,
        };
        OutstandingRequest { forwarding: self, flow, cost, stream_class }
    }

    /// The cluster's feature level, which a new member must support. `Base`, the lowest level, before `set_handler`.
    pub(crate) fn cluster_feature_level(&self) -> FeatureLevel {
        self.feature_level.get().map_or(FeatureLevel::Base, |feature_level| feature_level())
    }
}

impl OutstandingRequest<'_> {
    pub(crate) fn get_or_open_stream(
        &self,
        leader: LeaderInfo,
        open: impl FnOnce() -> Result<Forwarder, ForwardError>,
    ) -> Result<Forwarder, ForwardError> {
        let mut cached = self.forwarding.forwarders[self.stream_class as usize].lock();
        if let Some((cached_leader, forwarder)) = &*cached
            && *cached_leader == leader
            && !forwarder.has_ended()
        {
            return Ok(forwarder.clone());
        }
        let forwarder = open()?;
        *cached = Some((leader, forwarder.clone()));
        Ok(forwarder)
    }
}

impl Drop for OutstandingRequest<'_> {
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
    fn only_high_volume_clients_use_heavy_stream() {
        let forwarding = Forwarding::default();
        let client = |port| ProposalFlow::Connection(([127, 0, 0, 1], port).into());
        let (small, large) = (Bytes::from_static(b"small"), Bytes::from(vec![0; 1 << 20]));
        let flood: Vec<_> = (0..1000).map(|_| forwarding.track_request(client(1), &small)).collect();
        assert_eq!(
            [flood[999].stream_class, forwarding.track_request(client(2), &large).stream_class],
            [StreamClass::Heavy; 2]
        );
        assert_eq!(forwarding.track_request(client(2), &small).stream_class, StreamClass::Light);
        assert_eq!(forwarding.track_request(ProposalFlow::Leases, &large).stream_class, StreamClass::Leases);
        drop(flood);
        assert!(forwarding.outstanding.lock().is_empty());
    }
}

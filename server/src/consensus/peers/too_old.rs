//! Keeps nodes out of the cluster whose release is older than 0.9.0, the oldest that may run beside this one.
//!
//! Such a node has the same `PEER_PROTOCOL_VERSION`, and only its response to a hello gives it away. From that response
//! on, this node rejects the process's requests, and sends only hellos to its address. The node then counts as down,
//! until another release responds there. Nothing is stored and no node stops, so the operator may install either
//! binary.

use std::collections::BTreeMap;

use d_engine_proto::v1;
use parking_lot::Mutex;
use tonic::Status;

use crate::feature_level::FeatureLevel;
use crate::limits::LogRateLimit;

/// Why a node is rejected, and the remedy. It follows the node's name. A node that was upgraded too early says this of
/// every other member, and stopping one of those to upgrade it could cost the cluster its quorum.
pub(crate) const TOO_OLD: &str = "it runs a release older than 0.9.0, and is rejected: if it is the only such node, \
    upgrade it; otherwise first install 0.9.0 on every member, including those that have the new binary, or stop all \
    members and then start the new binary";

/// The feature level of 0.9.0. Simulated nodes advertise lower levels, so that a feature has a member to wait for.
const OLDEST_LEVEL: FeatureLevel = if cfg!(simulation) { FeatureLevel::Base } else { FeatureLevel::History };

pub(crate) fn is_too_old(hello: &v1::HelloResponse) -> bool {
    hello.feature_level < OLDEST_LEVEL.number()
}

fn too_old_status(id: u32) -> Status {
    Status::failed_precondition(describe(id))
}

fn describe(id: u32) -> String {
    format!("node {id}: {TOO_OLD}")
}

#[derive(Default)]
pub(crate) struct TooOldNodes(Mutex<BTreeMap<String, TooOldNode>>);

#[derive(Default)]
struct TooOldNode {
    id: u32,
    process: u64,
    warning: LogRateLimit,
}

impl TooOldNodes {
    pub(super) fn note_hello_response(&self, address: &str, hello: &v1::HelloResponse) {
        let mut nodes = self.0.lock();
        if !is_too_old(hello) {
            nodes.remove(address);
            return;
        }
        let node = nodes.entry(address.to_owned()).or_default();
        (node.id, node.process) = (hello.node_id, hello.process);
        if node.warning.should_log() {
            tracing::error!(address, "{}", describe(node.id));
        }
    }

    pub(super) fn retain_addresses(&self, is_used: impl Fn(&str) -> bool) {
        self.0.lock().retain(|address, _| is_used(address));
    }

    pub(crate) fn check_sender(&self, route: &v1::Route) -> Result<(), Status> {
        let is_rejected =
            self.0.lock().values().any(|node| (node.id, node.process) == (route.from, route.from_process));
        if is_rejected { Err(too_old_status(route.from)) } else { Ok(()) }
    }

    pub(super) fn check_address(&self, address: &str) -> Result<(), Status> {
        self.0.lock().get(address).map_or(Ok(()), |node| Err(too_old_status(node.id)))
    }

    pub(crate) fn problem(&self, address: Option<&str>) -> Option<String> {
        let nodes = self.0.lock();
        nodes.iter().find(|(at, _)| address.is_none_or(|address| address == *at)).map(|(_, node)| describe(node.id))
    }
}

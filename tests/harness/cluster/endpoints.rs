//! Where clients reach a cluster, whatever it runs on: all that a load needs to know about it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use d_engine_client::Client;

use crate::cluster::direct::DirectNode;

/// The addresses of a cluster.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// For clients that find the right node by themselves, as `host:port`.
    pub clients: Vec<String>,
    /// Each node itself.
    pub nodes: Vec<NodeEndpoint>,
}

/// The address of one node.
#[derive(Clone, Debug)]
pub struct NodeEndpoint {
    /// Its id in the cluster.
    pub id: u32,
    /// As `host:port`.
    pub address: String,
    /// Counts how often the node was started.
    pub starts: Arc<AtomicU64>,
}

impl Endpoints {
    /// A client of all nodes, with this timeout for each call. Must be called within a runtime.
    ///
    /// # Panics
    /// When an address is invalid.
    #[must_use]
    pub fn client(&self, call_timeout: Duration) -> Client {
        Client::builder().endpoints(&self.clients).call_timeout(call_timeout).build().expect("valid endpoints")
    }

    /// A client that reaches only the node with this index.
    ///
    /// # Panics
    /// When there is no such node, or its address is invalid.
    #[must_use]
    pub fn client_of_one(&self, index: usize, call_timeout: Duration) -> Client {
        let builder = Client::builder().endpoints([&self.clients[index]]).only_endpoints(true);
        builder.call_timeout(call_timeout).build().expect("valid endpoints")
    }
}

impl NodeEndpoint {
    /// A connection to this node alone.
    #[must_use]
    pub fn direct(&self, deadline: Duration) -> DirectNode {
        DirectNode::new(&self.address, deadline, Arc::clone(&self.starts))
    }
}

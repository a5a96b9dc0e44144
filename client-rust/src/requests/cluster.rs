//! Requests about the cluster: its members, and the state of one node.

use d_engine_proto::{NodeId, v1};

use crate::client::Client;
use crate::types::{Error, ErrorKind, Members, NodeStatus, Outcome};

impl Client {
    /// Returns the members and the leader, as the responding member knows them. Nodes that have not joined the cluster
    /// are skipped.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let members = client.members().await?;
    /// assert!(members.leader.is_some());
    /// for member in members.members {
    ///     println!("{} at {}", member.id, member.client_address);
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` or `DeadlineExceeded` if no member responds within the call timeout, `WrongCluster`, `Closed`.
    pub async fn members(&self) -> Result<Members, Error> {
        self.ask_members(self.call_timeout()).await.map(Members::from)
    }

    /// Returns the status of the node at `address` (`host:port`), which need not be a known member. The request is not
    /// retried, so that an unresponsive node shows as an error.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// for member in client.members().await?.members {
    ///     let status = client.status(&member.client_address).await?;
    ///     println!("{} applied {} and is {:?}", member.id, status.applied_index, status.role);
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` if the node cannot be reached, `DeadlineExceeded` if it does not respond within the call timeout,
    /// `InvalidArgument` if the address is malformed, `WrongCluster`, `Closed`.
    pub async fn status(&self, address: &str) -> Result<NodeStatus, Error> {
        self.ask_status(address, v1::StatusRequest::default()).await.map(NodeStatus::from)
    }

    /// Returns the status as protocol messages, which have more detail. Used by `d-engine console`.
    #[doc(hidden)]
    pub async fn ask_status(&self, address: &str, request: v1::StatusRequest) -> Result<v1::StatusResponse, Error> {
        let address = self.shared().address_of("status", address)?;
        let deadline = self.deadline(self.call_timeout());
        self.shared().call_node(address, request, &deadline).await
    }

    /// Makes the next request to `address` use a new connection, which a load balancer may pass to another member.
    #[doc(hidden)]
    pub fn reconnect(&self, address: &str) {
        if let Ok(address) = self.shared().address_of("status", address) {
            self.shared().network.connections.close(&address);
        }
    }

    /// As [`ask_status`](Self::ask_status), but fails with `Unavailable` if another node than `id` responds, as behind
    /// a load balancer or at a reused address.
    #[doc(hidden)]
    pub async fn ask_member_status(&self, id: NodeId, address: &str) -> Result<v1::StatusResponse, Error> {
        if address.is_empty() {
            let message = format!(
                "the address of member {id} is unknown: start it with the other members' addresses, or remove it"
            );
            return Err(Error::new("status", ErrorKind::Unavailable, Outcome::NotApplied, message));
        }
        let status = self.ask_status(address, v1::StatusRequest::default()).await?;
        let responder = status.header.unwrap_or_default().node_id;
        if responder == id.get() {
            return Ok(status);
        }
        let message = format!(
            "node {responder} responded at the address of member {id}. If member {id} is running, add an address that \
             leads only to it to the endpoints"
        );
        Err(Error::new("status", ErrorKind::Unavailable, Outcome::NotApplied, message))
    }
}

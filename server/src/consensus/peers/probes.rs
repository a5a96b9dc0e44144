//! Hellos that announce nothing, and only ask for a node's identity and status.

use std::time::Duration;

use d_engine_proto::v1;

use super::network::Peers;
use crate::consensus::types::Member;

impl Peers {
    /// As [`hello`](Self::hello), but announces nothing: it only asks for the identity and status of the node.
    pub(crate) async fn probe_address(&self, to: u32, address: &str) -> Result<v1::HelloResponse, String> {
        let (initial_cluster, own_addresses) = (Vec::new(), None);
        self.hello(to, address, initial_cluster, own_addresses).await
    }

    /// Sends a hello request to a member. Fails if a different node responds.
    pub(crate) async fn probe_member_within(
        &self,
        id: u32,
        member: &Member,
        timeout: Duration,
    ) -> Result<v1::HelloResponse, String> {
        let address = self.address_of(id, member);
        let hello = tokio::time::timeout(timeout, self.probe_address(id, &address)).await;
        let hello = hello.map_err(|_| "the request timed out")??;
        let is_member = (hello.node_id, hello.incarnation) == (id, member.incarnation);
        if is_member { Ok(hello) } else { Err("another node responds at its address".to_owned()) }
    }

    /// Sends a hello request to a member. `None` unless that member responds.
    pub(crate) async fn probe_member(&self, id: u32) -> Option<v1::HelloResponse> {
        let member = self.addresses.current().member_record(id)?.clone();
        let hello = self.probe_address(id, &self.address_of(id, &member)).await.ok()?;
        ((hello.node_id, hello.incarnation) == (id, member.incarnation)).then_some(hello)
    }
}

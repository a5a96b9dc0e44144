//! The status of every member at one moment, including the members that do not respond.

use std::pin::pin;
use std::time::Duration;

use d_engine_client::{Client, Error, ErrorCause, ErrorKind, Member, MemberRole, NodeId, NodeRole, NodeStatus};
use d_engine_proto::v1::{NodeLoad, StatusRequest};
use futures_util::future::{join, join_all};
use futures_util::{StreamExt, stream};

use crate::expiry::Expiry;

/// How long the member list may take before the endpoints are asked whether they belong to a cluster at all.
const MEMBER_LIST_DELAY: Duration = Duration::from_millis(500);

/// Connections through a load balancer, for each member. One that picks at random then misses a member less than once in
/// 20 000 times.
const CONNECTIONS_PER_MEMBER: usize = 10;
/// How long the search for members behind load balancers may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A node and its response to a status request.
#[derive(Clone, Debug)]
pub struct Node {
    /// `None` for an endpoint whose node is not known.
    pub id: Option<NodeId>,
    /// The address at which the node was queried. A member that only an endpoint leads to keeps the address that it
    /// advertises.
    pub address: String,
    /// The node's status, or the error of the request.
    pub status: Result<NodeStatus, Error>,
    /// The node's load; `None` if the request failed.
    pub load: Option<Box<NodeLoad>>,
}

impl Node {
    /// Whether it responded for another cluster than the first node that responded.
    #[must_use]
    pub fn is_of_another_cluster(&self) -> bool {
        self.status.as_ref().is_err_and(|error| error.kind() == ErrorKind::WrongCluster)
    }

    fn has_no_cluster(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.header.cluster_id == 0)
    }

    /// The messages of its alarms.
    #[must_use]
    pub fn alarms(&self) -> Vec<&str> {
        self.messages(false)
    }

    /// The message of its alarm for corrupt data on disk.
    #[must_use]
    pub fn corruption(&self) -> Option<&str> {
        let mut alarms = self.load.iter().flat_map(|load| &load.alarms);
        alarms.find(|alarm| alarm.name == "corruption").map(|alarm| alarm.message.as_str())
    }

    /// The messages of its warnings, which do not make the cluster unhealthy.
    #[must_use]
    pub fn warnings(&self) -> Vec<&str> {
        self.messages(true)
    }

    fn messages(&self, is_warning: bool) -> Vec<&str> {
        let alarms = self.load.iter().flat_map(|load| &load.alarms);
        alarms.filter(|alarm| alarm.is_warning == is_warning).map(|alarm| alarm.message.as_str()).collect()
    }

    /// When its certificate or a CA of that expires, whichever is first; `None` if it reports none.
    #[must_use]
    pub fn certificate_expiry(&self) -> Option<Expiry> {
        Some(self.load.as_ref()?.certificate_expiry_unix_s).filter(|seconds| *seconds != 0).map(Expiry::at)
    }

    /// How much of its storage quota it uses, in percent; `None` if it reports no quota.
    #[must_use]
    pub fn quota_percent(&self) -> Option<u64> {
        let load = self.load.as_ref()?;
        load.store_bytes.saturating_mul(100).checked_div(load.store_bytes_max)
    }
}

/// The member list; empty if no member responds within the call timeout, or no endpoint belongs to a cluster.
pub async fn list(client: &Client, endpoints: &[&str]) -> Vec<Member> {
    let none_has_cluster = async {
        tokio::time::sleep(MEMBER_LIST_DELAY).await;
        query_members(client, endpoints, true, &[]).await.iter().all(Node::has_no_cluster)
    };
    tokio::select! {
        listed = client.members() => listed.map(|listed| listed.members).unwrap_or_default(),
        true = none_has_cluster => Vec::new(),
    }
}

/// Queries the status of all members or, without a member list, of the endpoints.
pub async fn query_cluster(client: &Client, endpoints: &[&str], only_endpoints: bool) -> Vec<Node> {
    search(client, endpoints, only_endpoints, &list(client, endpoints).await).await
}

/// As [`query_members`], and then looks for the missing members behind the endpoints, which may be load balancers.
pub async fn search(client: &Client, endpoints: &[&str], only_endpoints: bool, members: &[Member]) -> Vec<Node> {
    let mut nodes = query_members(client, endpoints, only_endpoints, members).await;
    // An address that exactly one member advertises is its own.
    let is_own = |endpoint: &str| members.iter().filter(|member| member.client_address == endpoint).count() == 1;
    let responses = endpoints.iter().filter(|endpoint| !is_own(endpoint)).map(|endpoint| {
        let responses = stream::repeat(*endpoint).take(CONNECTIONS_PER_MEMBER * members.len());
        Box::pin(responses.then(move |endpoint| async move {
            client.reconnect(endpoint);
            query_node(client, None, endpoint.to_owned()).await
        }))
    });
    let mut responses = pin!(stream::select_all(responses).take_until(tokio::time::sleep(SEARCH_TIMEOUT)));
    let has_responded = |node: &Node| node.status.as_ref().err().map(NoStatus::of) != Some(NoStatus::Unreachable);
    let mut missing: Vec<_> = members.iter().map(|member| Some(member.id)).collect();
    missing.retain(|id| !nodes.iter().any(|node| node.id == *id && has_responded(node)));
    while !missing.is_empty()
        && let Some(found) = responses.next().await
    {
        if found.is_of_another_cluster() && !nodes.iter().any(Node::is_of_another_cluster) {
            nodes.push(found);
        } else if missing.contains(&found.id) {
            missing.retain(|id| *id != found.id);
            match nodes.iter_mut().find(|node| node.id == found.id) {
                Some(node) => (node.status, node.load) = (found.status, found.load),
                None => nodes.push(found),
            }
        }
    }
    nodes
}

/// Queries the status of the members in a list that is already known. Endpoints of another cluster come last. Takes no
/// longer than the call timeout.
pub async fn query_members(client: &Client, endpoints: &[&str], only_endpoints: bool, members: &[Member]) -> Vec<Node> {
    let mut endpoints: Vec<_> = endpoints.iter().map(|endpoint| (None, (*endpoint).to_owned())).collect();
    if members.is_empty() || only_endpoints {
        return query_nodes(client, endpoints).await;
    }
    // Through a published port or a tunnel, a member is not reached at the address that it advertises.
    endpoints.retain(|(_, endpoint)| members.iter().all(|member| member.client_address != *endpoint));
    // A member that was added through etcd's API has no client address until it starts.
    let members = members.iter().map(|member| match member.client_address.as_str() {
        "" => (Some(member.id), member.peer_address.clone()),
        address => (Some(member.id), address.to_owned()),
    });
    let (mut nodes, found) = join(query_nodes(client, members.collect()), query_nodes(client, endpoints)).await;
    for found in found {
        // An endpoint that does not answer has no id, and matches no member.
        if found.is_of_another_cluster() {
            nodes.push(found);
        } else if let Some(node) = nodes.iter_mut().find(|node| node.id == found.id && node.status.is_err()) {
            (node.status, node.load) = (found.status, found.load);
        }
    }
    nodes
}

async fn query_nodes(client: &Client, nodes: Vec<(Option<NodeId>, String)>) -> Vec<Node> {
    join_all(nodes.into_iter().map(|(id, address)| query_node(client, id, address))).await
}

/// Queries the node at `address`, which must be member `id` if that is given.
pub async fn query_node(client: &Client, id: Option<NodeId>, address: String) -> Node {
    let mut load = None;
    let response = match id {
        Some(id) => client.ask_member_status(id, &address).await,
        None => client.ask_status(&address, StatusRequest::default()).await,
    };
    let status = response.map(|mut answer| {
        load = answer.load.take();
        NodeStatus::from(answer)
    });
    let id = id.or(status.as_ref().ok().map(|status| status.header.node_id));
    Node { id, address, status, load }
}

/// Why a node did not report its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoStatus {
    /// It did not respond.
    Unreachable,
    /// It responded that the credentials are missing or wrong.
    Unauthenticated,
    /// It rejected the request for another reason, such as a revoked certificate, a missing permission or a rate limit.
    Rejected,
}

impl NoStatus {
    /// Classifies the error of a status request.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        use ErrorCause::{CertificateRejected, CertificateRequired, CertificateRevoked};
        use ErrorCause::{LoginOverloaded, LoginTimedOut, LoginUnavailable, PasswordUnconfirmed};
        // A failed authentication that may succeed later is `Unavailable`, like a failed connection.
        match (error.cause(), error.kind()) {
            // The member runs: it has asked for credentials and cannot check them now, or has ended the TLS handshake.
            (
                Some(
                    LoginOverloaded | LoginTimedOut | LoginUnavailable | CertificateRequired | CertificateRevoked
                    | CertificateRejected,
                ),
                _,
            )
            | (_, ErrorKind::FailedPrecondition | ErrorKind::ResourceExhausted | ErrorKind::WrongCluster) => {
                Self::Rejected
            }
            (Some(PasswordUnconfirmed), _) | (_, ErrorKind::Unauthenticated) => Self::Unauthenticated,
            _ => Self::Unreachable,
        }
    }

    /// The state of the node, in a word.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Unauthenticated => "unauthenticated",
            Self::Rejected => "rejected",
        }
    }
}

/// Why no leader was found, and what to do; `None` if the cluster has one. If members rejected the request, the cluster
/// itself may be healthy.
#[must_use]
pub fn outage(nodes: &[Node]) -> Option<&'static str> {
    let answers: Vec<_> = nodes.iter().flat_map(|node| &node.status).collect();
    if has_leader(&answers) {
        return None;
    }
    let any = |cause| nodes.iter().any(|node| node.status.as_ref().is_err_and(|error| NoStatus::of(error) == cause));
    Some(if any(NoStatus::Unauthenticated) {
        "the cluster's health is unknown: authentication is enabled, and the credentials are missing or wrong."
    } else if nodes.iter().any(Node::is_of_another_cluster) {
        "the endpoints do not all belong to one cluster, and the first cluster that responded has no leader."
    } else if any(NoStatus::Rejected) {
        "the cluster's health is unknown: a running member rejected the status request; see its error."
    } else if answers.is_empty() {
        "no member reported its status. Check the endpoints and the TLS options, and that the members are running."
    } else if nodes.iter().any(Node::has_no_cluster) {
        "the cluster has no leader, and running nodes have no data: see why each of them waits. If a majority of the \
         voters have lost their volumes, follow docs/operating/disaster-recovery.md."
    } else {
        "the cluster has no leader, and rejects writes until a quorum (a majority of the voters) is running and \
         connected. Start the members that are down, or repair the network between them."
    })
}

/// Whether there is a leader: it reports that itself or, if it does not respond here, a follower does.
fn has_leader(answers: &[&NodeStatus]) -> bool {
    let has_answered = |id| answers.iter().any(|status| status.header.node_id == id);
    answers.iter().filter(|status| status.ready).any(|status| {
        status.role == NodeRole::Leader || status.leader.as_ref().is_some_and(|leader| !has_answered(leader.id))
    })
}

/// The Raft role of a node, in a word.
#[must_use]
pub fn node_role(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Leader => "leader",
        NodeRole::Follower => "follower",
        NodeRole::Candidate => "candidate",
        NodeRole::Learner => "learner",
        _ => "unknown",
    }
}

/// The role of a member, in a word.
#[must_use]
pub fn member_role(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        _ => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1;

    use super::*;

    /// The status of node `id` if it knows this leader.
    fn answer(id: u32, leader_id: u32, ready: bool) -> NodeStatus {
        let role = if id == leader_id { v1::NodeRole::Leader } else { v1::NodeRole::Follower };
        let leader = v1::LeaderHint { node_id: leader_id, ..v1::LeaderHint::default() };
        let header = v1::ResponseHeader { node_id: id, ..v1::ResponseHeader::default() };
        let (header, leader) = (Some(header), Some(leader));
        v1::StatusResponse { header, role: role.into(), leader, ready, ..v1::StatusResponse::default() }.into()
    }

    #[test]
    fn a_leader_that_cannot_be_asked_leads_if_a_member_follows_it() {
        let (leader, follower) = (answer(1, 1, true), answer(2, 1, true));
        let (new_leader, late_follower) = (answer(1, 1, false), answer(2, 1, false));
        for (answers, expected) in [
            (vec![&leader, &follower], true),
            (vec![&follower], true),
            (vec![&late_follower], false),
            (vec![&new_leader, &follower], false),
            (vec![], false),
        ] {
            assert_eq!(has_leader(&answers), expected, "{answers:?}");
        }
    }
}

//! The reasons for which a node stops at or soon after startup, because of its peers' responses.

use d_engine_proto::PEER_PROTOCOL_VERSION;

/// Why this node must not run as a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefused {
    /// The cluster knows this node ID with a different data directory.
    #[error(
        "cluster {cluster_id:016x} knows node {node_id} with another data directory (incarnation {known:016x}, this \
         directory has {ours:016x}): a member that lost its data must not vote under its old id; mount its \
         current directory (never an older copy), or replace the member: d-engine member replace {node_id}"
    )]
    LostDirectory {
        /// This node.
        node_id: u32,
        /// The cluster.
        cluster_id: u64,
        /// The incarnation in the membership.
        known: u64,
        /// The incarnation in the directory.
        ours: u64,
    },
    /// Another process has a copy of a member's data directory, or the member has moved away with such a copy.
    #[error(
        "node {node_id} is at {there}, and a copy of its data directory is in use at {here}: a member must not run \
         twice; run only the one at the address that `d-engine member list` shows, or replace the member if that data \
         is lost; leave the other one stopped, or turn it into a separate cluster with `d-engine snapshot \
         restore --from-data-dir`; if there is only one data directory, keep it, and finish its move to that address"
    )]
    InUse {
        /// The member.
        node_id: u32,
        /// The address of the process that uses the copy.
        here: String,
        /// The member's other address: where a second process responds, or the address that the membership records.
        there: String,
    },
    /// This node was removed from the cluster, or replaced by another one with its ID. A cluster that is recovered
    /// from one member removes all others.
    #[error(
        "node {node_id} was removed from the cluster {cluster_id:016x}: if another node has replaced it under that \
         ID, leave this one stopped; otherwise, to bring it back, move its data directory aside, start it and add it \
         again; keep that directory if the cluster was recovered from another member, which may lack writes"
    )]
    Removed {
        /// This node.
        node_id: u32,
        /// The cluster.
        cluster_id: u64,
    },
    /// A peer belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {ours:016x}, but {address} (node {peer}) belongs to {theirs:016x}: \
         correct cluster.initial_cluster, or start with the directory of that cluster"
    )]
    OtherCluster {
        /// The peer.
        peer: u32,
        /// Its address.
        address: String,
        /// Its cluster.
        theirs: u64,
        /// The directory's cluster.
        ours: u64,
    },
    /// A different node responds at a node's configured address.
    #[error(
        "cluster.initial_cluster says node {expected} is at {address}, but the node there has cluster.node_id \
         {found}: correct one of the two settings"
    )]
    OtherNode {
        /// The address.
        address: String,
        /// The node configured for it.
        expected: u32,
        /// The node that responds.
        found: u32,
    },
    /// The nodes have different `cluster.initial_cluster` lists.
    #[error(
        "cluster.initial_cluster differs between the nodes: this node has [{ours}], but node {peer} ({address}) has \
         [{theirs}]; give every node the same list"
    )]
    DifferingLists {
        /// The peer.
        peer: u32,
        /// Its address.
        address: String,
        /// This node's list.
        ours: String,
        /// The peer's list.
        theirs: String,
    },
    /// The peer speaks another version of the peer protocol.
    #[error(
        "node {peer} ({address}) uses peer protocol {theirs}, but this node uses {PEER_PROTOCOL_VERSION}: upgrade the \
         older node"
    )]
    OtherProtocol {
        /// The peer.
        peer: u32,
        /// Its address.
        address: String,
        /// Its version.
        theirs: u32,
    },
    /// The peer runs a different state machine.
    #[error(
        "node {peer} ({address}) runs the state machine {theirs:?}, but this node runs {ours:?}: run the same \
         application on every member, or correct cluster.initial_cluster"
    )]
    OtherStateMachine {
        /// The peer.
        peer: u32,
        /// Its address.
        address: String,
        /// The name of this node's state machine.
        ours: String,
        /// The name of the peer's state machine.
        theirs: String,
    },
}

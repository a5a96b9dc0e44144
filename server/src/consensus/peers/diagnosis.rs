//! Finds out why a member responds to heartbeats but accepts no log entries. To tell a network problem from a problem
//! with the member's disk, the leader sends a small and a large hello on a new connection.

use std::fmt;
use std::mem::discriminant;

use d_engine_proto::v1;

use super::links::ConnectionClass;
use super::network::Peers;

/// The padding of the large hello: more than a jumbo frame.
const PROBE_BYTES: usize = 12 << 10;

/// Why a member accepts no entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StallCause {
    /// The small hello gets a response, but the large hello does not.
    LargePacketsLost,
    /// Even the small hello fails on a new connection, for this reason.
    NoConnection(String),
    /// Both hellos get a response, so the network works and the member's disk is the likely cause.
    NotStored,
}

impl fmt::Display for StallCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LargePacketsLost => f.write_str(
                "small packets reach it, but large ones are lost; check the MTU of both machines and of the path \
                 between them",
            ),
            Self::NoConnection(reason) => write!(
                f,
                "new connections to it fail ({reason}); check its open file limit, firewalls and, with TLS, the MTU"
            ),
            Self::NotStored => f.write_str(
                "data reaches it, but it stores nothing; check whether its disk is hung, full or overloaded",
            ),
        }
    }
}

/// `None` if the result is inconclusive. One timeout may be due to a busy host, so two probes have to agree.
pub(crate) async fn diagnose_stall(peers: &Peers, id: u32) -> Option<StallCause> {
    let address = peers.address_of_id(id)?;
    let first = probe(peers, id, &address).await?;
    probe(peers, id, &address).await.filter(|second| discriminant(second) == discriminant(&first))
}

/// Finds the cause on a new connection, and then sends a hello on the persistent control connection. `None` if that
/// hello fails: the member is then too busy for a diagnosis.
async fn probe(peers: &Peers, id: u32, address: &str) -> Option<StallCause> {
    let cause = probe_new_connection(peers, id, address).await;
    let control = peers.links.get(address, ConnectionClass::Control).ok()?;
    control.hello(peers.hello_request(id), control.timeout).await.ok().map(|_| cause)
}

async fn probe_new_connection(peers: &Peers, id: u32, address: &str) -> StallCause {
    let link = match peers.links.open_dedicated(address, ConnectionClass::Data) {
        Ok(link) => link,
        Err(status) => return StallCause::NoConnection(status.message().to_owned()),
    };
    let timeout = 2 * link.timeout;
    if let Err(reason) = link.hello(peers.hello_request(id), timeout).await {
        return StallCause::NoConnection(reason);
    }
    // The padding goes into `initial_cluster`, which every release ignores in a hello like this one, whose
    // `addresses` field is not set.
    let padding = v1::InitialMember { address: " ".repeat(PROBE_BYTES), ..v1::InitialMember::default() };
    let large = v1::HelloRequest { initial_cluster: vec![padding], ..peers.hello_request(id) };
    match link.hello(large, timeout).await {
        Ok(_) => StallCause::NotStored,
        Err(_) => StallCause::LargePacketsLost,
    }
}

//! The fake nodes that all serve one store, with clients from [`support`].

use d_engine_client::Client;
pub(crate) use d_engine_fake_nodes::fake_store::*;

use super::support::{self, FakeNode};

pub(crate) fn client(nodes: &[FakeNode]) -> Client {
    support::client(&nodes.iter().collect::<Vec<_>>(), TIMEOUT)
}

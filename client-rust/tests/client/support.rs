//! The fake nodes, with clients that send requests as the parent module says: pipelined or unary.

use std::time::Duration;

use d_engine_client::{Client, ClientBuilder};
pub(crate) use d_engine_fake_nodes::*;

/// A client that starts from these nodes.
pub(crate) fn client(seeds: &[&FakeNode], timeout: Duration) -> Client {
    builder(seeds, timeout).build().unwrap()
}

pub(crate) fn builder(seeds: &[&FakeNode], timeout: Duration) -> ClientBuilder {
    seeds.iter().for_each(|node| node.store().lock().lacks_control_stream |= !super::PIPELINED);
    d_engine_fake_nodes::builder(seeds, timeout).pipelined(super::PIPELINED)
}

//! The transports between a client and its nodes. Tests of the client run over each.

use d_engine_client::{Client, ClientBuilder};

/// A transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Many operations on one stream.
    Pipeline,
    /// One unary call per operation.
    Unary,
}

impl Transport {
    /// All transports.
    pub const ALL: [Self; 2] = [Self::Pipeline, Self::Unary];

    /// A builder for a client that uses this transport.
    pub fn client(self) -> ClientBuilder {
        Client::builder().pipelined(self == Self::Pipeline)
    }
}

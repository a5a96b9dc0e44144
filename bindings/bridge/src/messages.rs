//! The messages between a host language and the client, which `make generate` writes from `messages.proto`.

use d_engine_client::{KeyValue, LeaseId};
use d_engine_proto::v1::{self, answer as protocol};

include!("generated/messages.rs");

pub use answer::ClientReply;
pub use operation::ClientRequest;

impl Answer {
    /// The reply; `None` if this version does not know its kind.
    pub fn into_reply(self) -> Option<Reply> {
        self.reply.map(Reply::Protocol).or(self.client_reply.map(Reply::Client))
    }
}

/// A reply of either kind, which encodes itself as a field of [`Answer`].
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A reply of the protocol, or an error.
    Protocol(protocol::Reply),
    /// The reply to a [`ClientRequest`].
    Client(ClientReply),
}

impl Reply {
    /// The number of keys or events in a reply of unbounded size. 0 for other replies.
    pub(crate) fn keys(&self) -> usize {
        match self {
            Self::Client(ClientReply::Update(update)) => update.events.len(),
            Self::Client(ClientReply::Opened(opened)) => opened.kvs.len(),
            Self::Client(ClientReply::LockStatus(status)) => status.holders.len() + status.waiters.len(),
            Self::Client(ClientReply::Jobs(jobs)) => jobs.jobs.len(),
            _ => 0,
        }
    }

    pub(crate) fn encode(&self, answer: &mut Vec<u8>) {
        match self {
            Self::Protocol(reply) => reply.encode(answer),
            Self::Client(reply) => reply.encode(answer),
        }
    }
}

impl From<protocol::Reply> for Reply {
    fn from(reply: protocol::Reply) -> Self {
        Self::Protocol(reply)
    }
}

/// Encodes a key and its value.
pub fn key_value(KeyValue { key, value, create_revision, mod_revision, version, lease }: KeyValue) -> v1::KeyValue {
    v1::KeyValue {
        key,
        value,
        create_revision: create_revision.get(),
        mod_revision: mod_revision.get(),
        version,
        lease: lease.map_or(0, LeaseId::get),
    }
}

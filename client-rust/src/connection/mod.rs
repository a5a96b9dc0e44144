//! The connections to the nodes: one HTTP/2 connection per address, and the two kinds of streams on it that carry most
//! of the traffic, for operations (`pipeline`) and for watches (`watches`). The client of an embedded engine has
//! only one connection, to its own node (`in_process`).
//!
//! This module knows for certain whether a request was sent. It never decides which node to use, or whether to retry.

mod address;
mod backoff;
mod channels;
mod counted;
mod gate;
mod handshake;
mod in_process;
mod login;
#[cfg(not(feature = "tls"))]
mod no_tls;
#[cfg(feature = "tls")]
mod open_channel;
mod pipeline;
mod privacy;
mod tasks;
mod throughput;
#[cfg(feature = "tls")]
mod tls;
mod transport;
mod watches;

use std::time::Duration;

use d_engine_proto::limits;
use tokio::sync::Notify;

pub(crate) use address::Address;
pub(crate) use backoff::{FAILED_PERIOD, backoff, longest_backoff};
pub(crate) use channels::{Connection, Connections, ReceivedBytes};
pub(crate) use gate::{Gate, GatedChannel};
pub(crate) use handshake::{ConnectTimeouts, next_result};
pub use in_process::InProcessNode;
pub(crate) use login::{AuthChannel, Credentials, Login, Password};
#[cfg(not(feature = "tls"))]
pub(crate) use no_tls::Security;
#[cfg(feature = "tls")]
pub use open_channel::{open_channel, open_private_channel};
pub(crate) use pipeline::{Expiry, OperationHandle, Pipeline, Reply, SubmitError};
pub use privacy::allows_clear_text;
pub(crate) use tasks::Tasks;
#[cfg(feature = "tls")]
pub(crate) use tls::Security;
#[cfg(feature = "tls")]
pub use tls::TlsOptions;
pub(crate) use watches::{Delivery, EndReason, MAILBOX_BYTES_MAX, Subscription, WatchLinks};

/// The largest response in bytes; larger responses are rejected instead of filling the memory. The generated stubs of
/// every language accept this size. It leaves a margin for the fields of a response other than keys and values.
pub(crate) const REPLY_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(limits::ANSWER_BYTES_MAX + (64 << 10) <= REPLY_BYTES_MAX as u64);
/// The time after which a response counts as overdue: the client then checks whether the leader has changed. A node is
/// not backed off for an attempt that was shorter than this. A connection on which an attempt received nothing for this
/// long is dropped.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(300);
/// How often the control stream and a stream of watches are pinged. An HTTP/2 proxy answers the pings of the connection
/// itself, and ends streams that are idle for about a minute.
pub(crate) const PING_PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct Network {
    pub(crate) tasks: Tasks,
    pub(crate) connections: Connections,
    pub(crate) watches: WatchLinks,
    /// Requests a refresh of the member list: an answer is overdue, or a node does not work as it should.
    pub(crate) refresh_requested: Notify,
}

impl Network {
    /// Authenticates again, because the node behind this connection has rejected the client. Streams that are opened
    /// from now on wait for the login.
    pub(crate) fn log_in(&self, address: &Address, connection: &Connection) {
        if self.connections.can_log_in() {
            self.connections.log_in(address, connection);
            self.watches.retire();
        }
    }
}

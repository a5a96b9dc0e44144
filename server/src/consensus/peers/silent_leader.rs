//! Fails the requests that were forwarded to a leader that has stopped responding, so that they can go to its
//! successor.
//!
//! The pings of a forwarding connection wait behind large requests, so their timeout is long. Without this check,
//! requests to a paused or partitioned leader would wait for their deadlines.

use std::time::Duration;

use d_engine_proto::v1;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::forwarder::Forwarder;
use super::links::Link;
use crate::consensus::election::LeaderInfo;

/// Watches the stream of one [`Forwarder`].
pub(super) struct SilentLeaderCheck {
    pub(super) forwarder: Forwarder,
    /// The connection of the stream, and the control connection to the same member.
    pub(super) forwarding: Link,
    pub(super) control: Link,
    pub(super) hello: v1::HelloRequest,
    pub(super) response_timeout: Duration,
}

impl SilentLeaderCheck {
    /// Aborts the connection once the member no longer leads and does not respond. Runs until the stream has ended.
    pub(super) async fn run(self, mut leader: watch::Receiver<Option<LeaderInfo>>) {
        while timeout(self.response_timeout, leader.changed()).await.is_err() {
            if self.forwarder.has_ended() {
                return;
            }
        }
        while !self.forwarder.has_ended() {
            // A member that shuts down rejects the hello at once, but still sends its last responses.
            let (response, ()) = tokio::join!(
                self.control.hello(self.hello.clone(), self.response_timeout),
                sleep(self.response_timeout)
            );
            if response.is_err() && !self.forwarder.has_ended() {
                return self.forwarding.abort();
            }
        }
    }
}

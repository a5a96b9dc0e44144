//! Fails the requests that were forwarded to a leader that has stopped responding, so that they can go to its
//! successor.
//!
//! A follower has separate connections to the leader for forwarded requests and for small control messages. Keepalive
//! pings on the forwarding connection wait behind large requests, so their timeout is long, and requests to a paused or
//! partitioned leader would wait for their deadlines. So once the leader has changed, this check probes the old leader
//! on the control connection, and aborts the forwarding connection if the probe fails.

use std::time::Duration;

use d_engine_proto::v1;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::forwarder::Forwarder;
use super::links::Link;
use crate::consensus::election::LeaderInfo;

pub(super) struct SilentLeaderCheck {
    pub(super) forwarder: Forwarder,
    pub(super) forwarding: Link,
    pub(super) control: Link,
    pub(super) hello: v1::HelloRequest,
    pub(super) response_timeout: Duration,
}

impl SilentLeaderCheck {
    pub(super) async fn run(self, mut leader: watch::Receiver<Option<LeaderInfo>>) {
        while timeout(self.response_timeout, leader.changed()).await.is_err() {
            if self.forwarder.has_ended() {
                return;
            }
        }
        while !self.forwarder.has_ended() {
            // A member that shuts down rejects the hello at once, but still sends its last responses. The sleep gives
            // it `response_timeout` for that before the abort, and also paces this loop.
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

//! The cluster's wall clock, which a member reports as the median of the voters' clocks.

use std::time::SystemTime;

use d_engine_common::clock::Moment;

use super::job::{from_unix_ms, unix_ms};
use super::waits::pause;
use crate::client::Client;
use crate::types::{Error, ErrorKind, Outcome};

/// A reading of the cluster's clock, which advances with the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterClock {
    time: SystemTime,
    read_at: Moment,
}

impl ClusterClock {
    /// Reads the clock from any member. A member that has just started may not know the time yet, so the request is
    /// retried until the call timeout.
    pub(super) async fn read(client: &Client, operation: &'static str) -> Result<Self, Error> {
        let (begun, mut retries) = (Moment::now(), 0);
        let (kind, message) = loop {
            match client.ask_members(client.call_timeout()).await?.unix_time_ms {
                Some(0) if Moment::now().since(begun) < client.call_timeout() => pause(client, &mut retries).await,
                Some(0) => break (ErrorKind::Unavailable, "no quorum of the voters has reported its clocks"),
                Some(time) => return Ok(Self { time: from_unix_ms(time), read_at: Moment::now() }),
                None => break (ErrorKind::Unsupported, "the member reports no clock"),
            }
        };
        Err(Error::new(operation, kind, Outcome::NotApplied, message))
    }

    pub(super) fn now(self) -> SystemTime {
        from_unix_ms(unix_ms(self.time + Moment::now().since(self.read_at)))
    }
}

//! The cluster's wall clock: the median of its members' clocks, so that no single machine decides what time it is.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use d_engine_common::clock::Moment;
use d_engine_proto::v1;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::job::{from_unix_ms, unix_ms};
use crate::client::Client;
use crate::types::{Error, ErrorKind, Outcome};

/// How long to wait for further members, as long as no majority agrees.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// A reading of the cluster's clock, which advances with the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterClock {
    time: SystemTime,
    read_at: Moment,
}

impl ClusterClock {
    /// Asks the members that the client can reach. It stops early once a majority has passed `expected`, because the
    /// median has then passed it too.
    pub(super) async fn read(client: &Client, operation: &'static str, expected: SystemTime) -> Result<Self, Error> {
        let first = client.ask_members(client.call_timeout()).await?;
        let majority = first.members.len() / 2 + 1;
        let (shared, deadline) = (client.shared(), client.deadline(MEMBERS_TIMEOUT));
        let addresses = shared.addresses();
        let mut others = FuturesUnordered::new();
        for address in &addresses {
            others.push(shared.ask_node(address, v1::MembersRequest {}, &deadline, None));
        }
        // By node ID, because several addresses may lead to one node.
        let mut clocks = BTreeMap::new();
        let mut next = Some(Ok(first));
        while let Some(response) = next {
            if let Ok(v1::MembersResponse { header: Some(header), unix_time_ms: time @ 1.., .. }) = response {
                clocks.insert(header.node_id, Self { time: from_unix_ms(time), read_at: Moment::now() });
            }
            if clocks.values().filter(|clock| clock.time >= expected).count() >= majority {
                break;
            }
            next = shared.network.tasks.with_runtime(Box::pin(others.next())).await;
        }
        let mut clocks: Vec<Self> = clocks.into_values().collect();
        clocks.sort_by_key(|clock| clock.time);
        // Of two clocks the earlier one counts: a claim that is wrongly rejected does no lasting harm.
        clocks.get(clocks.len().saturating_sub(1) / 2).copied().ok_or_else(|| {
            let message = "no member reports its clock: scheduled jobs need servers of a release after 0.4.0";
            Error::new(operation, ErrorKind::Unsupported, Outcome::NotApplied, message)
        })
    }

    /// The current time, in whole milliseconds.
    pub(super) fn now(self) -> SystemTime {
        from_unix_ms(unix_ms(self.time + Moment::now().since(self.read_at)))
    }
}

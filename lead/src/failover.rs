//! A manual failover that never makes two primaries.
//!
//! Deleting the primary's key would elect a successor before the primary knows. So this command only writes a request,
//! and the primary's agent steps down in its usual order. An agent that is partitioned or paused does not see the
//! request, and loses its lease instead.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::arguments::not_blank;
use d_engine_cli_common::signals;
use d_engine_client::{Client, FencingToken};
use d_engine_common::text::{parse_duration, visible};

use crate::client;
use crate::election::{self, Elected};
use crate::failure::Failure;

/// How long the request outlives a command that was killed.
const REQUEST_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the agents' election
    #[arg(value_parser = not_blank)]
    election: String,
    /// How long to wait for the next primary
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1m")]
    wait_timeout: Duration,
    #[command(flatten)]
    cluster: client::Arguments,
}

/// The key that asks the leader with this token to step down. Under the election's prefix, agents may read it.
/// Agents of other versions watch this key, so its form does not follow the text of a token.
pub(crate) fn request_key(election: &str, token: FencingToken) -> String {
    format!("{election}/failover-{}.{}", token.epoch, token.revision)
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let (client, name) = (arguments.cluster.client()?, &arguments.election);
    // An election has the same queue as a lock.
    let candidates = client.lock(name.clone()).status().await?;
    let Some(primary) = candidates.holders.first() else {
        return Err(format!("the election {name} has no leader: check its name, and the logs of the agents").into());
    };
    if candidates.waiters.is_empty() {
        return Err(format!("the election {name} has no healthy standby, so the primary stays: start one first").into());
    }
    let former = Elected::by(client.election(name.clone()).leader().await?);
    let stop = signals::end()?;
    let lease = client.keep_lease(REQUEST_TTL).await?;
    client.put(request_key(name, primary.token), "").lease(lease.id()).await?;
    let elected = tokio::select! {
        elected = successor(&client, name, primary.token) => elected,
        () = stop.cancelled() => Err("interrupted; a failover that has begun continues".into()),
        () = tokio::time::sleep(arguments.wait_timeout) => Err(format!(
            "no other replica became active within {:?}; a failover that has begun continues. Check the logs of the \
             agents",
            arguments.wait_timeout
        ).into()),
    };
    if let Err(error) = lease.revoke().await {
        tracing::warn!(%error, "cannot remove the failover request; it expires within {REQUEST_TTL:?}");
    }
    let (address, token) = elected?;
    // The address alone does not tell, because replicas may share a virtual IP address.
    let was_standby = candidates.waiters.iter().any(|waiter| waiter.token == token);
    if !was_standby && matches!(&former, Elected::Active { value, .. } if *value == address) {
        let address = visible(&address);
        return Err(format!("no standby took over, and {address} is the primary again: check their logs").into());
    }
    Ok(writeln!(std::io::stdout(), "{} is the primary, token {token}", visible(&address))?)
}

/// Waits for an active replica with a token after `former`, and returns its address and token.
async fn successor(client: &Client, name: &str, former: FencingToken) -> Result<(String, FencingToken), Failure> {
    let mut elected = election::follow(client, name);
    while elected.changed().await.is_ok() {
        if let Elected::Active { value, token } = &*elected.borrow_and_update()
            && *token > former
        {
            return Ok((value.clone(), *token));
        }
    }
    Err("the cluster was restored or replaced during the failover: check which replica is the primary".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_key_is_the_one_that_released_agents_watch() {
        assert_eq!(request_key("db", "3.42".parse().unwrap()), "db/failover-3.42");
    }
}

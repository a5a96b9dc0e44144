//! Requests through d-engine's own API.

use std::time::{Duration, Instant};

use d_engine_client::{Client, Compare, Consistency, KeyRange, Op, Txn};
use futures_util::future::try_join_all;

use crate::{PHASE, Result};

const TTL: Duration = Duration::from_secs(1);
const KEYS_PER_CALLER: usize = 50;

/// Runs one caller on each client. Each also watches its own keys, and caches the settings that all of them change.
pub(crate) async fn run(clients: &[Client]) -> Result {
    let end = Instant::now() + PHASE;
    let caller = async |(number, client): (usize, &Client)| -> Result {
        let prefix = format!("tenants/{number}/");
        let (mut watch, _cache) = (client.watch_prefix(prefix.clone()).await?, client.cache_prefix("settings/").await?);
        let follow = async {
            while watch.next().await.transpose()?.is_some() {}
            Err("the watch has ended".into())
        };
        let work = async {
            for round in (number..).take_while(|_| Instant::now() < end) {
                let key = format!("{prefix}{}", round % KEYS_PER_CALLER);
                frequent_requests(client, &key, round).await?;
                rarer_request(client, &prefix, &key, round).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = follow => result,
            result = work => result,
        }
    };
    try_join_all(clients.iter().enumerate().map(caller)).await.map(drop)
}

async fn frequent_requests(client: &Client, key: &str, round: usize) -> Result {
    client.put(key, vec![b'v'; 16 << (round % 7)]).await?;
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual] {
        client.get(key).consistency(consistency).await?;
    }
    Ok(())
}

async fn rarer_request(client: &Client, prefix: &str, key: &str, round: usize) -> Result {
    match round % 11 {
        0 => _ = client.range(KeyRange::prefix(prefix)).all().await?,
        1 => _ = client.txn(Txn::new().when(Compare::exists(key)).then(Op::put(key, "a")).then(Op::get(key))).await?,
        2 => _ = client.compare_and_swap(key, client.get(key).await?.into_value(), "swapped").await?,
        3 => _ = client.increment(format!("{prefix}counter"), 1).ttl(TTL).await?,
        4 => _ = client.put(key, "expiring").ttl(TTL).await?,
        5 => client.lock(format!("locks/{}", round % 64)).acquire().await?.release().await?,
        6 => {
            let lease = client.keep_lease(10 * TTL).await?;
            client.put(key, "registered").lease(lease.id()).await?;
            client.renew_lease(lease.id()).await?;
            lease.revoke().await?;
        }
        7 => _ = client.delete(key).await?,
        8 => {
            let revision = client.put(key, "past").await?.header.revision;
            client.put(key, "present").await?;
            client.get(key).revision(revision).await?;
        }
        9 if round.is_multiple_of(4) => _ = client.put("settings/colour", round.to_string()).await?,
        10 if round.is_multiple_of(4) => {
            client.put(key, vec![b'v'; 256 << 10]).await?;
            client.get(key).await?;
            client.delete(key).await?;
        }
        _ => _ = client.get_many([key, "settings/colour", "missing"]).await?,
    }
    Ok(())
}

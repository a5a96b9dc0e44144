//! The worker of d-engine's Rust client.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use d_engine_bench_languages::{Caller, LONG_TTL, Request, Result, SHORT_TTL, repeat, report_start, serve};
use d_engine_client::{Client, Compare, KeyRange, OnceResult, Op, Revision, TlsOptions, Txn, WatchStream};

#[tokio::main]
async fn main() -> Result {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let builder = |address: &str| Client::builder().endpoints([address]).call_timeout(Duration::from_secs(30));
    let (client, key) = match &arguments[..] {
        [address] => return serve(async || Ok(builder(address).build()?), prepare).await,
        [_start, address, key] => (builder(address).build()?, key),
        [_start, address, key, ca, user, password] => {
            (builder(address).tls(TlsOptions::new().ca_file(ca)).user(user).password(password).build()?, key)
        }
        _ => return Err("usage: ADDRESS | start ADDRESS KEY [CA USER PASSWORD]".into()),
    };
    client.get(key).await?;
    report_start()
}

async fn prepare(c: Client, r: Request, caller: usize) -> Result<Option<Caller>> {
    let (key, value, keys) = (r.child(caller), vec![0; r.bytes], r.keys());
    Ok(Some(match r.feature.as_str() {
        "get" => repeat(async move || Ok(c.get(&key).await?)),
        "put" => repeat(async move || Ok(c.put(&key, value.clone()).await?)),
        "txn" => repeat(async move || {
            let txn = Txn::new().when(Compare::missing(&r.key));
            Ok(c.txn(keys.iter().fold(txn, |txn, key| txn.then(Op::put(key, value.clone())))).await?)
        }),
        "counter" => repeat(async move || Ok(c.increment(&r.key, 1).await?)),
        "lease" => repeat(async move || Ok(c.revoke_lease(c.grant_lease(SHORT_TTL).await?.lease).await?)),
        "renew" => {
            let lease = c.grant_lease(LONG_TTL).await?.lease;
            repeat(async move || Ok(c.renew_lease(lease).await?))
        }
        "keep" => repeat(async move || Ok(c.keep_lease(SHORT_TTL).await?.revoke().await?)),
        "getmany" => repeat(async move || Ok(c.get_many(&keys).await?)),
        "count" => repeat(async move || {
            let count = c.range(KeyRange::prefix(&r.key)).count_only().await?.count;
            r.expect_count(count.unwrap_or_default().try_into()?)
        }),
        "list" => repeat(async move || r.expect_all(c.range(KeyRange::prefix(&r.key)).all().await?)),
        "history" => repeat(async move || r.expect_all(c.history(&r.key).await?.changes)),
        "catchup" => repeat(async move || receive(&mut watch(&c, &r).await?, r.count).await),
        "watch" => {
            let mut watch = watch(&c, &r).await?;
            repeat(async move || receive(&mut watch, r.count).await)
        }
        "cacheupdate" => {
            let cache = c.cache_prefix(&r.key).await?;
            repeat(async move || Ok(cache.wait_for(Revision::from(r.revision)).await?))
        }
        "cacheload" => repeat(async move || Ok(c.cache_prefix(&r.key).await?)),
        "cacheget" => {
            let cache = c.cache_prefix(&r.key).await?;
            repeat(async move || r.expect_all(keys.iter().filter_map(|key| cache.get(key).ok().flatten())))
        }
        "cachescan" => {
            let cache = c.cache_prefix(&r.key).await?;
            repeat(async move || r.expect_all(cache.view()?.iter()))
        }
        "register" => repeat(async move || Ok(c.register(&r.key, value.clone()).await?.close().await?)),
        "once" => repeat(async move || run_once(&c, &r.key).await),
        "lock" => repeat(async move || Ok(c.lock(&r.key).acquire().await?.release().await?)),
        "elect" => repeat(async move || Ok(c.election(&r.key).campaign(value.clone()).await?.resign().await?)),
        "semaphore" => {
            repeat(async move || Ok(c.semaphore(&r.key, r.count.try_into()?).acquire().await?.release().await?))
        }
        _ => return Ok(None),
    }))
}

async fn run_once(client: &Client, name: &str) -> Result {
    /// The next scheduled time, in milliseconds since 1970.
    static SCHEDULE: AtomicU64 = AtomicU64::new(1_767_225_600_000);
    let scheduled = UNIX_EPOCH + Duration::from_millis(SCHEDULE.fetch_add(1, Ordering::Relaxed));
    match client.once(name, scheduled).claim().await? {
        OnceResult::Won(run) => Ok(run.finish(Ok(())).await?),
        skipped => Err(format!("{skipped:?}").into()),
    }
}

async fn watch(client: &Client, r: &Request) -> Result<WatchStream> {
    Ok(client.watch_prefix(&r.key).from(Revision::from(r.revision)).await?)
}

async fn receive(watch: &mut WatchStream, events: usize) -> Result {
    let mut received = 0;
    while received < events {
        received += watch.next().await.ok_or("the watch has ended")??.events.len();
    }
    Ok(())
}

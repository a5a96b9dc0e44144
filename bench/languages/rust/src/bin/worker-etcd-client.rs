//! The worker of the crate etcd-client.

use std::collections::HashMap;
use std::sync::RwLock;
use std::time::Duration;

use d_engine_bench_languages::{Caller, LONG_TTL, Request, Result, SHORT_TTL, repeat, report_start, serve};
use etcd_client::{
    Client, Compare, CompareOp, GetOptions, KeyValue, LockOptions, PutOptions, ResignOptions, Txn, TxnOp, WatchOptions,
    WatchStream,
};

#[tokio::main]
async fn main() -> Result {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [address] => serve(async || Ok(Client::connect([address], None).await?), prepare).await,
        [_start, address, key] => {
            let mut client = Client::connect([address], None).await?;
            client.get(key.as_str(), None).await?;
            report_start()
        }
        // It is built without TLS.
        _ => {
            println!("unsupported");
            Ok(())
        }
    }
}

async fn prepare(mut c: Client, r: Request, caller: usize) -> Result<Option<Caller>> {
    let (name, key, value, keys) = (r.key.clone(), r.child(caller), vec![0; r.bytes], r.keys());
    Ok(Some(match r.feature.as_str() {
        "get" => repeat(async move || Ok(c.get(&*key, None).await?)),
        "put" => repeat(async move || Ok(c.put(&*key, value.clone(), None).await?)),
        "txn" => repeat(async move || {
            let puts = Vec::from_iter(keys.iter().map(|key| TxnOp::put(key.as_str(), value.clone(), None)));
            Ok(c.txn(if_absent(&name).and_then(puts)).await?)
        }),
        "counter" => repeat(async move || increment(&mut c, &name).await),
        "lease" | "keep" => repeat(async move || {
            let lease = grant(&mut c, SHORT_TTL).await?;
            Ok(c.lease_revoke(lease).await?)
        }),
        "renew" => {
            let lease = grant(&mut c, LONG_TTL).await?;
            let (mut keeper, mut responses) = c.lease_keep_alive(lease).await?;
            repeat(async move || {
                keeper.keep_alive().await?;
                Ok(responses.message().await?.ok_or("the stream has ended")?)
            })
        }
        "getmany" => repeat(async move || {
            let gets = Vec::from_iter(keys.iter().map(|key| TxnOp::get(key.as_str(), None)));
            Ok(c.txn(Txn::new().and_then(gets)).await?)
        }),
        "count" => repeat(async move || {
            let response = c.get(&*name, Some(GetOptions::new().with_prefix().with_count_only())).await?;
            r.expect_count(response.count().try_into()?)
        }),
        "list" => repeat(async move || r.expect_all(list(&c, &name).await?)),
        "history" => repeat(async move || r.expect_count(read_versions(&mut c, &name).await?)),
        "catchup" => repeat(async move || receive(&mut watch(&c, &r).await?, r.count).await),
        "watch" => {
            let mut watch = watch(&c, &r).await?;
            repeat(async move || receive(&mut watch, r.count).await)
        }
        "cacheload" => repeat(async move || load(&c, &name).await),
        "cacheget" => {
            let cache = load(&c, &name).await?;
            let get = move |key: &String| cache.read().ok()?.get(key.as_bytes()).map(|kv| kv.value().len());
            repeat(async move || r.expect_all(keys.iter().filter_map(&get)))
        }
        "cachescan" => {
            let cache = load(&c, &name).await?;
            repeat(async move || r.expect_all(cache.read().map_err(|error| error.to_string())?.values()))
        }
        "register" => repeat(async move || {
            let lease = grant(&mut c, SHORT_TTL).await?;
            c.put(&*name, value.clone(), Some(PutOptions::new().with_lease(lease))).await?;
            Ok(c.lease_revoke(lease).await?)
        }),
        "once" => repeat(async move || run_once(&mut c, &name).await),
        "lock" => {
            let lease = grant(&mut c, LONG_TTL).await?;
            repeat(async move || {
                let lock = c.lock(&*name, Some(LockOptions::new().with_lease(lease))).await?;
                Ok(c.unlock(lock.key()).await?)
            })
        }
        "elect" => {
            let lease = grant(&mut c, LONG_TTL).await?;
            repeat(async move || {
                let leader = c.campaign(&*name, value.clone(), lease).await?.take_leader().ok_or("no leader")?;
                Ok(c.resign(Some(ResignOptions::new().with_leader(leader))).await?)
            })
        }
        _ => return Ok(None),
    }))
}

fn if_absent(key: &str) -> Txn {
    Txn::new().when([Compare::version(key, CompareOp::Equal, 0)])
}

async fn grant(client: &mut Client, ttl: Duration) -> Result<i64> {
    Ok(client.lease_grant(ttl.as_secs().try_into()?, None).await?.id())
}

async fn increment(client: &mut Client, key: &str) -> Result {
    loop {
        let (count, revision) = match client.get(key, None).await?.kvs() {
            [kv] => (kv.value_str()?.parse::<u64>()?, kv.mod_revision()),
            _ => (0, 0),
        };
        let if_unchanged = Txn::new().when([Compare::mod_revision(key, CompareOp::Equal, revision)]);
        if client.txn(if_unchanged.and_then([TxnOp::put(key, (count + 1).to_string(), None)])).await?.succeeded() {
            return Ok(());
        }
    }
}

async fn run_once(client: &mut Client, name: &str) -> Result {
    let lease = grant(client, SHORT_TTL).await?;
    let run = format!("{name}/{lease}");
    let claim = TxnOp::put(&*run, "running", Some(PutOptions::new().with_lease(lease)));
    client.txn(if_absent(&run).and_then([claim])).await?;
    client.put(run, "done", None).await?;
    client.lease_revoke(lease).await?;
    Ok(())
}

async fn list(client: &Client, prefix: &str) -> Result<Vec<KeyValue>> {
    let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
    Ok(kv.get(prefix, Some(GetOptions::new().with_prefix())).await?.take_kvs())
}

/// Returns the cache that a user of etcd writes: a map under a lock.
async fn load(client: &Client, prefix: &str) -> Result<RwLock<HashMap<Vec<u8>, KeyValue>>> {
    Ok(RwLock::new(list(client, prefix).await?.into_iter().map(|kv| (kv.key().to_vec(), kv)).collect()))
}

/// Reads the versions of a key, newest first, and returns their number.
async fn read_versions(client: &mut Client, key: &str) -> Result<usize> {
    let (mut count, mut revision) = (0, 0);
    loop {
        let response = client.get(key, Some(GetOptions::new().with_revision(revision))).await?;
        let kv = response.kvs().first().ok_or("the key is missing")?;
        (count, revision) = (count + 1, kv.mod_revision() - 1);
        if kv.version() == 1 {
            return Ok(count);
        }
    }
}

async fn watch(client: &Client, r: &Request) -> Result<WatchStream> {
    let options = WatchOptions::new().with_prefix().with_start_revision(r.revision.try_into()?);
    Ok(client.watch_client().max_decoding_message_size(usize::MAX).watch(&*r.key, Some(options)).await?)
}

async fn receive(watch: &mut WatchStream, events: usize) -> Result {
    let mut received = 0;
    while received < events {
        received += watch.message().await?.ok_or("the watch has ended")?.events().len();
    }
    Ok(())
}

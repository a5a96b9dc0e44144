//! Random reads. Each returns what the model had at its revision, which is as recent as its consistency demands.

use d_engine_client::{Client, Error, ErrorKind, KeyValue, LeaseId};
use d_engine_model::access::{Need, needs, one};
use d_engine_model::{self as model, Keys, Page};
use d_engine_proto::v1::{self, Consistency, answer::Reply, command::Command, operation::Request};
use d_engine_tests::checkers::reference::contains;
use futures_util::future::join_all;

use super::{pass_or_race, random, users};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::permissions::Decision;
use crate::oracle::{empty_cut_ranges, expect};
use crate::settings::{one_in, time_between};
use crate::{clock, trace};

/// A range may have hundreds of keys, and its reader must end soon after the round.
const PAGES_MAX: usize = 12;

pub(crate) async fn burst(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let reads = join_all((0..fastrand::usize(1..5)).map(|_| read(cluster, &client, 0)));
    tokio::join!(read_lease(cluster, &client), reads).0
}

/// `seen` is a revision that this client has seen already.
pub(super) async fn read(cluster: &Cluster, client: &Client, seen: u64) -> Result<(), Error> {
    let consistency = [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual][fastrand::usize(..3)];
    let [past, min_revision] = [(); 2].map(|()| if one_in(3) { random::revision(cluster) } else { 0 });
    let request =
        any_read(cluster, Some(v1::ReadOptions { consistency: consistency.into(), revision: past, min_revision }));
    let (began, applied) = (clock::elapsed(), cluster.oracle.borrow().state().revision);
    let least = if consistency == Consistency::Eventual { seen.max(min_revision) } else { applied };
    let attempt = users::begin(cluster);
    let result = client.request(request.clone()).await;
    let is_current = past == 0 && consistency != Consistency::Eventual;
    attempt.end(
        &needs_of(&request),
        users::decision(&result, if is_current { Decision::Served } else { Decision::ServedLocally }),
    );
    let mut reply = result.inspect_err(|error| {
        cluster.check(|oracle| match error.kind() {
            ErrorKind::Compacted if past == 0 || past >= oracle.state().compacted => {
                Err(format!("{request:?}: {error}"))
            }
            ErrorKind::FutureRevision if past <= min_revision || consistency != Consistency::Eventual => {
                Err(format!("{request:?}: {error}"))
            }
            _ => Ok(()),
        });
    })?;
    if past == 0 && consistency == Consistency::Linearizable {
        cluster.check_quorum(began);
    }
    let current = take_revision(&mut reply);
    cluster.check(|oracle| {
        if past == 0 && current < least {
            return Err(format!("{request:?} returned revision {current}, and must have at least {least}"));
        }
        let Some(keys) = oracle.at(if past == 0 { current } else { past })? else { return Ok(()) };
        trace::count("read checked");
        expect(&request, &Some(reply), &response_of_model(&keys, &request))
    });
    Ok(())
}

fn any_read(cluster: &Cluster, read: Option<v1::ReadOptions>) -> Request {
    match fastrand::u8(..5) {
        0 => Request::Get(v1::GetRequest { key: random::key(), read }),
        1 => Request::GetMany(v1::GetManyRequest { keys: (0..3).map(|_| random::key()).collect(), read }),
        2 => Request::Txn(v1::TxnRequest { read, ..random::txn(cluster, &mut Vec::new(), 0) }),
        _ => Request::Range(v1::RangeRequest { read, ..random::range() }),
    }
}

fn needs_of(request: &Request) -> Vec<Need> {
    match request {
        Request::Get(get) => vec![Need::Read(one(&get.key))],
        Request::GetMany(get) => get.keys.iter().map(|key| Need::Read(one(key))).collect(),
        Request::Txn(txn) => needs(&Command::Txn(txn.clone())),
        Request::Range(range) => vec![Need::Read(range.range.clone().unwrap_or_default())],
        other => unreachable!("the workload does not read with {other:?}"),
    }
}

/// Reads a range in small pages, while its keys change. Only a compaction may move them to another revision.
pub(crate) async fn pages(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let (keys, size, descends, goes_on) = (random::key_range(), fastrand::usize(1..4), one_in(3), fastrand::bool());
    let mut range = client.range(keys.clone()).limit(size as u64);
    range = if descends { range.descending() } else { range };
    range = if goes_on { range.through_compaction() } else { range };
    let (mut cursor, mut first, mut last_key) = (None::<String>, None, None);
    for _ in 0..PAGES_MAX {
        let page = range.clone().page(cursor.as_deref()).await?;
        let revision = page.header.revision.get();
        cluster.check(|oracle| {
            let before = first.replace(revision).unwrap_or(revision);
            if revision != before && !(goes_on && before < oracle.state().compacted.min(revision)) {
                return Err(format!("a page of revision {before} was followed by one of {revision}"));
            }
            let all = oracle.at(revision)?.unwrap_or_default().into_values().map(KeyValue::from);
            let mut rest: Vec<_> = all.filter(|kv| contains(&keys, &kv.key)).collect();
            if descends {
                rest.reverse();
            }
            rest.retain(|kv| {
                last_key.as_ref().is_none_or(|last| if descends { kv.key < *last } else { kv.key > *last })
            });
            // The cursor may skip a key that did not exist at its revision.
            if revision != before {
                return page.kvs.iter().all(|kv| rest.contains(kv)).then_some(()).ok_or(format!("{page:?} is wrong"));
            }
            let expected = &rest[..page.kvs.len().clamp(1, size).min(rest.len())];
            expect("a page", &(&page.kvs[..], page.cursor.is_some()), &(expected, rest.len() > expected.len()))
        });
        (cursor, last_key) = (page.cursor, page.kvs.last().map(|kv| kv.key.clone()));
        if cursor.is_none() {
            return Ok(());
        }
        pass_or_race(cluster, time_between(10, 1280), random::PREFIX.as_bytes()).await;
    }
    Ok(())
}

fn response_of_model(keys: &Keys, request: &Request) -> Option<Reply> {
    match request {
        Request::Get(get) => Some(Reply::Get(model::get(keys, get))),
        Request::GetMany(get) => model::get_many(keys, get).map(Reply::GetMany),
        Request::Txn(txn) => model::read_txn(keys, txn).map(|mut response| {
            empty_cut_ranges(txn, &mut response);
            Reply::Txn(response)
        }),
        Request::Range(range) => Some(Reply::Range(model::range(keys, range, &mut Page::default()))),
        _ => None,
    }
}

/// Removes the header, which the model's responses lack.
fn take_revision(reply: &mut Reply) -> u64 {
    match reply {
        Reply::Get(v1::GetResponse { header, .. })
        | Reply::GetMany(v1::GetManyResponse { header, .. })
        | Reply::Txn(v1::TxnResponse { header, .. })
        | Reply::Range(v1::RangeResponse { header, .. }) => header.take().unwrap_or_default().revision,
        other => unreachable!("a read got {other:?}"),
    }
}

async fn read_lease(cluster: &Cluster, client: &Client) -> Result<(), Error> {
    let (lease, began) = (random::lease(cluster), clock::elapsed());
    let attempt = users::begin(cluster);
    match client.lease_time_to_live(LeaseId(lease)).keys().consistency(d_engine_client::Consistency::Linearizable).await
    {
        Ok(found) => {
            let needs: Vec<_> = found.keys.iter().map(|key| Need::Read(one(key))).collect();
            // Only the keys are authorized after the read.
            attempt.end(&needs, if needs.is_empty() { Decision::ServedLocally } else { Decision::Served });
            cluster.check(|oracle| {
                if let Some(end) = oracle.leases.get(lease)?.end.filter(|end| end.time < began) {
                    return Err(format!("a read of {began:?} has found lease {lease} after its end: {end:?}"));
                }
                let Some(keys) = oracle.at(found.header.revision.get())? else { return Ok(()) };
                let attached = keys.into_values().filter(|kv| kv.lease == lease).map(|kv| kv.key).collect();
                expect(format_args!("the keys of lease {lease}"), &found.keys, &attached)
            });
        }
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => cluster.check(|it| it.leases.check_gone(lease)),
        other => drop(other?),
    }
    cluster.check_quorum(began);
    Ok(())
}

//! Random reads. Each returns what the model had at its revision, which is as recent as its consistency demands.

use d_engine_client::{Client, Error, ErrorKind};
use d_engine_model::{self as model, Keys, Page};
use d_engine_proto::v1::{self, Consistency, answer::Reply, operation::Request};
use futures_util::future::join_all;

use super::random;
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::expect;
use crate::settings::one_in;
use crate::{clock, trace};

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
    let mut reply = client.request(request.clone()).await.inspect_err(|error| {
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

fn response_of_model(keys: &Keys, request: &Request) -> Option<Reply> {
    match request {
        Request::Get(get) => Some(Reply::Get(model::get(keys, get))),
        Request::GetMany(get) => model::get_many(keys, get).map(Reply::GetMany),
        Request::Txn(txn) => model::read_txn(keys, txn).map(Reply::Txn),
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
    let read = Some(v1::ReadOptions { consistency: Consistency::Linearizable.into(), ..Default::default() });
    match client.request(Request::LeaseTimeToLive(v1::LeaseTimeToLiveRequest { lease, keys: true, read })).await {
        Ok(Reply::LeaseTimeToLive(found)) => cluster.check(|oracle| {
            if let Some(end) = oracle.leases.get(lease)?.end.filter(|end| end.time < began) {
                return Err(format!("a read of {began:?} has found lease {lease} after its end: {end:?}"));
            }
            let Some(keys) = oracle.at(found.header.unwrap_or_default().revision)? else { return Ok(()) };
            let attached = keys.into_values().filter(|kv| kv.lease == lease).map(|kv| kv.key).collect();
            expect(format_args!("the keys of lease {lease}"), &found.keys, &attached)
        }),
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => cluster.check(|it| it.leases.check_gone(lease)),
        other => drop(other?),
    }
    cluster.check_quorum(began);
    Ok(())
}

//! Requests through etcd's API, which any member serves. The model lacks its commands, so each request checks its effect.

use d_engine_model::Keys;
use d_engine_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use d_engine_proto::etcdserverpb::{self as etcd, request_op::Request, watch_request::RequestUnion};
use d_engine_proto::v1;
use d_engine_tests::checkers::reference::{Change, View, contains};
use d_engine_tests::checkers::watched::Delivery;
use d_engine_tests::cluster::direct::DirectNode;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::random;
use super::watches::Cursor;
use crate::actions::Turn;
use crate::clock;
use crate::cluster::Cluster;
use crate::oracle::expect;
use crate::settings::one_in;

/// The storage format of a store that a client of etcd has deleted from.
const FORMAT_FOR_ETCD: u32 = 4;

pub(crate) async fn request(turn: Turn) {
    let (cluster, node) = (turn.cluster, &turn.victim.direct);
    let _ = match fastrand::u8(..6) {
        0 => delete(cluster, node).await,
        1 => timeout(turn.remaining(), watch(cluster, node)).await.unwrap_or(Ok(())),
        2 | 3 => range(cluster, node).await,
        _ => put_two(cluster, node).await,
    };
}

/// Both keys are written once, or neither if a lease is gone or a third key has changed.
async fn put_two(cluster: &Cluster, node: &DirectNode) -> Result<(), Status> {
    let (value, before) = (random::value(), cluster.oracle.borrow().state().revision);
    let put = |key: &'static str| {
        let lease = random::lease_or_none(cluster).cast_signed();
        let put = etcd::PutRequest { key: key.into(), value: value.clone(), lease, ..Default::default() };
        etcd::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let success = fastrand::choose_multiple(random::KEYS, 2).into_iter().map(put).collect();
    let key = random::key();
    let last_change = |keys: &Keys| keys.get(&key).map_or(0, |kv| kv.mod_revision.cast_signed());
    let known = last_change(&cluster.oracle.borrow().state().keys);
    let (target, target_union) = (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(known)));
    let compare = vec![etcd::Compare { key: key.clone(), target, target_union, ..Default::default() }];
    let result = match node.etcd().txn(node.timed(etcd::TxnRequest { compare, success, failure: Vec::new() })).await {
        Err(status) if status.code() == Code::NotFound => None,
        response => Some(response?.into_inner()).map(|it| (it.succeeded, revision_of(it.header))),
    };
    cluster.check(|oracle| {
        if let Some((succeeded, revision)) = result {
            let compared = oracle.at(revision - u64::from(succeeded))?.unwrap_or_default();
            expect(format_args!("etcd's comparison of {key:?}"), &succeeded, &(last_change(&compared) == known))?;
        }
        let expected = if let Some((true, revision)) = result { vec![revision; 2] } else { Vec::new() };
        let versions = oracle.events_after(before).iter().filter_map(|event| event.after.as_ref());
        let written: Vec<_> = versions.filter(|kv| kv.value == value).map(|kv| kv.mod_revision).collect();
        expect(format_args!("the revisions at which etcd's transaction has written {value:?}"), &written, &expected)
    });
    Ok(())
}

async fn delete(cluster: &Cluster, node: &DirectNode) -> Result<(), Status> {
    let range = random::key_range();
    let request =
        etcd::DeleteRangeRequest { key: range.start().clone(), range_end: range.end().clone(), prev_kv: true };
    let response = node.etcd().delete_range(node.timed(request)).await?.into_inner();
    cluster.ledger.borrow_mut().require_format(FORMAT_FOR_ETCD);
    let revision = revision_of(response.header);
    cluster.check(|oracle| {
        let before = oracle.at(revision - u64::from(response.deleted > 0))?.unwrap_or_default();
        let (deleted, kept): (Vec<_>, Vec<_>) = before.into_values().partition(|kv| contains(&range, &kv.key));
        expect("the keys that etcd's API has deleted", &response.prev_kvs.into_iter().map(native).collect(), &deleted)?;
        expect("the keys that it has left", &oracle.at(revision)?.unwrap_or_default().into_values().collect(), &kept)
    });
    Ok(())
}

async fn range(cluster: &Cluster, node: &DirectNode) -> Result<(), Status> {
    let (range, least) = (random::key_range(), cluster.oracle.borrow().state().revision);
    let past = one_in(3).then(|| random::revision(cluster));
    let (key, range_end, revision) = (range.start().clone(), range.end().clone(), past.unwrap_or(0).cast_signed());
    let request = etcd::RangeRequest { key, range_end, revision, ..Default::default() };
    let began = clock::elapsed();
    let response = node.etcd().range(node.timed(request)).await?.into_inner();
    if past.is_none() {
        cluster.check_quorum(began);
    }
    cluster.check(|oracle| {
        let keys = oracle.at(past.unwrap_or(revision_of(response.header).max(least)))?.unwrap_or_default();
        let expected: Vec<_> = keys.into_values().filter(|kv| contains(&range, &kv.key)).collect();
        expect(format_args!("etcd's {range:?} at {past:?}"), &response.kvs.into_iter().map(native).collect(), &expected)
    });
    Ok(())
}

async fn watch(cluster: &Cluster, node: &DirectNode) -> Result<(), Status> {
    let (range, revision) = (random::key_range(), random::revision(cluster));
    let (key, range_end, start_revision) = (range.start().clone(), range.end().clone(), revision.cast_signed() + 1);
    let create = etcd::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watches = etcd::watch_client::WatchClient::new(node.channel());
    let mut responses = watches.watch(stream::iter([request]).chain(stream::pending())).await?.into_inner();
    let mut cursor = Cursor { view: View::of(range), revision };
    while let Some(response) = responses.message().await? {
        let change = |event: etcd::Event| {
            let is_put = event.r#type() == etcd::event::EventType::Put;
            let kv = native(event.kv.unwrap_or_default());
            Change { revision: kv.mod_revision, key: kv.key.clone(), after: is_put.then(|| kv.into()), before: None }
        };
        let changes: Vec<_> = response.events.into_iter().map(change).collect();
        if let Some(through) = changes.last().map(|change| change.revision) {
            cursor.advance(cluster, Delivery { through, changes });
        }
    }
    Ok(())
}

fn revision_of(header: Option<etcd::ResponseHeader>) -> u64 {
    header.unwrap_or_default().revision.cast_unsigned()
}

fn native(kv: etcd::KeyValue) -> v1::KeyValue {
    let [create_revision, mod_revision, version, lease] =
        [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::cast_unsigned);
    v1::KeyValue { key: kv.key, value: kv.value, create_revision, mod_revision, version, lease }
}

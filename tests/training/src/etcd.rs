//! Requests through etcd's API, spread over all members as etcd's clients spread them.

use std::net::SocketAddr;
use std::time::Instant;

use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_proto::etcd::lease_client::LeaseClient;
use d_engine_proto::etcd::watch_client::WatchClient;
use d_engine_proto::etcd::{self, request_op, watch_request};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use tonic::transport::{Channel, Endpoint};

use crate::{PHASE, Result};

const KEYS_PER_CALLER: usize = 50;

pub(crate) async fn run(members: &[SocketAddr], callers: usize) -> Result {
    let end = Instant::now() + PHASE;
    let caller = async |number: usize| -> Result {
        let endpoints = members.iter().map(|address| Endpoint::from_shared(format!("http://{address}")));
        let channels = endpoints.map(|it| Ok(it?.connect_lazy())).collect::<Result<Vec<_>>>()?;
        let channel = |turn: usize| channels[turn % channels.len()].clone();
        let prefix = format!("/registry/{number}");
        let work = async {
            for round in (0..).take_while(|_| Instant::now() < end) {
                requests(channel(round), &prefix, round).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = watch(channel(number), &prefix) => result,
            result = work => result,
        }
    };
    try_join_all((0..callers).map(caller)).await.map(drop)
}

/// The keys below `prefix/`.
fn range_of(prefix: &str) -> etcd::RangeRequest {
    etcd::RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..Default::default()
    }
}

async fn watch(channel: Channel, prefix: &str) -> Result {
    let etcd::RangeRequest { key, range_end, .. } = range_of(prefix);
    let create = etcd::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    while responses.message().await?.is_some() {}
    Err("the watch has ended".into())
}

async fn requests(channel: Channel, prefix: &str, round: usize) -> Result {
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let (key, value) = (format!("{prefix}/{}", round % KEYS_PER_CALLER).into(), vec![b'v'; 64 << (round % 7)].into());
    let put = etcd::PutRequest { key, value, ..Default::default() };
    let get = etcd::RangeRequest { key: put.key.clone(), ..Default::default() };
    let revision = kv.put(put.clone()).await?.into_inner().header.map_or(0, |header| header.revision);
    kv.range(get.clone()).await?;
    kv.range(etcd::RangeRequest { serializable: true, ..get.clone() }).await?;
    match round % 4 {
        0 => drop(kv.range(etcd::RangeRequest { limit: 20, revision, ..range_of(prefix) }).await?),
        // An update as Kubernetes sends it.
        1 => {
            let compare = etcd::Compare {
                key: put.key.clone(),
                target: etcd::compare::CompareTarget::Mod.into(),
                target_union: Some(etcd::compare::TargetUnion::ModRevision(revision)),
                ..Default::default()
            };
            let only = |request| vec![etcd::RequestOp { request: Some(request) }];
            let success = only(request_op::Request::RequestPut(put));
            let failure = only(request_op::Request::RequestRange(get));
            kv.txn(etcd::TxnRequest { compare: vec![compare], success, failure }).await?;
        }
        2 => {
            let id = leases.lease_grant(etcd::LeaseGrantRequest { ttl: 10, id: 0 }).await?.into_inner().id;
            kv.put(etcd::PutRequest { lease: id, ..put }).await?;
            let renewals = stream::iter([etcd::LeaseKeepAliveRequest { id }]);
            leases.lease_keep_alive(renewals).await?.into_inner().message().await?;
            leases.lease_revoke(etcd::LeaseRevokeRequest { id }).await?;
        }
        _ => drop(kv.delete_range(etcd::DeleteRangeRequest { key: put.key, ..Default::default() }).await?),
    }
    Ok(())
}

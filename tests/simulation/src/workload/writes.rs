//! Random writes. Each is applied at most once, with the response or the outcome that its client gets.

use bytes::Bytes;
use d_engine_client::{Client, Error, KeyRange, Outcome};
use d_engine_model::State;
use d_engine_model::access::needs;
use d_engine_proto::v1::{
    self, answer, command::Command, command_reply::Reply, operation::Request, txn_operation::Operation,
};
use d_engine_tests::wait;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{POLL_INTERVAL, leases, random, reads, users};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::permissions::Decision;
use crate::settings::one_in;
use crate::{clock, trace};

/// The feature level and the storage format of a store that has counters.
const LEVEL_FOR_COUNTERS: u32 = 5;
const FORMAT_FOR_COUNTERS: u32 = 6;

/// Writes that are sent together share a log entry. Their client must see them from then on, at any member.
pub(crate) async fn burst(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let writes = (0..fastrand::usize(1..6)).map(|_| write(cluster, &client, any_command(cluster)));
    match join_all(writes).await.into_iter().flatten().max() {
        Some(revision) if one_in(3) => reads::read(cluster, &client, revision).await,
        _ => Ok(()),
    }
}

/// Takes a key or a lease from its holder, as an operator might. A renewal follows as soon as any member has applied that,
/// when the fewest know of it.
pub(crate) async fn evict(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, key) = (turn.cluster, random::leased_key(turn.cluster).filter(|_| one_in(3)));
    let lease = key.as_ref().map_or_else(|| random::lease(cluster), |kv| kv.lease);
    let command = match key.clone() {
        Some(kv) if fastrand::bool() => Command::Delete(random::delete(kv.key)),
        Some(kv) => Command::DeleteRange(random::delete_range(KeyRange::prefix(kv.key))),
        None => revocation(lease),
    };
    let renewal = async {
        let is_held = |state: &State| match &key {
            Some(kv) => state.keys.contains_key(&kv.key),
            None => state.leases.contains_key(&lease),
        };
        while is_held(cluster.oracle.borrow().state()) {
            wait::pass(POLL_INTERVAL).await;
        }
        leases::renew(cluster, &cluster.leader().unwrap_or(turn.victim).direct, lease, key).await
    };
    tokio::join!(write(cluster, &client, command), timeout(random::TTL_MAX, renewal)).0.map(drop)
}

/// An increment needs a feature level that old members lack.
pub(crate) async fn increment(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let members = cluster.members();
    write(cluster, &client, Command::Increment(random::increment(cluster, random::key()))).await?;
    cluster.ledger.borrow_mut().require_format(FORMAT_FOR_COUNTERS);
    cluster.check_level(&members, LEVEL_FOR_COUNTERS, "counters");
    Ok(())
}

/// Fills the store's tree with enough keys for several nodes, in any order, and deletes them in a few ranges.
pub(crate) async fn many_keys(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    // Every entry is checked against the whole store, which gets slow meanwhile.
    if !one_in(8) {
        return Ok(());
    }
    let key = |number: u16| Bytes::from(format!("{}many/{number:04}", random::PREFIX));
    let fill = |_| {
        let (start, lease) = (fastrand::u16(..400), random::lease_or_none(cluster));
        let put = |key| v1::PutRequest { key, value: random::number(), lease, ..Default::default() };
        let keys = fastrand::choose_multiple(start..start + 200, fastrand::usize(40..=120)).into_iter().map(key);
        let then = keys.map(|key| v1::TxnOperation { operation: Some(Operation::Put(put(key))) }).collect();
        write(cluster, &client, Command::Txn(v1::TxnRequest { then, ..Default::default() }))
    };
    join_all((0..fastrand::u8(1..5)).map(fill)).await;
    let start = fastrand::u16(..300);
    for (start, end) in [(start, start + fastrand::u16(1..300)), (0, 600)] {
        let deletion = random::delete_range(KeyRange::between(key(start), key(end)));
        write(cluster, &client, Command::DeleteRange(deletion)).await?;
    }
    Ok(())
}

fn any_command(cluster: &Cluster) -> Command {
    let key = random::key();
    match fastrand::u8(..20) {
        0 => revocation(random::lease(cluster)),
        1 => Command::DeleteRange(random::delete_range(random::key_range())),
        2..4 => Command::Delete(random::delete(key)),
        4..6 => Command::CompareAndSwap(random::compare_and_swap(cluster, key)),
        6..8 => Command::Increment(random::increment(cluster, key)),
        8..14 => {
            let mut keys = random::KEYS.map(Bytes::from).to_vec();
            fastrand::shuffle(&mut keys);
            Command::Txn(random::txn(cluster, &mut keys, 0))
        }
        _ => Command::Put(random::put(cluster, key)),
    }
}

fn revocation(lease: u64) -> Command {
    Command::LeaseRevoke(v1::LeaseRevokeRequest { lease, session: None })
}

/// Returns the revision of the response.
async fn write(cluster: &Cluster, client: &Client, command: Command) -> Result<u64, Error> {
    let sent = clock::elapsed();
    cluster.oracle.borrow_mut().requests.note_sent(&command);
    let attempt = users::begin(cluster);
    let result = client.request(request_of(command.clone())).await.map(reply_of);
    attempt.end(&needs(&command), users::decision(&result, Decision::Served));
    match &result {
        Ok(reply) => cluster.check(|oracle| oracle.requests.check_reply(&command, sent, reply)),
        Err(error) if error.outcome() == Outcome::NotApplied => {
            cluster.check(|oracle| {
                oracle.requests.check_not_applied(&command).map_err(|wrong| format!("{wrong}: {error}"))
            });
        }
        Err(error) if error.outcome() == Outcome::Applied => {
            cluster.check(|it| it.requests.check_applied(&command, sent));
        }
        Err(_) => trace::count("unknown outcome"),
    }
    result.map(|reply| reply.revision)
}

/// A write has the same name in the log and in the API.
macro_rules! conversions {
    ($($write:ident),+) => {
        fn request_of(command: Command) -> Request {
            match command {
                $(Command::$write(request) => Request::$write(request),)+
                other => unreachable!("the workload does not send {other:?}"),
            }
        }

        fn reply_of(response: answer::Reply) -> v1::CommandReply {
            let (header, reply) = match response {
                $(answer::Reply::$write(mut response) => (response.header.take(), Reply::$write(response)),)+
                other => unreachable!("a write got {other:?}"),
            };
            v1::CommandReply { revision: header.unwrap_or_default().revision, reply: Some(reply) }
        }
    };
}

conversions!(Put, Delete, DeleteRange, CompareAndSwap, Increment, Txn, LeaseRevoke);

//! Random requests with few keys, leases and revisions, so that they collide.

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::etcd::compare::TargetUnion;
use d_engine_proto::etcd::request_op::Request as Op;
use fastrand::Rng;

/// A call of etcd's API.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Range(etcd::RangeRequest),
    Put(etcd::PutRequest),
    Delete(etcd::DeleteRangeRequest),
    Txn(etcd::TxnRequest),
    Compact(etcd::CompactionRequest),
    Grant(etcd::LeaseGrantRequest),
    Revoke(etcd::LeaseRevokeRequest),
    TimeToLive(etcd::LeaseTimeToLiveRequest),
}

/// The keys: so few that every sorting algorithm leaves equal ones in their order.
const KEYS: [&str; 9] = ["a", "a1", "a2", "b", "b1", "c", "c\u{1}", "d", "z"];
/// How far back revisions are read and compacted.
const PAST: i64 = 30;

pub(crate) struct Requests<'a> {
    pub(crate) random: &'a mut Rng,
    /// The store's revision, as far as it is known.
    pub(crate) revision: i64,
}

impl Requests<'_> {
    pub(crate) fn next(&mut self) -> Call {
        match self.random.u32(..100) {
            0..25 => Call::Range(self.range()),
            25..50 => Call::Put(self.put()),
            50..58 => Call::Delete(self.delete()),
            58..88 => Call::Txn(self.txn(2)),
            88..90 => Call::Compact(etcd::CompactionRequest { revision: self.past().max(1), physical: false }),
            90..94 => Call::Grant(etcd::LeaseGrantRequest { ttl: 10_000, id: self.lease() }),
            94..96 => Call::Revoke(etcd::LeaseRevokeRequest { id: self.lease() }),
            _ => Call::TimeToLive(etcd::LeaseTimeToLiveRequest { id: self.lease(), keys: true }),
        }
    }

    fn one_in(&mut self, number: u32) -> bool {
        self.random.u32(..number) == 0
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(200) { Bytes::new() } else { KEYS[self.random.usize(..KEYS.len())].into() }
    }

    /// Often none; often one that is not after the key.
    fn range_end(&mut self) -> Bytes {
        match self.random.u32(..10) {
            0..5 => Bytes::new(),
            5 => Bytes::from_static(b"\0"),
            _ => self.key(),
        }
    }

    fn value(&mut self) -> Bytes {
        ["", "0", "1", "2"][self.random.usize(..4)].into()
    }

    fn lease(&mut self) -> i64 {
        self.random.i64(1..6)
    }

    /// A revision about now, and sometimes one that is yet to come.
    fn past(&mut self) -> i64 {
        (self.revision + 2 - self.random.i64(0..PAST)).max(0)
    }

    fn bound(&mut self) -> i64 {
        if self.one_in(6) { self.past() } else { 0 }
    }

    fn range(&mut self) -> etcd::RangeRequest {
        let sorts = self.one_in(3);
        let limit = if self.one_in(3) { self.random.i64(0..5) } else { 0 };
        // With a limit and no sort order, etcd takes the first keys and sorts only those.
        let orders = if limit == 0 { 0..3 } else { 1..3 };
        etcd::RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit,
            revision: if self.one_in(4) { self.past() } else { 0 },
            sort_order: if sorts { self.random.i32(orders) } else { 0 },
            sort_target: if sorts { self.random.i32(0..5) } else { 0 },
            serializable: self.one_in(5),
            keys_only: self.one_in(6),
            count_only: self.one_in(8),
            min_mod_revision: self.bound(),
            max_mod_revision: self.bound(),
            min_create_revision: self.bound(),
            max_create_revision: self.bound(),
        }
    }

    fn put(&mut self) -> etcd::PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(8), self.one_in(8));
        etcd::PutRequest {
            key: self.key(),
            value: if ignore_value && !self.one_in(8) { Bytes::new() } else { self.value() },
            lease: if self.one_in(3) && (!ignore_lease || self.one_in(8)) { self.lease() } else { 0 },
            prev_kv: self.one_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> etcd::DeleteRangeRequest {
        etcd::DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv: self.one_in(2) }
    }

    fn txn(&mut self, depth: u32) -> etcd::TxnRequest {
        let compares = self.random.usize(..3);
        etcd::TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.branch(depth),
            failure: self.branch(depth),
        }
    }

    fn branch(&mut self, depth: u32) -> Vec<etcd::RequestOp> {
        let mut nests = depth > 0;
        let operations = self.random.usize(..4);
        (0..operations).map(|_| etcd::RequestOp { request: self.operation(depth, &mut nests) }).collect()
    }

    /// At most one nested transaction: with two, etcd lets the second delete what the first has put, and reports both.
    fn operation(&mut self, depth: u32, nests: &mut bool) -> Option<Op> {
        Some(match self.random.u32(..100) {
            0 => return None,
            1..35 => Op::RequestRange(self.range()),
            35..75 => Op::RequestPut(self.put()),
            75..88 => {
                // Beside puts, etcd treats a range end of one zero byte as if it were a key.
                let delete = self.delete();
                let range_end = if delete.range_end[..] == [0] { Bytes::new() } else { delete.range_end };
                Op::RequestDeleteRange(etcd::DeleteRangeRequest { range_end, ..delete })
            }
            _ if *nests => {
                *nests = false;
                Op::RequestTxn(self.txn(depth - 1))
            }
            _ => Op::RequestRange(self.range()),
        })
    }

    fn compare(&mut self) -> etcd::Compare {
        let target = self.random.i32(0..5);
        let given = if self.one_in(10) { self.random.i32(0..6) } else { target };
        let union = match given {
            0 => Some(TargetUnion::Version(self.random.i64(-1..4))),
            1 => Some(TargetUnion::CreateRevision(self.past())),
            2 => Some(TargetUnion::ModRevision(self.past())),
            3 => Some(TargetUnion::Value(self.value())),
            4 => Some(TargetUnion::Lease(self.random.i64(0..4))),
            _ => None,
        };
        etcd::Compare {
            result: self.random.i32(0..4),
            target,
            key: self.key(),
            range_end: if self.one_in(4) { self.range_end() } else { Bytes::new() },
            target_union: union,
        }
    }
}

//! Executes reads and transactions, with the same code for the current store and for a past revision.

use std::cmp::Ordering;

use d_engine_proto::v1::compare::Relation;
use d_engine_proto::v1::{self, command_reply::Reply, txn_result};

use super::budget::ResponseBudget;
use super::command::{Compare, CompareTarget, Operation, RangeQuery, Txn, Write};
use super::error::{KvError, ReadError};
use super::past::PastStore;
use super::store::Store;
use crate::storage::versions::KeyVersion;

/// A consistent view of the keys.
pub(super) trait KeySource {
    type Error: From<KvError>;

    fn get(&self, key: &[u8]) -> Result<Option<KeyVersion>, Self::Error>;

    /// Reads one page of a range of keys, and charges it to the response's budget.
    fn range(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<v1::RangeResponse, Self::Error>;

    /// Applies a write, which later reads see. A read-only source keeps this default, which rejects the write. The
    /// result is charged to the response's budget; if it does not fit, nothing is written.
    fn write(&mut self, _write: Write, _budget: &mut ResponseBudget) -> Result<WriteResponse, Self::Error> {
        Err(KvError::NotReadOnly.into())
    }
}

pub(super) enum WriteResponse {
    Put(v1::PutResponse),
    Delete(v1::DeleteResponse),
    DeleteRange(v1::DeleteRangeResponse),
    Increment(v1::IncrementResponse),
}

impl From<WriteResponse> for Reply {
    fn from(written: WriteResponse) -> Self {
        match written {
            WriteResponse::Put(put) => Self::Put(put),
            WriteResponse::Delete(delete) => Self::Delete(delete),
            WriteResponse::DeleteRange(delete) => Self::DeleteRange(delete),
            WriteResponse::Increment(increment) => Self::Increment(increment),
        }
    }
}

impl From<WriteResponse> for txn_result::Result {
    fn from(written: WriteResponse) -> Self {
        match written {
            WriteResponse::Put(put) => Self::Put(put),
            WriteResponse::Delete(delete) => Self::Delete(delete),
            WriteResponse::DeleteRange(delete) => Self::DeleteRange(delete),
            WriteResponse::Increment(increment) => Self::Increment(increment),
        }
    }
}

/// Generates each read method for both [`Store`] (the current revision) and [`PastStore`] (a past one). Each method
/// calls the free function of the same name below.
macro_rules! reads {
    ($($(#[$doc:meta])+ $read:ident($request:ident) -> $response:ident;)+) => {
        impl Store {
            $(
                $(#[$doc])+
                /// The caller fills in the response header.
                pub(crate) fn $read(&self, request: &v1::$request) -> Result<v1::$response, KvError> {
                    $read(&mut &self.keys, request)
                }
            )+
        }

        impl PastStore {
            $(
                $(#[$doc])+
                pub(crate) fn $read(&self, request: &v1::$request) -> Result<v1::$response, ReadError> {
                    self.fail_if_compacted_meanwhile($read(&mut &*self, request))
                }
            )+
        }
    };
}

reads! {
    /// Reads one key.
    get(GetRequest) -> GetResponse;
    /// Reads several keys.
    get_many(GetManyRequest) -> GetManyResponse;
    /// Reads one page of a range of keys. A count covers the whole range.
    range(RangeRequest) -> RangeResponse;
    /// Executes a read-only transaction. Rejects a transaction that writes.
    txn(TxnRequest) -> TxnResponse;
}

fn get<S: KeySource>(source: &S, request: &v1::GetRequest) -> Result<v1::GetResponse, S::Error> {
    get_charging_budget(source, &request.key, &mut ResponseBudget::default())
}

fn get_charging_budget<S: KeySource>(
    source: &S,
    key: &[u8],
    budget: &mut ResponseBudget,
) -> Result<v1::GetResponse, S::Error> {
    let kv = source.get(key)?.map(|version| budget.charge_and_convert(&version)).transpose()?;
    Ok(v1::GetResponse { header: None, kv })
}

fn get_many<S: KeySource>(source: &S, request: &v1::GetManyRequest) -> Result<v1::GetManyResponse, S::Error> {
    let mut budget = ResponseBudget::default();
    let mut kvs = Vec::with_capacity(request.keys.len());
    for key in &request.keys {
        kvs.extend(get_charging_budget(source, key, &mut budget)?.kv);
    }
    Ok(v1::GetManyResponse { header: None, kvs })
}

fn range<S: KeySource>(source: &S, request: &v1::RangeRequest) -> Result<v1::RangeResponse, S::Error> {
    source.range(&RangeQuery::new(request)?, &mut ResponseBudget::default())
}

fn txn<S: KeySource>(source: &mut S, request: &v1::TxnRequest) -> Result<v1::TxnResponse, S::Error> {
    execute_txn(source, Txn::new(request)?, &mut ResponseBudget::default())
}

/// Executes the branch that the comparisons select, operation by operation. After an error, some writes may have been
/// applied to the source, and the caller must roll them back.
pub(super) fn execute_txn<S: KeySource>(
    source: &mut S,
    txn: Txn,
    budget: &mut ResponseBudget,
) -> Result<v1::TxnResponse, S::Error> {
    let mut succeeded = true;
    for compare in &txn.compare {
        succeeded = succeeded && comparison_holds(compare, source.get(&compare.key)?.as_ref());
    }
    let branch = if succeeded { txn.then } else { txn.otherwise };
    let mut results = Vec::with_capacity(branch.len());
    for operation in branch {
        let result = match operation {
            Operation::Get(key) => txn_result::Result::Get(get_charging_budget(source, &key, budget)?),
            Operation::Range(query) => txn_result::Result::Range(source.range(&query, budget)?),
            Operation::Write(write) => source.write(write, budget)?.into(),
            Operation::Txn(nested) => txn_result::Result::Txn(execute_txn(source, nested, budget)?),
        };
        results.push(v1::TxnResult { result: Some(result) });
    }
    Ok(v1::TxnResponse { header: None, succeeded, results })
}

/// Evaluates a comparison. For a missing key, all numbers are 0, and the value is unequal to every value, but neither
/// less nor greater.
fn comparison_holds(compare: &Compare, existing: Option<&KeyVersion>) -> bool {
    let or_zero = |field: fn(&KeyVersion) -> u64| existing.map_or(0, field);
    let ordering = match &compare.target {
        CompareTarget::Value(value) => match existing {
            Some(existing) => existing.value().cmp(value),
            None => return compare.relation == Relation::NotEqual,
        },
        CompareTarget::Version(version) => or_zero(|existing| existing.version).cmp(version),
        CompareTarget::CreateRevision(revision) => {
            or_zero(|existing| existing.create_revision.get()).cmp(&revision.get())
        }
        CompareTarget::ModRevision(revision) => or_zero(|existing| existing.mod_revision.get()).cmp(&revision.get()),
        CompareTarget::Lease(lease) => or_zero(|existing| existing.lease.get()).cmp(lease),
    };
    satisfies_relation(compare.relation, ordering)
}

/// Whether `ordering`, which compares the stored value with the one in the request, satisfies the relation.
pub(super) fn satisfies_relation(relation: Relation, ordering: Ordering) -> bool {
    match relation {
        Relation::Equal => ordering.is_eq(),
        Relation::NotEqual => ordering.is_ne(),
        Relation::Less => ordering.is_lt(),
        Relation::Greater => ordering.is_gt(),
    }
}

//! Requests: one function for each operation. Transactions are made of them, too.

use d_engine_bridge::Request as BridgeRequest;
use d_engine_bridge::messages::{
    BeginUpdate, Claim, ClaimRun, ClientRequest, CommitUpdate, Done, FinishRun, Handle as HandleId, LeasePage,
    ListJobs, NextState, OpenWatch, Proclaim, RangePage, Reach, ReadHistory, Register, UpdateAction, WriteIf,
};
use d_engine_client::{Bytes, KeyRange, RegistrationState};
use d_engine_proto::v1::{
    self,
    compare::{Relation, Target},
    operation,
    txn_operation::Operation,
};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};

use crate::answers;
use crate::handle::Handle;
use crate::input::{Between, Data, Number, Seconds, Signed, extract_list};

/// The request of an operation. It can be sent several times.
#[pyclass(frozen, generic, module = "d_engine._native")]
pub(crate) struct Request(pub(crate) BridgeRequest);

impl<R: Into<BridgeRequest>> From<R> for Request {
    fn from(request: R) -> Self {
        Self(request.into())
    }
}

impl Request {
    /// The lock or the leadership that the request acquires.
    pub(crate) fn claim(&self) -> Option<&Claim> {
        match &self.0 {
            BridgeRequest::Client(ClientRequest::Lock(claim) | ClientRequest::Campaign(claim)) => Some(claim),
            _ => None,
        }
    }

    /// Whether the request acquires one of several permits.
    pub(crate) fn is_semaphore(&self) -> bool {
        self.claim().is_some_and(|claim| claim.permits.is_some_and(|permits| permits != 1))
    }
}

#[pymethods]
impl Request {
    /// The name of the lock, the election or the job that the request claims.
    fn name(&self) -> &[u8] {
        match &self.0 {
            BridgeRequest::Client(ClientRequest::Once(run)) => &run.name,
            _ => self.claim().map_or(&[], |claim| &claim.name),
        }
    }

    /// Whether the request waits until a lock or a leadership is free.
    fn waits(&self) -> bool {
        self.claim().is_some_and(|claim| !claim.now)
    }

    /// Whether the request can have an effect that outlasts its call. A resource is closed when its answer is dropped,
    /// but a lease stays for its TTL.
    pub(crate) fn writes(&self) -> bool {
        use operation::Request as Op;
        match &self.0 {
            BridgeRequest::Protocol(request) => match request {
                Op::Put(_)
                | Op::Delete(_)
                | Op::DeleteRange(_)
                | Op::CompareAndSwap(_)
                | Op::Increment(_)
                | Op::Txn(_)
                | Op::LeaseGrant(_)
                | Op::LeaseRenew(_)
                | Op::LeaseRevoke(_)
                | Op::SessionRegister(_)
                | Op::SessionRenew(_)
                | Op::SessionClose(_)
                | Op::Compact(_)
                | Op::ChangeMember(_)
                | Op::TransferLeadership(_)
                | Op::ChangeAccess(_)
                | Op::ChangeHistory(_) => true,
                Op::Get(_)
                | Op::GetMany(_)
                | Op::Range(_)
                | Op::LeaseTimeToLive(_)
                | Op::LeaseList(_)
                | Op::Members(_)
                | Op::Status(_)
                | Op::Login(_)
                | Op::ShowAccess(_)
                | Op::History(_)
                | Op::ShowHistory(_)
                | Op::Cancel(_) => false,
            },
            BridgeRequest::Client(request) => {
                matches!(
                    request,
                    ClientRequest::KeepLease(_)
                        | ClientRequest::Release(_)
                        | ClientRequest::Proclaim(_)
                        | ClientRequest::Once(_)
                        | ClientRequest::Finish(_)
                        | ClientRequest::CommitUpdate(_)
                        | ClientRequest::WriteIf(_)
                )
            }
        }
    }
}

/// A condition of a transaction.
#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Condition(v1::Compare);

#[pymethods]
impl Condition {
    /// Otherwise `if guard.still_held:` would always be true.
    fn __bool__(&self) -> PyResult<bool> {
        Err(PyTypeError::new_err("only the server can evaluate a condition: use it in a transaction"))
    }
}

/// The consistency, minimum revision and revision of a read. A tuple passes on its items' conversion errors unchanged.
type Read = (Option<String>, Option<Number>, Option<Number>);

pub(crate) fn consistency(name: &str) -> PyResult<v1::Consistency> {
    match name {
        "linearizable" => Ok(v1::Consistency::Linearizable),
        "lease" => Ok(v1::Consistency::Lease),
        "eventual" => Ok(v1::Consistency::Eventual),
        other => {
            let message = format!("consistency must be \"linearizable\", \"lease\" or \"eventual\", not {other:?}");
            Err(PyValueError::new_err(message))
        }
    }
}

fn read_options((consistency, min_revision, revision): Read) -> PyResult<Option<v1::ReadOptions>> {
    let consistency = consistency.as_deref().map_or(Ok(v1::Consistency::Unspecified), self::consistency)?;
    Ok(Some(v1::ReadOptions {
        consistency: consistency.into(),
        min_revision: number(min_revision),
        revision: number(revision),
    }))
}

/// In messages, 0 means none.
fn number(value: Option<Number>) -> u64 {
    value.map_or(0, |Number(number)| number)
}

fn millis(duration: Option<Seconds>) -> u64 {
    duration.map_or(0, |duration| duration.as_millis())
}

/// Selects keys: a single key, a prefix, or a range.
type Keys = (Option<Data>, Option<Data>, Option<Between>);

fn key_range(keys: Keys) -> PyResult<v1::KeyRange> {
    Ok(match keys {
        (None, None, None) => KeyRange::all(),
        (Some(Data(key)), None, None) => KeyRange::key(key),
        (None, Some(Data(prefix)), None) => KeyRange::prefix(prefix),
        (None, None, Some(Between(Data(start), end))) => {
            KeyRange::between(start, end.map(|Data(end)| end).unwrap_or_default())
        }
        _ => return Err(PyTypeError::new_err("choose the keys in one way only: by key, prefix= or between=")),
    }
    .into())
}

#[pyfunction]
fn put(key: Data, value: Data, lease: Option<Number>, ttl: Option<Seconds>, return_previous: bool) -> Request {
    operation::Request::Put(v1::PutRequest {
        key: key.0,
        value: value.0,
        lease: number(lease),
        return_previous,
        ttl_ms: millis(ttl),
        session: None,
    })
    .into()
}

#[pyfunction]
fn get(key: Data, read: Read) -> PyResult<Request> {
    Ok(operation::Request::Get(v1::GetRequest { key: key.0, read: read_options(read)? }).into())
}

#[pyfunction]
fn get_many(keys: &Bound<'_, PyAny>, read: Read) -> PyResult<Request> {
    // Iterating over it would yield its characters as keys.
    if keys.is_instance_of::<PyString>() || keys.is_instance_of::<PyBytes>() {
        return Err(PyTypeError::new_err("get_many takes several keys, such as [\"a\", \"b\"]; for one, use get"));
    }
    let keys = keys.try_iter()?.map(|key| Ok(key?.extract::<Data>()?.0)).collect::<PyResult<_>>()?;
    Ok(ClientRequest::GetValues(v1::GetManyRequest { keys, read: read_options(read)? }).into())
}

#[pyfunction]
fn range(
    keys: Keys,
    read: Read,
    limit: Option<Number>,
    descending: bool,
    keys_only: bool,
    count_only: bool,
) -> PyResult<Request> {
    let order = if descending { v1::RangeOrder::Descending } else { v1::RangeOrder::Ascending };
    Ok(operation::Request::Range(v1::RangeRequest {
        range: Some(key_range(keys)?),
        read: read_options(read)?,
        limit: number(limit),
        order: order.into(),
        keys_only,
        count_only,
    })
    .into())
}

/// The request for the page of a range that begins at `cursor`, which is empty for the first.
#[pyfunction]
fn range_page(request: &Request, cursor: Data, limit_per_page: bool, through_compaction: bool) -> PyResult<Request> {
    let BridgeRequest::Protocol(operation::Request::Range(range)) = &request.0 else {
        return Err(PyTypeError::new_err("only a range has pages"));
    };
    let request = Some(range.clone());
    Ok(ClientRequest::RangePage(RangePage { request, cursor: cursor.0, limit_per_page, through_compaction }).into())
}

/// The request for the page of a history that begins at `cursor`, which is empty for the first.
#[pyfunction]
fn history_page(
    keys: Keys,
    read: Read,
    after_revision: Option<Number>,
    limit: Option<Number>,
    cursor: Data,
    limit_per_page: bool,
) -> PyResult<Request> {
    // `None` is also what `os.getenv` returns for an unset variable.
    if matches!(keys, (None, None, None)) {
        return Err(PyTypeError::new_err("choose the keys of the history: by key, prefix= or between="));
    }
    // Servers treat a limit of 0 as no limit.
    if matches!(limit, Some(Number(0))) {
        return Err(PyValueError::new_err("a history needs a limit of 1 or more: for no limit, pass None"));
    }
    Ok(ClientRequest::HistoryPage(ReadHistory {
        range: Some(key_range(keys)?),
        read: read_options(read)?,
        after_revision: number(after_revision),
        limit: number(limit),
        cursor: cursor.0,
        limit_per_page,
    })
    .into())
}

#[pyfunction]
fn delete(key: Data, return_previous: bool) -> Request {
    operation::Request::Delete(v1::DeleteRequest { key: key.0, return_previous, session: None }).into()
}

#[pyfunction]
fn delete_range(
    prefix: Option<Data>,
    between: Option<Between>,
    from_key: Option<Data>,
    all: bool,
    return_previous: bool,
) -> PyResult<Request> {
    let open_end = || Bytes::from_static(KeyRange::OPEN_END);
    let range = match (prefix, between, from_key, all) {
        (None, None, None, true) => v1::KeyRange { start: Bytes::from_static(b"\0"), end: open_end() },
        (None, None, Some(Data(start)), false) => v1::KeyRange { start, end: open_end() },
        (Some(Data(prefix)), None, None, false) => {
            let v1::KeyRange { start, end } = KeyRange::prefix(prefix).into();
            v1::KeyRange { start, end: if end.is_empty() { open_end() } else { end } }
        }
        // `None` is also what `os.getenv` returns for an unset variable.
        (None, Some(Between(Data(start), end)), None, false) => {
            v1::KeyRange { start, end: end.map(|Data(end)| end).unwrap_or_default() }
        }
        _ => {
            let message = "choose the keys to delete in one way: prefix=, between=, from_key= or all=True";
            return Err(PyTypeError::new_err(message));
        }
    };
    // The client would reject it too, but cannot name Python's arguments.
    if range.start.is_empty() || range.end.is_empty() {
        return Err(answers::invalid_argument(
            "the prefix, start or end of a deletion is empty or None, perhaps from an unset variable: to delete every \
             key, pass all=True; to delete up to the last key, pass from_key=",
        ));
    }
    let range = Some(range);
    Ok(operation::Request::DeleteRange(v1::DeleteRangeRequest { range, return_previous, session: None }).into())
}

#[pyfunction]
fn compare_and_swap(
    key: Data,
    expected: Option<Data>,
    value: Data,
    lease: Option<Number>,
    ttl: Option<Seconds>,
) -> Request {
    let expected = expected.map(|Data(value)| value);
    // The protocol's request has no TTL.
    if ttl.is_some() {
        let write = WriteIf { if_absent: expected.is_none(), if_value: expected, ..write(key, value, lease, ttl) };
        return ClientRequest::WriteIf(write).into();
    }
    let (key, value, lease) = (key.0, value.0, number(lease));
    operation::Request::CompareAndSwap(v1::CompareAndSwapRequest { key, expected, value, lease, session: None }).into()
}

/// A conditional put that still lacks its condition.
fn write(key: Data, value: Data, lease: Option<Number>, ttl: Option<Seconds>) -> WriteIf {
    WriteIf { key: key.0, value: Some(value.0), lease: number(lease), ttl_ms: millis(ttl), ..WriteIf::default() }
}

#[pyfunction]
fn put_if(
    key: Data,
    value: Data,
    lease: Option<Number>,
    ttl: Option<Seconds>,
    if_revision: Option<Number>,
    if_absent: bool,
) -> Request {
    let if_revision = if_revision.map(|Number(revision)| revision);
    ClientRequest::WriteIf(WriteIf { if_revision, if_absent, ..write(key, value, lease, ttl) }).into()
}

#[pyfunction]
fn delete_if(key: Data, if_revision: Number) -> Request {
    ClientRequest::WriteIf(WriteIf { key: key.0, if_revision: Some(if_revision.0), ..WriteIf::default() }).into()
}

#[pyfunction]
fn begin_update(key: Data, ttl: Option<Seconds>) -> Request {
    ClientRequest::BeginUpdate(BeginUpdate { key: key.0, ttl_ms: millis(ttl) }).into()
}

/// One attempt of an update, which writes `value`, or else deletes or keeps the key.
#[pyfunction]
fn commit_update(update: &Handle, value: Option<Data>, delete: bool) -> PyResult<Request> {
    let (action, value) = match value {
        Some(Data(value)) => (UpdateAction::Put, value),
        None if delete => (UpdateAction::Delete, Bytes::new()),
        None => (UpdateAction::Keep, Bytes::new()),
    };
    Ok(ClientRequest::CommitUpdate(CommitUpdate { handle: update.number()?, action: action.into(), value }).into())
}

#[pyfunction]
fn increment(key: Data, delta: Signed, min: Option<Signed>, max: Option<Signed>, ttl: Option<Seconds>) -> Request {
    operation::Request::Increment(v1::IncrementRequest {
        key: key.0,
        delta: delta.0,
        min: min.map(|Signed(min)| min),
        max: max.map(|Signed(max)| max),
        ttl_ms: millis(ttl),
        session: None,
    })
    .into()
}

#[pyfunction]
fn txn(
    when: &Bound<'_, PyAny>,
    then: &Bound<'_, PyAny>,
    otherwise: &Bound<'_, PyAny>,
    read: Read,
) -> PyResult<Request> {
    let when = extract_list::<Condition>(when, "when= takes a list of conditions from d_engine.op")?;
    let operations = "then= and otherwise= take lists of operations from d_engine.op";
    let (then, otherwise) =
        (extract_list::<Request>(then, operations)?, extract_list::<Request>(otherwise, operations)?);
    Ok(operation::Request::Txn(v1::TxnRequest {
        compare: when.iter().map(|condition| condition.0.clone()).collect(),
        then: then.iter().map(|request| txn_operation(request)).collect::<PyResult<_>>()?,
        otherwise: otherwise.iter().map(|request| txn_operation(request)).collect::<PyResult<_>>()?,
        read: read_options(read)?,
        session: None,
    })
    .into())
}

fn txn_operation(request: &Request) -> PyResult<v1::TxnOperation> {
    let operation = match &request.0 {
        BridgeRequest::Protocol(operation::Request::Put(put)) => Operation::Put(put.clone()),
        BridgeRequest::Protocol(operation::Request::Get(get)) => Operation::Get(get.clone()),
        BridgeRequest::Protocol(operation::Request::Range(range)) => Operation::Range(range.clone()),
        BridgeRequest::Protocol(operation::Request::Delete(delete)) => Operation::Delete(delete.clone()),
        BridgeRequest::Protocol(operation::Request::DeleteRange(delete)) => Operation::DeleteRange(delete.clone()),
        BridgeRequest::Protocol(operation::Request::Increment(increment)) => Operation::Increment(increment.clone()),
        BridgeRequest::Protocol(operation::Request::Txn(txn)) => Operation::Txn(txn.clone()),
        _ => return Err(PyTypeError::new_err("a transaction takes only the operations of d_engine.op")),
    };
    Ok(v1::TxnOperation { operation: Some(operation) })
}

/// A condition on the `target` of a key. The operand is data for "value", and a number for everything else.
#[pyfunction]
fn compare(key: Data, target: &str, relation: &str, operand: &Bound<'_, PyAny>) -> PyResult<Condition> {
    let relation = match relation {
        "==" => Relation::Equal,
        "!=" => Relation::NotEqual,
        "<" => Relation::Less,
        ">" => Relation::Greater,
        other => {
            return Err(PyValueError::new_err(format!("a relation must be ==, !=, < or >, not {other:?}")));
        }
    };
    let target = match target {
        "value" => Target::Value(operand.extract::<Data>()?.0),
        "version" => Target::Version(operand.extract::<Number>()?.0),
        "create_revision" => Target::CreateRevision(operand.extract::<Number>()?.0),
        "mod_revision" => Target::ModRevision(operand.extract::<Number>()?.0),
        "lease" => Target::Lease(operand.extract::<Number>()?.0),
        other => return Err(PyValueError::new_err(format!("a key has no {other:?} to compare"))),
    };
    Ok(Condition(v1::Compare { key: key.0, relation: relation.into(), target: Some(target) }))
}

#[pyfunction]
fn grant_lease(ttl: Seconds, id: Option<Number>) -> Request {
    let lease = number(id);
    operation::Request::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: ttl.as_millis(), lease, session: None }).into()
}

#[pyfunction]
fn renew_lease(lease: Number) -> Request {
    operation::Request::LeaseRenew(v1::LeaseRenewRequest { lease: lease.0 }).into()
}

#[pyfunction]
fn revoke_lease(lease: Number) -> Request {
    operation::Request::LeaseRevoke(v1::LeaseRevokeRequest { lease: lease.0, session: None }).into()
}

#[pyfunction]
fn lease_time_to_live(lease: Number, keys: bool, read: Read) -> PyResult<Request> {
    let read = read_options(read)?;
    Ok(operation::Request::LeaseTimeToLive(v1::LeaseTimeToLiveRequest { lease: lease.0, keys, read }).into())
}

#[pyfunction]
fn lease_page(cursor: Data, read: Read) -> PyResult<Request> {
    let request = Some(v1::LeaseListRequest { limit: 0, after: 0, read: read_options(read)? });
    Ok(ClientRequest::LeasePage(LeasePage { request, cursor: cursor.0 }).into())
}

#[pyfunction]
fn readiness() -> Request {
    ClientRequest::Readiness(Done {}).into()
}

#[pyfunction]
fn members() -> Request {
    operation::Request::Members(v1::MembersRequest {}).into()
}

/// The status of the node at an address, or of any node.
#[pyfunction]
fn status(address: Option<String>) -> Request {
    match address {
        Some(address) => ClientRequest::Status(address).into(),
        None => operation::Request::Status(v1::StatusRequest::default()).into(),
    }
}

/// Opens a watch; with `snapshot`, reads the keys first.
#[pyfunction]
fn watch(
    keys: Keys,
    from_revision: Option<Number>,
    previous: bool,
    only: Option<&str>,
    keys_only: bool,
    snapshot: bool,
) -> PyResult<Request> {
    let (no_puts, no_deletes) = match only {
        None => (false, false),
        Some("puts") => (false, true),
        Some("deletes") => (true, false),
        Some(other) => {
            return Err(PyValueError::new_err(format!("only= must be \"puts\" or \"deletes\", not {other:?}")));
        }
    };
    let watch = OpenWatch {
        range: Some(key_range(keys)?),
        from_revision: number(from_revision),
        previous,
        no_puts,
        no_deletes,
        keys_only,
        // Python's watch tracks the revision, and yields progress only if the application asks for it.
        progress: true,
    };
    Ok(if snapshot { ClientRequest::WatchFromSnapshot(watch) } else { ClientRequest::Watch(watch) }.into())
}

#[pyfunction]
fn cache(keys: Keys, lazy: bool) -> PyResult<Request> {
    let range = key_range(keys)?;
    Ok(if lazy { ClientRequest::LazyCache(range) } else { ClientRequest::Cache(range) }.into())
}

#[pyfunction]
fn keep_lease(ttl: Seconds, id: Option<Number>) -> Request {
    let lease = number(id);
    ClientRequest::KeepLease(v1::LeaseGrantRequest { ttl_ms: ttl.as_millis(), lease, session: None }).into()
}

fn claim(name: Data, value: Option<Data>, ttl: Option<Seconds>) -> Claim {
    let value = value.map(|Data(value)| value).unwrap_or_default();
    Claim { name: name.0, value, ttl_ms: millis(ttl), ..Claim::default() }
}

#[pyfunction]
fn lock(name: Data, value: Option<Data>, ttl: Option<Seconds>, now: bool, permits: Number, label: String) -> Request {
    ClientRequest::Lock(Claim { now, permits: Some(permits.0), label: label.into(), ..claim(name, value, ttl) }).into()
}

#[pyfunction]
fn lock_status(name: Data) -> Request {
    ClientRequest::LockStatus(claim(name, None, None)).into()
}

#[pyfunction]
fn campaign(name: Data, value: Data, ttl: Option<Seconds>) -> Request {
    ClientRequest::Campaign(claim(name, Some(value), ttl)).into()
}

#[pyfunction]
fn candidate(name: Data, value: Data, ttl: Option<Seconds>) -> Request {
    ClientRequest::Candidate(claim(name, Some(value), ttl)).into()
}

#[pyfunction]
fn once(
    name: Data,
    times: (u64, u64),
    ttl: Option<Seconds>,
    retention: Option<Seconds>,
    label: String,
    policy: (bool, bool, bool),
) -> Request {
    let ((scheduled_ms, next_ms), (overlap, takeover, manual)) = (times, policy);
    let [ttl_ms, retention_ms] = [ttl, retention].map(millis);
    let (name, label) = (name.0, label.into());
    let claim = ClaimRun { name, scheduled_ms, ttl_ms, label, overlap, takeover, next_ms, retention_ms, manual };
    ClientRequest::Once(claim).into()
}

#[pyfunction]
fn jobs(prefix: Data) -> Request {
    ClientRequest::Jobs(ListJobs { prefix: prefix.0 }).into()
}

#[pyfunction]
fn finish(run: &Handle, error: Option<Data>) -> PyResult<Request> {
    let (failed, error) = (error.is_some(), error.map(|Data(error)| error).unwrap_or_default());
    Ok(ClientRequest::Finish(FinishRun { handle: run.number()?, failed, error }).into())
}

/// Ends a block, as the method of `Handle` does, but waits for the release.
#[pyfunction]
fn end_block(held: &Handle, end: &str, error: Option<Data>, candidate: Option<&Handle>) -> PyResult<Request> {
    Ok(ClientRequest::EndBlock(held.end_request(end, error, candidate)?).into())
}

#[pyfunction]
fn ask_leader(name: Data) -> Request {
    ClientRequest::AskLeader(claim(name, None, None)).into()
}

#[pyfunction]
fn observe(name: Data) -> Request {
    ClientRequest::Observe(claim(name, None, None)).into()
}

#[pyfunction]
fn reach(cache: &Handle, revision: Number) -> PyResult<Request> {
    Ok(ClientRequest::Reach(Reach { handle: cache.number()?, revision: revision.0 }).into())
}

#[pyfunction]
fn proclaim(leadership: &Handle, value: Data) -> PyResult<Request> {
    Ok(ClientRequest::Proclaim(Proclaim { handle: leadership.number()?, value: value.0 }).into())
}

#[pyfunction]
fn register(key: Data, value: Data, ttl: Option<Seconds>) -> Request {
    ClientRequest::Register(Register { key: key.0, value: value.0, ttl_ms: millis(ttl) }).into()
}

#[pyfunction]
fn next_state(registration: &Handle, known: Option<&str>) -> PyResult<Request> {
    let number = |name: &str| {
        let state = RegistrationState::ALL.iter().find(|state| state.name() == name);
        state
            .map(|state| *state as u32)
            .ok_or_else(|| PyValueError::new_err(format!("a registration has no state {name:?}")))
    };
    let known = known.map_or(Ok(0), number)?;
    Ok(ClientRequest::NextState(NextState { handle: registration.number()?, known }).into())
}

/// Defines the requests whose only argument is a handle.
macro_rules! handle_requests {
    ($($name:ident($argument:ident) => $request:ident,)*) => {$(
        #[pyfunction]
        fn $name($argument: &Handle) -> PyResult<Request> {
            Ok(ClientRequest::$request(HandleId { handle: $argument.number()? }).into())
        }
    )*};
}

handle_requests! {
    next_term(candidate) => NextTerm,
    next_update(watch) => NextUpdate,
    next_leader(observer) => NextLeader,
    lost(held) => Lost,
    release(held) => Release,
    watch_cache(cache) => WatchCache,
    wait_registered(registration) => WaitRegistered,
}

pub(crate) fn add(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Request>()?;
    module.add_class::<Condition>()?;
    macro_rules! add_functions {
        ($($function:ident)*) => { $(module.add_function(wrap_pyfunction!($function, module)?)?;)* };
    }
    add_functions! {
        put get get_many range range_page history_page delete delete_range compare_and_swap put_if delete_if
        begin_update commit_update increment txn compare grant_lease renew_lease revoke_lease lease_time_to_live
        lease_page readiness members status watch cache keep_lease lock lock_status campaign candidate next_term once
        jobs finish end_block ask_leader observe next_update next_leader lost reach release proclaim watch_cache
        register wait_registered next_state
    }
    Ok(())
}

//! Converts answers into Python objects. Their classes are in `d_engine/answers.py`, `errors.py` and `_calls.py`.

use std::sync::Arc;

use d_engine_bridge::messages::{
    ClientReply, Found, HistoryPage, Job, LastRun, Leader, LockClaimant, Opened, Page, Reply, Update, Updated, Values,
    Verdict,
};
use d_engine_bridge::{BridgeError, ClientCore, codes};
use d_engine_client::{Error, ErrorKind, Leader as KnownLeader, RangeCutShort, RegistrationState, Stats};
use d_engine_proto::v1::{self, answer, txn_result, watch_event::Kind};
use prost::DecodeError;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::handle::Handle;
use crate::names::from_python;

from_python! {
    header_class = "d_engine.answers" "Header",
    pub(crate) key_value_class = "d_engine.answers" "KeyValue",
    put_class = "d_engine.answers" "PutResponse",
    get_class = "d_engine.answers" "GetResponse",
    get_many_class = "d_engine.answers" "GetManyResponse",
    range_class = "d_engine.answers" "RangeResponse",
    page_class = "d_engine._calls" "Page",
    history_page_class = "d_engine.answers" "HistoryPage",
    history_begin_class = "d_engine.answers" "HistoryBegin",
    key_change_class = "d_engine.answers" "KeyChange",
    delete_class = "d_engine.answers" "DeleteResponse",
    delete_range_class = "d_engine.answers" "DeleteRangeResponse",
    revoke_lease_class = "d_engine.answers" "RevokeLeaseResponse",
    compare_and_swap_class = "d_engine.answers" "CompareAndSwapResponse",
    updated_class = "d_engine.answers" "UpdateResponse",
    increment_class = "d_engine.answers" "IncrementResponse",
    txn_class = "d_engine.answers" "TxnResponse",
    lease_class = "d_engine.answers" "Lease",
    lease_status_class = "d_engine.answers" "LeaseStatus",
    members_class = "d_engine.answers" "Members",
    member_class = "d_engine.answers" "Member",
    leader_class = "d_engine.answers" "Leader",
    status_class = "d_engine.answers" "Status",
    stats_class = "d_engine.answers" "Stats",
    update_class = "d_engine.answers" "Update",
    put_event_class = "d_engine.answers" "Put",
    delete_event_class = "d_engine.answers" "Delete",
    token_class = "d_engine.answers" "FencingToken",
    election_leader_class = "d_engine.answers" "ElectionLeader",
    opened_class = "d_engine._calls" "Opened",
    verdict_class = "d_engine._calls" "Verdict",
    run_record_class = "d_engine.answers" "RunRecord",
    skipped_class = "d_engine.answers" "Skipped",
    job_class = "d_engine.answers" "Job",
    missed_run_class = "d_engine.answers" "MissedRun",
    lock_status_class = "d_engine.answers" "LockStatus",
    claimant_class = "d_engine.answers" "LockClaimant",
    readiness_class = "d_engine.answers" "Readiness",
    from_unix_ms = "d_engine._calls" "from_unix_ms",
    make_error = "d_engine.errors" "make_error",
    used_after_fork = "d_engine.errors" "_used_after_fork",
    cancelled_too_late = "d_engine.errors" "cancelled_too_late",
}

type Object<'py> = Bound<'py, PyAny>;

/// Converts a reply into the object that a call returns, or the error that it raises. The second result is the
/// exception that a signal handler has raised meanwhile, such as `SystemExit`.
///
/// Signal handlers run whenever Python code does, including the constructors of these objects. The conversion is then
/// repeated, so that no answer is lost. Only an error reply may be replaced by the handler's exception, because the
/// call raises in either case.
pub(crate) fn object<'py>(
    py: Python<'py>,
    core: &Arc<ClientCore>,
    reply: &Reply,
) -> (PyResult<Object<'py>>, Option<PyErr>) {
    let handle = match reply {
        // Created outside the repeated conversion, because dropping a handle closes its resource.
        Reply::Client(ClientReply::Opened(opened)) if opened.handle != 0 => {
            match Bound::new(py, Handle::new(core, opened.handle)) {
                Ok(handle) => Some(handle),
                Err(error) => return (Err(error), None),
            }
        }
        _ => None,
    };
    let is_error = matches!(reply, Reply::Protocol(answer::Reply::Error(_)));
    match convert(py, reply, handle.clone()) {
        Err(raised) if !is_error || !raised.is_instance_of::<PyException>(py) => {
            (convert(py, reply, handle), Some(raised))
        }
        converted => (converted, None),
    }
}

fn convert<'py>(py: Python<'py>, reply: &Reply, handle: Option<Bound<'py, Handle>>) -> PyResult<Object<'py>> {
    match reply {
        Reply::Protocol(reply) => protocol(py, reply),
        Reply::Client(ClientReply::Opened(opened)) => self::opened(py, opened, handle),
        Reply::Client(ClientReply::Update(update)) => self::update(py, update),
        Reply::Client(ClientReply::Values(values)) => self::values(py, values),
        Reply::Client(ClientReply::Leader(leader)) => election_leader(py, leader),
        Reply::Client(ClientReply::StateChange(change)) => {
            let state = RegistrationState::ALL.iter().find(|state| **state as u32 == change.state);
            Ok(state.map(|state| state.name()).into_pyobject(py)?)
        }
        Reply::Client(ClientReply::Verdict(verdict)) => self::verdict(py, verdict),
        Reply::Client(ClientReply::Page(page)) => self::page(py, page),
        Reply::Client(ClientReply::HistoryPage(page)) => history_page(py, page),
        Reply::Client(ClientReply::Updated(updated)) => self::updated(py, updated),
        Reply::Client(ClientReply::Readiness(it)) => readiness_class(py)?.call1((it.ready, it.reason.as_str())),
        Reply::Client(ClientReply::LockStatus(status)) => {
            lock_status_class(py)?.call1((claimants(py, &status.holders)?, claimants(py, &status.waiters)?))
        }
        Reply::Client(ClientReply::Jobs(reply)) => Ok(jobs(py, &reply.jobs)?.into_any()),
        Reply::Client(ClientReply::Done(_) | ClientReply::Noticed(_) | ClientReply::Closed(_)) => {
            Ok(py.None().into_bound(py))
        }
    }
}

fn protocol<'py>(py: Python<'py>, reply: &answer::Reply) -> PyResult<Object<'py>> {
    use answer::Reply as Answer;
    match reply {
        Answer::Error(error) => Err(operation_error(error)),
        Answer::Put(put) => self::put(py, put),
        Answer::Get(get) => self::get(py, get),
        Answer::Range(range) => self::range(py, range),
        Answer::Delete(delete) => self::delete(py, delete),
        Answer::DeleteRange(delete) => self::delete_range(py, delete),
        Answer::CompareAndSwap(swap) => compare_and_swap_class(py)?.call1((
            header(py, swap.header)?,
            swap.succeeded,
            optional_key_value(py, swap.current.as_ref())?,
        )),
        Answer::Increment(increment) => self::increment(py, increment),
        Answer::Txn(txn) => self::txn(py, txn),
        Answer::LeaseGrant(lease) => {
            lease_class(py)?.call1((header(py, lease.header)?, lease.lease, seconds(lease.ttl_ms)))
        }
        Answer::LeaseRenew(lease) => {
            lease_class(py)?.call1((header(py, lease.header)?, lease.lease, seconds(lease.ttl_ms)))
        }
        Answer::LeaseRevoke(revoked) => {
            revoke_lease_class(py)?.call1((header(py, revoked.header)?, revoked.deleted, PyList::empty(py)))
        }
        Answer::LeaseTimeToLive(lease) => lease_status_class(py)?.call1((
            lease.lease,
            seconds(lease.ttl_ms),
            seconds(lease.remaining_ms),
            lease.key_count,
            PyList::new(py, lease.keys.iter().map(|key| PyBytes::new(py, key)))?,
        )),
        Answer::Members(members) => self::members(py, members),
        Answer::Status(status) => self::status(py, status),
        _ => Err(unrecognized()),
    }
}

#[expect(clippy::cast_precision_loss, reason = "milliseconds of a year fit")]
fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}

fn header(py: Python<'_>, header: Option<v1::ResponseHeader>) -> PyResult<Object<'_>> {
    let v1::ResponseHeader { cluster_id, epoch, revision, node_id, term } = header.unwrap_or_default();
    header_class(py)?.call1((cluster_id, epoch, revision, node_id, term))
}

fn key_value<'py>(py: Python<'py>, kv: &v1::KeyValue) -> PyResult<Object<'py>> {
    let (key, value) = (PyBytes::new(py, &kv.key), PyBytes::new(py, &kv.value));
    let lease = (kv.lease != 0).then_some(kv.lease);
    key_value_class(py)?.call1((key, value, kv.create_revision, kv.mod_revision, kv.version, lease))
}

fn optional_key_value<'py>(py: Python<'py>, kv: Option<&v1::KeyValue>) -> PyResult<Option<Object<'py>>> {
    kv.map(|kv| key_value(py, kv)).transpose()
}

fn key_values<'py>(py: Python<'py>, kvs: &[v1::KeyValue]) -> PyResult<Bound<'py, PyList>> {
    let list = PyList::empty(py);
    for kv in kvs {
        list.append(key_value(py, kv)?)?;
    }
    Ok(list)
}

fn put<'py>(py: Python<'py>, put: &v1::PutResponse) -> PyResult<Object<'py>> {
    let previous = optional_key_value(py, put.previous.as_ref())?;
    put_class(py)?.call1((header(py, put.header)?, previous, (put.lease != 0).then_some(put.lease)))
}

fn get<'py>(py: Python<'py>, get: &v1::GetResponse) -> PyResult<Object<'py>> {
    get_class(py)?.call1((header(py, get.header)?, optional_key_value(py, get.kv.as_ref())?))
}

/// An attempt that must be retried has only read the key.
fn updated<'py>(py: Python<'py>, updated: &Updated) -> PyResult<Object<'py>> {
    let (header, kv) = (header(py, updated.header)?, optional_key_value(py, updated.kv.as_ref())?);
    if updated.again {
        get_class(py)?.call1((header, kv))
    } else {
        updated_class(py)?.call1((header, updated.changed, kv))
    }
}

fn values<'py>(py: Python<'py>, found: &Values) -> PyResult<Object<'py>> {
    let (kvs, values) = (PyList::empty(py), PyList::empty(py));
    for Found { kv } in &found.entries {
        if let Some(kv) = kv {
            kvs.append(key_value(py, kv)?)?;
        }
        values.append(kv.as_ref().map(|kv| PyBytes::new(py, &kv.value)))?;
    }
    get_many_class(py)?.call1((header(py, found.header)?, kvs, values))
}

fn range<'py>(py: Python<'py>, range: &v1::RangeResponse) -> PyResult<Object<'py>> {
    let kvs = if range.more && range.kvs.is_empty() {
        client_error(&RangeCutShort.into()).into_value(py).into_bound(py).into_any()
    } else {
        key_values(py, &range.kvs)?.into_any()
    };
    let next = PyBytes::new(py, &range.next);
    range_class(py)?.call1((header(py, range.header)?, kvs, range.count, range.more, next))
}

fn page<'py>(py: Python<'py>, page: &Page) -> PyResult<Object<'py>> {
    let leases = PyList::empty(py);
    for lease in &page.leases {
        let (ttl, remaining, keys) = (seconds(lease.ttl_ms), seconds(lease.remaining_ms), PyList::empty(py));
        leases.append(lease_status_class(py)?.call1((lease.lease, ttl, remaining, lease.key_count, keys))?)?;
    }
    let cursor = (!page.cursor.is_empty()).then_some(page.cursor.as_str());
    page_class(py)?.call1((header(py, page.header)?, key_values(py, &page.kvs)?, leases, cursor))
}

fn history_page<'py>(py: Python<'py>, page: &HistoryPage) -> PyResult<Object<'py>> {
    let changes = PyList::empty(py);
    for change in &page.changes {
        changes.append(key_change_class(py)?.call1((
            PyBytes::new(py, &change.key),
            change.revision,
            optional_key_value(py, change.kv.as_ref())?,
            optional_key_value(py, change.previous.as_ref())?,
            optional_time(py, change.time_unix_ms)?,
            (!change.author.is_empty()).then_some(change.author.as_str()),
            change.expired,
        ))?)?;
    }
    let begin = page.begin.ok_or_else(unrecognized)?;
    let begin = history_begin_class(py)?.call1((begin.revision, optional_time(py, begin.time_unix_ms)?))?;
    let cursor = (!page.cursor.is_empty()).then_some(page.cursor.as_str());
    history_page_class(py)?.call1((header(py, page.header)?, changes, begin, cursor))
}

/// The verdict on a block. Its error is returned, not raised.
pub(crate) fn verdict<'py>(py: Python<'py>, verdict: &Verdict) -> PyResult<Object<'py>> {
    let error = verdict.error.as_ref().map(|error| operation_error(error).into_value(py));
    verdict_class(py)?.call1((error, verdict.campaign_again, verdict.work_failed))
}

fn delete<'py>(py: Python<'py>, delete: &v1::DeleteResponse) -> PyResult<Object<'py>> {
    delete_class(py)?.call1((
        header(py, delete.header)?,
        delete.deleted,
        optional_key_value(py, delete.previous.as_ref())?,
    ))
}

fn delete_range<'py>(py: Python<'py>, delete: &v1::DeleteRangeResponse) -> PyResult<Object<'py>> {
    delete_range_class(py)?.call1((header(py, delete.header)?, delete.deleted, key_values(py, &delete.previous)?))
}

fn increment<'py>(py: Python<'py>, increment: &v1::IncrementResponse) -> PyResult<Object<'py>> {
    increment_class(py)?.call1((header(py, increment.header)?, increment.value))
}

fn txn<'py>(py: Python<'py>, txn: &v1::TxnResponse) -> PyResult<Object<'py>> {
    use txn_result::Result as Answer;
    let results = PyList::empty(py);
    for result in &txn.results {
        results.append(match &result.result {
            Some(Answer::Put(put)) => self::put(py, put)?,
            Some(Answer::Get(get)) => self::get(py, get)?,
            Some(Answer::Range(range)) => self::range(py, range)?,
            Some(Answer::Delete(delete)) => self::delete(py, delete)?,
            Some(Answer::DeleteRange(delete)) => self::delete_range(py, delete)?,
            Some(Answer::Increment(increment)) => self::increment(py, increment)?,
            Some(Answer::Txn(txn)) => self::txn(py, txn)?,
            None => return Err(unrecognized()),
        })?;
    }
    txn_class(py)?.call1((header(py, txn.header)?, txn.succeeded, results))
}

fn leader<'py>(py: Python<'py>, leader: Option<&v1::LeaderHint>) -> PyResult<Option<Object<'py>>> {
    let leader = leader.map(|v1::LeaderHint { node_id, client_address, application_address, term }| {
        leader_class(py)?.call1((*node_id, client_address, application_address, *term))
    });
    leader.transpose()
}

pub(crate) fn known_leader<'py>(py: Python<'py>, leader: &KnownLeader) -> PyResult<Object<'py>> {
    let KnownLeader { id, client_address, application_address, term } = leader;
    leader_class(py)?.call1((id.get(), client_address, application_address, term.get()))
}

pub(crate) fn stats<'py>(py: Python<'py>, stats: &Stats) -> PyResult<Object<'py>> {
    let counts = [
        stats.calls,
        stats.in_flight,
        stats.abandoned,
        stats.attempts,
        stats.failures,
        stats.unknown_outcomes,
        stats.retries,
        stats.repeats,
        stats.sessions,
        stats.redirects,
        stats.budget_exhausted,
        stats.leader_changes,
        stats.refreshes,
        stats.watch_resumes,
    ];
    stats_class(py)?.call1(PyTuple::new(py, counts)?)
}

fn members<'py>(py: Python<'py>, response: &v1::MembersResponse) -> PyResult<Object<'py>> {
    let members = PyList::empty(py);
    for member in &response.members {
        let role = if member.role() == v1::MemberRole::Learner { "learner" } else { "voter" };
        members.append(member_class(py)?.call1((
            member.id,
            role,
            &member.peer_address,
            &member.client_address,
            &member.application_address,
            member.promotable,
        ))?)?;
    }
    members_class(py)?.call1((header(py, response.header)?, members, leader(py, response.leader.as_ref())?))
}

fn status<'py>(py: Python<'py>, status: &v1::StatusResponse) -> PyResult<Object<'py>> {
    let role = match status.role() {
        v1::NodeRole::Leader => "leader",
        v1::NodeRole::Follower => "follower",
        v1::NodeRole::Candidate => "candidate",
        v1::NodeRole::Learner => "learner",
        v1::NodeRole::Unspecified => "unknown",
    };
    let fields: [Object<'_>; 13] = [
        header(py, status.header)?,
        role.into_pyobject(py)?.into_any(),
        leader(py, status.leader.as_ref())?.into_pyobject(py)?.into_any(),
        status.last_log_index.into_pyobject(py)?.into_any(),
        status.committed_index.into_pyobject(py)?.into_any(),
        status.applied_index.into_pyobject(py)?.into_any(),
        status.keys.into_pyobject(py)?.into_any(),
        status.disk_bytes.into_pyobject(py)?.into_any(),
        status.version.as_str().into_pyobject(py)?.into_any(),
        status.ready.into_pyobject(py)?.to_owned().into_any(),
        status.problem.as_str().into_pyobject(py)?.into_any(),
        status.alarm.as_str().into_pyobject(py)?.into_any(),
        seconds(status.uptime_ms).into_pyobject(py)?.into_any(),
    ];
    status_class(py)?.call1(PyTuple::new(py, fields)?)
}

fn token(py: Python<'_>, epoch: u64, revision: u64) -> PyResult<Object<'_>> {
    token_class(py)?.call1((epoch, revision))
}

fn opened<'py>(py: Python<'py>, opened: &Opened, handle: Option<Bound<'py, Handle>>) -> PyResult<Object<'py>> {
    let token = token(py, opened.epoch, opened.revision)?;
    let kvs = key_values(py, &opened.kvs)?;
    let key = PyBytes::new(py, &opened.key);
    let record = opened.last_run.as_deref().map(|last| run_record(py, last)).transpose()?;
    if let (Some(last), 0) = (&opened.last_run, opened.handle) {
        return skipped_class(py)?.call1((last.skip_reason.as_str(), record));
    }
    opened_class(py)?.call1((handle, opened.revision, token, opened.lease, seconds(opened.ttl_ms), kvs, key, record))
}

fn claimants<'py>(py: Python<'py>, claimants: &[LockClaimant]) -> PyResult<Bound<'py, PyList>> {
    let list = PyList::empty(py);
    for LockClaimant { key, lease, epoch, revision, permits, description } in claimants {
        let (key, lease) = (PyBytes::new(py, key), (*lease != 0).then_some(*lease));
        list.append(claimant_class(py)?.call1((key, lease, token(py, *epoch, *revision)?, *permits, description))?)?;
    }
    Ok(list)
}

fn jobs<'py>(py: Python<'py>, jobs: &[Job]) -> PyResult<Bound<'py, PyList>> {
    let list = PyList::empty(py);
    for job in jobs {
        let missed = PyList::empty(py);
        for run in &job.missed {
            missed.append(missed_run_class(py)?.call1((time(py, run.scheduled_ms)?, run.reason.as_str()))?)?;
        }
        let last_run = run_record(py, job.last_run.as_ref().ok_or_else(unrecognized)?)?;
        let last_success = optional_time(py, job.last_success_ms)?;
        list.append(job_class(py)?.call1((job.name.as_str(), last_run, last_success, missed))?)?;
    }
    Ok(list)
}

fn time(py: Python<'_>, unix_ms: u64) -> PyResult<Object<'_>> {
    from_unix_ms(py)?.call1((unix_ms,))
}

fn optional_time(py: Python<'_>, unix_ms: u64) -> PyResult<Option<Object<'_>>> {
    (unix_ms != 0).then(|| time(py, unix_ms)).transpose()
}

fn run_record<'py>(py: Python<'py>, last: &LastRun) -> PyResult<Object<'py>> {
    run_record_class(py)?.call1((
        time(py, last.scheduled_ms)?,
        last.holder.as_str(),
        token(py, last.epoch, last.revision)?,
        last.attempt,
        time(py, last.started_ms)?,
        optional_time(py, last.ended_ms)?,
        last.status.as_str(),
        last.error.as_str(),
        last.warning.as_str(),
    ))
}

fn update<'py>(py: Python<'py>, update: &Update) -> PyResult<Object<'py>> {
    let events = PyList::empty(py);
    let empty = v1::KeyValue::default();
    for event in &update.events {
        let previous = optional_key_value(py, event.previous.as_ref())?;
        let kv = event.kv.as_ref().unwrap_or(&empty);
        events.append(if event.kind() == Kind::Delete {
            delete_event_class(py)?.call1((PyBytes::new(py, &kv.key), kv.mod_revision, previous))?
        } else {
            put_event_class(py)?.call1((key_value(py, kv)?, previous))?
        })?;
    }
    update_class(py)?.call1((update.revision, events))
}

fn election_leader<'py>(py: Python<'py>, leader: &Leader) -> PyResult<Object<'py>> {
    if !leader.present {
        return Ok(py.None().into_bound(py));
    }
    let token = token(py, leader.epoch, leader.revision)?;
    election_leader_class(py)?.call1((PyBytes::new(py, &leader.value), token))
}

pub(crate) fn operation_error(error: &v1::OperationError) -> PyErr {
    let detail = error.detail.clone().unwrap_or_default();
    let outcome = match detail.outcome() {
        v1::Outcome::NotApplied => "not applied",
        v1::Outcome::Applied => "applied",
        v1::Outcome::Unknown | v1::Outcome::Unspecified => "unknown",
    };
    let revision = (detail.revision != 0).then_some(detail.revision);
    let retry_after = (detail.backoff_ms != 0).then(|| seconds(detail.backoff_ms));
    Python::attach(|py| {
        let v1::ErrorDetail { code, permission_denied, retry_safe, error_cause, .. } = detail;
        let remedy = codes::remedy(error);
        let arguments =
            (code, &error.message, outcome, remedy, revision, permission_denied, retry_safe, retry_after, error_cause);
        match make_error(py).and_then(|make| make.call1(arguments)) {
            Ok(error) => PyErr::from_value(error),
            Err(error) => error,
        }
    })
}

pub(crate) fn client_error(error: &Error) -> PyErr {
    operation_error(&codes::encode(error))
}

pub(crate) fn error(error: BridgeError) -> PyErr {
    // The bridge's message asks for a new client, which Python does not need.
    let BridgeError::Forked { created_in, used_in } = error else { return operation_error(&error.into()) };
    Python::attach(|py| match used_after_fork(py).and_then(|make| make.call1((created_in, used_in))) {
        Ok(error) => PyErr::from_value(error),
        Err(error) => error,
    })
}

pub(crate) fn invalid_argument(message: &str) -> PyErr {
    local_error(ErrorKind::InvalidArgument.number(), message.to_owned())
}

pub(crate) fn unrecognized() -> PyErr {
    local_error(ErrorKind::Unrecognized.number(), "this version does not know the type of the response".to_owned())
}

/// The error for a batch of answers that cannot be decoded, and so cannot be matched to its calls.
pub(crate) fn decode_error(error: DecodeError) -> PyErr {
    local_error(ErrorKind::Internal.number(), format!("the library's responses cannot be decoded: {error}"))
}

fn local_error(code: i32, message: String) -> PyErr {
    let detail = v1::ErrorDetail { code, outcome: v1::Outcome::NotApplied.into(), ..v1::ErrorDetail::default() };
    operation_error(&v1::OperationError { detail: Some(detail), message })
}

/// The error that reports the outcome of a cancelled call. `writes` is whether its request is a write.
pub(crate) fn cancellation_error(py: Python<'_>, writes: bool, answer: PyResult<Object<'_>>) -> PyErr {
    match answer.and_then(|answer| cancelled_too_late(py)?.call1((writes, answer))) {
        Ok(error) => PyErr::from_value(error),
        Err(error) => error,
    }
}

//! The answers of blocking calls.

use std::borrow::Cow;
use std::ffi::{CStr, CString, c_char};
use std::ptr;

use d_engine_bridge::messages::{ClientReply, LastRun, Leader, LockStatus, Page, Reply, Update, Values};
use d_engine_bridge::{BridgeError, OpenError, codes};
use d_engine_client::Error;
use d_engine_proto::v1::{self, answer};

use crate::bytes::{InvalidBytes, d_engine_bytes};
use crate::claimants::d_engine_claimant;
use crate::code::{D_ENGINE_INTERNAL, D_ENGINE_INVALID_ARGUMENT, D_ENGINE_MISMATCH};
use crate::elections::d_engine_leader;
use crate::ffi::{NullPointer, deref, free};

/// Success. Functions that fail return one of the codes below; D_ENGINE_INVALID_ARGUMENT also for a null pointer.
pub const D_ENGINE_OK: i32 = 0;

/// The request was not applied and never will be. Failed reads always have this outcome.
pub const D_ENGINE_NOT_APPLIED: i32 = 1;
/// The request was applied.
pub const D_ENGINE_APPLIED: i32 = 2;
/// The request may have been applied, or may still be applied later: read the key before writing again.
pub const D_ENGINE_UNKNOWN: i32 = 3;

// Outcomes and event kinds use the protocol's numbers.
const _: () = assert!(
    D_ENGINE_NOT_APPLIED == v1::Outcome::NotApplied as i32
        && D_ENGINE_APPLIED == v1::Outcome::Applied as i32
        && D_ENGINE_UNKNOWN == v1::Outcome::Unknown as i32
        && D_ENGINE_PUT == v1::watch_event::Kind::Put as i32
        && D_ENGINE_DELETE == v1::watch_event::Kind::Delete as i32
);

/// The response to a request, or its error. Free it with d_engine_answer_free.
#[derive(Debug, Default)]
pub struct d_engine_answer {
    code: i32,
    message: CString,
    /// `None` after a success, which was applied.
    outcome: Option<i32>,
    cause: i32,
    permission_denied: bool,
    retryable: bool,
    retry_after_ms: u64,
    pub(crate) revision: u64,
    lease: u64,
    deleted: u64,
    counter: i64,
    pub(crate) last_run: Option<Box<LastRun>>,
    pub(crate) cursor: Option<CString>,
    kvs: Vec<d_engine_key_value>,
    events: Vec<d_engine_event>,
    pub(crate) leader: Option<d_engine_leader>,
    pub(crate) holders: Vec<d_engine_claimant>,
    pub(crate) waiters: Vec<d_engine_claimant>,
    /// A transaction's results, indexed by operation. `None` for an operation that has not run.
    pub(crate) results: Vec<Option<Box<Self>>>,
    /// Owns the memory that the fields above point into.
    _storage: Storage,
}

#[derive(Debug, Default)]
struct Storage {
    _kvs: Vec<v1::KeyValue>,
    _events: Vec<v1::WatchEvent>,
    _previous: Vec<d_engine_key_value>,
    _leader: Leader,
    _status: LockStatus,
}

/// A key and its value, as of one revision of the store.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_key_value {
    /// The key.
    pub key: d_engine_bytes,
    /// Its value.
    pub value: d_engine_bytes,
    /// Revision that created the key.
    pub create_revision: u64,
    /// Revision that last changed it.
    pub mod_revision: u64,
    /// Number of changes since it was created; 1 for a new key.
    pub version: u64,
    /// Lease that the key is attached to, or 0 if there is none.
    pub lease: u64,
}

/// The key was written.
pub const D_ENGINE_PUT: i32 = 1;
/// The key was deleted, or its lease ended.
pub const D_ENGINE_DELETE: i32 = 2;

/// One change of one key.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_event {
    /// D_ENGINE_PUT or D_ENGINE_DELETE.
    pub kind: i32,
    /// The key with its new value. For a deletion, it has only the key and, in mod_revision, the revision that
    /// deleted it.
    pub kv: d_engine_key_value,
    /// The key with its previous value, or null if it did not exist, or if the watch has no return_previous.
    pub previous: *const d_engine_key_value,
}

impl d_engine_key_value {
    /// Points to the bytes of `kv`, which do not move when `kv` does.
    fn of(kv: &v1::KeyValue) -> Self {
        Self {
            key: d_engine_bytes::of(&kv.key),
            value: d_engine_bytes::of(&kv.value),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

impl d_engine_answer {
    pub(crate) fn code(&self) -> i32 {
        self.code
    }

    pub(crate) fn message(&self) -> Cow<'_, str> {
        self.message.to_string_lossy()
    }

    /// Adds the revision, and the keys that the call has returned.
    pub(crate) fn with_keys(self, revision: u64, kvs: Vec<v1::KeyValue>) -> Box<Self> {
        let views = kvs.iter().map(d_engine_key_value::of).collect();
        Box::new(Self { revision, kvs: views, _storage: Storage { _kvs: kvs, ..Storage::default() }, ..self })
    }

    fn from_update(Update { revision, events }: Update) -> Box<Self> {
        let previous: Vec<_> =
            events.iter().filter_map(|event| event.previous.as_ref().map(d_engine_key_value::of)).collect();
        let mut each_previous = previous.iter();
        let empty = v1::KeyValue::default();
        let views = events.iter().map(|event| d_engine_event {
            kind: event.kind,
            kv: d_engine_key_value::of(event.kv.as_ref().unwrap_or(&empty)),
            previous: event.previous.as_ref().and_then(|_| each_previous.next()).map_or(ptr::null(), ptr::from_ref),
        });
        let event_views = views.collect();
        let storage = Storage { _events: events, _previous: previous, ..Storage::default() };
        Box::new(Self { revision, events: event_views, _storage: storage, ..Self::default() })
    }

    fn from_leader(leader: Leader) -> Box<Self> {
        let view = d_engine_leader::of(&leader);
        Box::new(Self { leader: view, _storage: Storage { _leader: leader, ..Storage::default() }, ..Self::default() })
    }

    fn from_status(status: LockStatus) -> Box<Self> {
        let [holders, waiters] =
            [&status.holders, &status.waiters].map(|list| list.iter().map(d_engine_claimant::of).collect());
        Box::new(Self {
            holders,
            waiters,
            _storage: Storage { _status: status, ..Storage::default() },
            ..Self::default()
        })
    }

    pub(crate) fn failed(code: i32, message: String, outcome: i32, revision: u64) -> Box<Self> {
        let message = CString::new(message.replace('\0', "\u{fffd}")).unwrap_or_default();
        Box::new(Self { code, message, outcome: Some(outcome), revision, ..Self::default() })
    }

    pub(crate) fn invalid(message: String) -> Box<Self> {
        Self::failed(D_ENGINE_INVALID_ARGUMENT, message, D_ENGINE_NOT_APPLIED, 0)
    }

    /// Turns a response into the error of a request that has changed nothing. Its contents stay readable.
    pub(crate) fn not_applied(self, code: i32, message: &str) -> Self {
        let message = CString::new(message.replace('\0', "\u{fffd}")).unwrap_or_default();
        Self { code, message, outcome: Some(D_ENGINE_NOT_APPLIED), ..self }
    }

    pub(crate) fn panicked() -> Box<Self> {
        let message = "the client library panicked: please report this bug";
        Self::failed(D_ENGINE_INTERNAL, message.to_owned(), D_ENGINE_UNKNOWN, 0)
    }
}

impl From<Reply> for Box<d_engine_answer> {
    fn from(reply: Reply) -> Self {
        use answer::Reply as Response;
        let reply = match reply {
            Reply::Protocol(reply) => reply,
            Reply::Client(ClientReply::Update(update)) => return d_engine_answer::from_update(update),
            Reply::Client(ClientReply::Leader(leader)) => return d_engine_answer::from_leader(leader),
            Reply::Client(ClientReply::LockStatus(status)) => return d_engine_answer::from_status(status),
            Reply::Client(ClientReply::Opened(opened)) => {
                let answer = d_engine_answer { lease: opened.lease, last_run: opened.last_run, ..Default::default() };
                return answer.with_keys(opened.revision, opened.kvs);
            }
            Reply::Client(ClientReply::Values(Values { header, entries })) => {
                let kvs = entries.into_iter().map(|entry| entry.kv.unwrap_or_default()).collect();
                return d_engine_answer::default().with_keys(header.unwrap_or_default().revision, kvs);
            }
            Reply::Client(ClientReply::Page(Page { header, kvs, cursor, .. })) => {
                let cursor = CString::new(cursor).ok().filter(|cursor| !cursor.is_empty());
                return d_engine_answer { cursor, ..Default::default() }
                    .with_keys(header.unwrap_or_default().revision, kvs);
            }
            Reply::Client(_) => return Self::default(),
        };
        let to_vec = |kv: Option<v1::KeyValue>| kv.into_iter().collect();
        let ok = d_engine_answer::default();
        let (header, kvs, answer) = match reply {
            Response::Error(error) => return error.into(),
            Response::Put(put) => (put.header, to_vec(put.previous), d_engine_answer { lease: put.lease, ..ok }),
            Response::Get(get) => (get.header, to_vec(get.kv), ok),
            Response::Delete(delete) => {
                let deleted = delete.deleted.into();
                (delete.header, to_vec(delete.previous), d_engine_answer { deleted, ..ok })
            }
            Response::DeleteRange(delete) => {
                (delete.header, delete.previous, d_engine_answer { deleted: delete.deleted, ..ok })
            }
            Response::CompareAndSwap(swap) if swap.succeeded => (swap.header, Vec::new(), ok),
            Response::CompareAndSwap(swap) => {
                let mismatch = ok.not_applied(D_ENGINE_MISMATCH, "the key did not have the expected value");
                (swap.header, to_vec(swap.current), mismatch)
            }
            Response::Increment(sum) => (sum.header, Vec::new(), d_engine_answer { counter: sum.value, ..ok }),
            Response::LeaseGrant(lease) => (lease.header, Vec::new(), d_engine_answer { lease: lease.lease, ..ok }),
            Response::LeaseRenew(lease) => (lease.header, Vec::new(), d_engine_answer { lease: lease.lease, ..ok }),
            Response::LeaseRevoke(lease) => {
                (lease.header, Vec::new(), d_engine_answer { deleted: lease.deleted, ..ok })
            }
            // The C API sends no other request.
            _ => return Self::default(),
        };
        answer.with_keys(header.unwrap_or_default().revision, kvs)
    }
}

impl From<NullPointer> for Box<d_engine_answer> {
    fn from(_: NullPointer) -> Self {
        let message = "a null pointer was given instead of a client, a handle or a place for the result";
        d_engine_answer::invalid(message.to_owned())
    }
}

impl From<InvalidBytes> for Box<d_engine_answer> {
    fn from(error: InvalidBytes) -> Self {
        let missing = "a null pointer was given instead of a key, a value or a name: d_engine_text(NULL) returns one, \
                       as for a variable that is not set";
        let message = match error {
            InvalidBytes::Missing => missing.to_owned(),
            InvalidBytes::TooMany(len) => {
                format!("the length or the number {len} of keys, values or names is too large: was it negative?")
            }
        };
        d_engine_answer::invalid(message)
    }
}

impl From<v1::OperationError> for Box<d_engine_answer> {
    fn from(v1::OperationError { detail, message }: v1::OperationError) -> Self {
        let detail = detail.unwrap_or_default();
        let mut answer = d_engine_answer::failed(detail.code, message, detail.outcome, detail.revision);
        (answer.cause, answer.permission_denied) = (detail.error_cause, detail.permission_denied);
        (answer.retryable, answer.retry_after_ms) = (detail.retry_safe, detail.backoff_ms);
        answer
    }
}

impl From<Error> for Box<d_engine_answer> {
    fn from(error: Error) -> Self {
        codes::encode(&error).into()
    }
}

impl From<BridgeError> for Box<d_engine_answer> {
    fn from(error: BridgeError) -> Self {
        v1::OperationError::from(error).into()
    }
}

impl From<OpenError> for Box<d_engine_answer> {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Bridge(error) => error.into(),
            OpenError::Options(error) => error.into(),
        }
    }
}

/// Reads an answer that may be null.
///
/// # Safety
/// `answer` is null or valid for reads.
unsafe fn read<T>(answer: *const d_engine_answer, otherwise: T, read: impl FnOnce(&d_engine_answer) -> T) -> T {
    // SAFETY: guaranteed by the caller.
    unsafe { deref(answer) }.map_or(otherwise, read)
}

/// The error code of an answer. D_ENGINE_OK if the request succeeded, or the answer is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_code(answer: *const d_engine_answer) -> i32 {
    // SAFETY: the answer was not freed.
    unsafe { answer.as_ref() }.map_or(D_ENGINE_OK, d_engine_answer::code)
}

/// What tells an error apart from others with its code, such as D_ENGINE_CAUSE_QUOTA_EXCEEDED. Most errors have
/// D_ENGINE_CAUSE_NONE. Later versions add causes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_cause(answer: *const d_engine_answer) -> i32 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, crate::code::D_ENGINE_CAUSE_NONE, |answer| answer.cause) }
}

/// The human-readable cause, outcome and remedy of an error; empty after a success. Valid until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_message(answer: *const d_engine_answer) -> *const c_char {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, c"".as_ptr(), |answer| CStr::as_ptr(&answer.message)) }
}

/// Whether the request took effect: D_ENGINE_NOT_APPLIED, D_ENGINE_APPLIED or D_ENGINE_UNKNOWN. After an error, send
/// a write again without reading the key first only if this is D_ENGINE_NOT_APPLIED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_outcome(answer: *const d_engine_answer) -> i32 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, D_ENGINE_NOT_APPLIED, |answer| answer.outcome.unwrap_or(D_ENGINE_APPLIED)) }
}

/// Whether the request was denied because the user's roles, or the client's certificate, lack a permission. The code is
/// then D_ENGINE_FAILED_PRECONDITION. Missing or invalid credentials are D_ENGINE_UNAUTHENTICATED instead.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_permission_denied(answer: *const d_engine_answer) -> bool {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, false, |answer| answer.permission_denied) }
}

/// Whether sending a failed request again may succeed later, and cannot take effect twice. The client has already retried
/// for as long as the request's timeout allowed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_retryable(answer: *const d_engine_answer) -> bool {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, false, |answer| answer.retryable) }
}

/// The minimum delay before a retry, in milliseconds, or 0 if the server suggests none.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_retry_after_ms(answer: *const d_engine_answer) -> u64 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, 0, |answer| answer.retry_after_ms) }
}

/// The revision of a write, or the revision that a read reflects. After D_ENGINE_COMPACTED, it is the oldest
/// available revision.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_revision(answer: *const d_engine_answer) -> u64 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, 0, |answer| answer.revision) }
}

/// Whether the request has succeeded: the answer is not null, and its code is D_ENGINE_OK.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_succeeded(answer: *const d_engine_answer) -> bool {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, false, |answer| answer.code == D_ENGINE_OK) }
}

/// The cursor for the page after this one, as text that is safe in a URL. Null after the last page, and for any other
/// answer. Valid until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_cursor(answer: *const d_engine_answer) -> *const c_char {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, ptr::null(), |answer| answer.cursor.as_deref().map_or(ptr::null(), CStr::as_ptr)) }
}

/// The number of keys that were deleted, by a deletion or by revoking a lease.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_deleted(answer: *const d_engine_answer) -> u64 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, 0, |answer| answer.deleted) }
}

/// The new value of a counter after an increment, or 0 for any other answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_counter(answer: *const d_engine_answer) -> i64 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, 0, |answer| answer.counter) }
}

/// The lease that was granted or renewed, to which a put has attached its key, or that a lock depends on, or 0 for
/// none.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_lease(answer: *const d_engine_answer) -> u64 {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, 0, |answer| answer.lease) }
}

/// The key that a get has read, its previous value from a put or a deletion with return_previous, or its current
/// value after a compare-and-swap that did not match, or null if the key did not exist. Valid until the answer is
/// freed, like the bytes that it points to.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_key_value(answer: *const d_engine_answer) -> *const d_engine_key_value {
    // SAFETY: the answer was not freed.
    unsafe { read(answer, ptr::null(), |answer| answer.kvs.first().map_or(ptr::null(), ptr::from_ref)) }
}

/// Returns a pointer to the first key of a response that has several keys, and stores their number in count. Valid
/// until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_key_values(
    answer: *const d_engine_answer,
    count: *mut usize,
) -> *const d_engine_key_value {
    // SAFETY: the answer was not freed, and `count` is valid for writes.
    unsafe { array_out(deref(answer).map_or(&[], |answer| &answer.kvs), count) }
}

/// Returns a pointer to the first change that a watch has delivered, and stores the number of changes in count.
/// Valid until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_events(
    answer: *const d_engine_answer,
    count: *mut usize,
) -> *const d_engine_event {
    // SAFETY: the answer was not freed, and `count` is valid for writes.
    unsafe { array_out(deref(answer).map_or(&[], |answer| &answer.events), count) }
}

/// # Safety
/// `count` is null or valid for writes.
pub(crate) unsafe fn array_out<T>(items: &[T], count: *mut usize) -> *const T {
    // SAFETY: guaranteed by the caller.
    if let Some(count) = unsafe { count.as_mut() } {
        *count = items.len();
    }
    // Never a dangling pointer: see `d_engine_bytes::of`.
    if items.is_empty() { ptr::null() } else { items.as_ptr() }
}

/// Frees an answer, and everything that its functions have returned pointers to. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_free(answer: *mut d_engine_answer) {
    // SAFETY: guaranteed by the caller.
    unsafe { free(answer) };
}

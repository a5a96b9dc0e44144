//! The lines that the driver reads, and the JSON that it writes for keys and errors.

use std::time::Duration;

use d_engine::{Connect, EmbeddedEngine};
use d_engine_client::{
    Client, Compare, Consistency, Error, KeyRange, KeyValue, LeaseId, Op, Outcome, Relation, Revision, TlsOptions,
    TraceContext, Txn,
};
use d_engine_conformance::text::{Text, encode};
use d_engine_tests::wait::TIMEOUT;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::history::ReadHistory;
use crate::updates::{UpdateKey, WriteIf};

#[derive(Deserialize)]
pub(crate) struct Line {
    pub(crate) id: u64,
    pub(crate) client: String,
    pub(crate) timeout_ms: u64,
    #[serde(flatten)]
    pub(crate) verb: Verb,
}

#[derive(Deserialize)]
#[serde(tag = "do", content = "with", rename_all = "snake_case")]
pub(crate) enum Verb {
    Hello {},
    Open(Open),
    Close {
        within_ms: Option<u64>,
        namespace: Option<Text>,
        #[serde(default)]
        inside: u64,
    },
    Cancel {
        id: u64,
    },
    Idle {
        ms: u64,
    },
    Exit {},
    #[serde(untagged)]
    Call(Call),
}

#[derive(Deserialize)]
#[serde(tag = "do", content = "with", rename_all = "snake_case")]
pub(crate) enum Call {
    Put(Put),
    Get(Get),
    GetMany(GetMany),
    GetValues(GetMany),
    Range(Range),
    RangePage(Range),
    Count(Range),
    History(ReadHistory),
    HistoryPage(ReadHistory),
    Delete(Delete),
    DeleteRange(Range),
    CompareAndSwap(CompareAndSwap),
    PutIf(WriteIf),
    DeleteIf(WriteIf),
    UpdateKey(UpdateKey),
    Increment(Increment),
    Txn(Transaction),
    LeaseGrant(Grant),
    LeaseRenew(OfLease),
    LeaseRevoke(OfLease),
    LeaseTimeToLive(OfLease),
    Watch(Watch),
    Next(Handle),
    KeepLease(Grant),
    Lock(Claim),
    Campaign(Claim),
    Lead(Lead),
    Once(ClaimRun),
    Finish(FinishRun),
    Proclaim(Proclaim),
    Leader(Claim),
    LockStatus(Claim),
    Jobs { name: String },
    Readiness {},
    Lost(Handle),
    Stopped(Handle),
    State(Handle),
    Token { text: String, other: String },
    Release(Handle),
    Register { key: Text, value: Text, ttl_ms: Option<u64> },
    Update(Proclaim),
    WaitRegistered(Handle),
    RegistrationState { handle: u64, until: Option<String> },
    Cache(Watch),
    Cached { handle: u64, wait: Option<bool>, key: Option<Text> },
    WatchCache(Handle),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Open {
    endpoints: Vec<String>,
    call_timeout_ms: u64,
    #[serde(default)]
    only_endpoints: bool,
    #[serde(default)]
    without_session: bool,
    #[serde(default)]
    follow_restore: bool,
    #[serde(default)]
    connect: bool,
    tls: Option<Tls>,
    user: Option<String>,
    password: Option<String>,
    password_file: Option<String>,
    /// The configuration file of an embedded engine, to use instead of the endpoints.
    engine: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tls {
    ca_file: String,
    cert_file: String,
    key_file: String,
    ca_pem: Option<String>,
    cert_pem: String,
    key_pem: String,
}

impl Open {
    /// Builds the client. The driver's first embedded client starts the `engine`, which later ones share.
    pub(crate) async fn build(self, engine: &OnceCell<EmbeddedEngine>) -> Result<Client, Error> {
        let mut client = Client::builder().sessions(!self.without_session).follow_restore(self.follow_restore);
        client = client.call_timeout(Duration::from_millis(self.call_timeout_ms));
        if let Some(config) = self.engine {
            return engine.get_or_init(|| join(config)).await.connect_with(client).await;
        }
        client = client.endpoints(self.endpoints).only_endpoints(self.only_endpoints);
        client = match (self.user, self.password, self.password_file) {
            (Some(user), Some(password), _) => client.user(user).password(password),
            (Some(user), _, Some(file)) => client.user(user).password_file(file),
            _ => client,
        };
        if let Some(tls) = self.tls {
            let mut options = TlsOptions::new().ca_file(tls.ca_file);
            if !tls.cert_file.is_empty() {
                options = options.identity_files(tls.cert_file, tls.key_file);
            }
            if let Some(ca) = tls.ca_pem {
                options = options.ca_pem(ca).identity_pem(tls.cert_pem, tls.key_pem);
            }
            client = client.tls(options);
        }
        if self.connect { client.connect().await } else { client.build() }
    }
}

async fn join(config: String) -> EmbeddedEngine {
    let engine = EmbeddedEngine::start_with(config).await.expect("the engine starts");
    engine.wait_ready(TIMEOUT).await.expect("the engine joins the cluster");
    engine
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Put {
    pub(crate) key: Text,
    pub(crate) value: Text,
    #[serde(default)]
    pub(crate) lease: u64,
    #[serde(default)]
    pub(crate) ttl_ms: u64,
    #[serde(default)]
    pub(crate) return_previous: bool,
    #[serde(default)]
    traceparent: String,
}

impl Put {
    pub(crate) fn span(&self) -> Option<TraceContext> {
        let span = d_engine_proto::v1::TraceContext::from_traceparent(&self.traceparent)?;
        let (trace_id, span_id) = span.ids()?;
        Some(TraceContext { trace_id, span_id, flags: span.is_sampled().into() })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Increment {
    pub(crate) key: Text,
    pub(crate) delta: i64,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
    pub(crate) ttl_ms: Option<u64>,
}

/// Applies the options of an [`Increment`] to a request or to an operation of a transaction.
macro_rules! with_options {
    ($call:expr, $increment:expr) => {{
        let mut call = $call;
        if let Some(min) = $increment.min {
            call = call.min(min);
        }
        if let Some(max) = $increment.max {
            call = call.max(max);
        }
        if let Some(ttl_ms) = $increment.ttl_ms {
            call = call.ttl(Duration::from_millis(ttl_ms));
        }
        call
    }};
}
pub(crate) use with_options;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Read {
    consistency: String,
    pub(crate) min_revision: u64,
    pub(crate) revision: u64,
}

impl Read {
    pub(crate) fn consistency(&self) -> Option<Consistency> {
        match &*self.consistency {
            "linearizable" => Some(Consistency::Linearizable),
            "lease" => Some(Consistency::Lease),
            "eventual" => Some(Consistency::Eventual),
            _ => None,
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Get {
    pub(crate) key: Text,
    #[serde(flatten)]
    pub(crate) read: Read,
}

#[derive(Deserialize)]
pub(crate) struct GetMany {
    pub(crate) keys: Vec<Text>,
    #[serde(flatten)]
    pub(crate) read: Read,
}

#[derive(Deserialize)]
pub(crate) struct Range {
    #[serde(default)]
    start: Text,
    #[serde(default)]
    end: Text,
    prefix: Option<Text>,
    #[serde(default)]
    all: bool,
    pub(crate) cursor: Option<String>,
    #[serde(default)]
    pub(crate) limit: u64,
    #[serde(default)]
    pub(crate) descending: bool,
    #[serde(default)]
    pub(crate) keys_only: bool,
    #[serde(default)]
    pub(crate) return_previous: bool,
    #[serde(flatten)]
    pub(crate) read: Read,
}

impl Range {
    pub(crate) fn keys(&self) -> KeyRange {
        match &self.prefix {
            Some(prefix) => KeyRange::prefix(&prefix.0),
            None if self.all => KeyRange::all(),
            None => KeyRange::between(&self.start.0, &self.end.0),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Delete {
    pub(crate) key: Text,
    #[serde(default)]
    pub(crate) return_previous: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CompareAndSwap {
    pub(crate) key: Text,
    pub(crate) expected: Option<Text>,
    pub(crate) value: Text,
    pub(crate) ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Transaction {
    #[serde(default)]
    compare: Vec<Condition>,
    #[serde(default)]
    then: Vec<Operation>,
    #[serde(default)]
    otherwise: Vec<Operation>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    key: Text,
    relation: String,
    value: Option<Text>,
    version: Option<u64>,
    create_revision: Option<u64>,
    mod_revision: Option<u64>,
    lease: Option<u64>,
}

impl From<Condition> for Compare {
    fn from(condition: Condition) -> Self {
        let relation = match &*condition.relation {
            "equal" => Relation::Equal,
            "not_equal" => Relation::NotEqual,
            "less" => Relation::Less,
            _ => Relation::Greater,
        };
        let key = condition.key.0;
        if let Some(value) = condition.value {
            Self::value(key, relation, value.0)
        } else if let Some(revision) = condition.create_revision {
            Self::create_revision(key, relation, Revision(revision))
        } else if let Some(revision) = condition.mod_revision {
            Self::mod_revision(key, relation, Revision(revision))
        } else if let Some(lease) = condition.lease {
            Self::lease(key, relation, LeaseId(lease))
        } else {
            Self::version(key, relation, condition.version.unwrap_or_default())
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Put(Put),
    Get(Get),
    Range(Range),
    Delete(Delete),
    DeleteRange(Range),
    Increment(Increment),
    Txn(Transaction),
}

impl From<Operation> for Op {
    fn from(operation: Operation) -> Self {
        let (mut op, return_previous) = match operation {
            Operation::Put(put) => {
                let mut op = Self::put(put.key.0, put.value.0);
                if put.lease != 0 {
                    op = op.lease(LeaseId(put.lease));
                }
                (op, put.return_previous)
            }
            Operation::Get(get) => (Self::get(get.key.0), false),
            Operation::Range(range) => (Self::range(range.keys()).limit(range.limit), false),
            Operation::Delete(delete) => (Self::delete(delete.key.0), delete.return_previous),
            Operation::DeleteRange(range) => (Self::delete_range(range.keys()), range.return_previous),
            Operation::Increment(add) => (with_options!(Self::increment(add.key.0, add.delta), add), false),
            Operation::Txn(txn) => (Self::txn(txn.into()), false),
        };
        if return_previous {
            op = op.return_previous();
        }
        op
    }
}

impl From<Transaction> for Txn {
    fn from(Transaction { compare, then, otherwise }: Transaction) -> Self {
        let txn = compare.into_iter().fold(Self::new(), |txn, condition| txn.when(condition.into()));
        let txn = then.into_iter().fold(txn, |txn, operation| txn.then(operation.into()));
        otherwise.into_iter().fold(txn, |txn, operation| txn.otherwise(operation.into()))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Grant {
    #[serde(default)]
    pub(crate) block: bool,
    pub(crate) ttl_ms: u64,
    #[serde(default)]
    pub(crate) lease: u64,
}

#[derive(Deserialize)]
pub(crate) struct OfLease {
    pub(crate) lease: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watch {
    start: Text,
    end: Text,
    #[serde(default)]
    pub(crate) from_revision: u64,
    #[serde(default)]
    pub(crate) previous: bool,
    #[serde(default)]
    pub(crate) no_puts: bool,
    #[serde(default)]
    pub(crate) no_deletes: bool,
    #[serde(default)]
    pub(crate) lazy: bool,
}

impl Watch {
    pub(crate) fn keys(&self) -> KeyRange {
        KeyRange::between(self.start.0.clone(), self.end.0.clone())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Handle {
    pub(crate) handle: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claim {
    #[serde(default)]
    pub(crate) block: bool,
    pub(crate) name: Text,
    #[serde(default)]
    pub(crate) value: Text,
    #[serde(default)]
    pub(crate) ttl_ms: u64,
    #[serde(default)]
    pub(crate) now: bool,
    pub(crate) permits: Option<u32>,
    #[serde(default)]
    pub(crate) label: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lead {
    pub(crate) name: Text,
    pub(crate) value: Text,
    pub(crate) key: Text,
    pub(crate) work: Vec<String>,
    pub(crate) ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Proclaim {
    pub(crate) handle: u64,
    pub(crate) value: Text,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ClaimRun {
    pub(crate) name: String,
    pub(crate) scheduled_ms: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) label: String,
    pub(crate) overlap: bool,
    pub(crate) takeover: bool,
    pub(crate) block: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct FinishRun {
    pub(crate) block: bool,
    pub(crate) handle: u64,
    pub(crate) failed: bool,
    pub(crate) error: String,
}

pub(crate) fn key_value(kv: &KeyValue) -> Value {
    json!({
        "key": encode(&kv.key),
        "value": encode(&kv.value),
        "create_revision": kv.create_revision.get(),
        "mod_revision": kv.mod_revision.get(),
        "version": kv.version,
        "lease": kv.lease.map_or(0, LeaseId::get),
    })
}

pub(crate) fn key_values(kvs: &[KeyValue]) -> Value {
    kvs.iter().map(key_value).collect()
}

pub(crate) fn failure(error: &Error) -> Value {
    let outcome = match error.outcome() {
        Outcome::NotApplied => 1,
        Outcome::Applied => 2,
        Outcome::Unknown => 3,
    };
    json!({
        "code": error.kind().number(),
        "outcome": outcome,
        "revision": error.revision().map_or(0, Revision::get),
        "message": error.to_string(),
        "permission_denied": error.is_permission_denied(),
        "retryable": error.is_retryable(),
        "cause": error.cause().map_or(0, d_engine_client::ErrorCause::number),
    })
}

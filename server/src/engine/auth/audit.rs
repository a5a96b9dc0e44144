//! The audit log: who did what, when and with which outcome, as one line of JSON for each request. It contains no
//! values, passwords or tokens.
//!
//! The node that received a request writes its line once the outcome is known, also if it forwarded the request. A
//! dedicated thread does the writing. If the disk is slow or full, lines are lost and counted, and no request waits.

mod effects;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use d_engine_proto::ErrorCause;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::command_reply::Reply;
use d_engine_proto::v1::{self, AccessMode, command::Command, operation::Request};
use d_engine_proto::{ErrorCode, NodeId, Revision};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use x509_cert::der::DateTime;

use crate::clock::unix_time;
use crate::config::AuditScope;
use crate::engine::operation::{keys_of, method_of, method_of_command};
use crate::engine::{Engine, EngineError};
use crate::limits::{AUDIT_KEY_BYTES_MAX, AUDIT_KEYS_MAX, AUDIT_LINES_WAITING_MAX};
use crate::metrics::Metrics;
use crate::state_machine::kv::{AccessesKeys, Denied, KeyAccess, KeyOrRange, KvError, key_accesses_of};
use writer::{LostLines, Writer};

const LOGIN: &str = "Access/Login";

pub(in crate::engine) struct AuditLog {
    scope: AuditScope,
    node: NodeId,
    lines: SyncSender<Vec<u8>>,
    lost_lines: Arc<LostLines>,
    /// The writer thread; `None` once that thread was joined.
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The audit record of a request whose outcome is not known yet.
pub(crate) struct AuditEvent {
    /// The narrowest configured scope in which the event is logged. The scopes are ordered: `Changes` (of users,
    /// roles and the history), then `Writes`, then `All`. A denial is logged in every scope.
    scope: AuditScope,
    line: Map<String, Value>,
    /// The command, if only its reply shows what it did.
    command: Option<Command>,
}

impl AuditEvent {
    pub(in crate::engine) fn add_effects(&mut self, reply: &Reply) {
        if let Some(command) = self.command.take() {
            effects::describe(&command, reply, &mut self.line);
        }
    }
}

impl AuditLog {
    pub(in crate::engine) fn open(
        path: &Path,
        scope: AuditScope,
        max_bytes: u64,
        node: NodeId,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let (lines, receiver) = sync_channel(AUDIT_LINES_WAITING_MAX);
        let lost_lines = Arc::new(LostLines::new(metrics));
        let writer = Writer::open(path, max_bytes, Arc::clone(&lost_lines))?;
        let writer = std::thread::Builder::new().name("d-engine-audit".into()).spawn(move || writer.run(&receiver))?;
        Ok(Self { scope, node, lines, lost_lines, writer: Mutex::new(Some(writer)) })
    }

    /// Flushes the queued lines and closes the file. Blocks.
    pub(in crate::engine) fn close(&self) {
        if let Some(writer) = self.writer.lock().take() {
            // An empty line ends the writer. Both calls fail only if it has panicked.
            let _ = self.lines.send(Vec::new());
            let _ = writer.join();
        }
    }

    fn write(&self, line: Map<String, Value>) {
        let mut line = Value::Object(line).to_string().into_bytes();
        line.push(b'\n');
        if self.lines.try_send(line).is_err() {
            self.lost_lines.count(1);
        }
    }
}

/// The current time, formatted as `2026-12-01T09:14:07.120Z`.
fn timestamp() -> String {
    let now = unix_time();
    let seconds = DateTime::from_unix_duration(now).map(|time| time.to_string()).unwrap_or_default();
    format!("{}.{:03}Z", seconds.trim_end_matches('Z'), now.subsec_millis())
}

impl Engine {
    /// Opens the audit log of this node. Unless this is called, the node writes no audit log.
    pub(crate) fn open_audit_log(&self, path: &Path, scope: AuditScope, max_bytes: u64) -> io::Result<()> {
        let metrics = Arc::clone(&self.inner.metrics);
        let audit = AuditLog::open(path, scope, max_bytes, self.inner.consensus.node_id(), metrics)?;
        let _ = self.inner.audit_log.set(audit);
        Ok(())
    }

    /// The audit event of a command; `None` if there is no audit log, or the command is internal.
    pub(in crate::engine) fn command_audit_event(&self, command: &Command) -> Option<Box<AuditEvent>> {
        let audit = self.inner.audit_log.get()?;
        let is_internal = matches!(command, Command::Tick(_) | Command::StateCheck(_) | Command::LeaseRenewals(_));
        // `Engine::enable_etcd_commands` proposes this compaction (`Forget`), which removes nothing. It is internal
        // too, unless a client (`caller`) has sent it.
        let enables_etcd_commands = matches!(command, Command::Forget(forget) if forget.raise && forget.before == 0);
        if is_internal || enables_etcd_commands && self.caller.is_none() {
            return None;
        }
        let is_administration = matches!(command, Command::Access(_) | Command::ChangeHistory(_));
        let scope = if is_administration { AuditScope::Changes } else { AuditScope::Writes };
        let mut event = self.new_event(audit, method_of_command(command), key_accesses_of(command), scope);
        match command {
            Command::Access(change) => drop(event.line.insert("change".to_owned(), describe_change(change).into())),
            Command::LeaseRevoke(revoke) => drop(event.line.insert("lease".to_owned(), revoke.lease.into())),
            Command::ChangeHistory(request) => {
                event.line.insert("change".to_owned(), describe_history_change(request).into());
            }
            _ => {}
        }
        event.command = (scope <= audit.scope && effects::depend_on_store(command)).then(|| command.clone());
        Some(Box::new(event))
    }

    /// The audit event of a request that changes nothing in the store; `None` if there is no audit log. Its scope is
    /// `All`, so a narrower audit log records the request only if it is denied.
    // Inlined, so that a read has no overhead without an audit log.
    #[inline(always)]
    pub(in crate::engine) fn audit_event(
        &self,
        method: &'static str,
        keys: Option<&dyn AccessesKeys>,
    ) -> Option<Box<AuditEvent>> {
        let audit = self.inner.audit_log.get()?;
        Some(Box::new(self.new_event(audit, method, keys, AuditScope::All)))
    }

    /// The audit event of a request that is neither a read of keys nor a command that this node proposes. Examples are
    /// a status request, and a request that this node forwards to the leader.
    pub(in crate::engine) fn request_audit_event(&self, request: &Request) -> Option<Box<AuditEvent>> {
        let scope = if matches!(request, Request::Compact(_)) { AuditScope::Writes } else { AuditScope::All };
        Some(Box::new(self.new_event(self.inner.audit_log.get()?, method_of(request), keys_of(request), scope)))
    }

    /// Writes the line of a login as `user`. A failed login is logged in every scope, also if it was throttled or the
    /// member has no quorum.
    pub(super) fn audit_login(&self, user: &str, outcome: Result<(), &EngineError>) {
        let Some(mut event) = self.audit_event(LOGIN, None) else { return };
        event.line.insert("user".to_owned(), user.into());
        // Disabled authentication is not a failed login.
        if outcome.is_err_and(|error| !matches!(error, EngineError::UsersOff)) {
            event.scope = AuditScope::Changes;
        }
        self.write_audit_event(Some(event), outcome.map(|()| self.revision()));
    }

    /// Writes the line for the permission check of a request. For requests that continue as a stream, or whose outcome
    /// gets a separate line.
    pub(crate) fn audit_permission_check(
        &self,
        method: &'static str,
        keys: Option<&dyn AccessesKeys>,
        checked: Result<(), &EngineError>,
    ) {
        self.write_audit_event(self.audit_event(method, keys), checked.map(|()| self.revision()));
    }

    /// Writes the line of a completed request for which no `AuditEvent` was created, and returns `result` unchanged.
    pub(crate) fn audit_result<T>(
        &self,
        method: &'static str,
        result: Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        self.audit_permission_check(method, None, result.as_ref().map(drop));
        result
    }

    /// As [`audit_result`](Self::audit_result), but only for a denial: a permitted request gets its line elsewhere.
    pub(crate) fn audit_if_denied<T>(
        &self,
        method: &'static str,
        result: Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        if result.as_ref().is_err_and(is_denial) { self.audit_result(method, result) } else { result }
    }

    fn new_event(
        &self,
        audit: &AuditLog,
        method: &'static str,
        touched: Option<&dyn AccessesKeys>,
        scope: AuditScope,
    ) -> AuditEvent {
        let (user, auth_method) = match self.sender() {
            Some(caller) => self.inner.kv.with_store(|store| caller.name_and_auth_method(store.auth_store())),
            None => (None, "program"),
        };
        let address = self.sender().and_then(|sender| sender.address());
        let mut keys = Vec::new();
        if let Some(touched) = touched {
            touched.visit_accesses(&mut |access| {
                keys.push(format_keys(match access {
                    KeyAccess::Read(touched) | KeyAccess::Delete(touched) => touched,
                    KeyAccess::Put { key, .. } | KeyAccess::Increment { key, .. } => KeyOrRange::One(key),
                }));
            });
            keys.dedup();
        }
        let omitted_key_count = keys.len().saturating_sub(AUDIT_KEYS_MAX);
        keys.truncate(AUDIT_KEYS_MAX);
        let line = [
            // A placeholder, which `write_audit_event` fills in.
            ("time", Value::Null),
            ("node", audit.node.get().into()),
            ("user", user.into()),
            ("by", auth_method.into()),
            ("address", address.map(|address| address.to_string()).into()),
            ("call", method.into()),
            ("keys", keys.into()),
            ("keys_left_out", omitted_key_count.into()),
        ];
        let is_set = |value: &Value| !value.is_null() && *value != json!(0) && *value != json!([]);
        let line = line.into_iter().filter(|(name, value)| *name == "time" || is_set(value));
        AuditEvent { scope, line: line.map(|(name, value)| (name.to_owned(), value)).collect(), command: None }
    }

    pub(in crate::engine) fn write_audit_event(
        &self,
        event: Option<Box<AuditEvent>>,
        outcome: Result<Revision, &EngineError>,
    ) {
        let (Some(audit), Some(event)) = (self.inner.audit_log.get(), event) else { return };
        let is_denied = outcome.is_err_and(is_denial);
        // A client that will authenticate and retry is only probing whether authentication is enabled, so its denial
        // for lack of credentials is not logged.
        let is_auth_probe = matches!(outcome, Err(EngineError::Refused(KvError::Denied(Denied::Nobody))))
            && self.caller.as_ref().is_some_and(|caller| caller.authenticates_on_denial());
        // The member that forwards a request writes the line, so that there is only one.
        let is_audited_elsewhere = self.caller.as_ref().is_some_and(|caller| caller.is_forwarded());
        if is_auth_probe || is_audited_elsewhere || event.scope > audit.scope && !is_denied {
            return;
        }
        let mut line = event.line;
        // Look the user up again, because this member may have applied changes to users since the request began.
        // Exceptions:
        // - A login keeps the user that it names.
        // - A permitted request keeps the user found for its token at the start, because the request itself may have
        //   revoked that token.
        if let Some(caller) = self.caller.as_ref().filter(|_| line["call"] != LOGIN)
            && (is_denied || !line.contains_key("user") || line["by"] == "certificate")
        {
            line.remove("user");
            line.extend(self.user_name_of(caller).map(|user| ("user".to_owned(), user.into())));
        }
        line.insert("time".to_owned(), timestamp().into());
        match outcome {
            Ok(revision) => {
                line.insert("outcome".to_owned(), "done".into());
                line.insert("revision".to_owned(), revision.get().into());
            }
            Err(error) => {
                let detail = error.detail();
                let outcome = match detail.outcome() {
                    _ if is_denied => "refused",
                    v1::Outcome::Applied => "done",
                    v1::Outcome::NotApplied => "failed",
                    v1::Outcome::Unknown | v1::Outcome::Unspecified => "unknown",
                };
                line.insert("outcome".to_owned(), outcome.into());
                let code = ErrorCode::from_number(detail.code).map_or("unknown", |code| code.name());
                line.insert("error".to_owned(), code.into());
                if let Some(caller) = self.caller.as_ref().filter(|_| is_denied)
                    && let Some(rejection) = self.inner.kv.with_store(|store| caller.jwt_rejection(store.auth_store()))
                {
                    line.insert("reason".to_owned(), rejection.to_string().into());
                }
            }
        }
        audit.write(line);
    }
}

/// Whether an error is a failure of authentication or authorization.
pub(in crate::engine) fn is_denial(error: &EngineError) -> bool {
    matches!(error, EngineError::Forbidden { .. } | EngineError::LoginFailed | EngineError::Refused(KvError::Denied(_)))
        || error.cause() == Some(ErrorCause::HostDenied)
}

/// Formats a key, or the start and the exclusive end of a range.
fn format_keys(keys: KeyOrRange<'_>) -> String {
    let shown = |key: &[u8]| match key.split_at_checked(AUDIT_KEY_BYTES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} ({} more bytes)", first.escape_ascii(), rest.len()),
        _ => key.escape_ascii().to_string(),
    };
    match keys {
        KeyOrRange::One(key) => shown(key),
        KeyOrRange::Range(v1::KeyRange { start, end }) => format!("{}..{}", shown(start), shown(end)),
    }
}

fn describe_change(change: &v1::AccessChange) -> String {
    let describe_grant = |v1::RoleGrant { role, grant }: &v1::RoleGrant| {
        let grant = grant.clone().unwrap_or_default();
        let permissions =
            [(grant.read, "read"), (grant.write, "write")].map(|(has, name)| if has { name } else { "" }).concat();
        format!("{role} {permissions} {}", format_keys(KeyOrRange::range(grant.range.as_ref())))
    };
    match &change.change {
        Some(Change::SetMode(mode)) => match AccessMode::try_from(*mode) {
            Ok(AccessMode::On) => "switch users on".to_owned(),
            Ok(AccessMode::Rehearsal) => "rehearse users".to_owned(),
            _ => "switch users off".to_owned(),
        },
        Some(Change::AddUser(user)) => format!("add user {}", user.user),
        Some(Change::DeleteUser(name)) => format!("delete user {name}"),
        Some(Change::SetPassword(user)) => format!("set the password of {}", user.user),
        Some(Change::GiveRole(v1::UserRole { user, role })) => format!("give {user} the role {role}"),
        Some(Change::TakeRole(v1::UserRole { user, role })) => format!("take the role {role} from {user}"),
        Some(Change::AddRole(name)) => format!("add role {name}"),
        Some(Change::DeleteRole(name)) => format!("delete role {name}"),
        Some(Change::Grant(granted)) => format!("grant {}", describe_grant(granted)),
        Some(Change::Revoke(revoked)) => format!("revoke {}", describe_grant(revoked)),
        None => "nothing".to_owned(),
    }
}

fn describe_history_change(request: &v1::ChangeHistoryRequest) -> String {
    use v1::change_history_request::Change::{Drop, Erase, Keep, LimitBytes};
    match &request.change {
        Some(Keep(keep)) => format!("keep {} for {} ms", format_keys(KeyOrRange::One(&keep.prefix)), keep.retention_ms),
        Some(Drop(prefix)) => format!("drop {}", format_keys(KeyOrRange::One(prefix))),
        Some(Erase(range)) => format!("erase {}", format_keys(KeyOrRange::Range(range))),
        Some(LimitBytes(bytes)) => format!("limit to {bytes} bytes"),
        None => "nothing".to_owned(),
    }
}

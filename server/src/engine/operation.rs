//! Every operation of the protocol: its messages, its unary method, and how the engine executes it.
//!
//! Unary requests, pipelines, requests that another member forwards, and embedding applications all come through here.
//! So an operation has the same checks and the same response on every path:
//!
//! ```text
//!           ┌─ Command ── propose ─────► the log ─────┐
//! Request ──┼─ Query ──── read ────────► the store ───┼─► Reply
//!           └─ Other ──── a method of the engine ─────┘
//! ```
//!
//! A new operation gets a line in [`operations`] below, and declares in [`AccessesKeys`] which keys it reads and
//! writes.

use std::future::ready;

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::command_reply::Reply as CommandReply;
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::{self, Outcome};
use prost::{DecodeError, Message};

use super::write::{OnFollower, revision_of};
use super::{Deadline, Engine, EngineError, check_size};
use crate::state_machine::kv::{self, AccessesKeys, KvError, PastStore, ReadError, ReadPoint, Store};
use crate::work::return_after_yield;

/// An operation, classified by how the engine executes it.
pub(super) enum OperationKind {
    /// Goes through the log.
    Command(Command),
    /// Reads keys, from memory or from the history.
    Query(Query),
    /// Has its own method on the engine.
    Other(Request),
}

/// A read of keys. The large variants are boxed to keep the enum small, since thousands of gets may be waiting at once.
#[derive(Clone)]
pub(super) enum Query {
    Get(v1::GetRequest),
    GetMany(v1::GetManyRequest),
    Range(Box<v1::RangeRequest>),
    Txn(Box<v1::TxnRequest>),
}

/// Generates the engine's methods and the dispatch functions from the table below.
macro_rules! operations {
    (
        commands { $(
            $(#[$command_doc:meta])+
            $command:ident = $command_call:ident($command_request:ident $($session:ident)?) -> $command_response:ident,
            $command_method:literal;
        )+ }
        queries { $(
            $(#[$query_doc:meta])+
            $query:ident = $query_call:ident($query_request:ident) -> $query_response:ident,
            $query_method:literal, $check:path;
        )+ }
        others { $($other:ident = $other_call:ident($other_request:ident), $other_method:literal;)+ }
    ) => {
        impl Engine {
            $(
                $(#[$command_doc])+
                ///
                /// # Errors
                /// See [`EngineError`]; its detail tells whether the write may have taken effect.
                pub async fn $command_call(
                    &self,
                    request: v1::$command_request,
                    deadline: Deadline,
                ) -> Result<v1::$command_response, EngineError> {
                    match return_after_yield(self.run(Request::$command(request), deadline).await).await? {
                        Reply::$command(response) => Ok(response),
                        _ => Err(EngineError::unexpected_reply()),
                    }
                }
            )+

            $(
                $(#[$query_doc])+
                ///
                /// # Errors
                /// See [`EngineError`]; a read is always safe to retry.
                pub async fn $query_call(
                    &self,
                    request: v1::$query_request,
                    deadline: Deadline,
                ) -> Result<v1::$query_response, EngineError> {
                    match return_after_yield(self.run(Request::$query(request), deadline).await).await? {
                        Reply::$query(response) => Ok(response),
                        _ => Err(EngineError::unexpected_reply()),
                    }
                }
            )+

            async fn run_other(&self, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
                Ok(match request {
                    $(Request::$other(request) => Reply::$other(self.$other_call(request, deadline).await?),)+
                    _ => {
let message = "this node does not support the operation: upgrade the node".to_owned();
                        return Err(EngineError::of(ErrorCode::Unsupported, Outcome::NotApplied, message));
                    }
                })
            }
        }

        impl OperationKind {
            pub(super) fn of(request: Request) -> Self {
                match request {
                    Request::Txn(request) if !kv::is_read_only(&request) => Self::Command(Command::Txn(request)),
                    $(Request::$command(request) => Self::Command(Command::$command(request)),)+
                    $(Request::$query(request) => Self::Query(Query::$query(request.into())),)+
                    request => Self::Other(request),
                }
            }
        }

        impl Query {
            pub(super) fn check(&self) -> Result<(), EngineError> {
                match self { $(Self::$query(request) => Ok($check(request)?),)+ }
            }

            pub(super) fn options(&self) -> v1::ReadOptions {
                let options = match self { $(Self::$query(request) => request.read,)+ };
                options.unwrap_or_default()
            }

            /// Evaluates the read against `store`. The response has no header yet.
            pub(super) fn evaluate(&self, store: &Store) -> Result<Reply, KvError> {
                match self { $(Self::$query(request) => store.$query_call(request).map(Reply::$query),)+ }
            }

            pub(super) fn method(&self) -> &'static str {
                match self { $(Self::$query(_) => $query_method,)+ }
            }

            pub(super) fn keys(&self) -> &dyn AccessesKeys {
                match self { $(Self::$query(request) => request,)+ }
            }

            fn evaluate_at_past_revision(&self, store: &PastStore) -> Result<Reply, ReadError> {
                match self { $(Self::$query(request) => store.$query_call(request).map(Reply::$query),)+ }
            }

            /// A copy that owns its memory: a waiting read must not keep alive the buffer in which it arrived.
            pub(super) fn into_owned(self) -> Self {
                if let Self::Get(request) = self {
                    return Self::Get(v1::GetRequest { key: Bytes::copy_from_slice(&request.key), ..request });
                }
                match self { $(Self::$query(request) => Self::$query(detached(request)),)+ }
            }
        }

        /// Converts the state machine's reply to a command into the response to the operation. Fails if clients cannot
        /// send such a command.
        pub(super) fn command_reply_to_response(
            header: Option<v1::ResponseHeader>,
            command_reply: CommandReply,
        ) -> Result<Reply, EngineError> {
            let reply = match command_reply {
                $(CommandReply::$command(response) => Reply::$command(response),)+
                CommandReply::Txn(response) => Reply::Txn(response),
                CommandReply::Compact(_)
                | CommandReply::Error(_)
                | CommandReply::LeaseRenewed(_)
                | CommandReply::Plan(_)
                | CommandReply::Access(_)
                | CommandReply::Ticked(_) => {
                    return Err(EngineError::unexpected_reply());
                }
            };
            Ok(with_header(reply, header))
        }

        /// Takes the session out of a request, because the enclosing command carries it. Sessions of nested requests
        /// stay, and are rejected.
        pub(super) fn take_session(command: &mut Command) -> Option<v1::SessionCall> {
            match command {
                $(Command::$command(v1::$command_request { $($session,)? .. }) => { $(return $session.take();)? })+
                Command::Txn(request) => return request.session.take(),
                _ => {}
            }
            None
        }

        /// The keys that a request accesses. `None`: the request is not about keys.
        pub(super) fn keys_of(request: &Request) -> Option<&dyn AccessesKeys> {
            match request {
                Request::History(request) => Some(request),
                $(Request::$command(request) => Some(request),)+
                $(Request::$query(request) => Some(request),)+
                _ => None,
            }
        }

        /// The unary method that a command came from, or an equivalent one; empty for any other command.
        pub(super) fn method_of_command(command: &Command) -> &'static str {
            match command {
                $(Command::$command(_) => $command_method,)+
                Command::Txn(_) | Command::Plan(_) => "Kv/Txn",
                Command::Compact(_) | Command::Forget(_) => "Maintenance/Compact",
                Command::Access(_) => "Access/Change",
                _ => "",
            }
        }

        const QUERIES: &[&str] = &[$($query_method),+];

        operations! {
            @all
            $($command($command_request), $command_method;)+
            $($query($query_request), $query_method;)+
            $($other($other_request), $other_method;)+
        }
    };
    (@all $($operation:ident($request:ident), $method:literal;)+) => {
        pub(crate) const UNARY_METHODS: &[&str] = &[$($method),+];

        /// The unary method that is equivalent to a request.
        pub(super) fn method_of(request: &Request) -> &'static str {
            match request {
                $(Request::$operation(_) => $method,)+
                Request::Cancel(_) => "",
            }
        }

        /// Decodes the request of a unary method. `None`: there is no such method.
        pub(crate) fn decode_unary_request(method: &str, message: Bytes) -> Option<Result<Request, DecodeError>> {
            match method {
                $($method => Some(v1::$request::decode(message).map(Request::$operation)),)+
                _ => None,
            }
        }

        /// Encodes the response of a unary method.
        pub(crate) fn encode_unary_response(reply: &Reply) -> Vec<u8> {
            match reply {
                $(Reply::$operation(response) => response.encode_to_vec(),)+
                Reply::Error(error) => error.encode_to_vec(),
            }
        }

        pub(super) fn with_header(mut reply: Reply, header: Option<v1::ResponseHeader>) -> Reply {
            match &mut reply {
                $(Reply::$operation(response) => response.header = header,)+
                Reply::Error(_) => {}
            }
            reply
        }

        pub(super) fn header_of(reply: &Reply) -> Option<v1::ResponseHeader> {
            match reply {
                $(Reply::$operation(response) => response.header,)+
                Reply::Error(_) => None,
            }
        }
    };
}

operations! {
    // Each row is `Variant = engine_method(Request) -> Response, "gRPC method"`. In this section, `Command` has a
    // variant of the same name. `session` marks a command that a client session makes exactly-once.
    commands {
        /// Writes one key.
        Put = put(PutRequest session) -> PutResponse, "Kv/Put";
        /// Deletes one key.
        Delete = delete(DeleteRequest session) -> DeleteResponse, "Kv/Delete";
        /// Deletes a range of keys.
        DeleteRange = delete_range(DeleteRangeRequest session) -> DeleteRangeResponse, "Kv/DeleteRange";
        /// Writes one key if it holds the expected value. A failed comparison is a normal response, not an error.
        CompareAndSwap = compare_and_swap(CompareAndSwapRequest session) -> CompareAndSwapResponse, "Kv/CompareAndSwap";
        /// Adds to a counter. The error has the code `NotANumber`, `OutOfBounds` or `CounterOverflow` if that fails.
        Increment = increment(IncrementRequest session) -> IncrementResponse, "Kv/Increment";
        /// Grants a lease. If the requested ID is taken, the error has the code `LeaseExists`.
        LeaseGrant = grant_lease(LeaseGrantRequest session) -> LeaseGrantResponse, "Lease/Grant";
        /// Revokes a lease and deletes its keys. If there is no such lease, the error has the code `LeaseNotFound`.
        LeaseRevoke = revoke_lease(LeaseRevokeRequest session) -> LeaseRevokeResponse, "Lease/Revoke";
        /// Opens a session.
        SessionRegister = register_session(SessionRegisterRequest) -> SessionRegisterResponse, "Session/Register";
        /// Renews a session. If there is no such session, the error has the code `SessionExpired`.
        SessionRenew = renew_session(SessionRenewRequest) -> SessionRenewResponse, "Session/Renew";
        /// Closes a session.
        SessionClose = close_session(SessionCloseRequest) -> SessionCloseResponse, "Session/Close";
        /// Changes a history rule or the size limit of the history, or erases past values.
        ChangeHistory = change_history(ChangeHistoryRequest) -> ChangeHistoryResponse, "History/Change";
    }
    // Each engine method has the name of the method of `Store` that evaluates the query. The last column validates a
    // request.
    queries {
        /// Reads one key.
        Get = get(GetRequest) -> GetResponse, "Kv/Get", kv::validate_get;
        /// Reads several keys at one revision.
        GetMany = get_many(GetManyRequest) -> GetManyResponse, "Kv/GetMany", check_get_many;
        /// Reads a range of keys at one revision.
        Range = range(RangeRequest) -> RangeResponse, "Kv/Range", kv::validate_range;
        /// Applies a transaction; a read-only transaction is served as a read. The detail of an error tells whether the
        /// transaction may have taken effect.
        Txn = txn(TxnRequest) -> TxnResponse, "Kv/Txn", check_txn;
    }
    // Executed by these methods of the engine.
    others {
        LeaseRenew = renew_lease(LeaseRenewRequest), "Lease/Renew";
        LeaseTimeToLive = lease_time_to_live(LeaseTimeToLiveRequest), "Lease/TimeToLive";
        LeaseList = leases(LeaseListRequest), "Lease/List";
        Compact = compact(CompactRequest), "Maintenance/Compact";
        ChangeMember = change_member(ChangeMemberRequest), "Cluster/ChangeMember";
        TransferLeadership = transfer_leadership(TransferLeadershipRequest), "Cluster/TransferLeadership";
        Members = serve_members_request(MembersRequest), "Cluster/Members";
        Status = serve_status_request(StatusRequest), "Cluster/Status";
        Login = login(LoginRequest), "Access/Login";
        ChangeAccess = change_auth(ChangeAccessRequest), "Access/Change";
        ShowAccess = show_users_and_roles(ShowAccessRequest), "Access/Show";
        History = history(HistoryRequest), "History/Read";
        ShowHistory = show_history(ShowHistoryRequest), "History/Show";
    }
}

impl Engine {
    /// Executes any operation, if the caller has the permission.
    pub(crate) async fn run(&self, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
        #[cfg(fault_points)]
        let method = method_of(&request);
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::RECEIVED, method).await?;
        let reply = match OperationKind::of(request) {
            OperationKind::Command(command) => self.write(command, OnFollower::Redirect, deadline).await,
            OperationKind::Query(query) => self.read(query, deadline).await,
            // Boxed, so that the futures of frequent requests do not include the state of these operations.
            OperationKind::Other(request) => Box::pin(self.authorize_and_run(request, deadline)).await,
        };
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::BEFORE_REPLY, method).await?;
        reply
    }

    async fn authorize_and_run(&self, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
        let event = self.request_audit_event(&request);
        let permitted = match request {
            // These two requests must work without a quorum, so they are authorized against the local state.
            Request::Members(_) | Request::Status(_) => self.authorize_keyless_request(&request).map(drop),
            // Like every read of keys, it is authorized after its read barrier.
            Request::History(_) => Ok(()),
            // Permissions on this member may be stale. This arm catches up with the leader before it decides; the arms
            // below catch up after a denial, and then decide again.
            Request::ChangeAccess(_) => self.authorize_admin_linearizably(deadline).await,
            // A write is authorized again when its log entry is applied. These requests may get no such second check,
            // so this one must see current permissions. Only a leader that is confirmed by its leader lease or by a
            // quorum may permit them.
            Request::ChangeMember(_) | Request::TransferLeadership(_) | Request::Compact(_) => {
                self.retry_denial_after_catch_up(deadline, || {
                    self.authorize_as_confirmed_leader(deadline, || self.authorize_admin())
                })
                .await
            }
            _ => {
                self.retry_denial_after_catch_up(deadline, || ready(self.authorize_keyless_request(&request).map(drop)))
                    .await
            }
        };
        let audits_itself = matches!(request, Request::Login(_) | Request::ChangeAccess(_) | Request::Compact(_));
        let result = match permitted {
            Ok(()) if audits_itself => return self.run_other(request, deadline).await,
            Ok(()) => self.run_other(request, deadline).await,
            Err(error) => Err(error),
        };
        self.write_audit_event(event, result.as_ref().map(|reply| revision_of(header_of(reply).as_ref())));
        result
    }

    /// Reads keys. The current state is read on this thread, since the size of the response is bounded; a past revision
    /// may need the disk, and another thread.
    pub(super) async fn read(&self, query: Query, deadline: Deadline) -> Result<Reply, EngineError> {
        let event = self.audit_event(query.method(), Some(query.keys()));
        let result = self.read_unaudited(query, deadline).await;
        self.write_audit_event(event, result.as_ref().map(|reply| revision_of(header_of(reply).as_ref())));
        result
    }

    pub(super) async fn read_unaudited(&self, query: Query, deadline: Deadline) -> Result<Reply, EngineError> {
        query.check()?;
        let options = query.options();
        match self.wait_for_read_point(self.effective_consistency(options.consistency())?, options, deadline).await?.0 {
            ReadPoint::Current(store) => {
                self.authorize_key_access(&store, query.keys())?;
                Ok(with_header(query.evaluate(&store)?, self.header(store.revision())))
            }
            ReadPoint::Past(revision) => {
                self.inner.kv.with_store(|store| self.authorize_key_access(store, query.keys()))?;
                let header = self.header(options.revision.into());
                let is_one_key = matches!(query, Query::Get(_));
                let evaluate = move |store: &PastStore| query.evaluate_at_past_revision(store);
                Ok(with_header(self.read_past(revision, is_one_key, deadline, evaluate).await?, header))
            }
        }
    }
}

/// The unary methods that read keys, and those that write them. A transaction counts as a write.
pub(super) fn read_and_write_methods() -> (Vec<&'static str>, Vec<&'static str>) {
    let methods = UNARY_METHODS.iter().filter(|method| method.starts_with("Kv/"));
    methods.partition(|method| QUERIES.contains(method) && **method != "Kv/Txn")
}

/// Whether an operation is read-only, so that it can be cancelled at any time. Covers only the `others` of the table.
pub(super) fn is_read(request: &Request) -> bool {
    matches!(
        request,
        Request::LeaseTimeToLive(_)
            | Request::LeaseList(_)
            | Request::Members(_)
            | Request::Status(_)
            | Request::Login(_)
            | Request::ShowAccess(_)
            | Request::History(_)
            | Request::ShowHistory(_)
    )
}

fn check_get_many(request: &v1::GetManyRequest) -> Result<(), EngineError> {
    check_size(request.encoded_len())?;
    Ok(kv::validate_get_many(request)?)
}

fn check_txn(request: &v1::TxnRequest) -> Result<(), EngineError> {
    check_size(request.encoded_len())?;
    Ok(kv::validate_txn(request)?)
}

/// A deep copy of a message, whose `Bytes` fields no longer point into the buffer in which it arrived.
fn detached<M: Message + Default>(message: M) -> M {
    // Decoding never fails, because the message was encoded a moment ago.
    M::decode(Bytes::from(message.encode_to_vec())).unwrap_or(message)
}

//! The unary calls of the protocol. Each request type knows its method and its reply.

use bytes::Bytes;
use d_engine_proto::{limits, v1};
use prost::Message as _;

use super::namespace::{AddPrefix, StripPrefix, Unconfined};

pub(crate) trait Unary: prost::Message + AddPrefix + Clone + 'static {
    type Reply: prost::Message + StripPrefix + Default + 'static;
    const OPERATION: &'static str;
    const PATH: &'static str;
    /// The method without the package, such as `Kv/Put`.
    const METHOD: &'static str = Self::PATH.split_at("/d_engine.v1.".len()).1;
    /// The number of the field that holds the request in a pipeline operation, and the reply in its answer.
    const TAG: u32;
    /// Whether applying the request a second time has no further effect that matters. Requests that use a session do
    /// not need this.
    const IDEMPOTENT: bool = false;
    /// Decodes the reply into `reply`, which is empty, from `bytes`, which are a part of `answer`. Returns `None` if
    /// they are malformed.
    fn decode_reply(reply: &mut Self::Reply, answer: &Bytes, bytes: &[u8]) -> Option<()> {
        reply.merge(answer.slice_ref(bytes)).ok()
    }
    fn header(reply: &Self::Reply) -> Option<&v1::ResponseHeader>;
    fn session(&mut self) -> Option<&mut Option<v1::SessionCall>> {
        None
    }
    fn read_options(&mut self) -> Option<&mut Option<v1::ReadOptions>> {
        None
    }
    fn has_password(&self) -> bool {
        false
    }
    /// Checks for errors that the server could not report.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }
}

macro_rules! unary {
    ($(
        $operation:literal, $path:literal: $tag:literal $request:ident => $reply:ident
        $(| idempotent: $idempotent:literal)? $(| check: $check:path)? $(| options: $read:ident)?
        $(| decode: $decode:path)? $(| has_password: $has_password:path)? $(, $session:ident)?;
    )*) => {$(
        impl Unary for v1::$request {
            type Reply = v1::$reply;
            const OPERATION: &'static str = $operation;
            const PATH: &'static str = $path;
            const TAG: u32 = $tag;
            $(const IDEMPOTENT: bool = $idempotent;)?
            $(fn decode_reply(reply: &mut v1::$reply, answer: &Bytes, bytes: &[u8]) -> Option<()> {
                $decode(reply, answer, bytes)
            })?
            fn header(reply: &v1::$reply) -> Option<&v1::ResponseHeader> {
                reply.header.as_ref()
            }
            $(fn session(&mut self) -> Option<&mut Option<v1::SessionCall>> {
                Some(&mut self.$session)
            })?
            $(fn read_options(&mut self) -> Option<&mut Option<v1::ReadOptions>> {
                Some(&mut self.$read)
            })?
            $(fn has_password(&self) -> bool {
                $has_password(self)
            })?
            $(fn check(&self) -> Result<(), String> {
                $check(self)
            })?
        }
    )*};
}

unary! {
    "put", "/d_engine.v1.Kv/Put": 5 PutRequest => PutResponse, session;
    "get", "/d_engine.v1.Kv/Get": 6 GetRequest => GetResponse | options: read;
    "get many", "/d_engine.v1.Kv/GetMany": 7 GetManyRequest => GetManyResponse | options: read;
    "range", "/d_engine.v1.Kv/Range": 8 RangeRequest => RangeResponse | options: read | decode: d_engine_proto::answers::range_response;
    "delete", "/d_engine.v1.Kv/Delete": 9 DeleteRequest => DeleteResponse, session;
    "delete range", "/d_engine.v1.Kv/DeleteRange": 10 DeleteRangeRequest => DeleteRangeResponse, session;
    "compare and swap", "/d_engine.v1.Kv/CompareAndSwap": 11 CompareAndSwapRequest => CompareAndSwapResponse, session;
    "increment", "/d_engine.v1.Kv/Increment": 30 IncrementRequest => IncrementResponse, session;
    "transaction", "/d_engine.v1.Kv/Txn": 12 TxnRequest => TxnResponse | check: check_depth | options: read, session;
    "grant lease", "/d_engine.v1.Lease/Grant": 13 LeaseGrantRequest => LeaseGrantResponse, session;
    "revoke lease", "/d_engine.v1.Lease/Revoke": 14 LeaseRevokeRequest => LeaseRevokeResponse, session;
    "renew lease", "/d_engine.v1.Lease/Renew": 15 LeaseRenewRequest => LeaseRenewResponse | idempotent: true;
    "lease time to live", "/d_engine.v1.Lease/TimeToLive": 16 LeaseTimeToLiveRequest => LeaseTimeToLiveResponse | options: read;
    "list leases", "/d_engine.v1.Lease/List": 17 LeaseListRequest => LeaseListResponse | options: read;
    "register session", "/d_engine.v1.Session/Register": 18 SessionRegisterRequest => SessionRegisterResponse | idempotent: true;
    "renew session", "/d_engine.v1.Session/Renew": 19 SessionRenewRequest => SessionRenewResponse | idempotent: true;
    "close session", "/d_engine.v1.Session/Close": 20 SessionCloseRequest => SessionCloseResponse | idempotent: true;
    "compact", "/d_engine.v1.Maintenance/Compact": 21 CompactRequest => CompactResponse | idempotent: true;
    "members", "/d_engine.v1.Cluster/Members": 22 MembersRequest => MembersResponse;
    "status", "/d_engine.v1.Cluster/Status": 23 StatusRequest => StatusResponse;
    "change member", "/d_engine.v1.Cluster/ChangeMember": 24 ChangeMemberRequest => ChangeMemberResponse;
    "transfer leadership", "/d_engine.v1.Cluster/TransferLeadership": 25 TransferLeadershipRequest => TransferLeadershipResponse;
    "log in", "/d_engine.v1.Access/Login": 27 LoginRequest => LoginResponse | idempotent: true | has_password: logs_in;
    "change access", "/d_engine.v1.Access/Change": 28 ChangeAccessRequest => ChangeAccessResponse | has_password: sets_password;
    "show access", "/d_engine.v1.Access/Show": 29 ShowAccessRequest => ShowAccessResponse | idempotent: true;
    "history", "/d_engine.v1.History/Read": 31 HistoryRequest => HistoryResponse | check: check_history_key | options: read;
    "change history", "/d_engine.v1.History/Change": 32 ChangeHistoryRequest => ChangeHistoryResponse | idempotent: true;
    "list history rules", "/d_engine.v1.History/Show": 33 ShowHistoryRequest => ShowHistoryResponse | idempotent: true;
}

/// Rejects the range of the empty key. To a server it is a range like any other, whose history is empty.
fn check_history_key(history: &v1::HistoryRequest) -> Result<(), String> {
    match &history.range {
        Some(range) if range.start.is_empty() && range.end[..] == [0] => Err(Unconfined::EmptyKey.to_string()),
        _ => Ok(()),
    }
}

fn logs_in(login: &v1::LoginRequest) -> bool {
    !login.password.is_empty()
}

fn sets_password(request: &v1::ChangeAccessRequest) -> bool {
    use v1::access_change::Change::{AddUser, SetPassword};
    let change = request.change.as_ref().and_then(|change| change.change.as_ref());
    matches!(change, Some(AddUser(user) | SetPassword(user)) if user.password.is_some())
}

/// Rejects a transaction that is nested too deeply. A server cannot decode such a message, and so cannot tell which of
/// its operations is at fault.
fn check_depth(txn: &v1::TxnRequest) -> Result<(), String> {
    fn is_deeper(txn: &v1::TxnRequest, depth: u64) -> bool {
        let mut operations = txn.then.iter().chain(&txn.otherwise);
        depth == 0
            || operations.any(|operation| match &operation.operation {
                Some(v1::txn_operation::Operation::Txn(nested)) => is_deeper(nested, depth - 1),
                _ => false,
            })
    }
    let max = limits::TXN_DEPTH_MAX;
    match is_deeper(txn, max) {
        true => Err(format!("the transaction is nested more than {max} deep")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_nested_deeper_than_a_server_reads_is_refused() {
        let nest = |inner, _| {
            let operation = Some(v1::txn_operation::Operation::Txn(inner));
            v1::TxnRequest { otherwise: vec![v1::TxnOperation { operation }], ..v1::TxnRequest::default() }
        };
        let nested = |depth| (1..depth).fold(v1::TxnRequest::default(), nest);
        assert_eq!(check_depth(&nested(limits::TXN_DEPTH_MAX)), Ok(()));
        assert!(check_depth(&nested(limits::TXN_DEPTH_MAX + 1)).is_err());
    }

    #[test]
    fn every_unary_method_is_here() {
        let source = include_str!("unary.rs");
        let mut methods = 0;
        for file in [
            include_str!("../../../proto/d_engine/v1/kv.proto"),
            include_str!("../../../proto/d_engine/v1/lease.proto"),
            include_str!("../../../proto/d_engine/v1/session.proto"),
            include_str!("../../../proto/d_engine/v1/maintenance.proto"),
            include_str!("../../../proto/d_engine/v1/cluster.proto"),
            include_str!("../../../proto/d_engine/v1/access.proto"),
            include_str!("../../../proto/d_engine/v1/history.proto"),
        ] {
            let mut service = "";
            for line in file.lines().filter(|line| !line.contains("(stream")) {
                let mut words = line.split([' ', '(', ')', '{', ';']).filter(|word| !word.is_empty());
                match (words.next(), words.next()) {
                    (Some("service"), Some(name)) => service = name,
                    (Some("rpc"), Some(method)) => {
                        let path = format!("\"/d_engine.v1.{service}/{method}\"");
                        // The requests of `requests::nodes` are not operations of the pipeline.
                        let elsewhere = include_str!("../requests/nodes.rs").contains(&path);
                        assert!(elsewhere || source.contains(&path), "{path} is missing");
                        methods += 1;
                    }
                    _ => {}
                }
            }
        }
        assert!(methods > 15, "{methods}");
        assert_eq!(v1::PutRequest::PATH, "/d_engine.v1.Kv/Put");
    }

    #[test]
    fn every_operation_of_the_pipeline_is_here() {
        let source = include_str!("unary.rs");
        let file = include_str!("../../../proto/d_engine/v1/pipeline.proto");
        let mut operations = 0;
        for line in file.lines() {
            let mut words = line.split_whitespace();
            let Some(request) = words.next().and_then(|message| message.strip_suffix("Request")) else { continue };
            let tag = line.rsplit([' ', ';']).nth(1).unwrap_or_default();
            assert!(source.contains(&format!(": {tag} {request}Request => {request}Response")), "{request} is missing");
            let reply = format!("{request}Response {} = {tag};", words.next().unwrap_or_default());
            assert!(file.contains(&reply), "{reply} is missing");
            operations += 1;
        }
        assert_eq!(operations, source.lines().filter(|line| line.contains("\", \"/d_engine.v1.")).count());
    }

    /// Exactly the requests with a field `session = 15` in the protocol go under a session.
    #[test]
    fn requests_with_a_session_field_offer_it() {
        assert!(v1::PutRequest::default().session().is_some());
        assert!(v1::DeleteRequest::default().session().is_some());
        assert!(v1::DeleteRangeRequest::default().session().is_some());
        assert!(v1::CompareAndSwapRequest::default().session().is_some());
        assert!(v1::IncrementRequest::default().session().is_some());
        assert!(v1::TxnRequest::default().session().is_some());
        assert!(v1::LeaseGrantRequest::default().session().is_some());
        assert!(v1::LeaseRevokeRequest::default().session().is_some());
        let source = include_str!("unary.rs").lines();
        let here = source.filter(|line| line.trim_end().ends_with(", session;")).count();
        let protocol = [
            include_str!("../../../proto/d_engine/v1/kv.proto"),
            include_str!("../../../proto/d_engine/v1/lease.proto"),
        ];
        let there: usize = protocol.iter().map(|file| file.matches("SessionCall session = 15;").count()).sum();
        assert_eq!(here, there);
    }
}

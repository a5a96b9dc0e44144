//! Requests for every method of both APIs. A method without one fails the test.
//!
//! The result of a request must not depend on the others, because all are sent many times and in any order. So most
//! changes are idempotent, or fail after the check of permissions because their object does not exist.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use d_engine_proto::FILE_DESCRIPTOR_SET;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};

use super::fixture::{HIDDEN_LEASE, PASSWORD, SESSION, TEAM_LEASE, password_hash};
use crate::engine::UNARY_METHODS;
use crate::services::methods::{ETCD_DESCRIPTORS, ETCD_METHODS, METHODS};

/// Stands for a number that differs in every request that is sent.
pub(super) const UNIQUE: &str = "########";

pub(super) const CONTROL: &str = "/d_engine.v1.Control/Exchange";
pub(super) const PIPELINE: &str = "/d_engine.v1.Pipeline/Exchange";

/// The permissions by which a member decides a request, according to `docs/internals/security.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuthSource {
    /// The leader's current permissions.
    Current,
    /// The permissions that the member has applied, once it has joined.
    Applied,
    /// The permissions that the member has applied, even before it has joined.
    Diagnostics,
    /// The request needs no credentials.
    Open,
}

#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// The name in failure messages.
    pub(super) name: String,
    pub(super) path: String,
    pub(super) message: Vec<u8>,
    /// Whether the client keeps its stream of requests open.
    pub(super) is_stream: bool,
    pub(super) auth_source: AuthSource,
    /// Whether it would change the results of other requests, or take long. Administrators do not send it.
    pub(super) is_disruptive: bool,
}

/// The requests for every method. Each operation is also sent in a pipeline, with and without forwarding.
pub(super) fn all() -> Vec<Sample> {
    let own = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let operation = own.get_message_by_name("d_engine.v1.Operation").unwrap();
    let mut samples = Vec::new();
    for name in METHODS.iter().filter(|name| !PIPELINE.ends_with(*name)) {
        let method = find(&own, &format!("d_engine.v1.{name}"));
        for sample in of_method(&method, name) {
            if UNARY_METHODS.contains(name) {
                samples.extend([false, true].map(|forward| in_pipeline(&sample, &method, &operation, forward)));
            }
            samples.push(sample);
        }
    }
    samples.extend(ETCD_METHODS.iter().flat_map(|name| of_method(&find(&ETCD_DESCRIPTORS, name), name)));
    samples
}

fn find(pool: &DescriptorPool, name: &str) -> MethodDescriptor {
    let (service, method) = name.split_once('/').unwrap();
    pool.get_service_by_name(service).unwrap().methods().find(|found| found.name() == method).unwrap()
}

fn of_method(method: &MethodDescriptor, name: &str) -> Vec<Sample> {
    let mut cases = cases(name);
    if method.input().get_field_by_name("read").is_some() {
        let with = |case: &Case, consistency: &str, auth_source| {
            let mut request = case.request.clone();
            request["read"] = json!({ "consistency": consistency });
            Case { request, auth_source, ..*case }
        };
        let policies = |case: Case| {
            [
                with(&case, "CONSISTENCY_LEASE", AuthSource::Current),
                with(&case, "CONSISTENCY_EVENTUAL", AuthSource::Applied),
                case,
            ]
        };
        cases = cases.into_iter().flat_map(policies).collect();
    }
    let sample = |Case { request, auth_source, is_disruptive }| Sample {
        name: format!("{name} {request}"),
        path: format!("/{}/{}", method.parent_service().full_name(), method.name()),
        message: DynamicMessage::deserialize(method.input(), request).expect(name).encode_to_vec(),
        is_stream: method.is_client_streaming(),
        auth_source,
        is_disruptive,
    };
    cases.into_iter().map(sample).collect()
}

fn in_pipeline(sample: &Sample, method: &MethodDescriptor, operation: &MessageDescriptor, forward: bool) -> Sample {
    let field = operation.fields().find(|field| field.kind().as_message() == Some(&method.input())).unwrap();
    let mut operation = d_engine_proto::v1::Operation { id: 1, forward, ..Default::default() }.encode_to_vec();
    prost::encoding::bytes::encode(field.number(), &sample.message, &mut operation);
    let mut message = Vec::new();
    prost::encoding::bytes::encode(1, &operation, &mut message);
    let name = format!("{} in a pipeline, forward = {forward}", sample.name);
    Sample { name, path: PIPELINE.to_owned(), message, is_stream: true, ..*sample }
}

struct Case {
    request: Value,
    auth_source: AuthSource,
    is_disruptive: bool,
}

#[expect(clippy::too_many_lines, reason = "a table with one row for each method")]
fn cases(method: &str) -> Vec<Case> {
    let case = |auth_source, request| Case { request, auth_source, is_disruptive: false };
    let current = |request| case(AuthSource::Current, request);
    let disruptive = |case: Case| Case { is_disruptive: true, ..case };
    let bytes = |text: &str| BASE64_STANDARD.encode(text);
    let (key, hidden, absent) = (bytes("team/key"), bytes("hidden/key"), bytes("team/absent"));
    let (start, end, queue) = (bytes("team/key"), bytes("team/kez"), bytes(&format!("team/{UNIQUE}")));
    let range = json!({ "start": start, "end": end });
    let leader = json!({ "name": bytes("team/vacant"), "key": absent, "rev": 1 });
    let one = |request| vec![current(request)];
    let leases = |field: &str, keys: Option<bool>| {
        let request = |lease: u64| match keys {
            Some(keys) => json!({ field: lease, "keys": keys }),
            None => json!({ field: lease }),
        };
        vec![current(request(TEAM_LEASE)), current(request(HIDDEN_LEASE))]
    };
    match method {
        "Kv/Put" => {
            let session = json!({ "session": SESSION, "sequence": 1 });
            vec![current(json!({ "key": key })), current(json!({ "key": key, "session": session }))]
        }
        "Kv/Get" => vec![current(json!({ "key": key })), current(json!({ "key": hidden }))],
        "Kv/GetMany" => one(json!({ "keys": [key] })),
        "Kv/Range" => one(json!({ "range": range })),
        "History/Read" => {
            let hidden = json!({ "start": bytes("hidden/"), "end": bytes("hidden0") });
            vec![current(json!({ "range": range })), current(json!({ "range": hidden }))]
        }
        "History/Change" => one(json!({ "drop": absent })),
        "Kv/Delete" | "etcdserverpb.KV/DeleteRange" | "v3lockpb.Lock/Unlock" => one(json!({ "key": absent })),
        "Kv/DeleteRange" => one(json!({ "range": { "start": absent, "end": bytes("team/b") } })),
        "Kv/CompareAndSwap" | "etcdserverpb.KV/Put" => one(json!({ "key": key })),
        "Kv/Increment" => one(json!({ "key": bytes("team/counter"), "delta": 1 })),
        "Kv/Txn" => one(json!({ "then": [{ "get": { "key": key } }] })),
        "Lease/Grant" => one(json!({ "lease": TEAM_LEASE, "ttl_ms": 60_000 })),
        "Lease/Revoke" => vec![current(json!({ "lease": 1 })), disruptive(current(json!({ "lease": HIDDEN_LEASE })))],
        "Lease/Renew" | "Lease/KeepAlive" => leases("lease", None),
        "Control/Exchange" => {
            let renewal = |lease| current(json!({ "renewals": [{ "lease": lease, "holder": { "key": key } }] }));
            vec![case(AuthSource::Diagnostics, json!({})), renewal(TEAM_LEASE), renewal(HIDDEN_LEASE)]
        }
        "Lease/TimeToLive" => [false, true].into_iter().flat_map(|keys| leases("lease", Some(keys))).collect(),
        "Session/Renew" => one(json!({ "session": SESSION })),
        "Session/Close" => vec![disruptive(current(json!({ "session": SESSION })))],
        "Maintenance/Compact" | "etcdserverpb.KV/Compact" => one(json!({ "revision": 1_u64 << 40 })),
        "Cluster/ChangeMember" => one(json!({ "promote": { "id": 99 } })),
        "Cluster/TransferLeadership" => one(json!({ "to": 99 })),
        "Access/Login" => vec![case(AuthSource::Open, json!({ "user": "team", "password": PASSWORD }))],
        "Access/Change" => one(json!({ "change": { "delete_role": "absent" } })),
        "Clients/Top" => vec![case(AuthSource::Applied, json!({ "duration_ms": 1 }))],
        "Watch/Watch" => {
            vec![case(AuthSource::Applied, json!({ "watch_id": 1, "create": { "range": range, "from_revision": 1 } }))]
        }
        "Lease/List"
        | "Session/Register"
        | "Access/Show"
        | "History/Show"
        | "Maintenance/Check"
        | "etcdserverpb.Lease/LeaseLeases"
        | "etcdserverpb.Auth/AuthEnable"
        | "etcdserverpb.Auth/UserList"
        | "etcdserverpb.Auth/RoleList" => one(json!({})),
        "Cluster/Members"
        | "Cluster/Status"
        | "etcdserverpb.Cluster/MemberList"
        | "etcdserverpb.Maintenance/Status" => {
            vec![case(AuthSource::Diagnostics, json!({}))]
        }
        "Maintenance/Snapshot" | "etcdserverpb.Maintenance/Snapshot" | "etcdserverpb.Maintenance/Defragment" => {
            vec![disruptive(case(AuthSource::Applied, json!({})))]
        }

        "etcdserverpb.KV/Range" | "etcdserverpb.KV/RangeStream" => {
            vec![
                current(json!({ "key": key })),
                case(AuthSource::Applied, json!({ "key": hidden, "serializable": true })),
            ]
        }
        "etcdserverpb.KV/Txn" => vec![
            current(json!({ "success": [{ "request_put": { "key": key } }] })),
            current(json!({ "success": [{ "request_range": { "key": key } }] })),
            case(
                AuthSource::Applied,
                json!({ "success": [{ "request_range": { "key": hidden, "serializable": true } }] }),
            ),
        ],
        "etcdserverpb.Watch/Watch" => {
            vec![case(AuthSource::Applied, json!({ "create_request": { "key": key, "start_revision": 1 } }))]
        }
        "etcdserverpb.Lease/LeaseGrant" => one(json!({ "ID": TEAM_LEASE, "TTL": 60 })),
        "etcdserverpb.Lease/LeaseRevoke" => {
            vec![current(json!({ "ID": 1 })), disruptive(current(json!({ "ID": HIDDEN_LEASE })))]
        }
        "etcdserverpb.Lease/LeaseKeepAlive" => leases("ID", None),
        "etcdserverpb.Lease/LeaseTimeToLive" => {
            [false, true].into_iter().flat_map(|keys| leases("ID", Some(keys))).collect()
        }
        "etcdserverpb.Cluster/MemberAdd" => one(json!({ "peerURLs": ["no URL"] })),
        "etcdserverpb.Cluster/MemberRemove"
        | "etcdserverpb.Cluster/MemberUpdate"
        | "etcdserverpb.Cluster/MemberPromote" => one(json!({ "ID": 99 })),
        "etcdserverpb.Maintenance/Alarm" => {
            vec![case(AuthSource::Diagnostics, json!({})), case(AuthSource::Applied, json!({ "action": "DEACTIVATE" }))]
        }
        "etcdserverpb.Maintenance/Downgrade" | "etcdserverpb.Maintenance/Hash" | "etcdserverpb.Maintenance/HashKV" => {
            vec![case(AuthSource::Applied, json!({}))]
        }
        "etcdserverpb.Maintenance/MoveLeader" => one(json!({ "targetID": 99 })),
        "etcdserverpb.Auth/AuthDisable" => vec![disruptive(current(json!({})))],
        "etcdserverpb.Auth/AuthStatus" => vec![case(AuthSource::Open, json!({}))],
        "etcdserverpb.Auth/Authenticate" => {
            vec![case(AuthSource::Open, json!({ "name": "team", "password": PASSWORD }))]
        }
        "etcdserverpb.Auth/UserAdd" | "etcdserverpb.Auth/UserGet" | "etcdserverpb.Auth/RoleAdd" => {
            one(json!({ "name": "team" }))
        }
        "etcdserverpb.Auth/UserDelete" => one(json!({ "name": "absent" })),
        "etcdserverpb.Auth/UserChangePassword" => {
            one(json!({ "name": "absent", "hashedPassword": bytes(&password_hash()) }))
        }
        "etcdserverpb.Auth/UserGrantRole" => one(json!({ "user": "absent", "role": "team" })),
        "etcdserverpb.Auth/UserRevokeRole" => one(json!({ "name": "absent", "role": "team" })),
        "etcdserverpb.Auth/RoleGet" => one(json!({ "role": "team" })),
        "etcdserverpb.Auth/RoleDelete" => one(json!({ "role": "absent" })),
        "etcdserverpb.Auth/RoleGrantPermission" => one(json!({ "name": "absent", "perm": { "key": key } })),
        "etcdserverpb.Auth/RoleRevokePermission" => one(json!({ "role": "absent", "key": key })),
        "v3lockpb.Lock/Lock" | "v3electionpb.Election/Campaign" => vec![
            current(json!({ "name": queue, "lease": TEAM_LEASE })),
            disruptive(current(json!({ "name": bytes("hidden/queue") }))),
        ],
        "v3electionpb.Election/Proclaim" | "v3electionpb.Election/Resign" => one(json!({ "leader": leader })),
        "v3electionpb.Election/Leader" | "v3electionpb.Election/Observe" => {
            one(json!({ "name": bytes("team/election") }))
        }
        method => panic!("add a request for {method} here"),
    }
}

//! Every member gives a caller the same permissions: the leader, a follower, and a follower that is behind or empty.

mod fixture;
mod samples;

use std::net::Ipv4Addr;

use d_engine_proto::etcd;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request as Operation;
use futures_util::future::{join, join_all, maybe_done};
use futures_util::{FutureExt, StreamExt, stream};

use super::*;
use crate::seed::{seed, size};
use fixture::{AuditLog, Client, HIDDEN_LEASE, Member, TestCluster, new_address, soon};
use samples::{AuthSource, CONTROL, PIPELINE, Sample, UNIQUE};

/// The part of a response that must be the same on every member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Observed {
    /// `shows_hidden`: whether the response names a key or a user that only administrators may see.
    Served { shows_hidden: bool },
    /// The message has its digits removed, since it may name a revision.
    Failed(Code, String),
    /// The client has to try again, or to ask another member.
    Unavailable,
}

struct Outcome<'a> {
    client: &'a Client,
    sample: &'a Sample,
    address: Ipv4Addr,
    observed: Observed,
}

fn unique_number(address: Ipv4Addr) -> String {
    format!("{:08x}", address.to_bits())
}

async fn send<'a>(member: &Member, client: &'a Client, sample: &'a Sample, timeout: Duration) -> Outcome<'a> {
    let (address, mut message) = (new_address(), sample.message.clone());
    if let Some(at) = message.windows(UNIQUE.len()).position(|bytes| bytes == UNIQUE.as_bytes()) {
        message.splice(at..at + UNIQUE.len(), unique_number(address).bytes());
    }
    let response = member.send(client, address, (&sample.path, message, sample.is_stream), timeout).await;
    let observed = match response.and_then(|response| error_in(&sample.path, &response).map_or(Ok(response), Err)) {
        Ok(response) => Observed::Served { shows_hidden: response.windows(6).any(|bytes| bytes == b"hidden") },
        Err(status) => match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => Observed::Unavailable,
            _ if status.message() == "etcdserver: not leader" => Observed::Unavailable,
            code => {
                let message = status.message().replace(&unique_number(address), UNIQUE);
                Observed::Failed(code, message.replace(|c: char| c.is_ascii_digit(), ""))
            }
        },
    };
    Outcome { client, sample, address, observed }
}

/// The error that a message of a stream carries.
fn error_in(path: &str, response: &[u8]) -> Option<Status> {
    let status = |detail: Option<v1::ErrorDetail>, message| Some(DetailedStatus { detail: detail?, message }.into());
    match path {
        PIPELINE => match v1::AnswerBatch::decode(response).unwrap().answers.remove(0).reply? {
            Reply::Error(error) => status(error.detail, error.message),
            _ => None,
        },
        "/d_engine.v1.Watch/Watch" => match v1::WatchResponse::decode(response).unwrap().kind? {
            v1::watch_response::Kind::Ended(ended) => status(ended.error, ended.message),
            _ => None,
        },
        CONTROL => {
            v1::ControlResponse::decode(response).unwrap().results.pop()?.denied.then(|| Status::permission_denied(""))
        }
        "/etcdserverpb.Watch/Watch" => {
            let response = etcd::WatchResponse::decode(response).unwrap();
            response.canceled.then(|| Status::cancelled(response.cancel_reason))
        }
        _ => None,
    }
}

/// Sends all requests to a member that has caught up. Requests to the leader are retried while it is unavailable.
async fn send_all<'a>(member: &Member, requests: &[(&'a Client, &'a Sample)]) -> Vec<Outcome<'a>> {
    let decided = async |&(client, sample): &(&'a Client, &'a Sample)| loop {
        let outcome = send(member, client, sample, TEST_TIMEOUT).await;
        if outcome.observed != Observed::Unavailable || member.name != "leader" {
            return outcome;
        }
    };
    stream::iter(requests).map(|request| within(decided(request))).buffered(64).collect().await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_caller_gets_the_same_response_and_audit_line_for_every_method_on_every_member() {
    let (mut cluster, samples) = (TestCluster::start().await, samples::all());
    let holds = cluster.take_holds();
    let requests = samples.iter().flat_map(|sample| cluster.clients.iter().map(move |client| (client, sample)));
    let requests = requests.filter(|(client, sample)| !(client.is_admin && sample.is_disruptive));
    // Every run has all requests without credentials.
    let mut rng = fastrand::Rng::with_seed(seed());
    let requests: Vec<_> =
        requests.filter(|(client, _)| client.name == "anonymous" || rng.u8(..size(5, 1)) == 0).collect();

    // Each request runs as far as it can while its member is paused, and completes after the member has caught up.
    let begin = |member| {
        let begun = requests.iter().map(move |(client, sample)| {
            let mut outcome = Box::pin(maybe_done(send(member, client, sample, TEST_TIMEOUT)));
            tokio::task::coop::unconstrained(&mut outcome).now_or_never();
            async move {
                (&mut outcome).await;
                outcome.as_mut().take_output().unwrap()
            }
        });
        join_all(begun.collect::<Vec<_>>())
    };
    let (behind, empty) = (begin(&cluster.behind), begin(&cluster.empty));
    drop(holds);
    let (behind, empty) = tokio::join!(behind, empty);
    let (leader, follower) = (send_all(&cluster.leader, &requests).await, send_all(&cluster.follower, &requests).await);

    let lines = |log: &AuditLog, outcome: &Outcome<'_>| {
        let lines: &[serde_json::Value] = log.get(&Some(outcome.address.into())).map_or(&[], Vec::as_slice);
        serde_json::to_string(lines).unwrap().replace(&unique_number(outcome.address), UNIQUE)
    };
    let (leader_log, mut problems) = (cluster.leader.audit_log().await, Vec::new());
    for line in leader_log[&None].iter().filter(|line| line["by"] != "program") {
        problems.push(format!("the leader has a line without a client: {line}"));
    }
    for outcome in leader
        .iter()
        .filter(|outcome| outcome.client.name == "anonymous" && outcome.sample.auth_source != AuthSource::Open)
    {
        if matches!(outcome.observed, Observed::Served { .. }) || !lines(&leader_log, outcome).contains("refused") {
            problems.push(format!("{} is not denied without credentials: {:?}", outcome.sample.name, outcome.observed));
        }
    }
    type MayDiffer = fn(&Outcome<'_>) -> bool;
    let others: [(_, _, MayDiffer); 3] = [
        (&cluster.follower, follower, |_| false),
        (&cluster.behind, behind, |outcome| {
            outcome.client.has_changed
                && matches!(outcome.sample.auth_source, AuthSource::Applied | AuthSource::Diagnostics)
        }),
        (&cluster.empty, empty, |outcome| outcome.sample.auth_source == AuthSource::Diagnostics),
    ];
    for (member, outcomes, may_differ) in others {
        let log = member.audit_log().await;
        let decided = outcomes.iter().zip(&leader).filter(|(outcome, _)| outcome.observed != Observed::Unavailable);
        println!("the {} has decided {} of {} requests", member.name, decided.clone().count(), requests.len());
        assert!(decided.clone().count() > requests.len() / 4, "the {} is mostly unavailable", member.name);
        for (outcome, expected) in decided.filter(|(outcome, _)| !may_differ(outcome)) {
            let (found, wanted) =
                ((&outcome.observed, lines(&log, outcome)), (&expected.observed, lines(&leader_log, expected)));
            // A member that catches up announces the new members, and may deny that before it denies the renewal.
            let is_denied_earlier = outcome.sample.path == CONTROL
                && found.1.contains("Control/Exchange")
                && matches!((found.0, wanted.0), (Observed::Failed(..), Observed::Failed(..)));
            if found != wanted && !is_denied_earlier {
                let (client, sample) = (outcome.client.name, &outcome.sample.name);
                problems.push(format!("{client}: {sample}\n  {}: {found:?}\n  leader: {wanted:?}", member.name));
            }
        }
    }
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
}

/// The member stays behind until the deadline, so it cannot rely on catching up.
#[tokio::test(flavor = "multi_thread")]
async fn a_denied_request_changes_nothing_and_shows_nothing_on_a_member_that_stays_behind() {
    let (cluster, samples) = (TestCluster::start().await, samples::all());
    let state = || {
        let store = cluster.leader.kv.current();
        let counts = (store.last_lease(), store.lease_count(), store.session_count());
        (store.revision(), store.state().uses_counters, counts, store.auth_store().list_users_and_roles(None, None))
    };
    let before = state();
    let current = || samples.iter().filter(|sample| sample.auth_source == AuthSource::Current);
    let unknown = ["anonymous", "revoked", "revoked JWT"].map(|name| cluster.client(name));
    let mut requests: Vec<_> = current().flat_map(|sample| unknown.map(|client| (client, sample))).collect();
    let is_for_others = |sample: &&Sample| {
        let hidden_lease = [format!("\"ID\":{HIDDEN_LEASE}"), format!("\"lease\":{HIDDEN_LEASE}")];
        let is_about_keys =
            hidden_lease.iter().any(|id| sample.name.contains(id)) && !sample.name.contains("\"keys\":false");
        is_about_keys || sample.name.starts_with("Kv/Increment") || sample.is_disruptive && sample.path.contains("v3")
    };
    requests.extend(current().filter(is_for_others).map(|sample| (cluster.client("demoted"), sample)));

    // Pipelines take their timeout from the operation, and wait for as long as the test allows.
    let timeout = Duration::from_secs(1);
    let sent = [&cluster.follower, &cluster.behind].into_iter().flat_map(|member| {
        requests
            .iter()
            .map(move |(client, sample)| tokio::time::timeout(2 * timeout, send(member, client, sample, timeout)))
    });
    for Outcome { client, sample, observed, .. } in join_all(sent).await.into_iter().flatten() {
        assert!(!matches!(observed, Observed::Served { .. }), "{}: {}", client.name, sample.name);
    }
    assert_eq!(state(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_started_empty_shows_its_application_no_keys_until_it_has_joined() {
    let mut cluster = TestCluster::start().await;
    let holds = cluster.take_holds();
    let (engine, eventual) = (&cluster.empty.engine, v1::Consistency::Eventual);
    let key = b"hidden/key";
    let range = Some(v1::KeyRange { start: "hidden/".into(), end: "hidden0".into() });
    let past = Some(v1::ReadOptions { consistency: eventual.into(), revision: 1, min_revision: 0 });
    let errors = async || {
        [
            engine.get_value(key, eventual, soon()).await.err(),
            engine.get_key_values(Bytes::new(), Bytes::new(), eventual, soon()).await.err(),
            engine.get(v1::GetRequest { key: "team/key".into(), read: past }, soon()).await.err(),
            engine.watch(&v1::WatchCreate { range: range.clone(), from_revision: 1, ..Default::default() }).err(),
            engine.backup().await.err(),
        ]
        .map(|error| error.map(|error| error.detail().code))
    };
    assert!(cluster.empty.kv.current().value(key).is_some());
    assert_eq!(engine.try_get_value(key, eventual).unwrap(), None);
    assert_eq!(errors().await, [Some(ErrorCode::Unavailable.number()); 5]);
    assert!(engine.problem().is_some());

    drop(holds);
    within(engine.consensus().wait_until_joined()).await;
    assert_eq!(errors().await, [None; 5]);
}

/// Sends an operation in a pipeline, which forwards it if necessary.
async fn operate(member: &Member, client: &Client, request: Operation) -> Result<Reply, Option<ErrorCode>> {
    let operation = v1::Operation { id: 1, forward: true, request: Some(request), ..Default::default() };
    let message = v1::OperationBatch { operations: vec![operation] }.encode_to_vec();
    let response = member.send(client, new_address(), (PIPELINE, message, true), TEST_TIMEOUT).await.unwrap();
    match v1::AnswerBatch::decode(response).unwrap().answers.remove(0).reply.unwrap() {
        Reply::Error(error) => Err(ErrorCode::from_number(error.detail.unwrap().code)),
        reply => Ok(reply),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_caller_can_read_from_a_session_or_break_it() {
    let cluster = TestCluster::start().await;
    let others = ["root", "team", "access file entry", "other access file entry", "access file administrator"];
    let increment = |session, sequence, acknowledged_through| {
        let session = Some(v1::SessionCall { session, sequence, acknowledged_through });
        Operation::Increment(v1::IncrementRequest {
            key: "team/counter".into(),
            delta: 1,
            session,
            ..Default::default()
        })
    };
    let value = |reply| if let Ok(Reply::Increment(response)) = reply { response.value } else { panic!("{reply:?}") };
    for name in others.into_iter().chain(["peer certificate", "embedded"]) {
        let (owner, register) =
            (cluster.client(name), Operation::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 600_000 }));
        let Ok(Reply::SessionRegister(v1::SessionRegisterResponse { session, .. })) =
            operate(&cluster.follower, owner, register).await
        else {
            panic!("{name} has no session");
        };
        let first = value(operate(&cluster.follower, owner, increment(session, 1, 0)).await);
        for member in [&cluster.leader, &cluster.follower] {
            let denied = operate(member, cluster.client("demoted"), increment(session, 1, 0)).await;
            assert_eq!(denied, Err(Some(ErrorCode::FailedPrecondition)), "the session of {name}");
            for other in others.into_iter().filter(|other| *other != name).map(|other| cluster.client(other)) {
                let renew = Operation::SessionRenew(v1::SessionRenewRequest { session });
                for request in [increment(session, 1, 0), increment(session, 9, 8), renew] {
                    let reply = operate(member, other, request).await;
                    assert_eq!(reply, Err(Some(ErrorCode::SessionExpired)), "{} in the session of {name}", other.name);
                }
                operate(member, other, Operation::SessionClose(v1::SessionCloseRequest { session })).await.unwrap();
            }
        }
        assert_eq!(value(operate(&cluster.leader, owner, increment(session, 1, 0)).await), first, "{name}");
        assert_eq!(value(operate(&cluster.leader, owner, increment(session, 2, 1)).await), first + 1, "{name}");
        operate(&cluster.leader, owner, Operation::SessionClose(v1::SessionCloseRequest { session })).await.unwrap();
        assert_eq!(cluster.leader.kv.current().session_count(), 1, "{name} has closed its session");
    }
}

/// A member that is behind may still be in the dry run when the leader has enabled authentication.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_cannot_use_the_session_of_another_caller_in_the_dry_run() {
    let cluster = TestCluster::start().await;
    cluster.leader.change(Change::SetMode(v1::AccessMode::Rehearsal.into())).await;
    let renew = Operation::SessionRenew(v1::SessionRenewRequest { session: fixture::SESSION });
    let by_user = operate(&cluster.leader, cluster.client("team"), renew.clone()).await;
    assert_eq!(by_user, Err(Some(ErrorCode::SessionExpired)));
    operate(&cluster.leader, cluster.client("anonymous"), renew).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_permit_nothing_through_a_member_that_has_not_applied_auth_disable() {
    let mut cluster = TestCluster::start().await;
    let holds = cluster.take_holds();
    cluster.leader.change(Change::SetMode(v1::AccessMode::Off.into())).await;
    let before = cluster.leader.kv.current().revision();
    let (by_roles, by_file) = (cluster.client("certificate of a user"), cluster.client("access file entry"));
    let put = || Operation::Put(v1::PutRequest { key: "team/key".into(), ..Default::default() });
    let renew = || Operation::LeaseRenew(v1::LeaseRenewRequest { lease: fixture::TEAM_LEASE });
    let denied = |member| join_all([put(), renew()].map(|request| operate(member, by_roles, request)));
    // Polled in this order, so the requests are forwarded while the member is behind.
    let (behind, ()) = join(denied(&cluster.behind), async {
        operate(&cluster.behind, by_file, renew()).await.unwrap();
        drop(holds);
    })
    .await;
    assert_eq!(behind, [const { Err(Some(ErrorCode::FailedPrecondition)) }; 2]);
    assert_eq!(behind, denied(&cluster.leader).await);
    assert_eq!(cluster.leader.kv.current().revision(), before);
}

/// When a response is sent, the stream already holds the next one, in case another watch can share it.
#[tokio::test(flavor = "multi_thread")]
async fn watch_sends_no_events_after_it_has_ended_for_a_revoked_permission() {
    use v1::watch_response::Kind;

    let cluster = TestCluster::start().await;
    let (leader, mut creates) = (&cluster.leader, Vec::new());
    for (watch_id, key) in [(1, "team/a"), (2, "team/b")] {
        // So large that tonic takes one response at a time.
        let put = v1::PutRequest { key: key.into(), value: vec![0; 64 << 10].into(), ..Default::default() };
        leader.engine.put(put, soon()).await.unwrap();
        let range = Some(v1::KeyRange { start: key.into(), end: format!("{key}0").into() });
        let create = v1::WatchCreate { range, from_revision: leader.engine.revision().get(), ..Default::default() };
        let action = Some(v1::watch_request::Action::Create(create));
        creates.push(v1::WatchRequest { watch_id, action }.encode_to_vec());
    }
    let requests = ("/d_engine.v1.Watch/Watch", stream::iter(creates));
    let responses = leader.open_stream(cluster.client("team"), new_address(), requests, TEST_TIMEOUT).await.unwrap();
    let mut kinds = responses.map(|bytes| v1::WatchResponse::decode(bytes.unwrap()).unwrap().kind);
    while !matches!(kinds.next().await.unwrap(), Some(Kind::Events(_))) {}

    leader.change(Change::TakeRole(v1::UserRole { user: "team".to_owned(), role: "team".to_owned() })).await;
    let is_ended: Vec<bool> = kinds.map(|kind| matches!(kind, Some(Kind::Ended(_)))).collect().await;
    assert_eq!(is_ended.into_iter().skip_while(|is_ended| !is_ended).collect::<Vec<_>>(), [true, true]);
}

//! The responses of a member that has not applied the entries that the others have.

use d_engine_proto::DetailedStatus;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::watch_client::WatchClient;
use d_engine_proto::v1::watch_request::Action;

use super::pipeline::{ask, get};
use super::*;
pub(super) use crate::cluster::{ApplyGate, PausableStore, pause_apply};
use crate::consensus::Role;
use crate::engine::Pipeline;

/// A leader that has written a key, and a learner.
async fn start(gate: &ApplyGate) -> Cluster {
    let cluster = Cluster::start_beside(None, 2, &config(), Some((2, gate))).await;
    let leader = &cluster.0[0];
    within(leader.engine.consensus().leading_changes().wait_for(|is_leading| *is_leading)).await.unwrap();
    leader.put("k").await;
    cluster
}

async fn change(leader: &Node, change: Change) {
    let change = Some(v1::AccessChange { change: Some(change) });
    leader.engine.change_auth(v1::ChangeAccessRequest { change }, soon()).await.unwrap();
}

/// Adds the administrators `root` and `alice`, whose passwords are their names.
pub(super) async fn enable_authentication(leader: &Node) {
    for user in ["root", "alice"] {
        let password = Some(v1::Password { form: Some(v1::password::Form::Text(user.to_owned())) });
        change(leader, Change::AddUser(v1::UserPassword { user: user.to_owned(), password, keep_old: false })).await;
        change(leader, Change::GiveRole(v1::UserRole { user: user.to_owned(), role: "root".to_owned() })).await;
    }
    change(leader, Change::SetMode(v1::AccessMode::On.into())).await;
}

async fn log_in(node: &Node, user: &str) -> Engine {
    let login = v1::LoginRequest { user: user.to_owned(), password: user.to_owned() };
    let token = node.engine.login(login, soon()).await.unwrap().token;
    node.engine.on_behalf_of(Some(crate::engine::Caller::new(None, None, Some(&token), None)))
}

/// An eventual read of the key.
async fn read(engine: &Engine) -> Result<Option<v1::KeyValue>, EngineError> {
    let read = v1::ReadOptions { consistency: Consistency::Eventual.into(), ..Default::default() };
    let answer = engine.get(v1::GetRequest { key: "k".into(), read: Some(read) }, soon()).await?;
    Ok(answer.kv)
}

/// The same read, as clients send it.
async fn read_in_a_pipeline(engine: &Engine) -> Result<bool, Option<ErrorCode>> {
    let replies = ask(&mut Pipeline::new(engine.clone()), vec![get("k", Consistency::Eventual)]).await;
    match &replies[0] {
        Reply::Get(answer) => Ok(answer.kv.is_some()),
        Reply::Error(error) => Err(error.detail.as_ref().and_then(|detail| ErrorCode::from_number(detail.code))),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_no_data_yet_sends_reads_and_watches_to_others() {
    let gate = ApplyGate::default();
    let release = pause_apply(&gate);
    let cluster = start(&gate).await;
    let Node { engine, kv, .. } = &cluster.0[1];
    let unavailable = Some(ErrorCode::Unavailable);
    // Its leader tells it that there is data.
    within(async {
        while code(read(engine).await) != unavailable {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(read_in_a_pipeline(engine).await, Err(unavailable));
    assert_eq!(code(engine.get_value(b"k", Consistency::Eventual, soon()).await), unavailable);
    let watch = |from_revision| {
        let range = Some(v1::KeyRange { start: "k".into(), end: "l".into() });
        engine.watch(&v1::WatchCreate { range, from_revision, ..Default::default() })
    };
    assert_eq!(code(watch(0)), unavailable);
    assert_eq!(code(watch(1)), unavailable);

    drop(release);
    within(engine.consensus().wait_until_joined()).await;
    within(kv.revisions().wait_for(|revision| *revision >= Revision(1))).await.unwrap();
    assert!(read(engine).await.unwrap().is_some());
    assert_eq!(read_in_a_pipeline(engine).await, Ok(true));
    assert_eq!(watch(0).unwrap().from(), Revision(2));
}

/// Embedding applications may do so. Clients ask other members, since this node may be about to
/// replace a member.
#[tokio::test(flavor = "multi_thread")]
async fn before_there_is_a_cluster_only_programs_that_embed_the_node_read_that_there_is_nothing() {
    let silent = listen().await;
    let cluster = Cluster::start_beside(Some(&silent), 1, &config(), None).await;
    let engine = &cluster.0[0].engine;
    assert_eq!(engine.get_value(b"k", Consistency::Eventual, soon()).await.unwrap(), None);
    assert_eq!(read(engine).await.unwrap(), None);
    assert_eq!(read_in_a_pipeline(engine).await, Err(Some(ErrorCode::Unavailable)));
}

/// Otherwise a client that waits there for a lock would wait forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_on_a_member_that_hears_its_leader_and_applies_nothing_any_more() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let Node { engine, address, .. } = &cluster.0[1];
    within(engine.consensus().leader_changes().wait_for(Option::is_some)).await.unwrap();
    within(engine.consensus().wait_until_joined()).await;
    let _release = pause_apply(&gate);
    cluster.0[0].put("other").await;

    let range = Some(v1::KeyRange { start: "k".into(), end: "l".into() });
    let create = Action::Create(v1::WatchCreate { range, ..Default::default() });
    let requests = stream::iter([v1::WatchRequest { watch_id: 1, action: Some(create) }]).chain(stream::pending());
    let mut client = WatchClient::connect(format!("http://{address}")).await.unwrap();
    let mut answers = within(client.watch(requests)).await.unwrap().into_inner();
    let ended = within(async {
        loop {
            if let Err(ended) = answers.message().await {
                return ended;
            }
        }
    });
    assert_eq!(DetailedStatus::from_status(&ended.await).unwrap().code(), Some(ErrorCode::Unavailable));
    assert!(engine.leader().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_behind_catches_up_only_for_a_caller_with_credentials() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    enable_authentication(&cluster.0[0]).await;
    within(cluster.0[1].engine.consensus().wait_until_joined()).await;
    let anonymous = cluster.0[1].engine.on_behalf_of(Some(crate::engine::Caller::new(None, None, None, None)));
    until("authentication is enabled there", || anonymous.check_credentials().is_err()).await;
    let with_token = anonymous.on_behalf_of(Some(crate::engine::Caller::new(None, None, Some("99.00"), None)));

    let release = pause_apply(&gate);
    change(&cluster.0[0], Change::SetMode(v1::AccessMode::Off.into())).await;
    assert_eq!(code(anonymous.authenticate().await), Some(ErrorCode::Unauthenticated));
    // Polled in this order, so the check begins while the member is behind.
    let (authenticated, ()) = futures_util::future::join(with_token.authenticate(), async { drop(release) }).await;
    authenticated.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_serves_nothing_by_permissions_that_its_predecessor_has_revoked() {
    let gate = ApplyGate::default();
    let cluster = Cluster::start_beside(None, 3, &config(), Some((2, &gate))).await;
    let transfer = |to| v1::TransferLeadershipRequest { to };
    cluster.roles().await.0.engine.transfer_leadership(transfer(1), soon()).await.unwrap();
    let (old, new) = (cluster.roles().await.0, &cluster.0[1]);
    enable_authentication(old).await;
    let lease = old.grant(LONG_MS).await.get();
    old.engine.put(v1::PutRequest { lease, ..put("k") }, soon()).await.unwrap();
    let (root, alice) = (log_in(new, "root").await, log_in(new, "alice").await);

    let (release, engine) = (pause_apply(&gate), old.engine.clone());
    change(old, Change::TakeRole(v1::UserRole { user: "alice".to_owned(), role: "root".to_owned() })).await;
    tokio::spawn(async move { engine.transfer_leadership(transfer(2), soon()).await });
    until("the member that is behind leads", || new.engine.consensus().role() == Role::Leader).await;

    let renewal = Request::LeaseRenew(v1::LeaseRenewRequest { lease });
    let removal = Some(v1::change_member_request::Change::Remove(v1::RemoveMember { id: 3 }));
    let removal = Request::ChangeMember(v1::ChangeMemberRequest { change: removal, force: false });
    let requests = [renewal.clone(), removal, Request::TransferLeadership(transfer(2))];
    let revoked = join_all(requests.map(|request| alice.run(request, soon())));
    // Polled in this order, so the requests arrive while the leader is behind.
    let (revoked, permitted, ()) =
        futures_util::future::join3(revoked, root.run(renewal, soon()), async { drop(release) }).await;
    // Until its lease is valid, a leader has the client retry a renewal that it would deny.
    let is_rejected =
        |error: &EngineError| error.detail().permission_denied || matches!(error, EngineError::Unavailable { .. });
    assert!(revoked.iter().all(|result| result.as_ref().is_err_and(is_rejected)), "{revoked:?}");
    permitted.unwrap();
}

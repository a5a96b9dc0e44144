//! Resources behind handles: how they end, and how they are released. The nodes are fakes.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use d_engine_bridge::messages::{
    Claim, ClientReply, ClientRequest, Done, Handle, LeasePage, OpenWatch, Operation, Reply, Update,
};
use d_engine_bridge::{Backlog, ClientCore, Core, IoThread, Notices, Queue, Request, Submission};
use d_engine_client::{Bytes, CancellationToken, Client, ErrorKind, KeyRange, Revision};
use d_engine_fake_nodes::fake_store::{self, FakeStore, put};
use d_engine_fake_nodes::{Behaviour, FakeNode, TIMEOUT, client, cluster, eventually};
use d_engine_proto::v1::{self, answer, operation};
use futures_util::FutureExt;
use parking_lot::Mutex;

/// Longer than any test.
pub(crate) const TTL_MS: u64 = 3_600_000;

pub(crate) fn core_of(client: Client) -> ClientCore {
    ClientCore::new(client, Notices::default(), IoThread::next().unwrap())
}

pub(crate) fn setup() -> (FakeStore, Vec<FakeNode>, ClientCore) {
    let store = FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    let core = core_of(fake_store::client(&nodes));
    (store, nodes, core)
}

pub(crate) async fn call(core: &ClientCore, operation: ClientRequest, timeout: Option<Duration>) -> Reply {
    call_until(core, operation, timeout, CancellationToken::new()).await
}

pub(crate) async fn call_until(
    core: &ClientCore,
    operation: ClientRequest,
    timeout: Option<Duration>,
    cancel: CancellationToken,
) -> Reply {
    let submission = Submission { request: Request::Client(operation), timeout, namespace: None, trace: None };
    core.call(submission, cancel).await
}

pub(crate) async fn open(core: &ClientCore, operation: ClientRequest) -> Handle {
    match call(core, operation, Some(TIMEOUT)).await {
        Reply::Client(ClientReply::Opened(opened)) => Handle { handle: opened.handle },
        other => panic!("{other:?}"),
    }
}

fn lease() -> ClientRequest {
    ClientRequest::KeepLease(v1::LeaseGrantRequest { ttl_ms: TTL_MS, ..v1::LeaseGrantRequest::default() })
}

pub(crate) fn lock() -> ClientRequest {
    ClientRequest::Lock(Claim { name: "lock".into(), ttl_ms: TTL_MS, ..Claim::default() })
}

fn done() -> Reply {
    Reply::Client(ClientReply::Done(Done {}))
}

pub(crate) fn error(reply: &Reply) -> Option<ErrorKind> {
    match reply {
        Reply::Protocol(answer::Reply::Error(error)) => ErrorKind::from_number(error.detail.as_ref()?.code),
        _ => None,
    }
}

/// The first one to get the error may be another reader, or may have been cancelled at that moment.
#[tokio::test]
async fn every_reader_is_told_why_a_watch_or_an_observer_has_ended() {
    let (store, _nodes, core) = setup();
    let watch = open(&core, ClientRequest::Watch(OpenWatch::default())).await;
    // The change that it waits for is no longer in the history.
    store.compact(2);
    for _ in 0..2 {
        let ended = call(&core, ClientRequest::NextUpdate(watch), Some(TIMEOUT)).await;
        assert_eq!(error(&ended), Some(ErrorKind::Compacted), "{ended:?}");
    }

    // What the observer waits for comes after that.
    store.apply(&[put("key", "value")]);
    let observer = open(&core, ClientRequest::Observe(Claim { name: "boss".into(), ..Claim::default() })).await;
    let next = || call(&core, ClientRequest::NextLeader(observer), Some(TIMEOUT));
    assert_eq!(error(&next().await), None, "nobody leads");
    core.close_within(Duration::ZERO).await;
    for _ in 0..2 {
        assert_eq!(error(&next().await), Some(ErrorKind::Closed));
    }
}

/// A host that stores its position needs the cursor, also if no client changes its keys for hours.
#[tokio::test]
async fn a_watch_advances_its_cursor_and_reports_progress_only_on_request() {
    let store = FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    nodes[0].set(|script| script.bookmarks = true);
    let core = core_of(fake_store::client(&nodes));
    let range = Some(v1::KeyRange { start: "key".into(), end: "kez".into() });
    let quiet = open(&core, ClientRequest::Watch(OpenWatch { range: range.clone(), ..OpenWatch::default() })).await;
    let with_progress = OpenWatch { range, progress: true, ..OpenWatch::default() };
    let with_progress = open(&core, ClientRequest::WatchFromSnapshot(with_progress)).await;
    let revision = store.apply(&[put("another", "value")]);
    let progress = call(&core, ClientRequest::NextUpdate(with_progress), Some(TIMEOUT)).await;
    assert_eq!(progress, Reply::Client(ClientReply::Update(Update { revision, events: Vec::new() })));
    let cursor = || core.cursor(quiet.handle).map(Revision::get);
    tokio::select! {
        reply = call(&core, ClientRequest::NextUpdate(quiet), None) => panic!("{reply:?}"),
        () = eventually("the cursor moves", || cursor() == Some(revision)) => {}
    }
    core.forget(quiet.handle);
    assert_eq!(cursor(), None);
}

#[tokio::test]
async fn a_release_that_timed_out_is_completed_by_the_next_one() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], TIMEOUT));
    for operation in [lease(), lock()] {
        let held = open(&core, operation).await;
        nodes[0].behave(Behaviour::Silent);
        let released = call(&core, ClientRequest::Release(held), Some(Duration::from_millis(50))).await;
        assert!(error(&released).is_some() && !core.is_held(held.handle), "{released:?}");
        nodes[0].behave(Behaviour::Serve);
        for _ in 0..2 {
            assert_eq!(call(&core, ClientRequest::Release(held), Some(TIMEOUT)).await, done());
            assert_eq!(nodes[0].store().lock().leases.len(), 0);
        }
    }
}

/// After the error, the host might never try again.
#[tokio::test]
async fn a_lock_whose_release_failed_is_free_soon_after_the_outage() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], TIMEOUT));
    let held = open(&core, lock()).await;
    nodes[0].behave(Behaviour::Silent);
    let released = call(&core, ClientRequest::Release(held), Some(Duration::from_millis(50))).await;
    assert!(error(&released).is_some(), "{released:?}");
    nodes[0].behave(Behaviour::Serve);
    eventually("others can have it", || nodes[0].store().lock().leases.is_empty()).await;
}

#[tokio::test]
async fn an_attempt_at_a_lock_ends_when_it_is_cancelled() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], 4 * TIMEOUT));
    open(&core, lock()).await;
    let attempt = ClientRequest::Lock(Claim { name: "lock".into(), now: true, ..Claim::default() });
    let operations = || nodes[0].script.lock().operations;
    nodes[0].behave(Behaviour::Silent);
    let (begun, cancel) = (operations(), CancellationToken::new());
    let cancellation = async {
        eventually("it asks who holds the lock", || operations() > begun).await;
        cancel.cancel();
    };
    let ends = async { tokio::join!(call_until(&core, attempt, None, cancel.clone()), cancellation) };
    let (reply, ()) = tokio::time::timeout(TIMEOUT, ends).await.unwrap();
    assert_eq!(error(&reply), Some(ErrorKind::Cancelled));
}

/// A wait for its loss may still refer to it.
#[tokio::test]
async fn a_lock_that_is_forgotten_right_before_its_client_closes_is_released() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], TIMEOUT));
    let held = open(&core, lock()).await;
    let mut lost = Box::pin(call(&core, ClientRequest::Lost(held), None));
    assert!(lost.as_mut().now_or_never().is_none());
    core.forget(held.handle);
    core.close_within(Duration::ZERO).await;
    assert_eq!(nodes[0].store().lock().leases.len(), 0, "others would wait for its time to live");
    assert_eq!(lost.await, done());
}

/// Simulates a busy machine: the queue's driver does not run until it receives a permit.
struct Delayed(Arc<ClientCore>, Mutex<Receiver<()>>);

impl Core for Delayed {
    async fn call(&self, submission: Submission, cancel: CancellationToken) -> Reply {
        self.1.lock().recv().unwrap();
        self.0.call(submission, cancel).await
    }

    fn io_thread(&self) -> &IoThread {
        self.0.io_thread()
    }

    fn backlog(&self) -> Backlog {
        self.0.backlog()
    }
}

#[tokio::test]
async fn an_operation_that_is_submitted_right_before_its_client_closes_has_time_to_finish() {
    let store = FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    let core = Arc::new(core_of(fake_store::client(&nodes)));
    let (permit, permits) = sync_channel(1);
    let queue = Queue::open(Delayed(Arc::clone(&core), Mutex::new(permits))).unwrap();
    let put = operation::Request::Put(v1::PutRequest { key: "key".into(), ..v1::PutRequest::default() });
    queue.begin([Operation { id: 1, request: Some(put), ..Operation::default() }]).unwrap();
    let mut closed = Box::pin(core.close_within(TIMEOUT));
    assert_eq!(closed.as_mut().now_or_never(), None);
    permit.send(()).unwrap();
    assert!(closed.await, "no call was cut off");
    assert_eq!(store.list(&v1::KeyRange::default(), store.revision()).len(), 1);
}

/// Otherwise it would get the lock when no caller can use it any more, and others would wait for its TTL.
#[tokio::test]
async fn closing_a_client_withdraws_its_pending_claims() {
    let (store, _nodes, core) = setup();
    open(&core, lease()).await;
    let held = open(&core, lock()).await;
    let mut waiting = Box::pin(call(&core, lock(), None));
    let claimants = || store.list(&v1::KeyRange::default(), store.revision()).len();
    tokio::select! {
        reply = &mut waiting => panic!("two have the lock: {reply:?}"),
        () = eventually("it stands in the queue", || claimants() == 2) => {}
    }
    // From here on no thread polls the waiting call: its thread may be the one that closes the client, in a signal
    // handler.
    core.close_within(Duration::ZERO).await;
    assert_eq!((claimants(), store.leases().len()), (0, 1), "the lease that it kept lasts for its time to live");
    assert!(!core.is_held(held.handle));
    assert_eq!(error(&waiting.await), Some(ErrorKind::Closed));
    let newcomer = call(&core, lock(), None).now_or_never().unwrap();
    assert_eq!(error(&newcomer), Some(ErrorKind::Closed));
}

#[tokio::test]
async fn a_check_for_loss_with_a_zero_timeout_does_not_wait() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], TIMEOUT));
    let held = open(&core, lock()).await;
    let check = || call(&core, ClientRequest::Lost(held), Some(Duration::ZERO)).now_or_never().unwrap();
    assert!(error(&check()).is_some(), "it is held");
    core.forget(held.handle);
    assert_eq!(check(), done());
}

#[tokio::test]
async fn a_detached_cache_lives_as_long_as_its_subscription() {
    let (store, _nodes, core) = setup();
    let cache = open(&core, ClientRequest::Cache(v1::KeyRange::default())).await;
    let changes = open(&core, ClientRequest::WatchCache(cache)).await;
    core.detach(cache.handle);
    store.apply(&[put("key", "value")]);
    assert_eq!(error(&call(&core, ClientRequest::NextUpdate(changes), Some(TIMEOUT)).await), None);
    core.detach(changes.handle);
    eventually("the cache is freed", || core.cache(cache.handle).is_none()).await;
}

#[tokio::test]
async fn a_detached_lock_keeps_its_client_until_it_is_lost() {
    let (store, nodes, core) = setup();
    let notices = core.notices().clone();
    core.detach(open(&core, lock()).await.handle);
    drop(core);
    assert_eq!(fake_store::client(&nodes).lock("lock").acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    assert_eq!(notices.next().now_or_never(), None);
    store.end_lease(store.leases()[0]);
    assert_eq!(fake_store::soon("the client is freed", notices.next()).await, None);
}

#[tokio::test]
async fn a_cache_that_was_closed_fails_every_read() {
    let store = FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    store.apply(&[put("key", "value")]);
    let core = core_of(fake_store::client(&nodes));
    let Handle { handle } = open(&core, ClientRequest::Cache(KeyRange::prefix("k").into())).await;
    let kind = |error: Option<v1::OperationError>| ErrorKind::from_number(error?.detail?.code);
    assert_eq!((core.cached(handle, &KeyRange::all()).kvs.len(), core.cache_error(handle)), (1, None));
    assert_eq!(kind(core.cache_get(handle, b"other").err()), Some(ErrorKind::InvalidArgument));
    core.forget(handle);
    for failure in
        [core.cached(handle, &KeyRange::all()).failure, core.cache_get(handle, b"key").err(), core.cache_error(handle)]
    {
        assert_eq!(kind(failure), Some(ErrorKind::Closed));
    }
}

#[tokio::test]
async fn the_cursor_of_leases_leads_through_all_pages_up_to_the_limit() {
    let (store, _nodes, core) = setup();
    for _ in 0..5 {
        open(&core, lease()).await;
    }
    for (limit, expected) in [(0, 5), (4, 4), (9, 5)] {
        let request = Some(v1::LeaseListRequest { limit, ..v1::LeaseListRequest::default() });
        let (mut cursor, mut listed) = (Bytes::new(), Vec::new());
        loop {
            let reply = call(&core, ClientRequest::LeasePage(LeasePage { request, cursor }), None).await;
            let Reply::Client(ClientReply::Page(page)) = reply else { panic!("{reply:?}") };
            listed.extend(page.leases.iter().map(|summary| summary.lease));
            cursor = page.cursor.into();
            if cursor.is_empty() {
                break;
            }
        }
        assert_eq!(listed, store.leases()[..expected]);
    }
    let malformed = ClientRequest::LeasePage(LeasePage { request: None, cursor: "1-x-1".into() });
    assert_eq!(error(&call(&core, malformed, None).await), Some(ErrorKind::InvalidArgument));
}

#[tokio::test]
async fn a_watch_rejects_options_that_it_cannot_apply() {
    let nodes = cluster(1);
    let core = core_of(client(&[&nodes[0]], TIMEOUT));
    let nothing = ClientRequest::Watch(OpenWatch { no_puts: true, no_deletes: true, ..OpenWatch::default() });
    let filtered = ClientRequest::WatchFromSnapshot(OpenWatch { keys_only: true, ..OpenWatch::default() });
    for request in [nothing, filtered] {
        assert_eq!(error(&call(&core, request, None).await), Some(ErrorKind::InvalidArgument));
    }
}

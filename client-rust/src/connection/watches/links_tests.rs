use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use super::super::MAILBOX_BYTES_MAX;
use super::super::fixture::{big, created, events};
use super::*;
use crate::connection::{Connections, Security, Tasks};
use crate::types::IntoBytes;

fn subscribe(link: &Arc<Link>, namespace: &Namespace) -> Subscription {
    link.state.lock().add(link, v1::WatchCreate::default(), namespace, MAILBOX_BYTES_MAX)
}

fn deliver(link: &Link, watch_id: u64, also: Vec<u64>, kind: Kind) {
    let delivered = link.deliver(v1::WatchResponse { watch_id, also, kind: Some(kind) }).now_or_never();
    assert!(delivered.is_some(), "few watches are told at once");
}

fn put(watch: &Subscription, answer: &Kind) -> bool {
    watch.mailbox.put(WatchMessage::read(answer, &Namespace::default()), &mut WakeBatch::default())
}

fn take(watch: &mut Subscription) -> Option<Delivery> {
    match watch.poll_next(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(delivery) => Some(delivery),
        Poll::Pending => None,
    }
}

#[track_caller]
fn take_update(watch: &mut Subscription) -> WatchUpdate {
    match take(watch) {
        Some(Delivery::Update(update)) => update,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_watch_without_a_creation_is_no_watch() {
    let failed = |watch: &mut Subscription| matches!(take(watch), Some(Delivery::Ended(EndReason::Failed(_))));
    let mut watch = subscribe(&Arc::default(), &Namespace::default());
    put(&watch, &big(1));
    assert!(failed(&mut watch));
    let mut watch = subscribe(&Arc::default(), &Namespace::default());
    put(&watch, &created(1));
    put(&watch, &created(1));
    assert!(!failed(&mut watch) && failed(&mut watch));
}

/// Messages for the same watches are joined if the node could have sent them as one.
#[test]
fn answers_are_joined_if_nothing_is_lost_by_it() {
    let answer = |ids: &[u64], revisions: &[u64], incomplete| v1::WatchResponse {
        watch_id: ids[0],
        also: ids[1..].to_vec(),
        kind: Some(Kind::Events(events(revisions, incomplete))),
    };
    let joins = |one: &v1::WatchResponse, next: &v1::WatchResponse| {
        let (mut joined, mut rest) = (one.clone(), next.clone());
        let joins = join(&mut joined, &mut rest);
        assert!(joins || (&joined, &rest) == (one, next), "what is not joined stays as it is");
        joins.then_some(joined)
    };
    let first = answer(&[1, 2], &[3, 4], false);
    assert_eq!(joins(&first, &answer(&[1, 2], &[5, 5], false)), Some(answer(&[1, 2], &[3, 4, 5, 5], false)));
    assert_eq!(joins(&first, &answer(&[1, 2, 3], &[5], false)), None, "for others, too");
    assert_eq!(joins(&first, &answer(&[1, 2], &[4, 5], false)), None, "it tells again what the first one told");
    assert_eq!(joins(&first, &answer(&[1, 2], &[5], true)), None, "half a revision would keep back whole ones");
    assert_eq!(joins(&answer(&[1], &[3], true), &answer(&[1], &[3], false)), None);
    let other = |kind| v1::WatchResponse { kind: Some(kind), ..first.clone() };
    assert_eq!(joins(&first, &other(Kind::Bookmark(v1::WatchBookmark { revision: 9 }))), None);
    let many: Vec<_> = (1..=5).map(|revision| other(big(revision))).collect();
    let joined = many.iter().skip(1).try_fold(many[0].clone(), |joined, next| joins(&joined, next));
    assert_eq!(joined, None, "no answer is that large");
}

fn requests(link: &Link) -> Vec<(u64, bool)> {
    let state = link.state.lock();
    let is_create = |request: &v1::WatchRequest| matches!(request.action, Some(v1::watch_request::Action::Create(_)));
    state.requests.iter().map(|request| (request.watch_id, is_create(request))).collect()
}

#[tokio::test]
async fn a_dropped_watch_is_cancelled_if_it_was_sent_and_forgotten_if_not() {
    let link = Arc::new(Link::default());
    let add = || subscribe(&link, &Namespace::default());
    let (first, second, _third) = (add(), add(), add());
    assert_eq!(link.next_request().await.map(|request| request.watch_id), Some(1));
    drop(first);
    drop(second);
    assert_eq!(requests(&link), [(3, true), (1, false)]);
    assert_eq!(link.state.lock().phase, Phase::Opening);
}

#[tokio::test]
async fn a_link_ends_with_its_last_watch_and_its_requests_with_it() {
    let link = Arc::new(Link::default());
    drop(subscribe(&link, &Namespace::default()));
    assert_eq!(link.state.lock().phase, Phase::Ended);
    assert_eq!(link.next_request().await, None);
}

/// A runtime that is shutting down drops the task of a new link while it is being started.
#[test]
fn a_watch_that_is_opened_as_the_clients_runtime_ends_ends_too() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let tasks = Tasks::new(runtime.handle());
    drop(runtime);
    let connections = Connections::new(
        crate::connection::ConnectTimeouts::fixed(Duration::ZERO),
        Security::default(),
        None,
        tasks.clone(),
        || (),
    );
    let watches = WatchLinks::default();
    let network = Arc::new(Network { tasks, connections, watches, refresh_requested: Notify::new() });
    let (address, create) = (Address::parse("node:1").unwrap(), v1::WatchCreate::default());
    let mut watch = network.watches.subscribe(&network, &address, create, &Namespace::default(), MAILBOX_BYTES_MAX);
    assert!(matches!(take(&mut watch), Some(Delivery::Ended(EndReason::Failed(Failure::Lost(_))))));
}

/// A message that names several watches reaches each of them as if it were alone: with its own namespace, and whatever
/// happens to the others.
#[test]
fn an_answer_for_several_watches_reaches_each() {
    let link = Arc::new(Link::default());
    let add = |namespace: &Namespace| subscribe(&link, namespace);
    let whole = Namespace::default();
    let (mut first, mut second) = (add(&whole), add(&whole.nested(&"ns/".into_bytes())));
    let (gone, mut full) = (add(&whole), add(&whole));
    let answer = |watch_id, also, kind| deliver(&link, watch_id, also, kind);
    for watch in [&first, &second, &gone, &full] {
        answer(watch.id, Vec::new(), created(1));
    }
    for revision in 1..=3 {
        answer(full.id, Vec::new(), big(revision));
    }
    let gone_id = gone.id;
    drop(gone);
    let value = Bytes::from(vec![0; MAILBOX_BYTES_MAX as usize / 4]);
    let kv = v1::KeyValue { key: "ns/k".into_bytes(), value, mod_revision: 9, ..v1::KeyValue::default() };
    let event = v1::WatchEvent { kind: v1::watch_event::Kind::Put.into(), kv: Some(kv), previous: None };
    let events = Kind::Events(v1::WatchEvents { events: vec![event], incomplete: false });
    answer(gone_id, vec![full.id, second.id, first.id], events);

    let key_of = |watch: &mut Subscription| {
        assert!(matches!(take(watch), Some(Delivery::Created(_))));
        let update = take_update(watch);
        assert!(take(watch).is_none(), "it came twice");
        update.events[0].key().clone()
    };
    assert_eq!(key_of(&mut first), "ns/k");
    assert_eq!(key_of(&mut second), "k");
    assert!(matches!(take(&mut full), Some(Delivery::Created(_))));
    for revision in 1..=3 {
        assert_eq!(take_update(&mut full).revision, Revision(revision));
    }
    assert!(matches!(take(&mut full), Some(Delivery::Ended(EndReason::Overrun))));
}

/// The link caches the recipients of the last message, but none that is gone.
#[test]
fn the_next_answer_is_for_those_who_are_left() {
    let link = Arc::new(Link::default());
    let add = || subscribe(&link, &Namespace::default());
    let (first, leaver, last) = (add(), add(), add());
    let (ids, memory) = ([first.id, leaver.id, last.id], Arc::downgrade(&leaver.mailbox));
    let answer = |kind| deliver(&link, ids[0], ids[1..].to_vec(), kind);
    answer(created(1));
    answer(Kind::Events(events(&[1], false)));
    drop(leaver);
    assert!(memory.upgrade().is_none(), "the mailbox outlives its watch");
    answer(Kind::Events(events(&[2], false)));
    answer(Kind::Events(events(&[3], false)));
    for mut watch in [first, last] {
        assert!(matches!(take(&mut watch), Some(Delivery::Created(_))));
        for expected in 1..=3 {
            assert_eq!(take_update(&mut watch).revision, Revision(expected));
        }
    }
}

/// Delivering to many recipients yields to other tasks. A watch that ends then must not stay in the cache.
#[tokio::test]
async fn many_recipients_all_get_a_message_although_one_ends_meanwhile() {
    let link = Arc::new(Link::default());
    let mut watches: Vec<_> = (0..3 * SHARERS_MAX).map(|_| subscribe(&link, &Namespace::default())).collect();
    let ids: Vec<_> = watches.iter().map(|watch| watch.id).collect();
    let answer = |kind| v1::WatchResponse { watch_id: ids[0], also: ids[1..].to_vec(), kind: Some(kind) };
    link.deliver(answer(created(1))).await;
    let mut telling = Box::pin(link.deliver(answer(Kind::Events(events(&[1], false)))));
    assert!(telling.as_mut().now_or_never().is_none(), "all are told in one go");
    let leaver = watches.remove(0);
    let memory = Arc::downgrade(&leaver.mailbox);
    drop(leaver);
    telling.await;
    assert!(memory.upgrade().is_none(), "the mailbox outlives its watch");
    for watch in &mut watches {
        assert!(matches!(take(watch), Some(Delivery::Created(_))));
        assert_eq!(take_update(watch).revision, Revision(1));
        assert!(take(watch).is_none(), "it came twice");
    }
}

#[derive(Default)]
struct Reader(AtomicUsize);

impl Wake for Reader {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Two readers have opened three watches each; the node names them in an order of its own.
#[test]
fn a_reader_of_several_watches_is_woken_once_until_it_reads_again() {
    let link = Arc::new(Link::default());
    let mut watches: Vec<_> = (0..6).map(|_| subscribe(&link, &Namespace::default())).collect();
    let ids: Vec<_> = [2, 5, 0, 3, 1, 4].iter().map(|index: &usize| watches[*index].id).collect();
    let answer = |kind| deliver(&link, ids[0], ids[1..].to_vec(), kind);
    answer(created(1));
    let readers = [Arc::new(Reader::default()), Arc::new(Reader::default())];
    for round in 1..=3 {
        for (index, watch) in watches.iter_mut().enumerate() {
            let waker = Waker::from(Arc::clone(&readers[index / 3]));
            while watch.poll_next(&mut Context::from_waker(&waker)).is_ready() {}
        }
        answer(Kind::Events(events(&[2 * round], false)));
        answer(Kind::Events(events(&[2 * round + 1], false)));
        let woken = readers.each_ref().map(|reader| reader.0.load(Ordering::Relaxed) as u64);
        assert_eq!(woken, [round; 2]);
    }
}

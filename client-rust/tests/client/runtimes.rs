//! A client that is built on one runtime and used from another, while its own runtime does not run or has ended.

use std::time::Duration;

use d_engine_client::{CacheState, Error, ErrorKind, KeyRange, LeaseState, Outcome};
use tokio::runtime::{Builder, Runtime};

use super::pipeline::{kinds, slow_link};
use crate::fake_store;
use crate::support::{Behaviour, TIMEOUT, builder, client, cluster, elect, introduce};

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Waits on `runtime` for work that must end by itself.
fn wait<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.unwrap() })
}

/// The client's runtime does not run, as if it were blocked by something else.
#[test]
fn a_call_ends_by_its_callers_timer_while_the_clients_runtime_stands_still() {
    let nodes = cluster(1);
    let (home, elsewhere) = (runtime(), runtime());
    let client = home.block_on(async { client(&[&nodes[0]], TIMEOUT) });
    let brief = Duration::from_millis(200);
    let check = |error: Error| {
        assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded), "{error}");
        assert!(error.to_string().contains("runtime"), "{error}");
    };
    check(wait(&elsewhere, client.get("k").timeout(brief).into_future()).unwrap_err());
    home.block_on(async { client.put("k", "1").await.unwrap() });
    // There is a connection now, but its tasks do not run.
    check(wait(&elsewhere, client.get("k").timeout(brief).into_future()).unwrap_err());
    check(wait(&elsewhere, client.put("k", "2").timeout(brief).into_future()).unwrap_err());
    assert!(!wait(&elsewhere, client.close_within(brief)), "what it runs cannot end");
}

/// Without a session, a write is sent once and has the whole timeout. The client checks only then whether its runtime
/// runs.
#[test]
fn a_silent_node_is_not_blamed_on_a_runtime_that_runs() {
    let nodes = cluster(1);
    let home = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let elsewhere = runtime();
    let client = home.block_on(async { builder(&[&nodes[0]], TIMEOUT).sessions(false).build().unwrap() });
    for _ in 0..3 {
        wait(&elsewhere, client.put("k", "1").into_future()).unwrap();
    }
    nodes[0].behave(Behaviour::Silent);
    let mut blamed = 0;
    for _ in 0..10 {
        let write = client.put("k", "2").timeout(Duration::from_millis(5));
        let error = wait(&elsewhere, write.into_future()).unwrap_err();
        blamed += usize::from(error.to_string().contains("runtime"));
    }
    // A busy machine may delay the runtime now and then.
    assert!(blamed < 5, "{blamed} of 10");
}

/// The answer takes longer than a quarter of the call's timeout, after which a read leaves a silent node.
#[test]
fn a_large_answer_over_a_slow_link_is_waited_for_also_from_another_runtime() {
    let mut nodes = cluster(1);
    let home = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let elsewhere = runtime();
    let value = vec![7_u8; 1 << 20];
    home.block_on(async { client(&[&nodes[0]], TIMEOUT).put("large", value.clone()).await.unwrap() });
    nodes[0].address = home.block_on(slow_link(nodes[0].address.clone()));
    introduce(&nodes);
    elect(&nodes, 0, 1);
    let client = home.block_on(async { client(&[&nodes[0]], Duration::from_secs(5)) });
    for _ in 0..3 {
        wait(&elsewhere, client.get("small").into_future()).unwrap();
    }
    assert!(wait(&elsewhere, client.get("large").into_future()).unwrap().into_value().unwrap() == value);
    assert_eq!(client.stats().retries, 0, "a copy was sent");
}

/// This happens with one client for several `#[tokio::test]` functions.
#[test]
fn a_client_whose_runtime_has_ended_says_so_at_once_and_so_does_what_was_opened() {
    let store = fake_store::FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    let (home, elsewhere) = (runtime(), runtime());
    let open = async {
        let client = fake_store::client(&nodes);
        client.put("k", "1").await.unwrap();
        let watch = client.watch("k").await.unwrap();
        let cache = client.cache(KeyRange::all()).await.unwrap();
        let keeper = client.keep_lease(Duration::from_secs(3600)).await.unwrap();
        (client, watch, cache, keeper)
    };
    let (client, mut watch, cache, keeper) = home.block_on(open);
    drop(home);
    let retries = client.stats().retries;
    for error in [
        wait(&elsewhere, client.get("k").into_future()).unwrap_err(),
        wait(&elsewhere, client.put("k", "2").into_future()).unwrap_err(),
        wait(&elsewhere, client.watch("k").into_future()).unwrap_err(),
        wait(&elsewhere, watch.next()).unwrap().unwrap_err(),
    ] {
        assert_eq!(kinds(&error), (ErrorKind::Closed, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains("runtime"), "{error}");
    }
    assert_eq!(client.stats().retries, retries);
    wait(&elsewhere, keeper.lost());
    assert_eq!((keeper.state(), cache.state()), (LeaseState::Lost, CacheState::Ended));
    assert!(wait(&elsewhere, client.close_within(TIMEOUT)));
}

/// Waits for `work` on a thread without a runtime.
fn wait_here<T>(work: impl Future<Output = T>) -> T {
    struct Thread(std::thread::Thread);
    impl std::task::Wake for Thread {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut work = std::pin::pin!(work);
    let waker = std::sync::Arc::new(Thread(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    loop {
        match work.as_mut().poll(&mut context) {
            std::task::Poll::Ready(result) => return result,
            std::task::Poll::Pending => std::thread::park(),
        }
    }
}

/// A program without a runtime waits for a call, and has no timers of its own.
#[test]
fn calls_may_be_made_where_no_runtime_is() {
    let nodes = cluster(1);
    let home = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let client = home.block_on(async { client(&[&nodes[0]], TIMEOUT) });
    // The first call waits for a connection, the second one only for its answer.
    for _ in 0..2 {
        wait_here(client.put("k", "v").into_future()).unwrap();
    }
    assert_eq!(nodes[0].puts(), 2);
    // The fake node has no snapshots.
    assert!(wait_here(client.snapshot(&nodes[0].address)).is_err());
}

#[test]
fn a_watch_and_a_lock_last_where_no_runtime_is() {
    let store = fake_store::FakeStore::new();
    let nodes = fake_store::nodes(1, &store);
    let home = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let client = home.block_on(async { fake_store::client(&nodes) });
    nodes[0].set(|script| script.breaks = [fake_store::Break { after: 1, how: fake_store::How::End }].into());
    let mut watch = wait_here(client.watch("k").into_future()).unwrap();
    store.apply(&[fake_store::put("k", "v")]);
    assert!(wait_here(watch.next()).unwrap().is_ok(), "it went on after the break");
    let lock = wait_here(client.lock("l").timeout(TIMEOUT).acquire()).unwrap();
    wait_here(lock.release()).unwrap();
    assert!(wait_here(client.close_within(TIMEOUT)));
}

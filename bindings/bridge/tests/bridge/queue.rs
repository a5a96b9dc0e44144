//! The completion queue, over a fake core that echoes, also in hosts that fork.
#![expect(unsafe_code, reason = "the tests fork, as hosts do")]

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use d_engine_bridge::{
    BridgeError, Core, Drained, ForkGuard, IoThread, OPERATIONS_MAX, Queue, Request as BridgeRequest, Submission,
    Submitter, messages,
};
use d_engine_client::{Bytes, CancellationToken, ErrorKind};
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, answer::Reply, operation::Request};
use prost::Message;

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Length of a value for which a protobuf length needs more than four bytes.
const LONG: usize = 1 << 28;

/// A forked child needs a thread of its own, so each queue asks for one.
fn next_io_thread() -> &'static IoThread {
    Box::leak(Box::new(IoThread::next().expect("a thread")))
}

/// Answers a get with its key, and a put once it is cancelled. A get of "panic" panics, and one of "long" has a long
/// value.
struct Echo;

impl Core for Echo {
    fn io_thread(&self) -> &IoThread {
        next_io_thread()
    }

    async fn call(&self, submission: Submission, cancel: CancellationToken) -> messages::Reply {
        match submission.request {
            BridgeRequest::Protocol(Request::Get(v1::GetRequest { key, .. })) => {
                assert!(key != "panic", "as asked for");
                let value = if key == "long" { Bytes::from(vec![7; LONG]) } else { Bytes::new() };
                let kv = v1::KeyValue { key, value, ..v1::KeyValue::default() };
                Reply::Get(v1::GetResponse { kv: Some(kv), ..v1::GetResponse::default() }).into()
            }
            _ => {
                cancel.cancelled().await;
                let code = ErrorCode::Cancelled.number();
                let detail = Some(v1::ErrorDetail { code, ..v1::ErrorDetail::default() });
                Reply::Error(v1::OperationError { detail, message: String::new() }).into()
            }
        }
    }
}

/// Reports each call with a token that ends it. The response is that of [`Echo`].
struct Held(SyncSender<CancellationToken>);

impl Core for Held {
    fn io_thread(&self) -> &IoThread {
        next_io_thread()
    }

    async fn call(&self, submission: Submission, cancel: CancellationToken) -> messages::Reply {
        let release = CancellationToken::new();
        self.0.send(release.clone()).expect("the test waits for it");
        release.cancelled().await;
        Echo.call(submission, cancel).await
    }
}

fn get(key: &str) -> Request {
    Request::Get(v1::GetRequest { key: key.to_owned().into(), read: None })
}

fn put() -> Request {
    Request::Put(v1::PutRequest::default())
}

fn cancel() -> Request {
    Request::Cancel(v1::CancelOperation {})
}

fn submit(queue: &Queue, operations: impl IntoIterator<Item = (u64, Request)>) -> Result<(), BridgeError> {
    queue.submit(&batch(operations))
}

fn batch(operations: impl IntoIterator<Item = (u64, Request)>) -> Vec<u8> {
    let operation = |(id, request)| v1::Operation { id, request: Some(request), ..v1::Operation::default() };
    v1::OperationBatch { operations: operations.into_iter().map(operation).collect() }.encode_to_vec()
}

/// The next answers, each with its id.
fn drain(queue: &Queue) -> Vec<(u64, Reply)> {
    let Drained::Answers(answers) = queue.drain(TIMEOUT) else { panic!("no answer") };
    decode(answers)
}

fn decode(answers: Vec<u8>) -> Vec<(u64, Reply)> {
    let batch = v1::AnswerBatch::decode(Bytes::from(answers)).expect("an answer batch");
    batch.answers.into_iter().map(|answer| (answer.id, answer.reply.expect("a reply"))).collect()
}

fn code(reply: &Reply) -> i32 {
    match reply {
        Reply::Error(v1::OperationError { detail: Some(detail), .. }) => detail.code,
        _ => 0,
    }
}

/// Whether the descriptor of the queue is readable, or becomes so in time.
fn is_readable(queue: &Queue, timeout_ms: i32) -> bool {
    let mut check = libc::pollfd { fd: queue.descriptor(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer is valid for one `pollfd`.
    unsafe { libc::poll(&raw mut check, 1, timeout_ms) == 1 }
}

fn open() -> Queue {
    Queue::open(Echo).expect("a queue")
}

/// Forks, and runs `work` in the child. Returns true if it returned true there, in time and without a crash.
fn in_child(work: impl FnOnce() -> bool) -> bool {
    // SAFETY: the child does what a host's child may do, and ends without running the parent's exit handlers.
    after_fork(unsafe { libc::fork() }, work)
}

/// The rest of [`in_child`], in both processes. `child` is what the fork returned.
fn after_fork(child: libc::pid_t, work: impl FnOnce() -> bool) -> bool {
    assert!(child >= 0, "no fork");
    if child == 0 {
        // SAFETY: these calls have no preconditions. The alarm ends a child that hangs.
        unsafe {
            libc::alarm(60);
            let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_or(false);
            libc::_exit(i32::from(!worked));
        }
    }
    let mut status = 0;
    // SAFETY: it is a child of this process, and no other thread waits for it.
    let waited = unsafe { libc::waitpid(child, &raw mut status, 0) };
    waited == child && status == 0
}

fn echoes(queue: &Queue, id: u64) -> bool {
    submit(queue, [(id, get("key"))]).is_ok() && drain(queue).iter().any(|(answered, _)| *answered == id)
}

#[test]
fn every_operation_has_one_answer() {
    let queue = open();
    let count = 10_000;
    for from in (1..count).step_by(100) {
        submit(&queue, (from..from + 100).map(|id| (id, get(&id.to_string())))).unwrap();
    }
    let mut open: HashSet<u64> = (1..=count).collect();
    while !open.is_empty() {
        for (id, reply) in drain(&queue) {
            assert!(open.remove(&id), "{id} was answered twice, or never asked");
            let Reply::Get(v1::GetResponse { kv: Some(kv), .. }) = reply else { panic!("{reply:?}") };
            assert_eq!(kv.key, id.to_string());
        }
    }
    assert_eq!(queue.drain(Duration::ZERO), Drained::Nothing);
}

#[test]
fn thousands_of_cancellations_are_answered() {
    let queue = open();
    for round in 0..20 {
        let ids = round * 1000 + 1..(round + 1) * 1000 + 1;
        submit(&queue, ids.clone().map(|id| (id, put()))).unwrap();
        // Some cancellations come twice, some have no operation, and some come before the driver has seen the
        // operation.
        submit(&queue, ids.clone().chain(ids.clone()).chain([u64::MAX]).map(|id| (id, cancel()))).unwrap();
        let mut open: HashSet<u64> = ids.collect();
        while !open.is_empty() {
            for (id, reply) in drain(&queue) {
                assert!(open.remove(&id), "{id} was answered twice");
                assert_eq!(code(&reply), ErrorCode::Cancelled.number());
            }
        }
    }
}

/// The answer to `WatchFromSnapshot` on a large store is an example.
#[test]
fn an_answer_may_be_very_long() {
    let queue = open();
    submit(&queue, [(1, get("long"))]).unwrap();
    let (id, reply) = drain(&queue).remove(0);
    let Reply::Get(v1::GetResponse { kv: Some(kv), .. }) = reply else { panic!("no value") };
    assert_eq!((id, kv.value.len()), (1, LONG));
    assert!(echoes(&queue, 2), "the others go on");
}

#[test]
fn a_panic_is_an_answer() {
    let queue = open();
    submit(&queue, [(1, get("panic"))]).unwrap();
    assert_eq!(code(&drain(&queue)[0].1), ErrorCode::Internal.number());
    assert!(echoes(&queue, 2), "the others go on");
}

#[test]
fn a_batch_with_a_malformed_operation_is_rejected_as_a_whole() {
    let queue = open();
    assert!(matches!(queue.submit(b"nonsense"), Err(BridgeError::Malformed(_))));
    assert!(matches!(submit(&queue, [(1, get("key")), (0, get("key"))]), Err(BridgeError::Malformed(_))));
    assert_eq!(queue.drain(Duration::ZERO), Drained::Nothing);
}

#[test]
fn a_full_queue_accepts_only_cancellations() {
    let queue = open();
    let many = u64::try_from(OPERATIONS_MAX).expect("it fits");
    submit(&queue, (1..=many).map(|id| (id, put()))).unwrap();
    assert_eq!(submit(&queue, [(many + 1, put())]), Err(BridgeError::Full { operations: OPERATIONS_MAX }));
    let rejected = queue.submit_and_wait(&batch([(many + 1, get("key"))]), TIMEOUT);
    assert_eq!(rejected, Err(BridgeError::Full { operations: OPERATIONS_MAX }));
    let rejected = submit(&queue, [(many + 1, put()), (7, cancel())]);
    assert_eq!(rejected, Err(BridgeError::Full { operations: OPERATIONS_MAX }), "but the cancellation was taken");
    assert_eq!(drain(&queue).len(), 1);
    submit(&queue, [(many + 1, put())]).unwrap();
}

#[test]
fn a_full_queue_accepts_one_wait_for_each_handle() {
    let queue = open();
    let wait = |id, handle| messages::Operation {
        id,
        client_request: Some(messages::ClientRequest::Lost(messages::Handle { handle })),
        ..messages::Operation::default()
    };
    let many = u64::try_from(OPERATIONS_MAX).expect("it fits");
    queue.begin([wait(many + 1, 1)]).unwrap();
    submit(&queue, (1..=many).map(|id| (id, put()))).expect("the wait does not count");
    assert_eq!(queue.begin([wait(many + 2, 1)]), Err(BridgeError::Full { operations: OPERATIONS_MAX }));

    let write = messages::Operation { id: many + 3, request: Some(put()), ..messages::Operation::default() };
    queue.begin([write, wait(many + 2, 2)]).expect("another handle");
    let codes = || drain(&queue).iter().map(|(id, reply)| (*id, code(reply))).collect::<Vec<_>>();
    assert_eq!(codes(), [(many + 3, ErrorKind::QueueFull.number())]);

    submit(&queue, [(many + 1, cancel())]).expect("a cancellation");
    assert_eq!(codes(), [(many + 1, ErrorKind::Cancelled.number())]);
    queue.begin([wait(many + 4, 1)]).expect("the next wait of the first handle");
    assert_eq!(submit(&queue, [(many + 5, put())]), Err(BridgeError::Full { operations: OPERATIONS_MAX }));
}

#[test]
fn a_closed_queue_answers_what_is_in_flight_and_ends() {
    let queue = open();
    submit(&queue, [(1, put())]).unwrap();
    queue.close();
    queue.close();
    assert_eq!(submit(&queue, [(2, put())]), Err(BridgeError::Closed));
    assert_eq!(queue.drain(Duration::ZERO), Drained::Nothing, "it is still in flight");
    drop(queue);

    let queue = Arc::new(open());
    let waiting = std::thread::spawn({
        let queue = Arc::clone(&queue);
        move || queue.drain(TIMEOUT)
    });
    queue.close();
    assert_eq!(waiting.join().expect("no panic"), Drained::Ended, "whoever waits is woken");
    assert_eq!(queue.drain(TIMEOUT), Drained::Ended);
}

#[test]
fn an_event_loop_sees_when_to_drain() {
    let queue = open();
    let readable = |timeout_ms| is_readable(&queue, timeout_ms);
    assert!(!readable(0));
    for id in 1..100 {
        submit(&queue, [(id, get("key"))]).unwrap();
        assert!(readable(60_000));
        assert!(readable(0), "until it was drained");
        assert_eq!(drain(&queue).len(), 1);
        assert!(!readable(0));
    }
    queue.close();
    assert!(readable(60_000), "the end is news too");
}

#[test]
fn a_waiting_submitter_gets_its_own_response_past_the_queue() {
    let queue = open();
    let call = |id, key| decode(queue.submit_and_wait(&batch([(id, get(key))]), TIMEOUT).unwrap().expect("in time"));
    assert_eq!(call(1, "key")[0].0, 1);
    assert_eq!(code(&call(2, "panic")[0].1), ErrorCode::Internal.number());
    assert!(!is_readable(&queue, 0), "no event loop is woken");

    submit(&queue, [(3, get("key"))]).unwrap();
    assert!(is_readable(&queue, 60_000));
    assert_eq!(call(4, "key")[0].0, 4);
    assert_eq!(drain(&queue)[0].0, 3, "other responses stay in the queue");

    queue.close();
    assert_eq!(queue.submit_and_wait(&batch([(5, get("key"))]), TIMEOUT), Err(BridgeError::Closed));
    assert_eq!(queue.drain(TIMEOUT), Drained::Ended);
}

#[test]
fn a_request_that_outlasts_the_wait_continues_in_the_queue_and_can_be_cancelled() {
    let queue = open();
    for id in 1..100 {
        assert_eq!(queue.submit_and_wait(&batch([(id, put())]), Duration::from_micros(id)), Ok(None));
        assert_eq!(queue.submit_and_wait(&batch([(id, cancel())]), Duration::MAX), Ok(None));
        let (answered, reply) = drain(&queue).remove(0);
        assert_eq!((answered, code(&reply)), (id, ErrorCode::Cancelled.number()));
    }
}

#[test]
fn a_submitter_does_not_wait_for_a_batch_of_several_requests() {
    let queue = open();
    assert_eq!(queue.submit_and_wait(&batch([(1, put()), (2, get("key"))]), Duration::MAX), Ok(None));
    assert_eq!(drain(&queue)[0].0, 2);
}

#[test]
fn a_closed_queue_ends_only_after_the_request_of_a_waiting_submitter() {
    for timeout in [Duration::MAX, Duration::from_millis(20)] {
        let (report, calls) = sync_channel(1);
        let queue = Queue::open(Held(report)).expect("a queue");
        std::thread::scope(|scope| {
            let submitter = scope.spawn(|| queue.submit_and_wait(&batch([(1, get("key"))]), timeout).unwrap());
            let release = calls.recv_timeout(TIMEOUT).expect("the call begins").drop_guard();
            queue.close();
            assert_eq!(queue.drain(Duration::ZERO), Drained::Nothing, "it is still in flight");
            if timeout == Duration::MAX {
                drop(release);
                assert!(submitter.join().expect("no panic").is_some());
            } else {
                assert_eq!(submitter.join().expect("no panic"), None);
                drop(release);
                assert_eq!(drain(&queue)[0].0, 1);
            }
        });
        assert!(is_readable(&queue, 60_000), "an event loop sees the end");
        assert_eq!(queue.drain(Duration::ZERO), Drained::Ended);
    }
}

#[test]
fn a_child_gets_an_error_for_what_it_inherited_and_works_on_its_own() {
    let queue = ForkGuard::new(open());
    let of_parent = queue.get().unwrap();
    assert!(echoes(of_parent, 1));
    submit(of_parent, [(2, put())]).unwrap();
    for _ in 0..20 {
        let worked = in_child(|| {
            // As a finalizer of the host does in the child.
            let rejected = matches!(queue.get(), Err(BridgeError::Forked { .. }));
            let inherited = std::mem::ManuallyDrop::new(&queue);
            rejected && inherited.get().is_err() && echoes(&open(), 1) && in_child(|| echoes(&open(), 1))
        });
        assert!(worked, "the child");
        assert!(echoes(of_parent, 3), "the parent goes on");
    }
    submit(of_parent, [(2, cancel())]).unwrap();
    assert_eq!(drain(of_parent)[0].0, 2, "also what was in flight during the forks");
}

#[test]
#[cfg(target_os = "linux")]
fn a_fork_that_runs_no_fork_handlers_is_detected() {
    let guard = ForkGuard::new(());
    assert!(guard.get().is_ok());
    let (flags, none) = (libc::c_long::from(libc::SIGCHLD), std::ptr::null_mut::<libc::c_void>());
    // SAFETY: with these arguments it is a plain fork, and the child neither allocates nor takes a lock.
    let child = unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) };
    assert!(after_fork(child.try_into().expect("a process ID"), || guard.get().is_err()));
    assert!(guard.get().is_ok(), "the parent goes on");
}

#[test]
fn a_child_may_drop_what_it_inherited() {
    let mut queue = Some(ForkGuard::new(open()));
    submit(queue.as_ref().and_then(|queue| queue.get().ok()).unwrap(), [(1, put())]).unwrap();
    assert!(in_child(|| {
        drop(queue.take());
        echoes(&open(), 1)
    }));
    let queue = queue.expect("the parent's is untouched");
    assert!(echoes(queue.get().unwrap(), 2));
}

#[test]
fn forks_while_others_call() {
    let queue = Arc::new(open());
    let stop = CancellationToken::new();
    let caller = std::thread::spawn({
        let (queue, stop) = (Arc::clone(&queue), stop.clone());
        move || {
            let mut id = 0;
            while !stop.is_cancelled() {
                id += 1;
                assert!(echoes(&queue, id));
            }
            id
        }
    });
    for _ in 0..50 {
        assert!(in_child(|| echoes(&open(), 1)));
    }
    stop.cancel();
    assert!(caller.join().expect("no panic") > 0);
}

#[test]
fn posting_queue_delivers_every_answer_and_then_its_end() {
    let (post, posted) = sync_channel(8);
    let queue = Submitter::open(Echo, move |answers| post.send(answers).expect("the test waits for it"));
    let next = || posted.recv_timeout(TIMEOUT).expect("a call");
    let ids =
        |answers: Vec<u8>| v1::AnswerBatch::decode(&answers[..]).unwrap().answers.iter().map(|it| it.id).collect();
    queue.submit(&batch([(1, get("key")), (2, put())])).unwrap();
    assert_eq!(next().map(ids), Some(vec![1]));
    queue.submit(&batch([(2, cancel())])).unwrap();
    drop(queue);
    assert_eq!((next().map(ids), next()), (Some(vec![2]), None));
}

/// Counts its calls. The first one spawns a task on the same thread, which reports the count when it gets to run.
struct Counting(Arc<AtomicUsize>, SyncSender<usize>);

impl Core for Counting {
    fn io_thread(&self) -> &IoThread {
        next_io_thread()
    }

    async fn call(&self, submission: Submission, cancel: CancellationToken) -> messages::Reply {
        if self.0.fetch_add(1, Ordering::Relaxed) == 0 {
            let (calls, report) = (self.0.clone(), self.1.clone());
            tokio::spawn(async move { report.send(calls.load(Ordering::Relaxed)).expect("the test waits for it") });
        }
        Echo.call(submission, cancel).await
    }
}

/// The other tasks renew leases, also those of other clients. Gets complete at once, and puts stay in flight.
#[test]
fn burst_of_operations_lets_the_other_tasks_of_its_thread_run() {
    const BURST: u64 = 20_000;
    for request in [get("key"), put()] {
        let (report, reported) = sync_channel(1);
        let queue = Queue::open(Counting(Arc::default(), report)).expect("a queue");
        submit(&queue, (1..=BURST).map(|id| (id, request.clone()))).unwrap();
        let calls_before = reported.recv_timeout(TIMEOUT).unwrap() as u64;
        assert!(calls_before < BURST / 10, "{calls_before} calls ran first");
    }
}

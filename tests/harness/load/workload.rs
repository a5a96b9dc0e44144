//! Random operations from many clients, recorded for the linearizability checker.
//!
//! There are few keys at a time, so that clients collide, and each key is used for only a few hundred operations, so
//! that checking stays cheap. Every value is written at most once, and every failed comparison shows what it found.

use std::sync::Arc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use d_engine_client::{Client, Compare, Consistency, Op, Outcome as ClientOutcome, Txn, TxnResult};
use d_engine_proto::{Revision, v1};
use fastrand::Rng;

use crate::checkers::history::{Answer, CounterOperation, Operation, Outcome, Recorder};
use crate::cluster::direct::DirectNode;
use crate::cluster::endpoints::Endpoints;

/// Groups of keys in use at one time.
const GROUPS: usize = 4;
/// Keys of a group; a transaction uses keys of one group.
const GROUP_KEYS: usize = 3;
/// Operations on a group before a new one replaces it.
const GROUP_OPERATIONS: usize = 300;

/// Increments of a counter before a new one replaces it. Each adds another power of two.
const COUNTER_INCREMENTS: usize = 48;
/// Recorded for a response without a number. No counter is negative, so the checker reports it.
const NO_COUNT: i64 = i64::MIN;

/// Timeout of every call.
pub const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How far past its deadline a call may end, as a machine with full and slow disks wakes tasks late. A call that hangs
/// would take far longer.
pub const DEADLINE_MARGIN: Duration = Duration::from_secs(3);
/// The longest time that a client waits before it abandons a put: see `Worker::put_or_abandon`.
const ABANDON_AFTER_MAX: Duration = Duration::from_millis(10);
/// The usual pause between the operations of one client.
pub const PACE: Duration = Duration::from_millis(3);

/// The keys in use, shared by all clients.
#[derive(Debug)]
pub struct Keys {
    prefix: String,
    state: Mutex<KeysState>,
}

#[derive(Debug)]
struct KeysState {
    /// Number of each group, and the operations it has left.
    groups: [(usize, usize); GROUPS],
    next: usize,
    /// How many increments were begun.
    increments: usize,
}

impl Keys {
    /// Fresh keys, all below `prefix`.
    #[must_use]
    pub fn new(prefix: &str) -> Self {
        let groups = std::array::from_fn(|index| (index, GROUP_OPERATIONS));
        Self { prefix: prefix.to_owned(), state: Mutex::new(KeysState { groups, next: GROUPS, increments: 0 }) }
    }

    /// Two different keys of a random group.
    fn pair(&self, rng: &mut Rng) -> (String, String) {
        let mut state = self.state.lock().expect("no holder panics");
        let next = state.next;
        let (number, left) = &mut state.groups[rng.usize(..GROUPS)];
        let group = *number;
        *left -= 1;
        if *left == 0 {
            (*number, *left) = (next, GROUP_OPERATIONS);
            state.next += 1;
        }
        let one = rng.usize(..GROUP_KEYS);
        let other = (one + rng.usize(1..GROUP_KEYS)) % GROUP_KEYS;
        (self.key(group, one), self.key(group, other))
    }

    /// Every key used so far.
    #[must_use]
    pub fn used(&self) -> Vec<String> {
        let groups = self.state.lock().expect("no holder panics").next;
        (0..groups).flat_map(|group| (0..GROUP_KEYS).map(move |key| self.key(group, key))).collect()
    }

    /// The counter and the delta of the next increment.
    fn next_increment(&self) -> (String, i64) {
        let mut state = self.state.lock().expect("no holder panics");
        let number = state.increments;
        state.increments += 1;
        (self.counter(number / COUNTER_INCREMENTS), 1 << (number % COUNTER_INCREMENTS))
    }

    /// The number of the counter in use.
    fn last_counter(&self) -> usize {
        self.state.lock().expect("no holder panics").increments / COUNTER_INCREMENTS
    }

    /// Outside the prefix, below which every value is unique.
    fn counter(&self, number: usize) -> String {
        format!("counters-of-{}/{number}", self.prefix)
    }

    fn key(&self, group: usize, key: usize) -> String {
        format!("{}/{group}/{key}", self.prefix)
    }
}

/// One client of the load.
#[derive(Debug)]
pub struct Worker {
    endpoints: Endpoints,
    client: Client,
    nodes: Vec<DirectNode>,
    keys: Arc<Keys>,
    rng: Rng,
    recorder: Recorder,
    number: usize,
    written: usize,
    /// The last value seen of some key, which a compare-and-swap expects if it is to succeed.
    seen: Option<(String, Option<String>)>,
    /// The highest revision seen, which is the minimum for eventual reads.
    revision: u64,
    /// Calls that ended later than their deadline and its margin.
    late: Vec<String>,
}

/// The results of a worker.
#[derive(Debug)]
pub struct Work {
    /// Its operations.
    pub operations: Vec<Operation>,
    /// Calls that ended later than their deadline allows.
    pub late: Vec<String>,
}

impl Worker {
    /// Worker `number` of a load: `rng` determines its operations, and its times count from `start`.
    #[must_use]
    pub fn new(number: usize, endpoints: Endpoints, keys: Arc<Keys>, rng: Rng, start: Instant) -> Self {
        Self {
            client: connect(&endpoints, number),
            nodes: endpoints.nodes.iter().map(|node| node.direct(CALL_TIMEOUT)).collect(),
            endpoints,
            keys,
            rng,
            recorder: Recorder::new(number, start),
            number,
            written: 0,
            seen: None,
            revision: 0,
            late: Vec::new(),
        }
    }

    /// Works until `end`, with a pause of `pace` between two operations.
    pub async fn run(mut self, end: Instant, pace: Duration) -> Work {
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while Instant::now() < end {
            pace.tick().await;
            self.one().await;
        }
        self.finish()
    }

    /// Reads every key once, linearizably: the final state of the history.
    pub async fn read_all(mut self) -> Work {
        for key in self.keys.used() {
            self.get("get", key, Consistency::Linearizable).await;
        }
        for number in 0..=self.keys.last_counter() {
            self.get_counter(number).await;
        }
        self.finish()
    }

    fn finish(self) -> Work {
        Work { operations: self.recorder.into_operations(), late: self.late }
    }

    async fn one(&mut self) {
        let (key, other) = self.keys.pair(&mut self.rng);
        match self.rng.u8(..110) {
            0..19 => self.put(key).await,
            19..22 => self.put_or_abandon(key).await,
            22..40 => self.get("get", key, Consistency::Linearizable).await,
            40..58 => self.get("lease", key, Consistency::Lease).await,
            58..64 => self.direct("follower", key, v1::Consistency::Linearizable).await,
            64..70 => self.direct("lease at a node", key, v1::Consistency::Lease).await,
            70..74 => self.direct("eventual", key, v1::Consistency::Eventual).await,
            74..88 => self.compare_and_swap(key).await,
            88..97 => self.transaction(key, other).await,
            97..105 => self.increment().await,
            105..107 => self.get_counter(self.keys.last_counter()).await,
            _ => self.delete(key).await,
        }
    }

    fn value(&mut self) -> String {
        self.written += 1;
        format!("{}-{}", self.number, self.written)
    }

    async fn put(&mut self, key: String) {
        let value = self.value();
        let mut operation = self.recorder.begin("put");
        operation.write.insert(key.clone(), Some(value.clone()));
        let result = self.client.put(&key, &value).await.map(|put| Answer::at(put.header.revision.get()));
        self.end(operation, result.map_err(outcome));
    }

    /// If the answer is not there soon, the client goes away, as when its program is killed. Another one takes its
    /// place.
    async fn put_or_abandon(&mut self, key: String) {
        let (value, timeout) = (self.value(), ABANDON_AFTER_MAX.mul_f64(self.rng.f64()));
        let mut operation = self.recorder.begin("put");
        operation.write.insert(key.clone(), Some(value.clone()));
        match tokio::time::timeout(timeout, self.client.put(&key, &value)).await {
            Ok(result) => self.end(operation, result.map(|put| Answer::at(put.header.revision.get())).map_err(outcome)),
            Err(_) => {
                self.end(operation, Err(Outcome::Unknown));
                self.client = connect(&self.endpoints, self.number);
            }
        }
    }

    async fn delete(&mut self, key: String) {
        let mut operation = self.recorder.begin("delete");
        operation.write.insert(key.clone(), None);
        let result = self.client.delete(&key).return_previous().await;
        let result = result.map(|d| Answer::at(d.header.revision.get()).showing(&key, found(d.previous)));
        self.end(operation, result.map_err(outcome));
    }

    async fn get(&mut self, kind: &'static str, key: String, consistency: Consistency) {
        let operation = self.recorder.begin(kind);
        let result = self.client.get(&key).consistency(consistency).await;
        let result = result.map(|get| Answer::at(get.header.revision.get()).showing(&key, found(get.kv)));
        self.end(operation, result.map_err(outcome));
    }

    /// A read at a random node, leader or not.
    async fn direct(&mut self, kind: &'static str, key: String, consistency: v1::Consistency) {
        let node = self.rng.choice(&self.nodes).expect("a cluster has nodes").clone();
        let mut operation = self.recorder.begin(kind);
        if consistency == v1::Consistency::Eventual {
            operation.min_revision = self.revision;
        }
        let result = node.get(&key, consistency, operation.min_revision).await;
        let result = result.map(|get| {
            let found = get.kv.map(|kv| (text(&kv.value), kv.mod_revision));
            Answer::at(get.header.unwrap_or_default().revision).showing(&key, found)
        });
        self.end(operation, result.map_err(|_| Outcome::NotApplied));
    }

    async fn compare_and_swap(&mut self, key: String) {
        let value = self.value();
        let expected = match &self.seen {
            Some((seen, value)) if *seen == key => value.clone(),
            _ => None,
        };
        let mut operation = self.recorder.begin("cas");
        operation.compare.insert(key.clone(), expected.clone());
        operation.write.insert(key.clone(), Some(value.clone()));
        let result = self.client.compare_and_swap(&key, expected.as_deref(), &value).await;
        let result = result.map(|cas| {
            let mut answer = Answer::at(cas.header.revision.get());
            answer.succeeded = cas.succeeded;
            if cas.succeeded { answer } else { answer.showing(&key, found(cas.current)) }
        });
        self.end(operation, result.map_err(outcome));
    }

    /// Compares one key and writes both; shows both as they were before.
    async fn transaction(&mut self, key: String, other: String) {
        let (one, two) = (self.value(), self.value());
        let expected = match &self.seen {
            Some((seen, value)) if *seen == key => Some(value.clone()),
            _ => self.rng.bool().then_some(None),
        };
        let mut operation = self.recorder.begin("txn");
        let mut txn = Txn::new();
        if let Some(expected) = expected {
            txn = txn.when(match &expected {
                Some(value) => Compare::value_equal(&key, value),
                None => Compare::missing(&key),
            });
            operation.compare.insert(key.clone(), expected);
        }
        for shown in [&key, &other] {
            txn = txn.then(Op::get(shown)).otherwise(Op::get(shown));
        }
        txn = txn.then(Op::put(&key, &one)).then(Op::put(&other, &two));
        operation.write.insert(key.clone(), Some(one));
        operation.write.insert(other.clone(), Some(two));
        let result = self.client.txn(txn).await.map(|txn| {
            let mut answer = Answer::at(txn.header.revision.get());
            answer.succeeded = txn.succeeded;
            for (shown, result) in [&key, &other].into_iter().zip(txn.results) {
                if let TxnResult::Get(get) = result {
                    answer = answer.showing(shown, found(get.kv));
                }
            }
            answer
        });
        self.end(operation, result.map_err(outcome));
    }

    /// Increments a counter, by itself or in a transaction.
    async fn increment(&mut self) {
        let (key, delta) = self.keys.next_increment();
        let operation = self.recorder.begin("increment");
        let result = if self.rng.bool() {
            self.client.increment(&key, delta).await.map(|response| (response.header.revision, response.value))
        } else {
            self.client.txn(Txn::new().then(Op::increment(&key, delta))).await.map(|txn| match &txn.results[..] {
                [TxnResult::Increment(response)] => (txn.header.revision, response.value),
                _ => (txn.header.revision, NO_COUNT),
            })
        };
        self.end_counter(operation, key, delta, result);
    }

    async fn get_counter(&mut self, number: usize) {
        let (key, operation) = (self.keys.counter(number), self.recorder.begin("get counter"));
        let result = self.client.get(&key).consistency(Consistency::Linearizable).await;
        let value = |kv: d_engine_client::KeyValue| text(&kv.value).parse().unwrap_or(NO_COUNT);
        self.end_counter(operation, key, 0, result.map(|get| (get.header.revision, get.kv.map_or(0, value))));
    }

    fn end_counter(
        &mut self,
        mut operation: Operation,
        key: String,
        delta: i64,
        result: Result<(Revision, i64), d_engine_client::Error>,
    ) {
        operation.counter =
            Some(CounterOperation { key, delta, value: result.as_ref().map_or(0, |(_, value)| *value) });
        self.end(operation, result.map(|(revision, _)| Answer::at(revision.get())).map_err(outcome));
    }

    fn end(&mut self, operation: Operation, result: Result<Answer, Outcome>) {
        let took = Duration::from_nanos(self.recorder.now() - operation.call);
        if took > CALL_TIMEOUT + DEADLINE_MARGIN {
            self.late.push(format!("{} took {took:?} with a deadline of {CALL_TIMEOUT:?}", operation.kind));
        }
        if let Ok(answer) = &result {
            self.revision = self.revision.max(answer.revision);
            let written = operation.write.iter().next().filter(|_| answer.succeeded);
            let shown = written.or_else(|| answer.observed.iter().next());
            self.seen = shown.map(|(key, value)| (key.clone(), value.clone()));
        }
        self.recorder.end(operation, result);
    }
}

/// The client of a worker. One in three reaches a single member, which forwards to the leader what only the leader can
/// do.
fn connect(endpoints: &Endpoints, number: usize) -> Client {
    match number % 3 {
        1 => endpoints.client_of_one(number / 3 % endpoints.clients.len(), CALL_TIMEOUT),
        _ => endpoints.client(CALL_TIMEOUT),
    }
}

/// The outcome that the client reports with an error.
#[must_use]
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub fn outcome(error: d_engine_client::Error) -> Outcome {
    match error.outcome() {
        ClientOutcome::NotApplied => Outcome::NotApplied,
        ClientOutcome::Applied | ClientOutcome::Unknown => Outcome::Unknown,
    }
}

fn found(kv: Option<d_engine_client::KeyValue>) -> Option<(String, u64)> {
    kv.map(|kv| (text(&kv.value), Revision::get(kv.mod_revision)))
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

//! Callers that put and read all the time while a cluster changes: no call outlives its deadline, and every put is
//! applied as its caller was told.

use std::iter;
use std::time::{Duration, Instant};

use d_engine_client::{Client, Consistency, ErrorKind};
use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::checkers::history::{Answer, Operation, Recorder};
use crate::checkers::once;
use crate::cluster::transports::Transport;
use crate::load::watchers::HistoryWatch;
use crate::load::workload::outcome;
use crate::seed::{seed, size};
use crate::wait;

/// The time by which a request may overrun its deadline on a busy machine.
pub const MARGIN: Duration = Duration::from_secs(3);
const CLIENTS: usize = 3;
const TASKS: usize = 3;
const KEYS: usize = 4;

/// Some clients with some tasks each.
#[derive(Debug)]
pub struct Load {
    observer: Client,
    history_watch: HistoryWatch,
    stop: watch::Sender<bool>,
    /// The calls of each task, and the errors among their results.
    callers: Vec<JoinHandle<(Vec<Operation>, Vec<String>)>>,
    timeout: Duration,
}

impl Load {
    /// Starts clients that know these endpoints, with this timeout for each call.
    ///
    /// # Panics
    /// When the store cannot be read.
    pub async fn start(transport: Transport, endpoints: &[String], timeout: Duration) -> Self {
        let mut rng = Rng::with_seed(seed());
        let build = || transport.client().endpoints(endpoints).call_timeout(timeout).build().expect("valid options");
        let clients: Vec<Client> = (0..CLIENTS).map(|_| build()).collect();
        let history_watch = HistoryWatch::start(clients[0].clone()).await;
        let (stop, stopped) = watch::channel(false);
        let mut callers = Vec::new();
        for client in clients.iter().flat_map(|client| iter::repeat_n(client, TASKS)) {
            let calls = call_until(client.clone(), callers.len(), rng.fork(), stopped.clone());
            callers.push(tokio::spawn(calls));
        }
        // A client that does nothing meanwhile would not learn that every node has moved.
        Self { observer: clients[0].clone(), history_watch, stop, callers, timeout }
    }

    /// Waits until more puts have succeeded.
    ///
    /// # Panics
    /// When none does.
    pub async fn goes_on(&self) {
        let version = async || {
            self.observer.get("load/0").timeout(wait::TIMEOUT).await.expect("a read").kv.map_or(0, |kv| kv.version)
        };
        let enough = version().await + 5;
        wait::until("the load to go on", wait::TIMEOUT, || async { (version().await > enough).then_some(()) }).await;
    }

    /// Ends the calls, checks their results, and returns the errors of those that have failed.
    ///
    /// # Panics
    /// When a result is wrong or a call took too long.
    pub async fn finish(mut self) -> Vec<String> {
        self.stop.send_replace(true);
        let (mut operations, mut errors) = (Vec::new(), Vec::new());
        for caller in self.callers {
            let (own, failed) = caller.await.expect("no wrong error");
            operations.extend(own);
            errors.extend(failed);
        }
        let longest = operations.iter().map(|operation| operation.returned - operation.call).max();
        let longest = Duration::from_nanos(longest.expect("calls were made"));
        assert!(longest <= self.timeout + MARGIN, "a call took {longest:?} of {:?}", self.timeout);
        // No write that was under way can be applied after this one.
        self.observer.put("barrier", "").timeout(wait::TIMEOUT).await.expect("a put");
        let (reference, amount) = self.history_watch.read().await.expect("a consistent history");
        once::check(&operations, "load/", &reference).expect("every put applied as its caller was told");
        println!("{} calls, {} failures, longest {longest:?}; {amount:?}", operations.len(), errors.len());
        errors
    }

    /// Waits until the calls go on, ends them, and checks that none has failed.
    ///
    /// # Panics
    /// When one has.
    pub async fn has_succeeded(self) {
        self.goes_on().await;
        let errors = self.finish().await;
        assert!(errors.is_empty(), "{errors:#?}");
    }
}

/// Whether a call that timed out may end with this error: its kind says what the call was waiting for.
#[must_use]
pub fn is_out_of_time(kind: ErrorKind) -> bool {
    use ErrorKind::{DeadlineExceeded, LeadershipLost, NotLeader, Unavailable};
    matches!(kind, DeadlineExceeded | LeadershipLost | NotLeader | Unavailable)
}

async fn call_until(
    client: Client,
    number: usize,
    mut rng: Rng,
    stopped: watch::Receiver<bool>,
) -> (Vec<Operation>, Vec<String>) {
    let mut pace = tokio::time::interval(Duration::from_millis(size(50, 10)));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut recorder, mut errors) = (Recorder::new(number, Instant::now()), Vec::new());
    let policies = [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual];
    for written in 0.. {
        if *stopped.borrow() {
            break;
        }
        pace.tick().await;
        let key = format!("load/{}", rng.usize(..KEYS));
        let mut operation = recorder.begin("call");
        let result = if rng.u8(..3) == 0 {
            client.get(&key).consistency(policies[rng.usize(..3)]).await.map(|answer| answer.header)
        } else {
            let value = format!("{number}-{written}");
            operation.write.insert(key.clone(), Some(value.clone()));
            client.put(&key, &value).await.map(|answer| answer.header)
        };
        if let Err(error) = &result {
            assert!(is_out_of_time(error.kind()), "only time may be the reason: {error}");
            errors.push(error.to_string());
        }
        recorder.end(operation, result.map(|header| Answer::at(header.revision.get())).map_err(outcome));
    }
    (recorder.into_operations(), errors)
}

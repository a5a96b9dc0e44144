//! Batches linearizable reads, so that many reads share one `ReadIndex` confirmation round.
//!
//! A round serves only the reads that arrived before it began: a read that arrives later must see writes that may have
//! completed after the round began. Rounds overlap if they take long, so that a read does not first wait for the
//! running round to end. No round starts unless a read is waiting.
//!
//! Normally, the next round waits until the newest round has ended or has run for [`READ_ROUND_SPACING`], so that more
//! reads share it. This wait is the *spacing*.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::consensus::failure::FatalError;
use crate::limits::{READ_ROUND_SPACING, READ_ROUNDS_MAX, READS_WAITING_MAX};

/// A round that takes this long shows that the network latency between the members is high. While the round that
/// ended last was this slow, new rounds skip the spacing.
const SLOW_ROUND: Duration = Duration::from_millis(1);
/// With this many rounds running, the spacing applies even if rounds are slow, so that reads under heavy load still
/// share rounds.
const UNSPACED_ROUNDS_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadBatchError {
    Full,
    Stopped,
}

pub(super) struct ReadBatcher<T> {
    waiting: mpsc::Sender<oneshot::Sender<T>>,
}

impl<T: Clone + Send + 'static> ReadBatcher<T> {
    pub(super) fn start<F>(fatal_error: &FatalError, run: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (waiting, arrivals) = mpsc::channel::<oneshot::Sender<T>>(READS_WAITING_MAX);
        tokio::spawn(fatal_error.guard("read confirmation", serve(arrivals, run)));
        Self { waiting }
    }

    pub(super) async fn join_next_round(&self) -> Result<T, ReadBatchError> {
        let (reader, result) = oneshot::channel();
        self.waiting.try_send(reader).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadBatchError::Full,
            mpsc::error::TrySendError::Closed(_) => ReadBatchError::Stopped,
        })?;
        result.await.map_err(|_| ReadBatchError::Stopped)
    }
}

async fn serve<T: Clone, F: Future<Output = T>>(mut arrivals: mpsc::Receiver<oneshot::Sender<T>>, run: impl Fn() -> F) {
    let mut running = FuturesUnordered::new();
    // The start time of the newest round. `None` once that round has ended, or `READ_ROUND_SPACING` has passed.
    let mut newest_start: Option<Instant> = None;
    let mut was_last_round_slow = false;
    loop {
        let needs_spacing = !was_last_round_slow || running.len() >= UNSPACED_ROUNDS_MAX;
        let spaced_from = newest_start.filter(|_| needs_spacing);
        let may_start = spaced_from.is_none() && running.len() < READ_ROUNDS_MAX;
        // Yields `None` at once if there is no spacing to wait for, which disables its branch of the `select!`.
        let spacing = async move {
            tokio::time::sleep_until(spaced_from? + READ_ROUND_SPACING).await;
            Some(())
        };
        let mut readers = Vec::new();
        tokio::select! {
            biased;
            Some(began) = running.next() => {
                was_last_round_slow = Instant::now().duration_since(began) >= SLOW_ROUND;
                newest_start.take_if(|start| *start == began);
            }
            Some(()) = spacing => newest_start = None,
            arrived = arrivals.recv_many(&mut readers, READS_WAITING_MAX), if may_start => {
                let is_batcher_dropped = arrived == 0;
                if is_batcher_dropped {
                    return;
                }
                let began = *newest_start.insert(Instant::now());
                running.push(run().map(move |result| {
                    for reader in readers {
                        let _ = reader.send(result.clone());
                    }
                    began
                }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batcher with mock rounds. For each round that starts, the receiver yields a sender that completes it.
    fn mock_batcher() -> (ReadBatcher<usize>, mpsc::Receiver<oneshot::Sender<usize>>) {
        let (report_start, started) = mpsc::channel(READ_ROUNDS_MAX);
        let batcher = ReadBatcher::start(&FatalError::default(), move || {
            let (finish, finished) = oneshot::channel();
            report_start.try_send(finish).unwrap();
            finished.map(|result| result.unwrap_or_default())
        });
        (batcher, started)
    }

    /// Starts a read, and polls it once so that it is already waiting for a round.
    fn join(batcher: &ReadBatcher<usize>) -> impl Future<Output = Result<usize, ReadBatchError>> {
        let mut read = Box::pin(batcher.join_next_round());
        assert_eq!((&mut read).now_or_never(), None);
        read
    }

    /// The next round that starts, if any. Time is paused, so the timeout fires only once all tasks are idle.
    async fn next_round<T>(started: &mut mpsc::Receiver<T>) -> Option<T> {
        tokio::time::timeout(Duration::from_secs(60), started.recv()).await.ok().flatten()
    }

    #[tokio::test(start_paused = true)]
    async fn later_reads_share_a_new_concurrent_round() {
        let (batcher, mut started) = mock_batcher();
        let early = join(&batcher);
        let first = next_round(&mut started).await.unwrap();
        let late = [join(&batcher), join(&batcher)];
        next_round(&mut started).await.expect("the rounds overlap").send(2).unwrap();
        for read in late {
            assert_eq!(read.await, Ok(2));
        }
        first.send(1).unwrap();
        assert_eq!(early.await, Ok(1));
        assert!(next_round(&mut started).await.is_none(), "no read is waiting");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_rounds_are_delayed_only_above_unspaced_limit() {
        let (batcher, mut started) = mock_batcher();
        let (read, slow) = (join(&batcher), next_round(&mut started).await.unwrap());
        tokio::time::advance(4 * SLOW_ROUND).await;
        slow.send(1).unwrap();
        assert_eq!(read.await, Ok(1));
        let (start, mut running) = (Instant::now(), Vec::new());
        for _ in 0..=UNSPACED_ROUNDS_MAX {
            running.push((join(&batcher), next_round(&mut started).await.unwrap()));
            assert_eq!(Instant::now() == start, running.len() <= UNSPACED_ROUNDS_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_rounds_are_limited() {
        let (batcher, mut started) = mock_batcher();
        let mut running = Vec::new();
        for _ in 0..READ_ROUNDS_MAX {
            running.push((join(&batcher), next_round(&mut started).await.unwrap()));
        }
        let waiting = join(&batcher);
        assert!(next_round(&mut started).await.is_none());
        running.pop();
        next_round(&mut started).await.unwrap().send(7).unwrap();
        assert_eq!(waiting.await, Ok(7));
    }
}

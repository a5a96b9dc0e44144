//! The mirror: a watch and a cache that follow the whole store through every fault. The watch must have each change
//! once, and the cache must equal the store in the end.

use d_engine_client::{Cache, Client, KeyRange, Revision};
use d_engine_tests::checkers::reference::{State, state};
use d_engine_tests::load::watchers::HistoryWatch;
use d_engine_tests::wait::TIMEOUT;

use crate::tally::{CALL_TIMEOUT, Tally};

/// Both watchers, from the first revision on.
#[derive(Debug)]
pub(crate) struct Mirror {
    client: Client,
    cache: Cache,
    history_watch: HistoryWatch,
}

/// The results of the mirror.
#[derive(Debug)]
pub(crate) struct MirrorResult {
    pub(crate) keys: usize,
    pub(crate) events: usize,
    pub(crate) revision: u64,
    /// How often a watch had to continue at another node.
    pub(crate) resumes: u64,
}

impl Mirror {
    /// Starts both, most likely at the node with this address: their client knows only this one at first.
    pub(crate) async fn start(address: String) -> Self {
        let client = Client::builder().endpoints([address]).call_timeout(CALL_TIMEOUT).build().unwrap();
        let history_watch = HistoryWatch::start(client.clone()).await;
        let cache = client.cache(KeyRange::all()).await.unwrap();
        Self { client, cache, history_watch }
    }

    /// Compares the watchers with the store. No write may be in flight.
    pub(crate) async fn compare(mut self, tally: &Tally) -> Option<MirrorResult> {
        let (reference, amount) = self.history_watch.read().await.map_err(|wrong| tally.violation(wrong)).ok()?;
        let revision = reference.last();
        if tokio::time::timeout(TIMEOUT, self.cache.wait_for(Revision(revision))).await.is_err() {
            tally.violation(format!("the mirror is stuck at revision {}", self.cache.revision()));
        }
        let mirrored: State = state(self.cache.iter().map_err(|error| tally.violation(error.to_string())).ok()?);
        if let Err(wrong) = reference.check_state(revision, &KeyRange::all(), &mirrored) {
            tally.violation(format!("the mirror differs from the store: {wrong}"));
        }
        let repeated = tally.repeated.lock().unwrap().clone();
        for (key, held) in mirrored.iter().filter(|(key, held)| key.starts_with(b"suffix/") && held.version != 1) {
            let key = String::from_utf8_lossy(key).into_owned();
            if !repeated.contains(&key) {
                tally.violation(format!("{key} was written once and applied {} times", held.version));
            }
        }
        let resumes = self.client.stats().watch_resumes;
        if resumes == 0 {
            tally.violation("the watches were expected to fail over to another node, but did not".to_owned());
        }
        Some(MirrorResult { keys: mirrored.len(), events: amount.changes, revision, resumes })
    }
}

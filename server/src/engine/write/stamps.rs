//! *Stamps* carry the time and the author of a change to the history rules. Only the commands that need one have one.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command};
use prost::Message;
use tokio::time::Instant;

use super::admission::AdmittedWrite;
use crate::clock::milliseconds;
use crate::consensus::{Consensus, Role};
use crate::engine::{Deadline, Engine};
use crate::limits::{
    JOURNAL_CLOCK_CHECK_PAUSE, JOURNAL_CLOCK_PAUSE_MAX_MS, STAMP_AUTHOR_BYTES_MAX, STAMP_CLOCK_PAUSE,
    STAMP_CLOCK_WAIT_MAX,
};
use crate::state_machine::kv::{KvStateMachine, Store};

impl Engine {
    /// The stamp of a command, if the rules that this member has applied need one. While the voters' clocks are
    /// unknown there is none, so that the write is retried instead of getting a time from before an outage.
    #[inline]
    pub(super) fn stamp_if_needed(&self, command: &Command) -> Option<v1::Stamp> {
        let kv = &self.inner.kv;
        let may_need = kv.has_history_rules() || matches!(command, Command::ChangeHistory(_));
        let is_needed = may_need && kv.with_store(|store| store.needs_stamp(command));
        is_needed.then(|| self.stamp()).filter(|stamp| stamp.time_unix_ms != 0)
    }

    /// Adds a stamp to a write that was rejected for lack of one.
    pub(super) fn add_stamp(&self, write: &mut AdmittedWrite) {
        (write.encoded, write.is_stamped) = (merge_stamp(&write.encoded, self.stamp()), true);
    }

    /// The encoding of a stamped write with the current time, because the write may have waited out an outage since its
    /// admission. A new leader waits briefly to learn the voters' clocks. `None` if they stay unknown.
    pub(super) async fn restamp(&self, write: &AdmittedWrite, deadline: Deadline) -> Option<Bytes> {
        let now = Instant::now();
        let wait_end = now + STAMP_CLOCK_WAIT_MAX.min(deadline.saturating_duration_since(now) / 2);
        loop {
            if let Some(time_unix_ms) = self.consensus().cluster_time_ms() {
                return Some(merge_stamp(&write.encoded, v1::Stamp { time_unix_ms, author: String::new() }));
            }
            if self.consensus().role() != Role::Leader || Instant::now() >= wait_end {
                return None;
            }
            tokio::time::sleep(STAMP_CLOCK_PAUSE).await;
        }
    }

    #[cold]
    fn stamp(&self) -> v1::Stamp {
        let name = self.sender().and_then(|sender| self.inner.kv.with_store(|store| sender.author(store.auth_store())));
        let mut author = name.unwrap_or_default();
        let fits = (0..=STAMP_AUTHOR_BYTES_MAX).rfind(|length| author.is_char_boundary(*length));
        author.truncate(fits.unwrap_or(0));
        v1::Stamp { time_unix_ms: self.consensus().cluster_time_ms().unwrap_or(0), author }
    }
}

/// Sets those fields of a command's stamp that are set in `stamp`.
fn merge_stamp(command: &[u8], stamp: v1::Stamp) -> Bytes {
    // In protobuf, two concatenated encodings are an encoding of the merged message.
    let stamp = v1::Command { stamp: Some(stamp), ..v1::Command::default() }.encode_to_vec();
    [command, &stamp].concat().into()
}

/// While this node leads and there are history rules, proposes a stamped tick at the start of its term, when kept
/// changes expire, and periodically. Expiries of keys have no stamp, and take their time from the last one.
pub(in crate::engine) async fn tick_journal_clock(consensus: Consensus, kv: Arc<KvStateMachine>) {
    let mut is_leading = consensus.leading_changes();
    // The term and the store time of the last tick.
    let mut last_tick = None;
    while is_leading.wait_for(|is_leading| *is_leading).await.is_ok() {
        if kv.has_history_rules()
            && let (Some(now), Some(time_unix_ms)) = (consensus.store_time(), consensus.cluster_time_ms())
        {
            let (term, now_ms) = (consensus.term(), milliseconds(now.0));
            let is_recent =
                |(tick_term, tick_ms): (_, u64)| tick_term == term && now_ms < tick_ms + JOURNAL_CLOCK_PAUSE_MAX_MS;
            let has_expired = kv.with_store(Store::next_journal_expiry_ms).is_some_and(|at| at <= now_ms);
            if has_expired || !last_tick.is_some_and(is_recent) {
                let stamp = Some(v1::Stamp { time_unix_ms, author: String::new() });
                let tick = v1::Command { stamp, ..Command::Tick(v1::Tick {}).into() };
                last_tick = consensus.propose(tick.encode_to_vec().into()).await.ok().map(|_| (term, now_ms));
            }
        }
        tokio::select! {
            () = tokio::time::sleep(JOURNAL_CLOCK_CHECK_PAUSE) => {}
            _ = is_leading.changed() => {}
        }
    }
}

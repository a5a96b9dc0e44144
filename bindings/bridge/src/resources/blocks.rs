//! Ends blocks. A *block* is application code that runs under a lock, a leadership, a run or a lease, such as Python's
//! `with client.lock(…)`. For every language, this module decides what is recorded and released, and whether the block
//! reports the result of its work or an error.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use d_engine_client::{CancellationToken, HoldState};
use d_engine_proto::v1::Outcome;
use futures_util::FutureExt;

use super::{Handles, Resource, ResourceError};
use crate::codes;
use crate::messages::{EndBlock, Verdict, WorkEnd};
use crate::poll::poll_for;

const RELEASE_WAIT_AFTER_CLOSE: Duration = Duration::from_secs(1);

impl Handles {
    /// Records the result of a run, releases, and returns the verdict. After `cancel`, the release continues in the
    /// background.
    pub(crate) async fn end_block(&self, block: &EndBlock, cancel: &CancellationToken) -> Verdict {
        let handle = block.handle;
        let error = String::from_utf8_lossy(&block.error);
        // Unlike the actual state, this includes a closing client's request to stop.
        let reported = self.hold_state(handle);
        let was_stopped = reported.loss().is_some();
        let end = match block.end() {
            WorkEnd::Stopped if was_stopped && !self.ended_voluntarily(handle) => WorkEnd::Cancelled,
            WorkEnd::Stopped => WorkEnd::Returned,
            end => end,
        };
        let result = match end {
            WorkEnd::Returned => Some(Ok(())),
            WorkEnd::Failed => Some(Err(error.to_string())),
            WorkEnd::None | WorkEnd::Cancelled | WorkEnd::Stopped => None,
        };
        let is_run = matches!(self.find(handle), Ok((Resource::Run(_), _)));
        // A failed release is retried in the background, and a second one would delay a closing client.
        let released =
            if self.is_releasing(handle) { None } else { Some(self.release(handle, result, None, cancel).await) };
        // The release may be the first to learn of a loss.
        let actual = self.actual_state(handle);
        let was_lost = actual.loss().is_some();

        if block.candidate != 0 {
            let work_failed = end != WorkEnd::Returned && !was_stopped;
            if work_failed {
                self.note_failure(block.candidate, &error);
            }
            // Work that was told to stop may have returned only for that reason.
            return Verdict { error: None, campaign_again: work_failed || was_stopped || was_lost, work_failed };
        }
        // The outcome is that of the work, which the client cannot know.
        let unfinished = |state: HoldState| Some(codes::block_error(state, "ended", Outcome::Unknown));
        let error = match end {
            // Only a holder can record a success, so a loss after that changes nothing.
            WorkEnd::Returned if is_run && matches!(released, Some(Ok(()))) => None,
            _ if was_lost => unfinished(actual),
            WorkEnd::Failed | WorkEnd::Cancelled if was_stopped => unfinished(reported),
            WorkEnd::Returned if is_run => released.and_then(Result::err).map(ResourceError::into_message),
            // A lease that cannot be released expires.
            _ => None,
        };
        Verdict { error, ..Verdict::default() }
    }

    /// Like [`end_block`](Self::end_block), but waits for the release only if the client is closed.
    pub(crate) fn end_block_now(&self, block: &EndBlock) -> Verdict {
        let cancel = CancellationToken::new();
        let mut ending = pin!(self.end_block(block, &cancel));
        let timeout = if self.notices.has_ended() { RELEASE_WAIT_AFTER_CLOSE } else { Duration::ZERO };
        if let Poll::Ready(verdict) = poll_for(timeout, ending.as_mut()) {
            return verdict;
        }
        cancel.cancel();
        // The release is the only thing that it awaits.
        ending.now_or_never().unwrap_or_default()
    }

    fn note_failure(&self, candidate: u64, error: &str) {
        // A candidate is locked only while it campaigns, which it does not during its own term.
        if let Ok((Resource::Candidate(candidate), _)) = self.find(candidate)
            && let Ok(mut candidate) = candidate.try_lock()
        {
            candidate.note_failure(error);
        }
    }
}

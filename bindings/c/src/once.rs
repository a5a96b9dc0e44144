//! Blocking calls that run a scheduled job once.

use std::ffi::c_char;

use d_engine_bridge::messages::{ClaimRun, ClientRequest, FinishRun, Handle};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_bytes;
use crate::client::{d_engine_client, timeout};
use crate::ffi::{deref, ffi_call, out_pointer, read_options, text};
use crate::locks::d_engine_lock;
use crate::resource::open;
use crate::tokens::d_engine_token;

/// What d_engine_once returns to every caller but the winner. Only the C library has this code.
pub const D_ENGINE_SKIPPED: i32 = 1000;

/// Options of d_engine_once.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_once_options {
    /// sizeof(d_engine_once_options); 0 is rejected
    pub size: usize,
    /// The timeout of the whole claim. 0 means that only its requests have timeouts.
    pub timeout_ms: u64,
    /// The TTL after which the run is abandoned if this process dies. 0 means 10 seconds.
    pub ttl_ms: u64,
    /// Start even while a run for an earlier time is in progress.
    pub overlap: bool,
    /// Wait while the winner of this time is running, and take over if it ends without a result.
    pub takeover: bool,
    /// Text of up to 256 bytes that other clients see beside the winner's host and process ID, or null for none.
    pub label: *const c_char,
    /// The job's next scheduled time, as Unix time in milliseconds, or 0. If no caller claims that time, the following
    /// winner records it as missed.
    pub next_ms: u64,
    /// The TTL of the keys of a job that does not recur, after which its time can be won again. With 0, they stay.
    pub retention_ms: u64,
    /// A user has started the run outside the schedule, so it waits for its turn instead of being skipped.
    pub manual: bool,
}

/// The last run of a job. Its times are Unix times in milliseconds, and its texts have no terminating zero.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_run_record {
    /// Why the caller has not won: "taken" (this time was won), "superseded" (a later time was won) or "running" (an
    /// earlier run is in progress). Empty if this run is the caller's.
    pub skip_reason: d_engine_bytes,
    /// The time for which it was scheduled.
    pub scheduled_ms: u64,
    /// The user, host, process and label of its winner.
    pub holder: d_engine_bytes,
    /// The winner's fencing token.
    pub token: d_engine_token,
    /// 1, plus the number of takeovers.
    pub attempt: u32,
    /// When it started.
    pub started_ms: u64,
    /// When it finished, or 0 if it has not.
    pub ended_ms: u64,
    /// "running", "succeeded", "failed" or "abandoned".
    pub status: d_engine_bytes,
    /// Why it failed.
    pub error: d_engine_bytes,
}

/// Claims a job for the time for which it was scheduled, as Unix time in milliseconds. One caller wins that time, and no
/// caller wins an earlier one afterwards. The winner gets a run, which is a lock: do the work, call d_engine_once_finish,
/// and then d_engine_lock_free. Every other caller gets D_ENGINE_SKIPPED and a null run, and
/// d_engine_answer_run_record says why. Returns D_ENGINE_FAILED_PRECONDITION if the time is more than a minute ahead of the
/// cluster's clock. The name must be UTF-8. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_once(
    client: *const d_engine_client,
    name: d_engine_bytes,
    scheduled_ms: u64,
    options: *const d_engine_once_options,
    run: *mut *mut d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let run = out_pointer(run)?;
            let options = read_options(options)?;
            let d_engine_once_options { ttl_ms, overlap, takeover, next_ms, retention_ms, manual, .. } = options;
            let (name, label) = (name.to_bytes()?, text(options.label).into());
            let claim =
                ClaimRun { name, scheduled_ms, ttl_ms, label, overlap, takeover, next_ms, retention_ms, manual };
            let claimed = open(client, ClientRequest::Once(claim), timeout(options.timeout_ms), run, d_engine_lock)?;
            let Some(last) = claimed.last_run.as_ref().filter(|_| run.is_null()) else { return Ok(claimed) };
            let message =
                format!("this run of the job is skipped ({}): the last run is by {}", last.skip_reason, last.holder);
            Err(Box::new(claimed.not_applied(D_ENGINE_SKIPPED, &message)))
        })
    }
}

/// Records the result of a run, and releases it as d_engine_lock_release does. error says why the run failed, and is null
/// if it succeeded. A run that is released or freed without this call is abandoned. A timeout of 0 means the client's
/// call timeout. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_once_finish(
    run: *const d_engine_lock,
    error: *const c_char,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the run was not freed, the error is null or NUL-terminated, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let (failed, error) = (!error.is_null(), text(error).into());
            let finish = |Handle { handle }| ClientRequest::Finish(FinishRun { handle, failed, error });
            deref(run)?.0.get()?.call(finish, timeout(timeout_ms))
        })
    }
}

/// The job's last run after d_engine_once, whether or not the caller has won; all zero for any other answer. Its texts are
/// valid until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_run_record(answer: *const d_engine_answer) -> d_engine_run_record {
    let none = Box::default();
    // SAFETY: the answer was not freed.
    let last = unsafe { deref(answer) }.ok().and_then(|answer| answer.last_run.as_ref()).unwrap_or(&none);
    d_engine_run_record {
        skip_reason: d_engine_bytes::of(last.skip_reason.as_bytes()),
        scheduled_ms: last.scheduled_ms,
        holder: d_engine_bytes::of(last.holder.as_bytes()),
        token: d_engine_token { epoch: last.epoch, revision: last.revision },
        attempt: last.attempt,
        started_ms: last.started_ms,
        ended_ms: last.ended_ms,
        status: d_engine_bytes::of(last.status.as_bytes()),
        error: d_engine_bytes::of(last.error.as_bytes()),
    }
}

/// The warning that the client has logged about a claim of d_engine_once, without a terminating zero: the missed times
/// that a winner has found, or a skip whose time is neither running nor has succeeded. Empty if there is none. Valid until
/// the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_run_warning(answer: *const d_engine_answer) -> d_engine_bytes {
    // SAFETY: the answer was not freed.
    let last = unsafe { deref(answer) }.ok().and_then(|answer| answer.last_run.as_ref());
    last.map_or(d_engine_bytes::NONE, |last| d_engine_bytes::of(last.warning.as_bytes()))
}

//! Cooperative scheduling for requests that complete without waiting. An application that loops over such requests
//! would never yield to Tokio. It would starve other tasks, and leader-only ([`exclusive`]) work would keep running
//! after leadership has ended. So every public async method of a running node passes a yield point in this module.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll, Waker};

use d_engine_common::exclusive;
use tokio::task::coop;

/// This many reads from memory share a unit of Tokio's budget. Taking a unit for each read would add 3 % to a read's
/// instructions.
const READS_PER_UNIT: u8 = 8;

thread_local! {
    static READ_COUNT: Cell<u8> = const { Cell::new(0) };
}

/// Counts a read from memory, and takes a unit of the task's budget once in [`READS_PER_UNIT`] reads. Returns false if
/// no unit was left, or if the caller is exclusive work that must stop. The caller then has to [`cooperative_yield`].
#[inline(always)]
pub(crate) fn read_may_skip_yield() -> bool {
    let reads = READ_COUNT.get().wrapping_add(1);
    READ_COUNT.set(reads);
    !exclusive::must_stop() && (!reads.is_multiple_of(READS_PER_UNIT) || take_budget())
}

/// Takes a unit of the task's budget, if there is one.
#[inline(never)]
fn take_budget() -> bool {
    // `poll_proceed` returns a guard that gives the unit back when dropped, so the guard is forgotten.
    coop::poll_proceed(&mut Context::from_waker(Waker::noop())).map(mem::forget).is_ready()
}

/// Yields once if the task has used up its budget. In [`exclusive`] work that must stop, it keeps yielding instead, so
/// that the work makes no further progress.
///
/// This function does not use Tokio's own yield. Synchronous code may poll a read with `now_or_never` or with another
/// crate's `block_on`, even within a task. Tokio's yield would make `now_or_never` fail and `block_on` hang.
pub(crate) async fn cooperative_yield() {
    if !exclusive::must_stop() && take_budget() {
        return;
    }
    let mut has_yielded = false;
    poll_fn(move |context| {
        // A caller that polls only once (`now_or_never`) cannot wait, so it continues at once. Any other caller yields
        // once, and work that must stop keeps yielding.
        if !exclusive::can_wait(context) || (mem::replace(&mut has_yielded, true) && !exclusive::must_stop()) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Returns the result of a request after [`cooperative_yield`]. The yield comes after the request, because yielding
/// before a write would reorder concurrent writes.
pub(crate) async fn return_after_yield<T>(result: T) -> T {
    cooperative_yield().await;
    result
}

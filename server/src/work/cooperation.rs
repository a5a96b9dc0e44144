//! Keeps an application's loop over requests that are ready at once from starving other tasks, and from outlasting its
//! leadership. Every public async method of a running node passes through here.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll, Waker};

use d_engine_common::exclusive;
use tokio::task::coop;

/// This many reads from memory share a unit of Tokio's budget. Taking one for each would add 3 % to their instructions.
const READS_PER_UNIT: u8 = 8;

thread_local! {
    static READS: Cell<u8> = const { Cell::new(0) };
}

/// Counts a read from memory. Returns false if the caller has to [`cooperate`].
#[inline(always)]
pub(crate) fn read_may_return() -> bool {
    let reads = READS.get().wrapping_add(1);
    READS.set(reads);
    !exclusive::must_stop() && (!reads.is_multiple_of(READS_PER_UNIT) || take_budget())
}

/// Takes a unit of the task's budget, if there is one.
#[inline(never)]
fn take_budget() -> bool {
    // Dropping the unit would give it back.
    coop::poll_proceed(&mut Context::from_waker(Waker::noop())).map(mem::forget).is_ready()
}

/// Yields if the task has used up its budget, and does not return to [`exclusive`] work that must stop.
///
/// Synchronous code reads with `now_or_never` or another crate's `block_on`, also within a task. Tokio's own way to
/// yield would fail the first and hang the second.
pub(crate) async fn cooperate() {
    if !exclusive::must_stop() && take_budget() {
        return;
    }
    let mut has_yielded = false;
    poll_fn(move |context| {
        if !exclusive::can_wait(context) || mem::replace(&mut has_yielded, true) && !exclusive::must_stop() {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Returns the result of a request after [`cooperate`]. Yielding before a write would reorder concurrent writes.
pub(crate) async fn return_cooperatively<T>(result: T) -> T {
    cooperate().await;
    result
}

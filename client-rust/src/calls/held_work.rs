//! Runs work only while a lock or a leadership is held.
//!
//! A check at each poll is not enough, because an `await` that is ready at once causes no poll: work that drains the
//! backlog of a watch would go on under the next holder. So the client's requests and streams ask whether they are
//! polled by work whose hold has ended. They then return `Pending`, which passes control to [`while_held`].

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::task::coop;

use super::hold::Hold;
use crate::types::HoldState;

/// Work that blocks on the client in an executor of its own never passes control on. It proceeds after this many
/// attempts to stop it, as it would otherwise hang.
const INTERRUPTIONS_MAX: u32 = 10_000;

tokio::task_local! {
    static WORK: Work;
}

struct Work {
    /// Its own hold, and those of the work around it.
    holds: Vec<Arc<Hold>>,
    interruptions: Cell<u32>,
}

/// Runs `work`, and drops it when `ended` resolves, which must check `hold` at every poll. Returns `None` unless the
/// hold lasted until the work had finished.
pub(crate) async fn while_held<T>(
    hold: &Arc<Hold>,
    ended: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut holds = WORK.try_with(|outer| outer.holds.clone()).unwrap_or_default();
    holds.push(Arc::clone(hold));
    let result = tokio::select! {
        biased;
        () = ended => None,
        result = WORK.scope(Work { holds, interruptions: Cell::new(0) }, work) => Some(result),
    };
    // The work around this one must not resume either, if its own hold has ended.
    stop_unless_held().await;
    result.filter(|_| hold.state() == HoldState::Held)
}

/// Does not return to work whose hold has ended. For any other caller, it returns at once.
pub(crate) fn stop_unless_held() -> impl Future<Output = ()> {
    poll_fn(|context| poll_held(context))
}

/// Polls a stream that may have a backlog. Besides stopping work whose hold has ended, it lets other tasks run from time
/// to time, as Tokio's own streams do: they may have to renew that hold. It takes no item that it does not return.
pub(crate) fn poll_backlog<T>(context: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    ready!(poll_held(context));
    let budget = ready!(coop::poll_proceed(context));
    let item = ready!(poll(context));
    budget.made_progress();
    Poll::Ready(item)
}

fn poll_held(context: &Context<'_>) -> Poll<()> {
    let interrupts = WORK.try_with(|work| {
        let interrupts = work.interruptions.get() < INTERRUPTIONS_MAX
            && work.holds.iter().any(|hold| hold.state() != HoldState::Held);
        work.interruptions.set(work.interruptions.get() + u32::from(interrupts));
        interrupts
    });
    if !interrupts.unwrap_or(false) {
        return Poll::Ready(());
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

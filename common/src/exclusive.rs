//! Stops exclusive work, such as that of a leader or a lock holder, once it has lost its right to run.
//!
//! A check at each poll is not enough, because an `await` that is ready at once causes no poll: work that drains the
//! backlog of a watch would go on beside its successor. So the requests and streams of the engine and the client ask
//! whether the work that polls them may still run. If not, they return `Pending`, which passes control to the caller of
//! [`scope`].

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::task::noop_waker_ref;
use tokio::task::coop;

/// Work that blocks on a request in an executor of its own never passes control on. It proceeds after this many
/// attempts to stop it, as it would otherwise hang.
const INTERRUPTIONS_MAX: u32 = 10_000;

tokio::task_local! {
    static WORK: Work;
}

thread_local! {
    /// Whether `WORK` is set. Every local read checks that, and this flag is cheaper to read.
    static IS_IN_SCOPE: Cell<bool> = const { Cell::new(false) };
}

struct Work {
    /// The condition of this work, and those of the enclosing work.
    conditions: Vec<Arc<dyn Fn() -> bool + Send + Sync>>,
    interruptions: Cell<u32>,
}

/// Runs `work`, whose requests and streams stay pending while `may_run` is false. The caller must check the same
/// condition before each poll, and drop the future once it is false.
pub async fn scope<F: Future>(may_run: impl Fn() -> bool + Send + Sync + 'static, work: F) -> F::Output {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_IN_SCOPE.set(self.0);
        }
    }

    let mut conditions = WORK.try_with(|outer| outer.conditions.clone()).unwrap_or_default();
    conditions.push(Arc::new(may_run));
    let mut work = pin!(WORK.scope(Work { conditions, interruptions: Cell::new(0) }, work));
    poll_fn(|context| {
        let _restore = Restore(IS_IN_SCOPE.replace(true));
        work.as_mut().poll(context)
    })
    .await
}

/// Whether the caller is exclusive work that may no longer run.
#[inline]
#[must_use]
pub fn must_stop() -> bool {
    IS_IN_SCOPE.get() && interrupts()
}

#[cold]
fn interrupts() -> bool {
    let interrupts = WORK.try_with(|work| {
        let interrupts =
            work.interruptions.get() < INTERRUPTIONS_MAX && work.conditions.iter().any(|may_run| !may_run());
        work.interruptions.set(work.interruptions.get() + u32::from(interrupts));
        interrupts
    });
    interrupts.unwrap_or(false)
}

/// Does not return to work that [must stop](must_stop). For any other caller, it returns at once.
#[inline]
pub fn checkpoint() -> impl Future<Output = ()> {
    poll_fn(|context| poll_checkpoint(context))
}

#[inline]
fn poll_checkpoint(context: &Context<'_>) -> Poll<()> {
    if !must_stop() {
        return Poll::Ready(());
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Polls a stream that may have a backlog. Besides being a [`checkpoint`], it lets other tasks run from time to time, as
/// Tokio's own streams do: they may have to renew a lease. It takes no item that it does not return.
pub fn poll_backlog<T>(context: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    ready!(poll_checkpoint(context));
    let budget = ready!(coop::poll_proceed(context));
    let item = ready!(poll(context));
    budget.made_progress();
    Poll::Ready(item)
}

/// False for `now_or_never`, which polls only once.
#[must_use]
pub fn can_wait(context: &Context<'_>) -> bool {
    !context.waker().will_wake(noop_waker_ref()) && !context.waker().will_wake(Waker::noop())
}

/// As [`poll_backlog`], but also for synchronous code in a task, which Tokio's own way to yield would fail or hang. The
/// stream keeps `has_yielded` between polls.
pub fn poll_cooperatively<T>(
    has_yielded: &mut bool,
    context: &mut Context<'_>,
    poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    if coop::has_budget_remaining() || must_stop() {
        *has_yielded = false;
        return poll_backlog(context, poll);
    }
    if can_wait(context) && !mem::replace(has_yielded, true) {
        context.waker().wake_by_ref();
        return Poll::Pending;
    }
    // Synchronous code gets no new budget by yielding.
    let item = pin!(coop::unconstrained(poll_fn(poll))).poll(context);
    *has_yielded = item.is_pending();
    item
}

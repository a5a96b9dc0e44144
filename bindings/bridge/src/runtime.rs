//! The I/O threads of the bridge: a few single-threaded runtimes, which the clients of a process share.
//!
//! A client stays on one of them, so that a request wakes no second worker. A thread starts with its first client and
//! runs until the process ends, so that no shutdown order matters at exit. In a forked child, the threads do not exist.
//! The child leaves the parent's runtimes untouched and starts its own: not at the fork but with its first client, since
//! process managers close descriptors in between.
#![expect(
    unsafe_code,
    reason = "the runtimes are found without a lock, which a fork could leave held; signal masks have no safe API"
)]

use std::io;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Mutex, PoisonError};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use tokio::runtime::{self, Handle, Runtime, RuntimeFlavor};

use crate::error::BridgeError;
use crate::poll::poll_for;
use crate::process;

/// The maximum number of I/O threads in a process. The number of cores is a further limit.
const THREADS_MAX: usize = 4;
/// This many keys are converted or encoded in a few milliseconds.
const INLINE_KEYS_MAX: usize = 4096;

/// The thread that runs the tasks, timers and connections of a client. Other clients may share it, so nothing may block
/// it.
#[derive(Clone, Debug)]
pub struct IoThread(Handle);

impl IoThread {
    /// The thread for a new client, chosen round-robin.
    ///
    /// # Errors
    /// [`BridgeError::NoRuntime`] if the system cannot start a thread.
    pub fn next() -> Result<Self, BridgeError> {
        let mut pool = pool().lock().unwrap_or_else(PoisonError::into_inner);
        let index = pool.assigned % thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        // The process may have been given more cores since the last client.
        let index = index.min(pool.runtimes.len());
        if index == pool.runtimes.len() {
            pool.runtimes.push(start().map_err(|error| BridgeError::NoRuntime(error.to_string()))?);
        }
        pool.assigned += 1;
        Ok(Self(pool.runtimes[index].handle().clone()))
    }

    /// Runs `work` on the caller's thread, in the context of this runtime.
    ///
    /// # Errors
    /// [`BridgeError::NoRuntime`] if the caller's thread is exiting, and the system cannot start another. The same
    /// holds for the next two methods.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, BridgeError> {
        let inside = || {
            let _inside = self.0.enter();
            work()
        };
        if !Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            return Ok(inside());
        }
        // Static destructors and `atexit` handlers run after Tokio's thread-local is gone. Another thread has its own.
        thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, inside) {
            Ok(helper) => Ok(helper.join().unwrap_or_else(|panic| resume_unwind(panic))),
            Err(error) => Err(BridgeError::NoRuntime(error.to_string())),
        })
    }

    /// Polls `work` on the caller's thread until it ends or `timeout` has passed. Work that is still pending can be
    /// polled again, also by another thread.
    pub fn poll_for<F>(&self, timeout: Duration, work: Pin<&mut F>) -> Result<Poll<F::Output>, BridgeError>
    where
        F: Future<Output: Send> + Send + ?Sized,
    {
        self.enter(|| poll_for(timeout, work))
    }

    /// Runs `work` on the caller's thread until it is done. That thread must not belong to a Tokio runtime.
    pub fn run<T: Send>(&self, work: impl Future<Output = T> + Send) -> Result<T, BridgeError> {
        // Tokio's `block_on` needs a further thread-local, which a destructor of the host may outlive.
        let mut work = pin!(work);
        loop {
            if let Poll::Ready(result) = self.poll_for(Duration::from_hours(1), work.as_mut())? {
                return Ok(result);
            }
        }
    }

    /// Runs `work` on this thread, in the background.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(work);
    }
}

/// Runs `work`, which processes `keys` keys. For many keys, another thread takes over the I/O thread's other tasks,
/// which renew leases. Unlike a spawned task, `work` cannot be cancelled halfway, which would lose an update.
pub fn without_blocking<T>(keys: usize, work: impl FnOnce() -> T) -> T {
    let is_multi_threaded =
        || Handle::try_current().is_ok_and(|current| current.runtime_flavor() == RuntimeFlavor::MultiThread);
    if keys > INLINE_KEYS_MAX && is_multi_threaded() { tokio::task::block_in_place(work) } else { work() }
}

#[derive(Default)]
struct Pool {
    runtimes: Vec<Runtime>,
    assigned: usize,
}

/// The ID of a process, and its pool. No other process takes the lock.
type ProcessPool = (u32, Mutex<Pool>);

/// The pool of this process or, after a fork, that of the parent. It is never freed.
static CURRENT: AtomicPtr<ProcessPool> = AtomicPtr::new(ptr::null_mut());

fn pool() -> &'static Mutex<Pool> {
    let current = process::id();
    loop {
        let found = CURRENT.load(Ordering::Acquire);
        // SAFETY: the pointer is null or comes from `Box::leak` below.
        match unsafe { found.as_ref() } {
            Some((process, pool)) if *process == current => return pool,
            // Otherwise forked workers would back off for the same "random" times, and retry all at once.
            Some(_) => fastrand::seed(u64::from(current) ^ fastrand::u64(..)),
            None => {}
        }
        // A thread that loses the race leaks an empty pool.
        let fresh = Box::leak(Box::new((current, Mutex::default())));
        let _ = CURRENT.compare_exchange(found, fresh, Ordering::AcqRel, Ordering::Acquire);
    }
}

fn start() -> io::Result<Runtime> {
    // Threads inherit the signal mask, and the host's signal handlers expect to run on threads of the host.
    #[cfg(unix)]
    let before = block_signals()?;
    let started = runtime::Builder::new_multi_thread().worker_threads(1).thread_name("d-engine").enable_all().build();
    #[cfg(unix)]
    restore_signals(&before)?;
    started
}

#[cfg(unix)]
fn block_signals() -> io::Result<libc::sigset_t> {
    let mut all = std::mem::MaybeUninit::uninit();
    let mut before = std::mem::MaybeUninit::uninit();
    // SAFETY: both pointers are valid for writes. `sigfillset` initializes `all`, and a successful `pthread_sigmask`
    // initializes `before`.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        match libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr()) {
            0 => Ok(before.assume_init()),
            error => Err(io::Error::from_raw_os_error(error)),
        }
    }
}

#[cfg(unix)]
fn restore_signals(before: &libc::sigset_t) -> io::Result<()> {
    // SAFETY: `before` is initialized, and the pointer for the old mask may be null.
    match unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before, ptr::null_mut()) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

//! The runtime that all clients of a process share: a few threads of the bridge's own.
//!
//! It starts with the first client and runs until the process ends, so that no shutdown order matters at exit. In a
//! forked child its threads do not exist. The child leaves it untouched and starts its own: not at the fork but with
//! its first client, since process managers close descriptors in between.
#![expect(
    unsafe_code,
    reason = "the runtime is found without a lock, which a fork could leave held; signal masks have no safe API"
)]

use std::io;
use std::panic::resume_unwind;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::thread;

use tokio::runtime;

use crate::error::BridgeError;
use crate::process;

/// Upper limit of its threads. More would not make a client faster, as its calls share one connection. A single
/// thread would wake no sibling for each request, but one client's long step, such as building a large cache, would then
/// stall all the others.
const THREADS_MAX: usize = 4;

struct Runtime {
    process: u32,
    tokio: runtime::Runtime,
}

/// The runtime of this process or, after a fork, that of the parent. It is never freed.
static CURRENT: AtomicPtr<Runtime> = AtomicPtr::new(ptr::null_mut());

/// Runs `work` in the context of the runtime, where clients and queues can be made.
///
/// # Errors
/// [`BridgeError::NoRuntime`] if there is no runtime yet and the system has no room for one.
pub fn enter<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, BridgeError> {
    let tokio = &current()?.tokio;
    let inside = || {
        let _inside = tokio.enter();
        work()
    };
    if !runtime::Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
        return Ok(inside());
    }
    // Static destructors and `atexit` handlers run after Tokio's thread-local is gone. Another thread has its own.
    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, inside) {
        Ok(helper) => Ok(helper.join().unwrap_or_else(|panic| resume_unwind(panic))),
        Err(error) => Err(BridgeError::NoRuntime(error.to_string())),
    })
}

pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Result<(), BridgeError> {
    current()?.tokio.spawn(work);
    Ok(())
}

fn current() -> Result<&'static Runtime, BridgeError> {
    let here = process::id();
    loop {
        let found = CURRENT.load(Ordering::Acquire);
        // SAFETY: it is null or comes from `Box::into_raw` below, and is never freed.
        if let Some(runtime) = unsafe { found.as_ref() }
            && runtime.process == here
        {
            return Ok(runtime);
        }
        if !found.is_null() {
            // Otherwise forked workers would back off for the same "random" times, and retry all at once.
            fastrand::seed(u64::from(here) ^ fastrand::u64(..));
        }
        let tokio = start().map_err(|error| BridgeError::NoRuntime(error.to_string()))?;
        let fresh = Box::into_raw(Box::new(Runtime { process: here, tokio }));
        match CURRENT.compare_exchange(found, fresh, Ordering::AcqRel, Ordering::Acquire) {
            // SAFETY: as above.
            Ok(_) => return Ok(unsafe { &*fresh }),
            Err(_) => {
                // SAFETY: it was made above, and nobody else has seen it.
                unsafe { Box::from_raw(fresh) }.tokio.shutdown_background();
            }
        }
    }
}

fn start() -> io::Result<runtime::Runtime> {
    let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    // Threads inherit the signal mask, and the host's signal handlers expect to run on threads of the host.
    #[cfg(unix)]
    let before = block_signals()?;
    let started =
        runtime::Builder::new_multi_thread().worker_threads(threads).thread_name("d-engine").enable_all().build();
    #[cfg(unix)]
    restore_signals(&before)?;
    started
}

#[cfg(unix)]
fn block_signals() -> io::Result<libc::sigset_t> {
    let mut all = std::mem::MaybeUninit::uninit();
    let mut before = std::mem::MaybeUninit::uninit();
    // SAFETY: both point to room for a set; the first is filled before it is read, the second by the successful call.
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
    // SAFETY: the set was filled by the system, and the old one is not asked for.
    match unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before, ptr::null_mut()) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

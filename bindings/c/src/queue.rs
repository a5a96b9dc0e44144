//! The completion queue, for bindings and event loops.

use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use d_engine_bridge::{BridgeError, Drained, ForkGuard, Queue};

use crate::answer::D_ENGINE_OK;
use crate::bytes::d_engine_bytes;
use crate::client::{Owner, d_engine_client};
use crate::code::{D_ENGINE_CLOSED, D_ENGINE_INTERNAL, D_ENGINE_INVALID_ARGUMENT};
use crate::ffi::{deref, free, out_pointer};

/// A completion queue, for operations that do not block. They are submitted, cancelled and completed as the messages
/// of proto/d_engine/v1/pipeline.proto. It is thread-safe.
#[derive(Debug)]
pub struct d_engine_queue(ForkGuard<(Queue, Arc<Owner>)>);

/// The responses drained from a queue. The struct must be zeroed before the first drain.
#[repr(C)]
#[derive(Debug)]
pub struct d_engine_answers {
    /// An encoded AnswerBatch; valid until the next drain into the same struct.
    pub data: *mut u8,
    /// The size of data in bytes, or 0 if no response arrived in time.
    pub len: usize,
    /// Used by the library.
    pub room: usize,
}

impl d_engine_answers {
    fn put(&mut self, answers: Vec<u8>) {
        drop(self.take());
        let mut answers = ManuallyDrop::new(answers);
        *self = Self { data: answers.as_mut_ptr(), len: answers.len(), room: answers.capacity() };
    }

    fn take(&mut self) -> Vec<u8> {
        let Self { data, len, room } = std::mem::replace(self, Self { data: ptr::null_mut(), len: 0, room: 0 });
        if data.is_null() {
            return Vec::new();
        }
        // SAFETY: these are the raw parts of the vector that `put` stored.
        unsafe { Vec::from_raw_parts(data, len, room) }
    }
}

fn status_of(work: impl FnOnce() -> Result<(), i32>) -> i32 {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => D_ENGINE_OK,
        Ok(Err(code)) => code,
        Err(_) => D_ENGINE_INTERNAL,
    }
}

/// # Safety
/// The queue is null or was not freed.
unsafe fn queue<'a>(queue: *const d_engine_queue) -> Result<&'a Queue, i32> {
    // SAFETY: guaranteed by the caller.
    let queue = unsafe { deref(queue) }.map_err(|_| D_ENGINE_INVALID_ARGUMENT)?;
    queue.0.get().map(|(queue, _)| queue).map_err(|error| error.code())
}

/// Opens a queue for operations of a client, which may be freed before the queue. Free the queue with
/// d_engine_queue_free; on failure it is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_new(client: *const d_engine_client, queue: *mut *mut d_engine_queue) -> i32 {
    status_of(|| {
        // SAFETY: the client was not freed, and `queue` is valid for writes.
        unsafe {
            let queue = out_pointer(queue).map_err(|_| D_ENGINE_INVALID_ARGUMENT)?;
            let client = deref(client).map_err(|_| D_ENGINE_INVALID_ARGUMENT)?;
            let opened =
                client.0.get().and_then(|owner| Ok((Queue::open(Arc::clone(&owner.core))?, Arc::clone(owner))));
            let opened = opened.map_err(|error: BridgeError| error.code())?;
            *queue = Box::into_raw(Box::new(d_engine_queue(ForkGuard::new(opened))));
        }
        Ok(())
    })
}

/// Starts the operations of an encoded OperationBatch, which is copied. The caller chooses their IDs, none of them 0
/// or in flight; each operation has one response with its ID. A cancel cancels the operation with its ID, and has no
/// response of its own. On failure no operation was accepted. After D_ENGINE_QUEUE_FULL, drain the queue before you
/// submit again; cancellations in the batch were still accepted.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_submit(queue: *const d_engine_queue, operations: d_engine_bytes) -> i32 {
    // SAFETY: the queue was not freed, and the bytes are valid for reads.
    status_of(|| unsafe {
        let operations = operations.as_slice().map_err(|_| D_ENGINE_INVALID_ARGUMENT)?;
        self::queue(queue)?.submit(operations).map_err(|error| error.code())
    })
}

/// Takes all responses that are ready, waiting up to timeout_ms for the first. Returns D_ENGINE_CLOSED once the
/// queue is closed and all responses were drained.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_drain(
    queue: *const d_engine_queue,
    timeout_ms: u64,
    answers: *mut d_engine_answers,
) -> i32 {
    status_of(|| {
        // SAFETY: the queue was not freed, and the answers are zeroed or from an earlier drain.
        let (queue, answers) = unsafe { (self::queue(queue)?, answers.as_mut().ok_or(D_ENGINE_INVALID_ARGUMENT)?) };
        match queue.drain(Duration::from_millis(timeout_ms)) {
            Drained::Answers(drained) => answers.put(drained),
            Drained::Nothing => drop(answers.take()),
            Drained::Ended => {
                drop(answers.take());
                return Err(D_ENGINE_CLOSED);
            }
        }
        Ok(())
    })
}

/// Like d_engine_queue_submit, but if the batch is one request of pipeline.proto, waits up to timeout_ms for its
/// response. This is faster for a caller that makes one request at a time. A response that arrives in time is returned
/// in answers, as by d_engine_queue_drain, and does not enter the queue. Otherwise, and for any other batch,
/// answers->len is 0 and the responses are drained as usual. A cancel has no effect on the request until this returns.
/// The errors are those of d_engine_queue_submit; they leave answers unchanged.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_submit_and_wait(
    queue: *const d_engine_queue,
    operations: d_engine_bytes,
    timeout_ms: u64,
    answers: *mut d_engine_answers,
) -> i32 {
    // SAFETY: the queue was not freed, the bytes are valid for reads, and the answers are zeroed or from an earlier
    // drain.
    status_of(|| unsafe {
        let operations = operations.as_slice().map_err(|_| D_ENGINE_INVALID_ARGUMENT)?;
        let (queue, answers) = (self::queue(queue)?, answers.as_mut().ok_or(D_ENGINE_INVALID_ARGUMENT)?);
        match queue.submit_and_wait(operations, Duration::from_millis(timeout_ms)).map_err(|error| error.code())? {
            Some(answer) => answers.put(answer),
            None => drop(answers.take()),
        }
        Ok(())
    })
}

/// Frees the responses of the last drain into this struct. Call it once no further drain uses the struct.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answers_free(answers: *mut d_engine_answers) {
    // SAFETY: `answers` is null, zeroed, or filled in by a drain.
    if let Some(answers) = unsafe { answers.as_mut() } {
        drop(answers.take());
    }
}

/// The file descriptor for an event loop: readable as long as d_engine_queue_drain has something to return. Only poll
/// it; do not read or close it. -1 after a fork.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_descriptor(queue: *const d_engine_queue) -> i32 {
    // SAFETY: the queue was not freed.
    unsafe { self::queue(queue) }.map_or(-1, Queue::descriptor)
}

/// Rejects further operations. Those in flight still get their responses; then d_engine_queue_drain returns
/// D_ENGINE_CLOSED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_close(queue: *const d_engine_queue) -> i32 {
    // SAFETY: the queue was not freed.
    status_of(|| unsafe { self::queue(queue) }.map(|queue| queue.close()))
}

/// Frees a queue that no thread uses any more; operations in flight are abandoned. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_queue_free(queue: *mut d_engine_queue) {
    // SAFETY: the pointer comes from `d_engine_queue_new`, and is not used again.
    unsafe { free(queue) };
}

//! Accounts for the memory of large responses while they are sent. Each such response holds a permit from the node's
//! memory pool for responses (`ResponsePools`). If a client stops reading while other requests need the memory, the
//! pool aborts that client's response.
//!
//! The connection stops polling a body whose client has stopped reading. So the body is kept behind a shared lock,
//! where the memory pool can drop it. The connection only ever gets small chunks that own their memory, and the request
//! fails when the client reads again. Other requests on the same connection are not affected.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::Status;

use crate::engine::{MemoryPermit, ResponseMemory, ResponsePools, SMALL_RESPONSE_BYTES_MAX};

/// The largest chunk that is passed to the connection. Larger frames are split.
const CHUNK_BYTES_MAX: usize = 2 * SMALL_RESPONSE_BYTES_MAX;

/// The response extension that charges a response to the memory pool.
#[derive(Clone)]
pub(in crate::services) enum MemoryCharge {
    /// The permit covers the whole response.
    Whole(Arc<MemoryPermit>),
    /// The response is a stream, and each large message takes its own permit.
    EachMessage(ResponsePools),
}

impl MemoryCharge {
    /// Adds a permit, if there is one, to the extensions of a response.
    pub(in crate::services) fn attach_permit(permit: Option<MemoryPermit>, extensions: &mut http::Extensions) {
        if let Some(permit) = permit {
            extensions.insert(Self::Whole(Arc::new(permit)));
        }
    }
}

/// Wraps the body of a response that has a [`MemoryCharge`], so that its memory is released as it is sent.
pub(in crate::services) fn release_memory_as_sent(mut response: Response) -> Response {
    let Some(charge) = response.extensions_mut().remove::<MemoryCharge>() else { return response };
    response.map(|body| {
        let unsent = UnsentBody { body, frame_rest: Bytes::new(), frame_bytes: 0, permit: None };
        let mut metered = MeteredBody { unsent: Arc::new(Mutex::new(Some(unsent))), per_message_pool: None };
        match charge {
            MemoryCharge::Whole(permit) => {
                metered.abort_on_eviction(&permit);
                metered.unsent.lock().iter_mut().for_each(|unsent| unsent.permit = Some(Arc::clone(&permit)));
            }
            MemoryCharge::EachMessage(pool) => metered.per_message_pool = Some(pool),
        }
        Body::new(metered)
    })
}

struct MeteredBody {
    /// `None`: the response was aborted.
    unsent: Arc<Mutex<Option<UnsentBody>>>,
    per_message_pool: Option<ResponsePools>,
}

struct UnsentBody {
    body: Body,
    /// The part of a large frame that has not been passed to the connection yet.
    frame_rest: Bytes,
    /// The full length of the current frame, which stays in memory until its last chunk is taken.
    frame_bytes: usize,
    permit: Option<Arc<MemoryPermit>>,
}

struct Chunk {
    bytes: Bytes,
    permit: Arc<MemoryPermit>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.permit.sent(self.bytes.len());
    }
}

impl MeteredBody {
    /// Lets the memory pool abort this response, by dropping the part that is not sent yet.
    fn abort_on_eviction(&self, permit: &MemoryPermit) {
        let unsent = Arc::downgrade(&self.unsent);
        permit.begin_sending(move || drop(unsent.upgrade().and_then(|unsent| unsent.lock().take())));
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut unsent = self.unsent.lock();
        let Some(unsent) = &mut *unsent else {
            let message = "the client read the response too slowly while other requests needed the memory";
            return Poll::Ready(Some(Err(Status::unavailable(message))));
        };
        let mut unsplit_frame = None;
        if unsent.frame_rest.is_empty() {
            let data = match ready!(Pin::new(&mut unsent.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(Status::from_error(error.into_inner())))),
                None => return Poll::Ready(None),
            };
            if let Some(pool) = &self.per_message_pool {
                unsent.permit = ResponseMemory::if_large(data.len()).map(|cost| Arc::new(pool.charge(cost)));
                unsent.permit.iter().for_each(|permit| self.abort_on_eviction(permit));
            }
            unsent.frame_bytes = data.len();
            if data.len() <= CHUNK_BYTES_MAX { unsplit_frame = Some(data) } else { unsent.frame_rest = data }
        }
        let bytes = unsplit_frame.unwrap_or_else(|| {
            // A copy, because a slice would keep the whole frame in memory after an abort.
            let chunk = Bytes::copy_from_slice(&unsent.frame_rest[..unsent.frame_rest.len().min(CHUNK_BYTES_MAX)]);
            unsent.frame_rest.advance(chunk.len());
            chunk
        });
        let permit = unsent.permit.clone();
        if unsent.frame_rest.is_empty() {
            // An exhausted `Bytes` can still hold its allocation. Replacing it frees the frame.
            unsent.frame_rest = Bytes::new();
            // The whole frame has been passed on, so its memory no longer counts against the pool.
            if let Some(permit) = &permit {
                permit.release(unsent.frame_bytes);
            }
            // A permit for a single message ends with that message's chunks.
            unsent.permit.take_if(|_| self.per_message_pool.is_some());
        }
        let bytes = match permit {
            Some(permit) => Bytes::from_owner(Chunk { bytes, permit }),
            None => bytes,
        };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        let unsent = self.unsent.lock();
        let exact =
            unsent.as_ref().and_then(|unsent| Some(unsent.body.size_hint().exact()? + unsent.frame_rest.len() as u64));
        exact.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

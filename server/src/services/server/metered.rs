//! Sends a large response under its permit (see `engine::read::responses`).
//!
//! The connection stops polling a body whose client reads nothing. So the body is kept behind a shared lock, where the
//! pool can drop it. The connection only ever gets small pieces that own their memory, and the request fails when the
//! client reads again. Other requests on the same connection are not affected.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::Status;

use crate::engine::{Cost, Permit, Responses, SMALL_RESPONSE_BYTES_MAX};

/// Bytes of a frame that is handed to the connection in one piece.
const PIECE_BYTES_MAX: usize = 2 * SMALL_RESPONSE_BYTES_MAX;

/// The extension of a response whose memory is counted.
#[derive(Clone)]
pub(in crate::services) enum Charge {
    /// The permit covers the whole response.
    Whole(Arc<Permit>),
    /// The response is a stream, each of whose large messages takes a permit.
    EachMessage(Responses),
}

impl Charge {
    /// Adds a permit, if there is one, to the extensions of a response.
    pub(in crate::services) fn add(permit: Option<Permit>, extensions: &mut http::Extensions) {
        if let Some(permit) = permit {
            extensions.insert(Self::Whole(Arc::new(permit)));
        }
    }
}

/// Meters the body of a response that has a [`Charge`].
pub(super) fn metered(mut response: Response) -> Response {
    let Some(charge) = response.extensions_mut().remove::<Charge>() else { return response };
    response.map(|body| {
        let unsent = Unsent { body, frame: Bytes::new(), frame_bytes: 0, permit: None };
        let mut metered = Metered { unsent: Arc::new(Mutex::new(Some(unsent))), responses: None };
        match charge {
            Charge::Whole(permit) => {
                metered.begin(&permit);
                metered.unsent.lock().iter_mut().for_each(|unsent| unsent.permit = Some(Arc::clone(&permit)));
            }
            Charge::EachMessage(responses) => metered.responses = Some(responses),
        }
        Body::new(metered)
    })
}

struct Metered {
    /// `None`: the response was aborted.
    unsent: Arc<Mutex<Option<Unsent>>>,
    /// Set if each message takes its own permit.
    responses: Option<Responses>,
}

struct Unsent {
    body: Body,
    /// The rest of a large frame.
    frame: Bytes,
    /// The whole length of the current frame, which is in memory until its last piece is taken.
    frame_bytes: usize,
    permit: Option<Arc<Permit>>,
}

/// A part of a response in the connection's send buffer.
struct Piece {
    bytes: Bytes,
    permit: Arc<Permit>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.permit.sent(self.bytes.len());
    }
}

impl Metered {
    fn begin(&self, permit: &Permit) {
        let unsent = Arc::downgrade(&self.unsent);
        permit.begin_sending(move || drop(unsent.upgrade().and_then(|unsent| unsent.lock().take())));
    }
}

impl http_body::Body for Metered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut unsent = self.unsent.lock();
        let Some(unsent) = &mut *unsent else {
            let message = "the client read the response too slowly while other requests needed the memory";
            return Poll::Ready(Some(Err(Status::unavailable(message))));
        };
        let mut whole = None;
        if unsent.frame.is_empty() {
            let data = match ready!(Pin::new(&mut unsent.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(Status::from_error(error.into_inner())))),
                None => return Poll::Ready(None),
            };
            if let Some(responses) = &self.responses {
                unsent.permit = Cost::of(data.len()).map(|cost| Arc::new(responses.charge(cost)));
                unsent.permit.iter().for_each(|permit| self.begin(permit));
            }
            unsent.frame_bytes = data.len();
            if data.len() <= PIECE_BYTES_MAX { whole = Some(data) } else { unsent.frame = data }
        }
        let bytes = whole.unwrap_or_else(|| {
            // A copy, because a slice would keep the whole frame in memory after an abort.
            let piece = Bytes::copy_from_slice(&unsent.frame[..unsent.frame.len().min(PIECE_BYTES_MAX)]);
            unsent.frame.advance(piece.len());
            piece
        });
        let permit = unsent.permit.clone();
        if unsent.frame.is_empty() {
            unsent.frame = Bytes::new();
            if let Some(permit) = &permit {
                permit.release(unsent.frame_bytes);
            }
            unsent.permit.take_if(|_| self.responses.is_some());
        }
        let bytes = match permit {
            Some(permit) => Bytes::from_owner(Piece { bytes, permit }),
            None => bytes,
        };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        let unsent = self.unsent.lock();
        let exact =
            unsent.as_ref().and_then(|unsent| Some(unsent.body.size_hint().exact()? + unsent.frame.len() as u64));
        exact.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

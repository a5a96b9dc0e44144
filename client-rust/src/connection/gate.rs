//! Proof that a request was not sent.
//!
//! Whether a write may be sent again depends on whether any byte of it left the process. The transport's error types do
//! not tell that for sure, so the request's body passes a gate. The transport opens the gate when it takes the first
//! byte of the message; a caller that gives up the request closes it. A gate that was closed before it was opened stays
//! closed, even if the request is still waiting in some queue: a server cannot apply a message it never gets.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;
use tonic::codegen::{Service, http};

use super::login::AuthChannel;

const WAITING: u8 = 0;
const PASSED: u8 = 1;
const CLOSED: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Gate(AtomicU8);

impl Gate {
    /// Closes the gate. Returns true if nothing of the message has passed, nor ever will.
    pub(crate) fn close(&self) -> bool {
        match self.0.compare_exchange(WAITING, CLOSED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => true,
            Err(state) => state == CLOSED,
        }
    }

    fn pass(&self) -> bool {
        match self.0.compare_exchange(WAITING, PASSED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => true,
            Err(state) => state == PASSED,
        }
    }
}

#[derive(Debug)]
struct Gated {
    body: tonic::body::Body,
    gate: Arc<Gate>,
}

impl Body for Gated {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.gate.pass() {
            Pin::new(&mut self.body).poll_frame(cx)
        } else {
            // An error resets the stream; an early end could be taken for an empty message.
            Poll::Ready(Some(Err(Status::cancelled("the request was withdrawn"))))
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[derive(Debug)]
pub(crate) struct GatedChannel {
    pub(crate) channel: AuthChannel,
    pub(crate) gate: Arc<Gate>,
}

impl Service<http::Request<tonic::body::Body>> for GatedChannel {
    type Response = <AuthChannel as Service<http::Request<tonic::body::Body>>>::Response;
    type Error = <AuthChannel as Service<http::Request<tonic::body::Body>>>::Error;
    type Future = <AuthChannel as Service<http::Request<tonic::body::Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let gate = Arc::clone(&self.gate);
        Service::call(&mut self.channel, request.map(|body| tonic::body::Body::new(Gated { body, gate })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_is_passed_or_closed_but_never_both() {
        let closed = Gate::default();
        assert!(closed.close() && closed.close());
        assert!(!closed.pass());
        let passed = Gate::default();
        assert!(passed.pass() && passed.pass());
        assert!(!passed.close());
    }

    #[test]
    fn closing_and_passing_at_once_has_one_winner() {
        for _ in 0..1000 {
            let gate = Arc::new(Gate::default());
            let other = Arc::clone(&gate);
            let passer = std::thread::spawn(move || other.pass());
            let closed = gate.close();
            assert_ne!(closed, passer.join().unwrap());
        }
    }
}

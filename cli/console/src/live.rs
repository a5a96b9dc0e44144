//! The live parts of pages: a stream of events, each with elements that replace those of the same id.
//!
//! A stream renders a new part when something has changed, but not before the browser has taken the last one, and not
//! more often than people can read. So a browser that is slow, or asleep, costs no memory. The number of streams is
//! bounded; a page closes its own while it is hidden.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use maud::Html;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// How often an open page is read again although no watch has reported a change.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Streams at the same time. A browser opens at most six connections to one server, and needs one to load pages.
const STREAMS_MAX: usize = 5;
/// Shortest time between two events of a stream.
const UPDATE_INTERVAL: Duration = Duration::from_millis(400);

#[derive(Clone, Debug)]
pub(crate) struct Streams(Arc<Semaphore>);

impl Default for Streams {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

pub(crate) trait Live: Send + 'static {
    /// Waits for the next change and returns the elements that show it; `None` once there can be no more. Is never
    /// dropped halfway, except with the whole stream.
    fn next(&mut self) -> impl Future<Output = Option<Html>> + Send;
}

impl Streams {
    pub(crate) fn serve(&self, live: impl Live) -> Response {
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else {
            return (StatusCode::SERVICE_UNAVAILABLE, "too many pages are open").into_response();
        };
        let events = stream::unfold((live, permit, Instant::now()), |(mut live, permit, from)| async move {
            sleep_until(from).await;
            let part = live.next().await?;
            Some((
                Ok::<_, Infallible>(Event::default().data(part.into_string())),
                (live, permit, Instant::now() + UPDATE_INTERVAL),
            ))
        });
        Sse::new(events).keep_alive(KeepAlive::default()).into_response()
    }
}

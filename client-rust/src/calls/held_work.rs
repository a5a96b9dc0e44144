//! Runs work only while a lock or a leadership is held. The client's requests and streams are the checkpoints of such
//! [`exclusive`] work.

use std::sync::Arc;

use d_engine_common::exclusive;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::hold::Hold;
use crate::types::HoldState;

/// Runs `work`, and drops it when `ended` resolves, which must check `hold` at every poll. Returns `None` unless the
/// hold lasted until the work had finished. Work that a closing client has told to stop may have returned early, so it
/// has not finished either.
pub(crate) async fn while_held<T>(
    hold: &Arc<Hold>,
    ended: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let checked = Arc::clone(hold);
    let is_held = move || checked.state() == HoldState::Held;
    let result = tokio::select! {
        biased;
        () = ended => None,
        result = exclusive::scope(is_held, work) => Some(result),
    };
    // Enclosing exclusive work must not resume either, if its own hold has ended.
    exclusive::checkpoint().await;
    result.filter(|_| hold.state() == HoldState::Held)
}

pub(crate) fn cooperative<T: 'static>(mut items: BoxStream<'static, T>) -> BoxStream<'static, T> {
    let mut has_yielded = false;
    stream::poll_fn(move |cx| exclusive::poll_cooperatively(&mut has_yielded, cx, |cx| items.poll_next_unpin(cx)))
        .boxed()
}

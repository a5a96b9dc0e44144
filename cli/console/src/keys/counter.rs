//! Increments a counter. Unlike an edit, this cannot conflict with other clients, however often they change the key.

use axum::extract::{Form, State};
use axum::response::Response;
use maud::{Html, html};
use serde::Deserialize;

use super::write::{redirect_to_key, writable_key};
use crate::app::App;
use crate::failure::Failure;

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    key: String,
    delta: String,
}

fn integer(text: &str) -> Option<i64> {
    text.trim().parse().ok()
}

/// The form that increments a key; nothing if its value is not an integer.
pub(super) fn form(key: &str, value: &[u8]) -> Html {
    html! {
        @if std::str::from_utf8(value).ok().and_then(integer).is_some() {
            form #increment .actions action="key-increment" method="post" {
                input type="hidden" name="key" value=(key);
                label for="delta" { "Add to this counter" }
                input #delta type="number" name="delta" value="1" required title="A negative number subtracts";
                button { "Increment" }
            }
        }
    }
}

pub(super) async fn increment(State(app): State<App>, Form(params): Form<Params>) -> Result<Response, Failure> {
    let key = writable_key(&app, &params.key)?;
    let delta = integer(&params.delta).ok_or_else(|| {
        Failure::Request("the amount to add must be a signed 64-bit integer, such as 1 or -5".to_owned())
    })?;
    Ok(redirect_to_key(&params.key, Some(app.client.increment(key, delta).await?.header.revision)))
}

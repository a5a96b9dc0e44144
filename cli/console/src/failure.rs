//! Errors, written for a page: what failed, why, and what the user can do about it here.

use axum::Extension;
use axum::body::to_bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use d_engine_cli_common::review::ReviewError;
use d_engine_cli_common::rollback::{RollbackError, Target};
use d_engine_client::{Error, ErrorKind, HistoryBegin, Outcome};
use maud::{Html, html};

use crate::app::App;
use crate::clock::date_and_time;
use crate::page::{self, Section, plain, sentence};

/// Bytes of the reason that the web framework gives for rejecting a request.
const REJECTION_BYTES_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Call(#[from] Error),
    #[error("{0}")]
    Request(String),
    #[error("{0}")]
    Past(RollbackError),
    #[error("the key does not exist; another client may have deleted it")]
    NoKey,
    #[error("to change keys, stop the console and start it with --write")]
    ReadOnly,
}

impl From<RollbackError> for Failure {
    fn from(error: RollbackError) -> Self {
        match error {
            RollbackError::Review(ReviewError::Call(error)) => Self::Call(error),
            error => Self::Past(error),
        }
    }
}

impl Failure {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Call(error) => match error.kind() {
                ErrorKind::InvalidArgument => StatusCode::BAD_REQUEST,
                ErrorKind::Compacted | ErrorKind::FutureRevision | ErrorKind::LeaseNotFound => StatusCode::NOT_FOUND,
                ErrorKind::FailedPrecondition | ErrorKind::Unauthenticated => StatusCode::FORBIDDEN,
                ErrorKind::NotANumber | ErrorKind::CounterOverflow => StatusCode::CONFLICT,
                _ => StatusCode::BAD_GATEWAY,
            },
            Self::Request(_) => StatusCode::BAD_REQUEST,
            Self::Past(_) => StatusCode::CONFLICT,
            Self::NoKey => StatusCode::NOT_FOUND,
            Self::ReadOnly => StatusCode::FORBIDDEN,
        }
    }

    /// A title, and the explanation below it.
    fn explain(&self) -> (&'static str, Html) {
        let title = match self {
            Self::Call(error) => return explain(error),
            Self::Request(_) => "Invalid input",
            Self::Past(RollbackError::HistoryTooShort { target, begin }) => return explain_too_short(*target, *begin),
            Self::Past(RollbackError::FutureChange(_)) => "Enter a revision instead of a time",
            Self::Past(_) => "Cannot return to this revision",
            Self::NoKey => "Key not found",
            Self::ReadOnly => "The console is read-only",
        };
        (title, html! { p { (plain(&sentence(&self.to_string()))) } })
    }

    /// The failure as a box, where the rest of the page is still useful.
    pub(crate) fn notice(&self) -> Html {
        let (title, text) = self.explain();
        html! { div.notice.bad role="alert" { strong { (title) } (text) } }
    }
}

fn explain_too_short(target: Target, begin: HistoryBegin) -> (&'static str, Html) {
    match (target, begin.time) {
        (Target::Time(_), None) => (
            "These keys have no times",
            html! { p { "No history rule covers all of them. Enter a revision, or open a folder that has a rule." } },
        ),
        (Target::Time(_), Some(time)) => {
            ("The history is too short", html! { p { "Choose a time after " (date_and_time(time)) "." } })
        }
        (Target::Revision(_), _) => {
            ("The history is too short", html! { p { "Choose revision " (begin.revision) " or a later one." } })
        }
    }
}

/// The client's own text is written for programmers: it names the operation, the error kind and API remedies.
fn explain(error: &Error) -> (&'static str, Html) {
    let cluster = html! { "The " a href="./" { "Cluster page" } " shows whether there is a leader and a quorum." };
    let (title, advice) = match error.kind() {
        _ if error.outcome() == Outcome::Unknown => (
            "The change may or may not have been applied",
            html! { "Check the current value before you try again. " (cluster) },
        ),
        ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::Behind | ErrorKind::LeadershipLost => {
            ("The cluster is unavailable", cluster)
        }
        ErrorKind::DeadlineExceeded => ("The request timed out", cluster),
        ErrorKind::Unauthenticated => (
            "Authentication failed",
            html! { "Start the console again with " code { "--user" } " and the current password, or with a client certificate." },
        ),
        _ if error.is_permission_denied() => {
            ("Permission denied", html! { "The " a href="users" { "Users page" } " shows what your roles allow." })
        }
        ErrorKind::FailedPrecondition => ("The cluster rejected the request", html! {}),
        ErrorKind::Compacted => (
            "This revision has been compacted",
            html! { "Choose a later one" @if let Some(oldest) = error.revision() { ": the oldest revision left is " (oldest) } "." },
        ),
        ErrorKind::FutureRevision => ("This revision does not exist yet", html! { "Choose an earlier one." }),
        ErrorKind::LeaseNotFound => {
            ("Lease not found", html! { "A lease that expires or is revoked is deleted together with its keys." })
        }
        ErrorKind::InvalidArgument => ("Invalid input", html! {}),
        ErrorKind::ResourceExhausted => ("A limit was exceeded", html! {}),
        _ => ("The request failed", html! { (error.remedy()) }),
    };
    (title, html! { p { (plain(&sentence(error.message()))) } p { (advice) } })
}

fn error_page(app: &App, section: Section, status: StatusCode, title: &str, text: &Html) -> Response {
    let body = html! {
        h1 { (title) }
        div.notice.bad role="alert" { (text) }
        p { a href=(section.address()) { "Back to " (section.title()) } }
    };
    (status, page::layout(app, title, section, None, &body)).into_response()
}

/// The title and the text of an error page, on their way from a handler to [`error_as_page`].
#[derive(Clone)]
struct Explanation((&'static str, Html));

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status(), Extension(Explanation(self.explain()))).into_response()
    }
}

/// Turns a [`Failure`], or a bare response with which the web framework rejects a request, into a page.
pub(crate) async fn error_as_page(State(app): State<App>, uri: Uri, response: Response) -> Response {
    let status = response.status();
    if let Some(Explanation((title, text))) = response.extensions().get() {
        return error_page(&app, Section::of(uri.path()), status, title, text);
    }
    let kind = response.headers().get(header::CONTENT_TYPE);
    if !status.is_client_error() || kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
        return response;
    }
    let reason = to_bytes(response.into_body(), REJECTION_BYTES_MAX).await.unwrap_or_default();
    let (title, text) = match status {
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            ("Page not found", "The console has no page at this URL.".to_owned())
        }
        StatusCode::PAYLOAD_TOO_LARGE => {
            ("The value is too large", "A key and its value can have 1.5 MiB together. Nothing was written.".to_owned())
        }
        _ => {
            let reason = String::from_utf8_lossy(&reason);
            let reason = reason.split_once(": ").map_or(&*reason, |(_, parameter)| parameter);
            ("Invalid input", format!("A parameter of this request is not valid ({reason})."))
        }
    };
    error_page(&app, Section::Cluster, status, title, &html! { p { (plain(&text)) } })
}

pub(crate) fn notice(text: &str) -> Html {
    html! { p.notice.bad role="alert" { (text) } }
}

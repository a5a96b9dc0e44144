//! Admits only the browser of the user who started the console.
//!
//! Other users of the machine can reach the port, and so can every web page that the user has open:
//!
//! - The path of every URL begins with a random secret. Without it, nothing is served.
//! - There is no cookie: browsers send the cookies of 127.0.0.1 to every port, so any local server would receive it.
//! - Pages send no `Referer` to another origin, cannot be framed, and keep no link to a window that opened them.
//! - A page whose host name resolves to this machine (DNS rebinding) sends that name as `Host`, and is rejected.
//! - A form or a script of another origin is rejected by its `Origin`, even if it has the secret.
//! - The pages themselves may load, run and request nothing but the console.

use std::fmt;
use std::io;
use std::sync::Arc;

use aws_lc_rs::rand::{SystemRandom, generate};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};

const DENIED: &str = "Access denied. Open the full URL that `d-engine console` printed: it contains a secret, which \
                      changes each time the console starts.\n";

const HEADERS: [(HeaderName, &str); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // Not `no-referrer`: forms would then be sent without their origin.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

#[derive(Clone)]
pub(crate) struct Guard {
    port: u16,
    secret: Arc<str>,
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("port", &self.port).finish_non_exhaustive()
    }
}

impl Guard {
    pub(crate) fn new(port: u16) -> io::Result<Self> {
        Ok(Self { port, secret: random()?.into() })
    }

    pub(crate) fn address(&self) -> String {
        format!("http://127.0.0.1:{}/{}/", self.port, self.secret)
    }

    /// Whether the request was made for this console, and by one of its pages or by the user.
    fn is_addressed(&self, method: &Method, headers: &HeaderMap) -> bool {
        let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default());
        let Some(host) = text(header::HOST) else { return false };
        let port = self.port;
        let is_here = [format!("127.0.0.1:{port}"), format!("localhost:{port}")].iter().any(|here| here == host);
        let is_own = match text(header::ORIGIN) {
            Some(origin) => origin == format!("http://{host}"),
            None => *method == Method::GET,
        };
        is_here && is_own
    }

    /// The path and query that follow the secret; `None` if the path does not begin with the secret.
    fn after_secret<'a>(&self, uri: &'a Uri) -> Option<&'a str> {
        let target = uri.path_and_query()?.as_str().strip_prefix('/')?;
        let (given, rest) = target.split_at(target.find(['/', '?']).unwrap_or(target.len()));
        is_same(given, &self.secret).then_some(rest)
    }
}

/// The middleware around the router, which sees paths without the secret.
pub(crate) async fn admit(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    let is_addressed = guard.is_addressed(request.method(), request.headers());
    let page = guard.after_secret(request.uri()).filter(|_| is_addressed);
    let page = page.map(|page| page.parse::<Uri>().ok().filter(|_| page.starts_with('/')));
    let mut response = match page {
        None => (StatusCode::FORBIDDEN, DENIED).into_response(),
        // Relative links need the slash after the secret, which is easily lost when the URL is copied.
        Some(None) => Redirect::to(&format!("/{}/", guard.secret)).into_response(),
        Some(Some(page)) => {
            *request.uri_mut() = page;
            next.run(request).await
        }
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Compares secrets in a time that does not depend on how much of them is right.
fn is_same(given: &str, secret: &str) -> bool {
    let differences = given.bytes().zip(secret.bytes()).fold(0, |found, (a, b)| found | (a ^ b));
    given.len() == secret.len() && differences == 0
}

/// 128 random bits in hexadecimal.
fn random() -> io::Result<String> {
    let bytes = generate::<[u8; 16]>(&SystemRandom::new());
    let bytes = bytes.map_err(|_| io::Error::other("the operating system provides no random numbers"))?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes.expose())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard() -> Guard {
        Guard { port: 8080, secret: "s3cret".into() }
    }

    fn headers(named: &[(HeaderName, &'static str)]) -> HeaderMap {
        named.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_requests_for_this_console_by_its_own_pages_are_answered() {
        let here = (header::HOST, "127.0.0.1:8080");
        for (method, named, expected) in [
            (Method::GET, vec![here.clone()], true),
            (Method::GET, vec![(header::HOST, "localhost:8080")], true),
            (Method::POST, vec![here.clone(), (header::ORIGIN, "http://127.0.0.1:8080")], true),
            (Method::GET, vec![], false),
            (Method::GET, vec![(header::HOST, "127.0.0.1")], false),
            (Method::GET, vec![(header::HOST, "rebound.example:8080")], false),
            (Method::GET, vec![here.clone(), (header::ORIGIN, "http://127.0.0.1:3000")], false),
            (Method::POST, vec![here.clone()], false),
            (Method::POST, vec![here.clone(), (header::ORIGIN, "null")], false),
            (Method::POST, vec![here, (header::ORIGIN, "https://elsewhere.example")], false),
        ] {
            assert_eq!(guard().is_addressed(&method, &headers(&named)), expected, "{method} {named:?}");
        }
    }

    #[test]
    fn path_must_begin_with_the_whole_secret() {
        for (target, expected) in [
            ("/s3cret/", Some("/")),
            ("/s3cret/key?key=a/b", Some("/key?key=a/b")),
            ("/s3cret", Some("")),
            ("/s3cre/", None),
            ("/s3crett/", None),
            ("//s3cret/", None),
            ("/?s3cret", None),
            ("/", None),
        ] {
            assert_eq!(guard().after_secret(&Uri::from_static(target)), expected, "{target}");
        }
    }

    #[test]
    fn every_console_has_its_own_secret() {
        let (one, other) = (Guard::new(1).unwrap(), Guard::new(1).unwrap());
        assert_eq!(one.secret.len(), 32);
        assert_ne!(one.secret, other.secret);
    }
}

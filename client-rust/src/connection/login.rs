//! Authentication: the client's user name and password, and the token that it gets for them.
//!
//! A client logs in only after a node has rejected a request as unauthenticated. So the client need not know whether
//! authentication is enabled: it handles the first login, newly enabled authentication and a changed password in the
//! same way. It logs in at the node that rejected it, and the call is retried. A token may be rejected any number of
//! times: only a failed login ends a call.
//!
//! A token is replaced in the background, about halfway through its lifetime. A node checks the expiry only when a
//! stream begins, so no stream is opened again for that, and a failover finds every client with a valid token.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_common::{secret, text, variables};
use d_engine_proto::{DetailedStatus, ErrorCode, MUST_LOG_IN, WILL_LOG_IN, v1};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::codegen::http::header::{AUTHORIZATION, InvalidHeaderValue};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::http::{self, HeaderValue};
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::in_process::{InProcessNode, NodeChannel};
use super::privacy::withheld;
use crate::protocol::{Failure, Problem, Unary as _, stream_failure};
use crate::types::{ErrorCause, ErrorKind};

/// How long a node may take for a login. The node hashes the password, which is slow on purpose, and delays rejections.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long a rejected password is not sent again. All calls during that time fail with the same rejection.
const REJECTED_FOR: Duration = Duration::from_secs(3);
const REFRESH_PAUSE_MIN: Duration = Duration::from_millis(100);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(60);
const COLON_HINT: &str = " (name:password is split only if no separate password or password file is set)";

#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Password>,
}

#[derive(Clone)]
pub(crate) enum Password {
    Text(String),
    /// Read at each login.
    File(PathBuf),
}

impl Credentials {
    /// Fills the unset credentials from the environment. The environment's password belongs to the environment's user,
    /// and is not used for another user.
    pub(crate) fn apply_environment(&mut self, variable: impl Fn(&'static str) -> Option<OsString>) {
        let set = |name| variable(name).filter(|value| !value.is_empty());
        let user = set(variables::USER).map(|user| user.to_string_lossy().trim().to_owned());
        let is_other_user = self.user.is_some() && user.is_some() && self.user != user;
        self.user = self.user.take().or(user);
        if self.password.is_none() && !is_other_user {
            let file = set(variables::PASSWORD_FILE).map(|path| Password::File(path.into()));
            let text = || set(variables::PASSWORD).map(|text| Password::Text(text.to_string_lossy().into_owned()));
            self.password = file.or_else(text);
        }
    }

    /// Returns the login state for these credentials, or `None` if there are none. May block on the disk.
    pub(crate) fn login(&self) -> Result<Option<Login>, String> {
        let (user, password) = match (&self.user, &self.password) {
            (None, None) => return Ok(None),
            (Some(user), None) => match user.split_once(':') {
                Some(("", _)) => return Err("the user name before the colon is empty: write name:password".to_owned()),
                Some((name, password)) => (name.to_owned(), Password::Text(password.to_owned())),
                None => return Err(format!("user {user:?} has no password: set a password or a password file")),
            },
            (None, Some(_)) => return Err("a password is set but no user: set the user name too".to_owned()),
            // User names may contain colons, so with a separate password the whole text is the name.
            (Some(user), Some(password)) => (user.clone(), password.clone()),
        };
        password.read()?;
        let token = watch::Sender::new(Token::none(&user));
        Ok(Some(Login { user, password, token, state: Mutex::default() }))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_deref().map(secret::user_name);
        f.debug_struct("Credentials").field("user", &user).field("password", &self.password).finish()
    }
}

impl Password {
    /// The password, without the end of line that editors add. May block on the disk.
    fn read(&self) -> Result<String, String> {
        let text = match self {
            Self::Text(text) => text.clone(),
            Self::File(path) => {
                let problem = |problem: &dyn fmt::Display| format!("{self} cannot be read: {problem}");
                let bytes = std::fs::read(path).map_err(|error| problem(&error))?;
                let text = text::decode(&bytes).map_err(|error| problem(&error))?;
                let several = || format!("{self} has more than one line: it must contain only the password");
                only_line(&text).ok_or_else(several)?.to_owned()
            }
        };
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() { Err(format!("{self} is empty")) } else { Ok(password.to_owned()) }
    }
}

fn only_line(text: &str) -> Option<&str> {
    let (first, rest) = text.split_once(['\r', '\n']).unwrap_or((text, ""));
    rest.trim().is_empty().then_some(first)
}

impl fmt::Display for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("the password"),
            Self::File(path) => write!(f, "the password file {}", text::path(path)),
        }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) struct Login {
    user: String,
    password: Password,
    token: watch::Sender<Token>,
    /// Locked during a login: connections that are made meanwhile wait for it.
    state: Mutex<State>,
}

struct Token {
    header: HeaderValue,
    /// For how long every member accepts the token; `None` for the placeholder, and if it does not expire.
    ttl: Option<Duration>,
    is_provisional: bool,
}

impl Token {
    /// The placeholder before the first login, and while authentication is disabled.
    fn none(user: &str) -> Self {
        Self { header: no_token(user), ttl: None, is_provisional: false }
    }

    fn issued(answer: v1::LoginResponse) -> Result<Self, InvalidHeaderValue> {
        let mut header = HeaderValue::try_from(answer.token)?;
        // Keeps the token out of `Debug`, and out of the tables with which HTTP/2 compresses headers.
        header.set_sensitive(true);
        let ttl = (answer.ttl_ms > 0).then(|| Duration::from_millis(answer.ttl_ms));
        Ok(Self { header, ttl, is_provisional: answer.provisional })
    }
}

#[derive(Default)]
struct State {
    logins: u64,
    /// The last password that was rejected, with the rejection. The password is empty if it could not be read.
    rejected: Option<(String, Instant, Failure)>,
    /// When a node last required a login over a connection that may not carry the password.
    withheld_at: Option<Instant>,
}

impl Login {
    /// Makes the requests of a new channel carry the token. Fails while it is known that the password is rejected.
    pub(super) async fn attach(self: Arc<Self>, channel: AuthChannel) -> Result<AuthChannel, Failure> {
        let state = self.state.lock().await;
        if channel.withholds_secrets && state.withheld_at.is_some_and(|at| at.elapsed() < REJECTED_FOR) {
            return Err(withheld());
        }
        if state.rejected.is_some() {
            state.check(&self.read_password().await?)?;
        }
        Ok(AuthChannel { login: Some(Arc::clone(&self)), logins: state.logins, ..channel })
    }

    /// Logs in over a channel on which a token was rejected, unless the client has logged in again since the channel
    /// was opened.
    pub(super) async fn renew(&self, rejected: AuthChannel) -> Result<AuthChannel, Failure> {
        let mut state = self.state.lock().await;
        rejected.check_may_send_secrets().inspect_err(|_| state.withheld_at = Some(Instant::now()))?;
        if rejected.logins == state.logins {
            self.token.send_replace(self.new_token(rejected.channel.clone(), &mut state).await?);
            (state.logins, state.rejected) = (state.logins + 1, None);
        }
        Ok(AuthChannel { logins: state.logins, ..rejected })
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.state.try_lock().is_err()
    }

    /// Replaces each token before it expires, over one of the client's `open_channels`. Never returns.
    pub(super) async fn keep_token_fresh(&self, open_channels: impl Fn() -> Vec<AuthChannel>) {
        let mut tokens = self.token.subscribe();
        loop {
            let ttl = tokens.borrow_and_update().ttl;
            let refreshed = async {
                let Some(ttl) = ttl else { return std::future::pending().await };
                // Clients that have started together do not log in together.
                tokio::time::sleep(ttl.mul_f64(0.4 + 0.2 * fastrand::f64())).await;
                loop {
                    if let Some(token) = self.try_refresh(open_channels()).await {
                        return token;
                    }
                    tokio::time::sleep((ttl / 20).clamp(REFRESH_PAUSE_MIN, REFRESH_PAUSE_MAX)).await;
                }
            };
            tokio::select! {
                biased;
                _ = tokens.changed() => {}
                token = refreshed => drop(self.token.send_replace(token)),
            }
        }
    }

    /// Logs in while the current token still works. So no connection waits for this login, and no call learns of its
    /// failure: it leaves [`State`] alone.
    async fn try_refresh(&self, mut channels: Vec<AuthChannel>) -> Option<Token> {
        channels.retain(|channel| !channel.withholds_secrets);
        let channel = fastrand::choice(channels)?.channel;
        let token = self.new_token(channel, &mut State::default()).await;
        let token = token.inspect_err(|failure| tracing::debug!(cause = failure.message(), "cannot renew the token"));
        // During an outage, a provisional token would not permit the eventual reads and watches that the current one does.
        token.ok().filter(|token| !token.is_provisional)
    }

    async fn new_token(&self, channel: NodeChannel, state: &mut State) -> Result<Token, Failure> {
        let password = self.read_password().await.map_err(|unreadable| state.reject(String::new(), unreadable))?;
        state.check(&password)?;
        let response = tokio::time::timeout(LOGIN_TIMEOUT, request_token(channel, self.user.clone(), password.clone()));
        let Ok(answer) = response.await else {
            let message = format!("authentication timed out after {LOGIN_TIMEOUT:?}");
            return Err(Failure::NotSent(Problem::new(ErrorCause::LoginTimedOut, message)));
        };
        match answer.map_err(|status| (code_of(&status), status)) {
            Ok(token) => Ok(token),
            // Authentication was disabled in the meantime.
            Err((Some(ErrorCode::FailedPrecondition), _)) => Ok(Token::none(&self.user)),
            Err((Some(ErrorCode::Unauthenticated), _)) => {
                let origin = match &self.password {
                    Password::Text(_) => "its password".to_owned(),
                    Password::File(path) => format!("the password in {}", text::path(path)),
                };
                let user = secret::user_name(&self.user);
                let hint = if self.user.contains(':') { COLON_HINT } else { "" };
                let rejection = unauthenticated(format!("user {user:?} is unknown, or {origin} is wrong{hint}"));
                Err(state.reject(password, rejection))
            }
            Err((code, status)) => {
                let problem = stream_failure(status).problem();
                // Retrying at once would only keep the address throttled.
                if problem.cause == Some(ErrorCause::LoginThrottled) {
                    return Err(state.reject(password, Failure::LoginFailed(ErrorKind::ResourceExhausted, problem)));
                }
                // Whatever the outcome of the login, the call that needs it was not sent.
                let (cause, what) = if code == Some(ErrorCode::DeadlineExceeded) {
                    (ErrorCause::LoginTimedOut, "authentication timed out")
                } else {
                    (problem.cause.unwrap_or(ErrorCause::LoginUnavailable), "could not authenticate")
                };
                Err(Failure::NotSent(Problem::new(cause, format!("{what}: {problem}"))))
            }
        }
    }

    async fn read_password(&self) -> Result<String, Failure> {
        let password = self.password.clone();
        let read = tokio::task::spawn_blocking(move || password.read()).await;
        read.unwrap_or_else(|error| Err(error.to_string())).map_err(unauthenticated)
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

impl State {
    fn reject(&mut self, password: String, rejection: Failure) -> Failure {
        self.rejected = Some((password, Instant::now(), rejection.clone()));
        rejection
    }

    fn check(&self, password: &str) -> Result<(), Failure> {
        match &self.rejected {
            Some((rejected, at, rejection)) if rejected == password && at.elapsed() < REJECTED_FOR => {
                Err(rejection.clone())
            }
            _ => Ok(()),
        }
    }
}

fn no_token(user: &str) -> HeaderValue {
    HeaderValue::from_static(if user == "root" { WILL_LOG_IN } else { MUST_LOG_IN })
}

fn code_of(status: &tonic::Status) -> Option<ErrorCode> {
    DetailedStatus::from_status(status)?.code()
}

async fn request_token(channel: NodeChannel, user: String, password: String) -> Result<Token, tonic::Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| tonic::Status::unavailable(Problem::of(&error).message))?;
    let mut request = tonic::Request::new(v1::LoginRequest { user, password });
    request.set_timeout(LOGIN_TIMEOUT);
    let path = PathAndQuery::from_static(v1::LoginRequest::PATH);
    let answer = grpc.unary(request, path, ProstCodec::<_, v1::LoginResponse>::default()).await?.into_inner();
    Token::issued(answer).map_err(|error| tonic::Status::internal(error.to_string()))
}

fn unauthenticated(message: String) -> Failure {
    Failure::LoginFailed(ErrorKind::Unauthenticated, Problem::text(message))
}

/// A channel whose requests carry the client's current token, if it has a user. Every request goes through one.
#[derive(Clone, Debug)]
pub(crate) struct AuthChannel {
    channel: NodeChannel,
    login: Option<Arc<Login>>,
    /// How many logins had succeeded before the first request. A stream keeps the token with which it was opened.
    logins: u64,
    /// Whether the channel [may not carry](super::privacy) a password or a token.
    withholds_secrets: bool,
}

impl AuthChannel {
    pub(super) fn new(channel: Channel, withholds_secrets: bool) -> Self {
        Self { channel: NodeChannel::Network(channel), login: None, logins: 0, withholds_secrets }
    }

    pub(super) fn in_process(node: Arc<InProcessNode>) -> Self {
        Self { channel: NodeChannel::InProcess(node), login: None, logins: 0, withholds_secrets: false }
    }

    pub(crate) fn check_may_send_secrets(&self) -> Result<(), Failure> {
        if self.withholds_secrets { Err(withheld()) } else { Ok(()) }
    }

    pub(super) fn is_in_process(&self) -> bool {
        matches!(self.channel, NodeChannel::InProcess(_))
    }
}

impl Service<http::Request<tonic::body::Body>> for AuthChannel {
    type Response = <NodeChannel as Service<http::Request<tonic::body::Body>>>::Response;
    type Error = <NodeChannel as Service<http::Request<tonic::body::Body>>>::Error;
    type Future = <NodeChannel as Service<http::Request<tonic::body::Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        if let Some(login) = &self.login {
            let token =
                if self.withholds_secrets { no_token(&login.user) } else { login.token.borrow().header.clone() };
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        Service::call(&mut self.channel, request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_environment(mut given: Credentials, variables: &[(&str, &str)]) -> Credentials {
        given.apply_environment(|name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
        });
        given
    }

    fn password(credentials: &Credentials) -> Option<String> {
        credentials.password.as_ref().map(|password| password.read().unwrap())
    }

    #[test]
    fn the_environment_gives_the_user_and_the_password_that_the_program_does_not() {
        let set = [("D_ENGINE_USER", "app\n"), ("D_ENGINE_PASSWORD", "secret\n")];
        let found = from_environment(Credentials::default(), &set);
        assert_eq!((found.user.as_deref(), password(&found).as_deref()), (Some("app"), Some("secret")));
        let root = Credentials { user: Some("root".to_owned()), password: None };
        assert_eq!(password(&from_environment(root.clone(), &set)), None, "the password is that of another user");
        assert_eq!(password(&from_environment(root, &set[1..])).as_deref(), Some("secret"));
        let nothing = [("D_ENGINE_USER", ""), ("D_ENGINE_PASSWORD", ""), ("D_ENGINE_PASSWORD_FILE", "")];
        assert!(from_environment(Credentials::default(), &nothing).login().unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_token_with_a_ttl_is_replaced() {
        let login = from_environment(Credentials::default(), &[("D_ENGINE_USER", "app:secret")]);
        let login = login.login().unwrap().unwrap();
        let tries_to_renew = async || {
            let has_tried = std::cell::Cell::new(false);
            let renewing = login.keep_token_fresh(|| {
                has_tried.set(true);
                Vec::new()
            });
            tokio::time::timeout(Duration::from_hours(1), renewing).await.unwrap_err();
            has_tried.get()
        };
        assert!(!tries_to_renew().await);
        for ttl_ms in [0, 60_000] {
            let response = v1::LoginResponse { token: "3-50.07".to_owned(), ttl_ms, ..Default::default() };
            login.token.send_replace(Token::issued(response).unwrap());
            assert_eq!(tries_to_renew().await, ttl_ms > 0);
        }
    }

    #[test]
    fn a_password_is_shown_nowhere() {
        let credentials =
            Credentials { user: Some("app".to_owned()), password: Some(Password::Text("secret".to_owned())) };
        assert_eq!(format!("{credentials:?}"), "Credentials { user: Some(\"app\"), password: Some(the password) }");
    }

    #[test]
    fn user_is_split_at_the_first_colon_unless_there_is_a_separate_password() {
        let login = |variables: &[(&str, &str)]| {
            let credentials = from_environment(Credentials::default(), variables);
            assert!(!format!("{credentials:?}").contains("sesame"));
            credentials.login().map(Option::unwrap).map(|login| (login.user, login.password.read().unwrap()))
        };
        let user = ("D_ENGINE_USER", "app:open:sesame");
        assert_eq!(login(&[user]), Ok(("app".to_owned(), "open:sesame".to_owned())));
        assert_eq!(login(&[user, ("D_ENGINE_PASSWORD", "p")]), Ok((user.1.to_owned(), "p".to_owned())));
        assert_eq!(login(&[("D_ENGINE_USER", "app:")]), Err("the password is empty".to_owned()));
        assert!(!login(&[("D_ENGINE_USER", ":sesame")]).unwrap_err().contains("sesame"));
    }

    #[test]
    fn password_file_has_one_line() {
        for content in ["open sesame ", "open sesame \n", "open sesame \r\n \r\n"] {
            assert_eq!(only_line(content), Some("open sesame "), "{content:?}");
        }
        for content in ["sesame\nlogin: root\n", "sesame\rlogin: root", "\nsesame"] {
            assert_eq!(only_line(content), None, "{content:?}");
        }
    }

    #[test]
    fn half_a_login_is_refused_with_what_is_missing() {
        let problem = |variables: &[(&str, &str)]| {
            from_environment(Credentials::default(), variables).login().err().unwrap_or_default()
        };
        assert!(problem(&[("D_ENGINE_USER", "app")]).contains("has no password"));
        assert!(problem(&[("D_ENGINE_PASSWORD", "secret")]).contains("no user"));
        let missing = problem(&[("D_ENGINE_USER", "app"), ("D_ENGINE_PASSWORD_FILE", "/nowhere/password")]);
        assert!(missing.contains("the password file /nowhere/password cannot be read"), "{missing}");
    }
}

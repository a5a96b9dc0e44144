//! The etcd to import from. A call is repeated until a member answers, each time over a new connection to the next
//! member.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{ErrorKind, TlsOptions, allows_clear_text, explain_no_grpc, open_channel, open_private_channel};
use d_engine_proto::etcd;
use d_engine_proto::etcd::auth_client::AuthClient;
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_proto::etcd::lease_client::LeaseClient;
use d_engine_proto::etcd::watch_client::WatchClient;
use d_engine_proto::etcd::watch_request::RequestUnion;
use futures_util::{Stream, StreamExt, stream};
use indicatif::ProgressBar;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::output;

/// The first possible key; as the end of a range, it means no end.
pub(super) const FIRST: Bytes = Bytes::from_static(&[0]);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a page of large values over a slow line. A dead connection is noticed sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(500);
/// How long to keep retrying while no member responds, once any member has responded.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub(crate) enum EtcdError {
    /// etcd rejected a request, and would reject it again.
    #[error("cannot read from etcd: {problem}")]
    Rejected { problem: String },
    #[error("no etcd member responds at {endpoints}; the last attempt failed with: {problem}")]
    Silent { endpoints: String, problem: String },
    #[error("etcd compacted a revision before it was copied")]
    Compacted,
    #[error(
        "{copies} copies in a row failed, the last one because {reason}. Pause etcd's compaction during the import"
    )]
    TooManyCopies { copies: u32, reason: String },
}

pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

pub(super) struct Count {
    pub(super) cluster_id: u64,
    pub(super) revision: i64,
    pub(super) keys: u64,
}

pub(super) struct Accounts {
    pub(super) auth_enabled: bool,
    pub(super) roles: BTreeMap<String, Vec<etcd::Permission>>,
    /// With their roles.
    pub(super) users: BTreeMap<String, Vec<String>>,
}

pub(super) struct Source {
    endpoints: Vec<String>,
    tls: Option<TlsOptions>,
    login: Option<Login>,
    bar: ProgressBar,
    connection: RefCell<Option<Connection>>,
    /// Connections that were tried.
    attempts: Cell<usize>,
    has_answered: Cell<bool>,
}

#[derive(Clone)]
struct Connection {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Connection {
    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

enum Problem {
    /// Another member, or this one later, may answer.
    Temporary(String),
    Permanent(EtcdError),
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        if let Some(problem) = explain_no_grpc(&status) {
            return Self::Temporary(problem);
        }
        let message = match status.source() {
            Some(mut source) => {
                while let Some(inner) = source.source() {
                    source = inner;
                }
                source.to_string()
            }
            None => status.message().to_owned(),
        };
        let refused = |help: &str| Self::Permanent(EtcdError::Rejected { problem: format!("{message}{help}") });
        match status.code() {
            Code::OutOfRange if message.contains("compacted") => Self::Permanent(EtcdError::Compacted),
            // Permissions were changed: a new login gets the new ones.
            Code::InvalidArgument if message.contains("revision of auth store is old") => Self::Temporary(message),
            Code::InvalidArgument if message.contains("user name is empty") => {
                refused(". Authentication is enabled in etcd: pass --etcd-user")
            }
            Code::PermissionDenied => refused(". Pass an --etcd-user with permission to read all keys, such as root"),
            Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::Unimplemented => refused(""),
            _ => Self::Temporary(message),
        }
    }
}

impl Source {
    pub(super) fn new(endpoints: Vec<String>, tls: Option<TlsOptions>, login: Option<Login>, bar: ProgressBar) -> Self {
        let (connection, attempts, has_answered) = (RefCell::default(), Cell::new(0), Cell::new(false));
        Self { endpoints, tls, login, bar, connection, attempts, has_answered }
    }

    /// How many keys there are at a revision, or now (0).
    pub(super) async fn count(&self, revision: i64) -> Result<Count, EtcdError> {
        let request =
            etcd::RangeRequest { key: FIRST, range_end: FIRST, revision, count_only: true, ..Default::default() };
        let response = self.range(request).await?;
        let (cluster_id, now) = response.header.map_or((0, 0), |header| (header.cluster_id, header.revision));
        let revision = if revision == 0 { now } else { revision };
        Ok(Count { cluster_id, revision, keys: response.count.unsigned_abs() })
    }

    pub(super) async fn range(&self, request: etcd::RangeRequest) -> Result<etcd::RangeResponse, EtcdError> {
        self.call(async |connection| connection.kv().range(connection.request(request.clone())).await).await
    }

    pub(super) async fn leases(&self) -> Result<BTreeSet<i64>, EtcdError> {
        let list = async |connection: Connection| {
            connection.lease().lease_leases(connection.request(etcd::LeaseLeasesRequest {})).await
        };
        Ok(self.call(list).await?.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// For how long a lease lives without being renewed; `None`: it is over.
    pub(super) async fn time_to_live(&self, id: i64) -> Result<Option<Duration>, EtcdError> {
        let request = etcd::LeaseTimeToLiveRequest { id, keys: false };
        let left = self
            .call(async |connection| connection.lease().lease_time_to_live(connection.request(request)).await)
            .await?;
        // An overdue lease may still get its full TTL, from a new leader of etcd.
        Ok((left.granted_ttl > 0).then(|| Duration::from_secs(left.granted_ttl.unsigned_abs())))
    }

    /// Whether etcd accepts this password for the user; false while its authentication is disabled.
    pub(super) async fn accepts(&self, user: &str, password: &str) -> Result<bool, EtcdError> {
        let request = etcd::AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        match self.call(async |to| to.auth().authenticate(request.clone()).await).await {
            Ok(_) => Ok(true),
            Err(EtcdError::Rejected { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn accounts(&self) -> Result<Accounts, EtcdError> {
        let names = self.call(async |to| to.auth().role_list(to.request(etcd::AuthRoleListRequest {})).await).await?;
        let mut roles = BTreeMap::new();
        for role in names.roles {
            let get = etcd::AuthRoleGetRequest { role: role.clone() };
            let got = self.call(async |to| to.auth().role_get(to.request(get.clone())).await).await?;
            roles.insert(role, got.perm);
        }
        let names = self.call(async |to| to.auth().user_list(to.request(etcd::AuthUserListRequest {})).await).await?;
        let mut users = BTreeMap::new();
        for name in names.users {
            let get = etcd::AuthUserGetRequest { name: name.clone() };
            let got = self.call(async |to| to.auth().user_get(to.request(get.clone())).await).await?;
            users.insert(name, got.roles);
        }
        Ok(Accounts { auth_enabled: self.is_auth_enabled().await?, roles, users })
    }

    /// Whether authentication is enabled. Older members do not report that, but check passwords only if it is.
    pub(super) async fn is_auth_enabled(&self) -> Result<bool, EtcdError> {
        self.call(async |to| {
            // Only with a client certificate, which needs TLS, can the import be a user without having a token.
            if self.login.is_some() || self.tls.is_none() {
                return Ok(Response::new(to.token.is_some()));
            }
            match to.auth().authenticate(etcd::AuthenticateRequest::default()).await {
                Err(status) if status.code() == Code::FailedPrecondition => Ok(Response::new(false)),
                Err(status) if status.code() != Code::InvalidArgument => Err(status),
                _ => Ok(Response::new(true)),
            }
        })
        .await
    }

    /// The password with which the import authenticates, if it does so as this user.
    pub(super) fn password_of(&self, user: &str) -> Option<&str> {
        self.login.as_ref().filter(|login| login.user == user).map(|login| login.password.as_str())
    }

    /// Every change from a revision on. The stream ends when the connection does.
    pub(super) async fn watch(
        &self,
        start_revision: i64,
    ) -> Result<impl Stream<Item = etcd::WatchResponse> + use<>, EtcdError> {
        let create = etcd::WatchCreateRequest { key: FIRST, range_end: FIRST, start_revision, ..Default::default() };
        let create = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let open = async |connection: Connection| {
            // The end of the requests would be the end of the watch.
            let requests = stream::iter([create.clone()]).chain(stream::pending());
            let mut request = connection.request(requests);
            // Makes a member that is partitioned from the others end the stream instead of falling silent.
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
            connection.watch().watch(request).await
        };
        // The last watch may have ended because its token had expired: a new connection logs in again.
        self.connection.take();
        let responses = self.call(open).await?;
        Ok(responses
            .take_while(|response| std::future::ready(response.as_ref().is_ok_and(|response| !is_logged_out(response))))
            .filter_map(async |response| response.ok()))
    }

    async fn call<T>(&self, call: impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, EtcdError> {
        let mut failing_since: Option<Instant> = None;
        loop {
            let problem = match self.attempt(&call).await {
                Ok(answer) => {
                    self.has_answered.set(true);
                    return Ok(answer);
                }
                Err(Problem::Permanent(error)) => return Err(error),
                Err(Problem::Temporary(problem)) => problem,
            };
            self.connection.take();
            let is_first = failing_since.is_none();
            let silence = failing_since.get_or_insert_with(Instant::now).elapsed();
            let outage_timeout = if self.has_answered.get() { OUTAGE_TIMEOUT } else { Duration::ZERO };
            if silence >= outage_timeout && self.attempts.get() >= self.endpoints.len() {
                return Err(EtcdError::Silent { endpoints: self.endpoints.join(", "), problem });
            }
            if is_first && self.has_answered.get() {
                let line = d_engine_common::text::visible(&problem);
                let line = format!(
                    "d-engine: etcd does not respond, retrying for {}: {line}",
                    format_duration(OUTAGE_TIMEOUT)
                );
                self.bar.suspend(|| output::message(&line));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn attempt<T>(&self, call: &impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, Problem> {
        let connection = self.connection.borrow().clone();
        let connection = match connection {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        match tokio::time::timeout(CALL_TIMEOUT, call(connection)).await {
            Ok(answered) => Ok(answered?.into_inner()),
            Err(_) => Err(Problem::Temporary(format!("no response within {} seconds", CALL_TIMEOUT.as_secs()))),
        }
    }

    /// Connects to the next member, and logs in there.
    async fn connect(&self) -> Result<Connection, Problem> {
        let attempt = self.attempts.replace(self.attempts.get() + 1);
        let endpoint = &self.endpoints[attempt % self.endpoints.len()];
        let opened = match self.login.is_some() && !allows_clear_text(&self.endpoints) {
            true => open_private_channel(endpoint, self.tls.clone(), CONNECT_TIMEOUT).await,
            false => open_channel(endpoint, self.tls.clone(), CONNECT_TIMEOUT).await,
        };
        let channel = opened.map_err(|error| match error.kind() {
            ErrorKind::InvalidArgument => {
                Problem::Permanent(EtcdError::Rejected { problem: error.message().to_owned() })
            }
            _ => Problem::Temporary(error.message().to_owned()),
        })?;
        let token = match &self.login {
            Some(login) => log_in(&channel, login).await?,
            None => None,
        };
        let connection = Connection { channel, token };
        *self.connection.borrow_mut() = Some(connection.clone());
        Ok(connection)
    }
}

/// Whether a watch was cancelled because its token is no longer valid.
fn is_logged_out(response: &etcd::WatchResponse) -> bool {
    let reasons = ["invalid auth token", "revision of auth store is old"];
    response.canceled && reasons.iter().any(|reason| response.cancel_reason.contains(reason))
}

/// Logs in. Returns the token for later requests; `None` if etcd requires no login.
async fn log_in(channel: &Channel, login: &Login) -> Result<Option<AsciiMetadataValue>, Problem> {
    let Login { user: name, password } = login;
    let request = etcd::AuthenticateRequest { name: name.clone(), password: password.clone() };
    match AuthClient::new(channel.clone()).authenticate(request).await {
        Ok(response) => {
            let token = AsciiMetadataValue::try_from(response.into_inner().token);
            token.map(Some).map_err(|_| Problem::Temporary("etcd returned an invalid authentication token".to_owned()))
        }
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        Err(status) => Err(status.into()),
    }
}

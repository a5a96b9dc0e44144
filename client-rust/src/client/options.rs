//! The options of a client.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use d_engine_common::{text, variables};
use d_engine_proto::{DEFAULT_ADDRESS, defaults, v1};
use tokio::runtime::Handle;

use super::handle::Client;
use crate::calls::{Settings, bounded};
#[cfg(feature = "tls")]
use crate::connection::TlsOptions;
use crate::connection::{Address, ConnectTimeouts, Credentials, InProcessNode, Password, Security, allows_clear_text};
use crate::observe::{OBSERVERS_MAX, Observer, Observers};
use crate::types::{Consistency, Error, ErrorKind};

/// Several times as many calls as saturate a cluster over one connection, at about a kilobyte each.
const CALLS_IN_FLIGHT_MAX: u32 = number(defaults::CLIENT_CALLS_IN_FLIGHT_MAX);
/// The bytes that a link of 1 Gbit/s transfers in half a second.
const BYTES_IN_FLIGHT_MAX: u32 = number(defaults::CLIENT_BYTES_IN_FLIGHT_MAX);

#[expect(clippy::cast_possible_truncation, reason = "checked before")]
const fn number(default: u64) -> u32 {
    assert!(default <= u32::MAX as u64);
    default as u32
}

/// Builds a [`Client`].
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
/// # fn main() { run(async |_| {
/// use std::time::Duration;
///
/// # let endpoints: Vec<String> = std::env::var("D_ENGINE_ENDPOINTS").unwrap().split(',').map(Into::into).collect();
/// # /*
/// let endpoints = ["127.0.0.1:9081", "127.0.0.1:9082"];
/// # */
/// let client = d_engine_client::Client::builder()
///     .endpoints(endpoints)
///     .call_timeout(Duration::from_secs(2))
///     .connect()
///     .await?;
/// client.put("greeting", "hello").await?;
/// # Ok(()) }) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` or `connect`"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    only_endpoints: Option<bool>,
    environment: Option<Environment>,
    runtime: Option<Handle>,
    settings: Settings,
}

#[derive(Clone)]
enum Environment {
    Process,
    Given(BTreeMap<String, String>),
}

impl Environment {
    fn get(&self, name: &str) -> Option<OsString> {
        match self {
            Self::Process => env::var_os(name),
            Self::Given(variables) => variables.get(name).map(OsString::from),
        }
    }
}

impl fmt::Debug for Environment {
    /// Without the variables, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").finish_non_exhaustive()
    }
}

impl ClientBuilder {
    pub(crate) fn new() -> Self {
        Self {
            endpoints: Vec::new(),
            only_endpoints: None,
            environment: None,
            runtime: None,
            settings: Settings {
                call_timeout: Duration::from_millis(defaults::CLIENT_CALL_TIMEOUT_MS),
                connect_timeouts: ConnectTimeouts::DEFAULT,
                consistency: None,
                sessions: true,
                pipelined: true,
                only_endpoints: false,
                in_process: None,
                monotonic_reads: false,
                follow_restore: false,
                renewal_ttl_max: Duration::MAX,
                calls_in_flight_max: CALLS_IN_FLIGHT_MAX,
                bytes_in_flight_max: BYTES_IN_FLIGHT_MAX,
                security: Security::default(),
                credentials: Credentials::default(),
                allows_clear_text: false,
                observers: Observers::default(),
            },
        }
    }

    /// Adds endpoints (`host:port`) for the initial connection. One reachable node is enough, because the client
    /// discovers the other members from it. An endpoint may start with `https://` if TLS options are set, and with
    /// `http://` otherwise. If any starts with `http://`, the client sends passwords to every member in clear text.
    pub fn endpoints(mut self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Restricts the client to its configured [`endpoints`](Self::endpoints). Use it behind a tunnel, a forwarded port
    /// or a load balancer. Default: false.
    ///
    /// By default, the client connects to the addresses that the members advertise, and the endpoints forward writes to
    /// the leader only while the client cannot reach the leader directly. With `true`, the endpoints always forward
    /// writes, which costs an extra hop, and each endpoint may lead to any member.
    pub fn only_endpoints(mut self, only: bool) -> Self {
        self.only_endpoints = Some(only);
        self
    }

    /// Reads the options that the application does not set from the same environment variables as the CLI: the
    /// endpoints from `D_ENGINE_ENDPOINTS`, or else `127.0.0.1:9081`; [`only_endpoints`](Self::only_endpoints) from
    /// `D_ENGINE_ONLY_ENDPOINTS`, which is `true` or `false`; and each TLS option from `D_ENGINE_TLS_CA`,
    /// `D_ENGINE_TLS_CERT`, `D_ENGINE_TLS_KEY` or `D_ENGINE_TLS_SERVER_NAME`. Any of these four enables TLS. The
    /// [`user`](Self::user) comes from `D_ENGINE_USER`, and the password from the file `D_ENGINE_PASSWORD_FILE` or from
    /// `D_ENGINE_PASSWORD`, unless the application sets another user. An empty option is treated as unset.
    pub fn environment(mut self) -> Self {
        self.environment = Some(Environment::Process);
        self
    }

    /// Like [`environment`](Self::environment), with these variables in place of those of the process. A worker thread
    /// of Node.js, for example, has its own.
    #[doc(hidden)]
    pub fn environment_from(mut self, variables: BTreeMap<String, String>) -> Self {
        self.environment = Some(Environment::Given(variables));
        self
    }

    /// Reads only the user and the password from the environment, for applications that read the other variables
    /// themselves.
    #[doc(hidden)]
    pub fn environment_user(mut self) -> Self {
        self.settings.credentials.apply_environment(env::var_os);
        self
    }

    /// Renews a lease that is longer than `ttl` as often, and retries as soon, as a lease of `ttl`. Used by `d-engine lock`,
    /// which keeps the rest of its lease for terminating its command.
    #[doc(hidden)]
    pub fn renewal_ttl_max(mut self, ttl: Duration) -> Self {
        self.settings.renewal_ttl_max = ttl;
        self
    }

    /// Returns the user name if it has no password, so that the application can prompt for one.
    #[doc(hidden)]
    #[must_use]
    pub fn without_password(&self) -> Option<&str> {
        let credentials = &self.settings.credentials;
        credentials.user.as_deref().filter(|user| credentials.password.is_none() && !user.contains(':'))
    }

    /// Sets the timeout of a request, including retries. Default: 5 seconds. Maximum: one day.
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.settings.call_timeout = bounded(timeout);
        self
    }

    /// Sets the timeout of one connection attempt. By default, an attempt continues for 20 seconds, and requests try
    /// another node after 1 second. The first DNS lookup of a host name does not count: a request waits for it until its
    /// own deadline.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeouts = ConnectTimeouts::fixed(bounded(timeout));
        self
    }

    /// Sets the consistency of reads that do not specify one. By default, the server's policy applies.
    pub fn default_consistency(mut self, consistency: Consistency) -> Self {
        self.settings.consistency = Some(consistency);
        self
    }

    /// Sets whether writes use a session, which deduplicates retries so that a write is never applied twice. Default:
    /// true. Without a session, a write is retried only if it was certainly not applied; otherwise it fails with
    /// [`Outcome::Unknown`](crate::Outcome::Unknown). Disabling sessions saves a round trip in applications that write
    /// once and exit.
    pub fn sessions(mut self, sessions: bool) -> Self {
        self.settings.sessions = sessions;
        self
    }

    /// Sets whether the requests on a connection share one gRPC stream. Default: true. If pipelining is disabled or the
    /// node does not support it, each request is a unary RPC, at several times the cost. Disable it for proxies that
    /// balance, log or limit individual requests, or that close long-lived streams.
    pub fn pipelined(mut self, pipelined: bool) -> Self {
        self.settings.pipelined = pipelined;
        self
    }

    /// Enables monotonic reads: a read never returns older state than the client has already seen, whichever node
    /// serves it. Default: false. The client tracks the highest revision that it has returned, across clones and
    /// namespaces, and reads that specify no revision require at least that revision. An eventual read may then wait
    /// for its node to catch up, or move to another node.
    pub fn monotonic_reads(mut self, monotonic: bool) -> Self {
        self.settings.monotonic_reads = monotonic;
        self
    }

    /// Lets the client continue on a cluster that was restored in place of its own. Default: false, and every request
    /// after a restore fails with [`WrongCluster`](crate::ErrorKind::WrongCluster).
    ///
    /// The client moves when no member of its cluster responds, and a node with a higher restore epoch does. It cannot
    /// tell from whose backup that node was restored. Registrations are then written again, caches report the
    /// difference, and new requests see the restored data, which may lack acknowledged writes. Locks, leaderships and
    /// kept leases are lost. Watches and requests in progress fail, so no write is retried across the restore.
    pub fn follow_restore(mut self, follow: bool) -> Self {
        self.settings.follow_restore = follow;
        self
    }

    /// Sets the maximum number of requests in flight (at least 1). Default: 65536. Further requests wait for capacity.
    /// If their deadline passes first, they fail with [`ResourceExhausted`](crate::ErrorKind::ResourceExhausted) and
    /// are not applied.
    pub fn calls_in_flight_max(mut self, calls: u32) -> Self {
        self.settings.calls_in_flight_max = calls.max(1);
        self
    }

    /// Sets the maximum total size of the requests in flight, in bytes. Default: 64 MiB. Further requests wait as for
    /// [`calls_in_flight_max`](Self::calls_in_flight_max). A request above the limit is sent when no other request is
    /// in flight.
    pub fn bytes_in_flight_max(mut self, bytes: u32) -> Self {
        self.settings.bytes_in_flight_max = bytes;
        self
    }

    /// Enables TLS for all servers, including those that the client discovers. By default, TLS is disabled.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, options: TlsOptions) -> Self {
        self.settings.security = Security::new(options);
        self
    }

    /// Authenticates as this user, with the [`password`](Self::password), once the cluster has authentication enabled.
    /// The password goes to another host only over TLS, unless one of the [`endpoints`](Self::endpoints) starts with
    /// `http://`. Otherwise a request that needs it fails with [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    ///
    /// If no password or password file is set, `name:password` gives both, as with etcdctl. Otherwise a colon is part
    /// of the name.
    pub fn user(mut self, name: impl Into<String>) -> Self {
        self.settings.credentials.user = Some(name.into());
        self
    }

    /// Sets the password of the [`user`](Self::user).
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.settings.credentials.password = Some(Password::Text(password.into()));
        self
    }

    /// Reads the password from a file. The file's only line is the password of the [`user`](Self::user); a file with a
    /// second line is rejected. The client reads the file each time it authenticates, so the password can be rotated
    /// while the application runs.
    pub fn password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.credentials.password = Some(Password::File(path.into()));
        self
    }

    /// Reports every request, its attempts and other client events to `observer`. May be called repeatedly, for up to 8
    /// observers.
    pub fn observer(mut self, observer: impl Observer) -> Self {
        self.settings.observers.add(Arc::new(observer));
        self
    }

    /// Runs the client's background tasks on this runtime instead of the one in which it is built.
    pub fn runtime(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Builds the client without waiting for any node. Must be called within a Tokio runtime, on which the client's
    /// background tasks then run, unless a [runtime](Self::runtime) was set.
    ///
    /// # Errors
    /// `InvalidArgument`: no endpoint, a malformed one, one whose scheme contradicts the TLS options, unusable TLS
    /// options, a user without a password or the reverse, too many observers, or no runtime.
    pub fn build(mut self) -> Result<Client, Error> {
        let invalid = |message: String| Error::invalid("build", message);
        if let Some(environment) = self.environment.take() {
            self.apply_environment(|name| environment.get(name)).map_err(invalid)?;
        }
        if self.endpoints.is_empty() {
            return Err(invalid("no endpoint was given: name at least one, as host:port".to_owned()));
        }
        self.check_observers().map_err(invalid)?;
        self.settings.only_endpoints = self.only_endpoints.unwrap_or_default();
        self.settings.allows_clear_text = allows_clear_text(&self.endpoints);
        let mut seeds = Vec::with_capacity(self.endpoints.len());
        for endpoint in &self.endpoints {
            let seed = Address::parse(endpoint).map_err(invalid)?;
            scheme_agrees(endpoint, self.settings.security.is_enabled()).map_err(invalid)?;
            if !seeds.contains(&seed) {
                seeds.push(seed);
            }
        }
        self.settings.security.check().map_err(invalid)?;
        let login = self.settings.credentials.login().map_err(invalid)?;
        let runtime = self.runtime.or_else(|| Handle::try_current().ok()).ok_or_else(|| {
            invalid("there is no Tokio runtime here: build the client within one, or pass one to `runtime`".to_owned())
        })?;
        Ok(Client::start(seeds, self.settings, login, &runtime))
    }

    /// Builds the client and waits until a member has responded, at most for the call timeout.
    ///
    /// # Errors
    /// The same as for [`build`](Self::build), and also `Unavailable` or `DeadlineExceeded` if no member responds, and
    /// `Unauthenticated` if the user name or the password is wrong or missing.
    pub async fn connect(self) -> Result<Client, Error> {
        let client = self.build()?;
        client.check_connection().await?;
        Ok(client)
    }

    /// Builds a client of the node in this process. Applications call `connect` on their embedded engine instead.
    #[doc(hidden)]
    pub async fn connect_in_process(mut self, node: InProcessNode) -> Result<Client, Error> {
        let invalid = |message: String| Error::invalid("connect", message);
        let credentials = &self.settings.credentials;
        // Ignoring them would let an application believe that the client is limited to a user's permissions.
        let network_options = [
            (!self.endpoints.is_empty(), "`endpoints`"),
            (self.environment.is_some(), "`environment`"),
            (self.settings.security.is_enabled(), "`tls`"),
            (credentials.user.is_some() || credentials.password.is_some(), "the user and the password"),
        ];
        if let Some((_, option)) = network_options.into_iter().find(|(is_set, _)| *is_set) {
            return Err(invalid(format!(
                "the client of an embedded engine uses no network and has every permission: remove {option} from the \
                 builder"
            )));
        }
        self.check_observers().map_err(invalid)?;
        // The node's side of a request runs in the client's task, and spawns tasks that the whole node shares.
        if self.runtime.is_some() {
            let message =
                "the client of an embedded engine runs on the engine's runtime: remove `runtime` from the builder";
            return Err(invalid(message.to_owned()));
        }
        let (runtime, stopped) = (node.runtime.clone(), node.stopped.clone());
        self.settings.only_endpoints = true;
        self.settings.in_process = Some(Arc::new(node));
        let client = Client::start(Vec::new(), self.settings, None, &runtime);
        let (shared, timeout) = (client.shared(), client.settings().call_timeout);
        let first = shared.call_node(Address::in_process(), v1::MembersRequest {}, &client.deadline(timeout)).await;
        match first {
            Ok(members) => shared.update_members(&members),
            // The node has not joined its cluster yet. Requests wait for that.
            Err(error) if error.kind() == ErrorKind::Unavailable && !stopped.is_cancelled() => {}
            Err(_) => drop(client.ask_members(timeout).await?),
        }
        Ok(client)
    }

    fn check_observers(&self) -> Result<(), String> {
        if self.settings.observers.count() > OBSERVERS_MAX {
            return Err(format!("the client has too many observers: the limit is {OBSERVERS_MAX}"));
        }
        Ok(())
    }

    fn apply_environment(&mut self, variable: impl Fn(&'static str) -> Option<OsString>) -> Result<(), String> {
        if self.endpoints.is_empty() {
            let named = variable(variables::ENDPOINTS).unwrap_or_default();
            self.endpoints = text::list(&named.to_string_lossy()).map(str::to_owned).collect();
        }
        if self.endpoints.is_empty() {
            self.endpoints.push(DEFAULT_ADDRESS.to_owned());
        }
        self.settings.security.apply_environment(|name| {
            // A path need not be UTF-8, and must not be ignored if it is not: the client would connect without TLS.
            let trimmed = variable(name)?.into_string().map_or_else(|path| path, |set| set.trim().into());
            Some(trimmed).filter(|value| !value.is_empty())
        });
        self.settings.credentials.apply_environment(&variable);
        if self.only_endpoints.is_none() {
            let set = variable(variables::ONLY_ENDPOINTS).unwrap_or_default();
            let only = variables::parse_switch(&set.to_string_lossy());
            self.only_endpoints = Some(only.map_err(|error| format!("{}: {error}", variables::ONLY_ENDPOINTS))?);
        }
        Ok(())
    }
}

/// Rejects an endpoint whose scheme contradicts the TLS options, rather than silently ignoring the scheme.
fn scheme_agrees(endpoint: &str, tls: bool) -> Result<(), String> {
    let shown = || format!("{endpoint:?}{}", variables::origin(endpoint));
    match endpoint.trim().split_once("://") {
        Some(("https", _)) if !tls && cfg!(feature = "tls") => {
            Err(format!("endpoint {} asks for TLS, but no TLS options are set: set at least the CA", shown()))
        }
        Some(("https", _)) if !tls => {
            Err(format!("endpoint {} asks for TLS, but this client was built without its feature `tls`", shown()))
        }
        Some(("http", _)) if tls => {
            Err(format!("endpoint {} asks for no TLS, but TLS options are set: write https:// instead", shown()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_restricts_the_client_to_its_endpoints_unless_the_program_decides() {
        let only = |given: Option<bool>, variable: &str| {
            let mut builder = ClientBuilder { only_endpoints: given, ..ClientBuilder::new() };
            let set = |name| (name == variables::ONLY_ENDPOINTS).then(|| OsString::from(variable));
            builder.apply_environment(set).map(|()| builder.only_endpoints.unwrap())
        };
        assert_eq!([only(None, " True\n"), only(None, "0"), only(None, "")], [Ok(true), Ok(false), Ok(false)]);
        assert_eq!([only(Some(false), "true"), only(Some(true), "false")], [Ok(false), Ok(true)]);
        assert!(only(None, "perhaps").unwrap_err().contains("D_ENGINE_ONLY_ENDPOINTS"));
    }

    #[test]
    fn the_environment_names_the_endpoints_unless_the_program_does() {
        let endpoints = |given: &[&str], variable: &str| {
            let mut builder = ClientBuilder::new().endpoints(given.iter().copied());
            builder.apply_environment(|name| (name == variables::ENDPOINTS).then(|| OsString::from(variable))).unwrap();
            builder.endpoints
        };
        assert_eq!(endpoints(&[], "n1:9081, n2:9081\n"), ["n1:9081", "n2:9081"]);
        assert_eq!(endpoints(&[], " "), ["127.0.0.1:9081"]);
        assert_eq!(endpoints(&["n3:9081"], "n1:9081"), ["n3:9081"]);
    }
}

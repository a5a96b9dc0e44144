//! The options of a client.

use std::fmt;
use std::time::Duration;

use d_engine_client::{Client, ClientBuilder, Consistency, Error, TlsOptions};
use d_engine_common::secret;
use d_engine_proto::v1;

use crate::core::ClientCore;
use crate::notices::Notices;
use crate::runtime::IoThread;

/// Options of a client. An empty or zero option is taken from the environment variables of the command line, or else is
/// the client's default.
#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Options {
    /// Nodes to connect to first, `host:port`; else `D_ENGINE_ENDPOINTS`, a list; else 127.0.0.1:9081.
    pub endpoints: Vec<String>,
    /// Whether to connect to these only, and not to others that they report; else `D_ENGINE_ONLY_ENDPOINTS`.
    pub only_endpoints: bool,
    /// Timeout of calls without one of their own.
    pub call_timeout: Duration,
    /// Timeout of one attempt to connect.
    pub connect_timeout: Duration,
    /// PEM file of the CA that issued the servers' certificates; else `D_ENGINE_TLS_CA`. Turns TLS on.
    pub tls_ca_file: String,
    /// PEM file of the client's certificate; else `D_ENGINE_TLS_CERT`.
    pub tls_cert_file: String,
    /// PEM file of its private key; else `D_ENGINE_TLS_KEY`.
    pub tls_key_file: String,
    /// Name expected in the servers' certificates; else `D_ENGINE_TLS_SERVER_NAME`, or the host.
    pub tls_server_name: String,
    /// User to authenticate as when authentication is enabled; else `D_ENGINE_USER`.
    pub user: String,
    /// Its password; else that in the file `D_ENGINE_PASSWORD_FILE`, or `D_ENGINE_PASSWORD`.
    pub password: String,
    /// Default consistency of reads; `None`: the server's.
    pub consistency: Option<Consistency>,
    /// Disables the session, which deduplicates retries.
    pub without_session: bool,
    /// Whether reads never return older state than the client has seen.
    pub monotonic_reads: bool,
    /// Whether the client continues on a cluster that was restored in place of its own.
    pub follow_restore: bool,
    /// Limit of the calls in flight, beyond which further calls wait.
    pub calls_in_flight_max: Option<u32>,
    /// Limit of the bytes of their requests.
    pub bytes_in_flight_max: Option<u32>,
}

impl fmt::Debug for Options {
    /// Without the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = secret::user_name(&self.user);
        f.debug_struct("Options").field("endpoints", &self.endpoints).field("user", &user).finish_non_exhaustive()
    }
}

impl Options {
    /// Builds the client, without waiting for a node.
    ///
    /// # Errors
    /// Invalid options, or no runtime.
    pub fn open(self) -> Result<ClientCore, OpenError> {
        self.open_with(|builder| builder)
    }

    /// Like [`open`](Self::open), with options that only one binding sets, such as a further observer.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(self, more: impl FnOnce(ClientBuilder) -> ClientBuilder + Send) -> Result<ClientCore, OpenError> {
        let notices = Notices::default();
        let mut builder = Client::builder()
            .environment()
            .endpoints(self.endpoints)
            .observer(notices.clone())
            .sessions(!self.without_session)
            .monotonic_reads(self.monotonic_reads)
            .follow_restore(self.follow_restore);
        if let Some(consistency) = self.consistency {
            builder = builder.default_consistency(consistency);
        }
        if let Some(calls) = self.calls_in_flight_max {
            builder = builder.calls_in_flight_max(calls);
        }
        if let Some(bytes) = self.bytes_in_flight_max {
            builder = builder.bytes_in_flight_max(bytes);
        }
        if self.only_endpoints {
            builder = builder.only_endpoints(true);
        }
        if !self.call_timeout.is_zero() {
            builder = builder.call_timeout(self.call_timeout);
        }
        if !self.connect_timeout.is_zero() {
            builder = builder.connect_timeout(self.connect_timeout);
        }
        if !self.user.is_empty() {
            builder = builder.user(self.user);
        }
        if !self.password.is_empty() {
            builder = builder.password(self.password);
        }
        let tls = [self.tls_ca_file, self.tls_cert_file, self.tls_key_file, self.tls_server_name];
        if tls.iter().any(|option| !option.is_empty()) {
            let [ca, certificate, key, server_name] = tls;
            let tls = TlsOptions::new().ca_file(ca).identity_files(certificate, key).server_name(server_name);
            builder = builder.tls(tls);
        }
        let io_thread = IoThread::next()?;
        let client = io_thread.enter(|| more(builder).build())??;
        Ok(ClientCore::new(client, notices, io_thread))
    }

    /// The value of [`consistency`](Self::consistency) for that of the protocol.
    #[must_use]
    pub fn consistency_of(consistency: v1::Consistency) -> Option<Consistency> {
        match consistency {
            v1::Consistency::Linearizable => Some(Consistency::Linearizable),
            v1::Consistency::Lease => Some(Consistency::Lease),
            v1::Consistency::Eventual => Some(Consistency::Eventual),
            v1::Consistency::Unspecified => None,
        }
    }
}

/// Why a client could not be built.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The bridge could not start its runtime.
    #[error(transparent)]
    Refused(#[from] crate::BridgeError),
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] Error),
}

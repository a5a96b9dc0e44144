//! The options of a client.

use std::fmt;
use std::time::Duration;

use d_engine_client::{Client, ClientBuilder, Error, TlsOptions};
use d_engine_common::secret;

use crate::runtime;

/// Options of a client. An empty or zero option is taken from the environment variables of the command line, or else is
/// the client's default.
#[derive(Clone, Default)]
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
    /// User to log in as, once users are switched on; else `D_ENGINE_USER`.
    pub user: String,
    /// Its password; else that in the file `D_ENGINE_PASSWORD_FILE`, or `D_ENGINE_PASSWORD`.
    pub password: String,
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
    pub fn open(self) -> Result<Client, OpenError> {
        self.open_with(|builder| builder)
    }

    /// The same, with options beyond these.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(self, more: impl FnOnce(ClientBuilder) -> ClientBuilder + Send) -> Result<Client, OpenError> {
        let mut builder = Client::builder().environment().endpoints(self.endpoints);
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
        Ok(runtime::enter(|| more(builder).build())??)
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

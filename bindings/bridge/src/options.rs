//! Validates the options of a client, and opens it.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use d_engine_client::{Client, ClientBuilder, Consistency, Error, TlsOptions};
use d_engine_common::text;
use d_engine_proto::v1;
use prost::Message;

use crate::builder::{BuilderExt, optional_millis};
use crate::core::ClientCore;
use crate::error::BridgeError;
use crate::messages::ClientOptions;
use crate::notices::Notices;
use crate::runtime::IoThread;

impl fmt::Debug for ClientOptions {
    /// Shows only the endpoints, because most other options may contain a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientOptions").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl ClientOptions {
    /// Decodes the options that a host has encoded.
    pub fn from_bytes(encoded: &[u8]) -> Result<Self, OpenError> {
        Self::decode(encoded).map_err(|error| invalid(format!("they cannot be decoded: {error}")))
    }

    /// Builds the client, without waiting for a node.
    ///
    /// # Errors
    /// Invalid options, or no runtime.
    pub fn open(&self) -> Result<ClientCore, OpenError> {
        self.open_with(|builder| builder)
    }

    /// Like [`open`](Self::open), with options that only one binding sets, such as a further observer.
    pub fn open_with(
        &self,
        configure: impl FnOnce(ClientBuilder) -> ClientBuilder + Send,
    ) -> Result<ClientCore, OpenError> {
        let notices = Notices::default();
        let builder = configure(self.builder()?.observer(notices.clone()))
            .with_if(self.ignore_environment, |builder| builder.environment_from(BTreeMap::new()));
        let io_thread = IoThread::next()?;
        let client = io_thread.enter(|| builder.build())??;
        Ok(ClientCore::new(client, notices, io_thread))
    }

    fn builder(&self) -> Result<ClientBuilder, OpenError> {
        let mut builder = Client::builder()
            .environment()
            .sessions(!self.without_session)
            .monotonic_reads(self.monotonic_reads)
            .follow_restore(self.follow_restore);
        for list in &self.endpoints {
            let list = utf8("an endpoint", list)?;
            // An empty list is kept, so that the client rejects it instead of connecting to the default.
            let is_empty = text::list(list).next().is_none();
            builder = builder.endpoints(text::list(list).chain(is_empty.then_some(list)));
        }
        builder = match v1::Consistency::try_from(self.consistency) {
            Ok(v1::Consistency::Unspecified) => builder,
            Ok(v1::Consistency::Linearizable) => builder.default_consistency(Consistency::Linearizable),
            Ok(v1::Consistency::Lease) => builder.default_consistency(Consistency::Lease),
            Ok(v1::Consistency::Eventual) => builder.default_consistency(Consistency::Eventual),
            Err(_) => {
                let number = self.consistency;
                return Err(invalid(format!("{number} is not a consistency: use linearizable, lease or eventual")));
            }
        };
        builder = builder
            .with_some(self.calls_in_flight_max, ClientBuilder::calls_in_flight_max)
            .with_some(self.bytes_in_flight_max, ClientBuilder::bytes_in_flight_max)
            .with_if(self.only_endpoints, |builder| builder.only_endpoints(true))
            .with_some(optional_millis(self.call_timeout_ms), ClientBuilder::call_timeout)
            .with_some(optional_millis(self.connect_timeout_ms), ClientBuilder::connect_timeout)
            .with_some(self.tls()?, ClientBuilder::tls);
        if !self.user.is_empty() {
            builder = builder.user(utf8("the user name", &self.user)?);
        }
        let file = exclusive_option("the password file", self.password_file.as_ref(), "the password", &self.password)?;
        Ok(match file {
            Some(file) => builder.password_file(utf8("the path of the password file", &file)?),
            None if self.password.is_empty() => builder,
            None => builder.password(utf8("the password", &self.password)?),
        })
    }

    /// `None` if no TLS option is set.
    fn tls(&self) -> Result<Option<TlsOptions>, OpenError> {
        let Self { tls_ca_file, tls_cert_file, tls_key_file, tls_server_name, .. } = self;
        let ca = exclusive_option("the PEM text of the CA", self.tls_ca_pem.as_ref(), "its file", tls_ca_file)?;
        let certificate = exclusive_option(
            "the PEM text of the client certificate",
            self.tls_cert_pem.as_ref(),
            "its file",
            tls_cert_file,
        )?;
        let key =
            exclusive_option("the PEM text of the private key", self.tls_key_pem.as_ref(), "its file", tls_key_file)?;
        let has_text = ca.is_some() || certificate.is_some() || key.is_some();
        if !has_text && [tls_ca_file, tls_cert_file, tls_key_file, tls_server_name].into_iter().all(Bytes::is_empty) {
            return Ok(None);
        }
        let path = |path| utf8("the path of a TLS file", path);
        let tls = TlsOptions::new()
            .ca_file(path(tls_ca_file)?)
            .identity_files(path(tls_cert_file)?, path(tls_key_file)?)
            .server_name(utf8("the TLS server name", tls_server_name)?)
            .with_some(ca, TlsOptions::ca_pem);
        Ok(Some(tls.identity_parts_pem(certificate, key)))
    }
}

/// Validates an option that excludes another. An empty value is probably a secret that was not found, so it is rejected
/// instead of connecting without it.
fn exclusive_option(
    name: &str,
    value: Option<&Bytes>,
    other_name: &str,
    other: &Bytes,
) -> Result<Option<Bytes>, OpenError> {
    match value {
        Some(value) if value.is_empty() => Err(invalid(format!("{name} is empty: set it, or leave the option out"))),
        Some(_) if !other.is_empty() => Err(invalid(format!("both {name} and {other_name} are set: remove one"))),
        value => Ok(value.cloned()),
    }
}

/// The error omits the bytes, which may be a secret.
fn utf8<'a>(name: &str, bytes: &'a Bytes) -> Result<&'a str, OpenError> {
    str::from_utf8(bytes).map_err(|_| invalid(format!("{name} is not valid UTF-8")))
}

fn invalid(problem: String) -> OpenError {
    BridgeError::InvalidOptions(problem).into()
}

/// Why a client could not be built.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The bridge has rejected the options, or could not start its runtime.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// The client has rejected the options.
    #[error(transparent)]
    Options(#[from] Error),
}

//! The options of a client.

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_bridge::{Notices, OpenError, Options};
use d_engine_client::{Client, Consistency};
use napi_derive::napi;

/// `ClientOptions` of `node/src/options.ts`, which documents them.
#[napi(object, object_to_js = false)]
#[expect(missing_debug_implementations, reason = "it contains a password")]
#[expect(missing_docs, reason = "documented in TypeScript")]
pub struct NativeOptions {
    pub endpoints: Option<Vec<String>>,
    pub only_endpoints: Option<bool>,
    pub call_timeout_ms: Option<f64>,
    pub connect_timeout_ms: Option<f64>,
    pub tls_ca_file: Option<String>,
    pub tls_cert_file: Option<String>,
    pub tls_key_file: Option<String>,
    pub tls_server_name: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub consistency: Option<String>,
    pub sessions: Option<bool>,
    pub monotonic_reads: Option<bool>,
    pub follow_restore: Option<bool>,
    pub calls_in_flight_max: Option<u32>,
    pub bytes_in_flight_max: Option<u32>,
}

impl NativeOptions {
    /// Builds a client that reports to `notices`, and takes unset options from `environment`.
    pub(crate) fn open(self, environment: BTreeMap<String, String>, notices: Notices) -> Result<Client, OpenError> {
        let options = Options {
            endpoints: self.endpoints.unwrap_or_default(),
            only_endpoints: self.only_endpoints.unwrap_or_default(),
            call_timeout: self.call_timeout_ms.map(duration).unwrap_or_default(),
            connect_timeout: self.connect_timeout_ms.map(duration).unwrap_or_default(),
            tls_ca_file: self.tls_ca_file.unwrap_or_default(),
            tls_cert_file: self.tls_cert_file.unwrap_or_default(),
            tls_key_file: self.tls_key_file.unwrap_or_default(),
            tls_server_name: self.tls_server_name.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            password: self.password.unwrap_or_default(),
        };
        options.open_with(|builder| {
            let mut builder = builder
                .environment_from(environment)
                .observer(notices)
                .sessions(self.sessions.unwrap_or(true))
                .follow_restore(self.follow_restore.unwrap_or_default())
                .monotonic_reads(self.monotonic_reads.unwrap_or_default());
            builder = match self.consistency.as_deref() {
                Some("linearizable") => builder.default_consistency(Consistency::Linearizable),
                Some("lease") => builder.default_consistency(Consistency::Lease),
                Some("eventual") => builder.default_consistency(Consistency::Eventual),
                _ => builder,
            };
            if let Some(calls) = self.calls_in_flight_max {
                builder = builder.calls_in_flight_max(calls);
            }
            if let Some(bytes) = self.bytes_in_flight_max {
                builder = builder.bytes_in_flight_max(bytes);
            }
            builder
        })
    }
}

/// Converts milliseconds that JavaScript has checked not to be negative.
pub(crate) fn duration(millis: f64) -> Duration {
    Duration::try_from_secs_f64(millis / 1000.0).unwrap_or(Duration::MAX)
}

//! The section `[access]`: who is served, the audit log and tokens.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::RaftNodeConfig;
use super::validate::{Violation, reject};

/// Settings for who is served, the audit log, authentication tokens and JWT authentication.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AccessConfig {
    /// Whether clients and members on other hosts are served without TLS and without credentials.
    pub insecure: bool,
    /// Whether clients and members on the node's own host are served without TLS and without credentials.
    pub trust_same_host: bool,
    /// The path of the audit log; unset: no audit log.
    pub audit_file: Option<PathBuf>,
    /// `audit`: which requests the audit log records.
    pub audit_scope: AuditScope,
    /// The size at which the audit log is renamed to `NAME.1`, in place of the previous one. Zero: never.
    pub audit_max_bytes: u64,
    /// `token_ttl_ms`: a token expires this long after it was issued; by default, a day. Zero: never.
    pub token_ttl: Duration,
    /// `token_idle_timeout_ms`: a token expires on a member that has not seen it for this long. Zero: never.
    pub token_idle_timeout: Duration,
    /// PEM file with the public keys or certificates that verify JWTs, reloaded every second; unset: JWTs are rejected.
    pub jwt_key_file: Option<PathBuf>,
    /// The JWT claim that contains the user name.
    pub jwt_user_claim: String,
    /// The value that a JWT's `aud` claim must equal or contain. Unset: a JWT with that claim is rejected.
    pub jwt_audience: Option<String>,
    /// The value that a JWT's `iss` claim must equal. Unset: the issuer is not checked.
    pub jwt_issuer: Option<String>,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self {
            insecure: false,
            trust_same_host: true,
            audit_file: None,
            audit_scope: AuditScope::default(),
            audit_max_bytes: 0,
            token_ttl: Duration::from_hours(24),
            token_idle_timeout: Duration::ZERO,
            jwt_key_file: None,
            jwt_user_claim: "username".to_owned(),
            jwt_audience: None,
            jwt_issuer: None,
        }
    }
}

/// Which requests the audit log records. Denied requests and failed authentication attempts are always recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditScope {
    /// Changes of users and roles.
    #[default]
    Changes,
    /// Those changes and all writes.
    Writes,
    /// All requests, including reads.
    All,
}

pub(super) fn validate(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    if config.access.insecure {
        config.warnings.push(format!(
            "{}: other hosts need no TLS and no credentials, unless the TLS settings or authentication require \
             them; docs/operating/tls.md shows how to secure the cluster",
            config.origin("access.insecure")
        ));
    }
    let AccessConfig { jwt_audience: audience, jwt_issuer: issuer, jwt_key_file, .. } = &config.access;
    for (key, value, claim, risk_if_unset) in [
        ("access.jwt_audience", audience, "aud", "every JWT that has an audience is rejected"),
        ("access.jwt_issuer", issuer, "iss", "a JWT from any issuer that shares a signing key is accepted"),
    ] {
        let remedy = format!("set it to the {claim} claim of the tokens for this cluster");
        match (value.as_deref(), jwt_key_file.is_some()) {
            // Probably an unset variable in a template, which must not disable the check.
            (Some(""), _) => return reject(key, "the value is empty", remedy),
            (Some(_), false) => config.warnings.push(format!("{key} has no effect without access.jwt_key_file")),
            (None, true) => config.warnings.push(format!("{key} is not set, so {risk_if_unset}; {remedy}")),
            (Some(_), true) | (None, false) => {}
        }
    }
    Ok(())
}

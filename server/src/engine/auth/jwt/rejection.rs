//! Why a JWT is rejected. Operators see the reason in the log and the audit log; the client does not.

use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;

use crate::limits::{DENIAL_LOG_PAUSE, LogRateLimit};

/// Why a JWT is rejected. No message contains the token or its signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::engine) enum JwtRejection {
    #[error("JWT authentication is not configured on this node: access.jwt_key_file is not set")]
    NotConfigured,
    #[error("the token is malformed: its header and claims must be JSON objects in base64url")]
    Malformed,
    #[error("the token's header requires an extension (crit), and none is supported")]
    Extension,
    #[error("the token's algorithm (alg) is {found}; only RSA, ECDSA and EdDSA signatures are accepted")]
    Algorithm { found: String },
    #[error("the token's signature matches no key in access.jwt_key_file")]
    Signature,
    #[error("the token's signing key is no longer in access.jwt_key_file")]
    KeyRemoved,
    #[error("the token's issuer (iss) is {found}, which does not match access.jwt_issuer")]
    Issuer { found: String },
    #[error("the token's audience (aud) is {found}, which does not include access.jwt_audience")]
    Audience { found: String },
    #[error(
        "the token's audience (aud) is {found}, but access.jwt_audience is not set: set it to this cluster's audience"
    )]
    NoAudienceConfigured { found: String },
    #[error("the token has no expiration time (exp)")]
    NoExpiry,
    #[error("the token's claim {claim} is not a non-negative number")]
    NotANumber { claim: &'static str },
    #[error("the token expired (exp) {seconds} s ago by this node's clock")]
    Expired { seconds: u64 },
    #[error("the token is not valid (nbf) for another {seconds} s by this node's clock")]
    NotYetValid { seconds: u64 },
    #[error("the token has no string claim {claim:?} with the user name; see access.jwt_user_claim")]
    NoUser { claim: String },
    #[error("the token's user {user:?} does not exist")]
    UnknownUser { user: String },
    /// The token is older than the user's password.
    #[error(
        "the token's revision is {revision}, but its user was added or got a new password at auth revision {needed}"
    )]
    OldRevision { revision: u64, needed: u64 },
}

impl JwtRejection {
    /// Logs the rejection with the client's `address`. The rate is limited for each kind of reason, so that a flood of
    /// one kind hides no other.
    pub(in crate::engine) fn log(&self, address: Option<IpAddr>) {
        // The rate limit is global, because all nodes in a process share the log that it protects.
        static LIMIT: LogRateLimit<Discriminant<JwtRejection>> = LogRateLimit::new(DENIAL_LOG_PAUSE);
        if LIMIT.should_log_about(discriminant(self)) {
            tracing::warn!(address = address.map(tracing::field::display), reason = %self, "rejected a JWT");
        }
    }
}

//! JWT authentication (RFC 7519): tokens that an identity provider, or the operator, signs with a private key.
//!
//! The signature, the audience and the issuer are checked once, when a request or a stream begins. While a stream is
//! open, the token can expire, and its signing key or its user can be removed, so these are checked again for every
//! operation.

mod key_file;
mod rejection;
mod signature;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Map, Value};

use crate::clock::unix_time;
use crate::config::AccessConfig;
use crate::engine::Engine;
use crate::state_machine::kv::{AuthStore, Principal};
use crate::storage::FileIoGate;
use key_file::{KeyFile, KeyFileError};
pub(super) use rejection::JwtRejection;
use signature::{PublicKey, UnverifiedJwt};

/// The clocks of the issuer and of a node may differ by this much.
const LEEWAY_SECONDS: u64 = 60;

type Claims = Map<String, Value>;

/// Verifies JWTs against the public keys in `access.jwt_key_file` and the configured claims. Clones share the keys.
#[derive(Clone)]
pub(crate) struct JwtVerifier {
    keys: Arc<KeyFile>,
    /// The claim that names the user.
    user_claim: String,
    /// The issuer (`iss`) that a token must have, if one is configured.
    issuer: Option<String>,
    /// The audience (`aud`) that a token must have. `None`: it must have none.
    audience: Option<String>,
    /// Makes the node's shutdown wait while the key file is being read.
    file_io_gate: FileIoGate,
}

/// A token with a valid signature, audience and issuer. Times are in seconds since 1970.
pub(super) struct VerifiedJwt {
    pub(super) user: String,
    not_before: u64,
    expires: u64,
    /// The auth revision (a counter of the changes to users and roles) at which the token was issued, if it says so.
    revision: Option<u64>,
    signed_by: Arc<PublicKey>,
    keys: Arc<KeyFile>,
    /// Whether [`key_removed`](Self::key_removed) has reported the current absence of the key.
    removal_reported: AtomicBool,
}

/// Whether a token has the three parts of a JWT. The token from a login with a password has two.
pub(super) fn is_jwt(token: &str) -> bool {
    token.split('.').count() == 3
}

impl JwtVerifier {
    /// Reads the key file. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read or has no usable key.
    pub(crate) fn load(file: &Path, config: &AccessConfig, file_io_gate: FileIoGate) -> Result<Self, KeyFileError> {
        let keys = Arc::new(KeyFile::load(file)?);
        let (issuer, audience) = (config.jwt_issuer.clone(), config.jwt_audience.clone());
        Ok(Self { keys, user_claim: config.jwt_user_claim.clone(), issuer, audience, file_io_gate })
    }

    /// Reloads the key file whenever it changes. Never returns.
    pub(crate) async fn keep_reloading_key_file(self) {
        self.keys.keep_reloading(&self.file_io_gate).await;
    }

    /// Checks everything about a token that cannot change later.
    pub(super) fn verify(&self, token: &str) -> Result<VerifiedJwt, JwtRejection> {
        let token = UnverifiedJwt::parse(token)?;
        let keys = self.keys.trusted();
        let mut verified = token.verify(&keys);
        if matches!(verified, Err(JwtRejection::Signature)) {
            // The key may have been added to the file a moment ago.
            if let Ok(_io_permit) = self.file_io_gate.try_acquire() {
                self.keys.add_new_keys();
            }
            let newer = self.keys.trusted();
            if newer != keys {
                verified = token.verify(&newer);
            }
        }
        let (signed_by, claims) = verified?;
        if let Some(issuer) = &self.issuer
            && claims.get("iss").and_then(Value::as_str) != Some(issuer.as_str())
        {
            return Err(JwtRejection::Issuer { found: for_log(claims.get("iss")) });
        }
        match (&self.audience, claims.get("aud")) {
            (Some(audience), found) if !has_audience(&claims, audience) => {
                return Err(JwtRejection::Audience { found: for_log(found) });
            }
            // RFC 7519, section 4.1.3: a token with an audience is only for the recipients that it names.
            (None, found) if found.is_some_and(names_an_audience) => {
                return Err(JwtRejection::NoAudienceConfigured { found: for_log(found) });
            }
            _ => {}
        }
        let user = claims.get(&self.user_claim).and_then(Value::as_str);
        Ok(VerifiedJwt {
            user: user.ok_or_else(|| JwtRejection::NoUser { claim: self.user_claim.clone() })?.to_owned(),
            not_before: numeric_claim(&claims, "nbf")?.unwrap_or(0),
            expires: numeric_claim(&claims, "exp")?.ok_or(JwtRejection::NoExpiry)?,
            revision: numeric_claim(&claims, "revision")?,
            signed_by,
            keys: Arc::clone(&self.keys),
            removal_reported: AtomicBool::new(false),
        })
    }
}

impl VerifiedJwt {
    /// Checks that the token is valid now, and returns its author.
    pub(in crate::engine) fn author(&self, auth_store: &AuthStore) -> Result<Principal, JwtRejection> {
        self.check_at(unix_time().as_secs())?;
        let user = auth_store.user(&self.user).ok_or_else(|| JwtRejection::UnknownUser { user: self.user.clone() })?;
        match self.revision {
            // The token was issued before the user was added, or before the user last got a new password.
            Some(revision) if revision < user.password_revision => {
                Err(JwtRejection::OldRevision { revision, needed: user.password_revision })
            }
            // A password change revokes a token that has an auth revision, but this member may not have applied the
            // change yet. So the author is the password ID of the user's newest password instead of the user ID: a
            // password ID matches no user once the password is removed, and the leader then rejects the request.
            Some(_) => Ok(Principal(user.passwords.first().map_or(user.id, |password| password.number))),
            None => Ok(Principal(user.id)),
        }
    }

    /// Checks that the signing key is still trusted, and that `now` is within the validity period of the token.
    fn check_at(&self, now: u64) -> Result<(), JwtRejection> {
        if !self.keys.trusts(&self.signed_by) {
            Err(JwtRejection::KeyRemoved)
        } else if now > self.expires.saturating_add(LEEWAY_SECONDS) {
            Err(JwtRejection::Expired { seconds: now - self.expires })
        } else if self.not_before > now + LEEWAY_SECONDS {
            Err(JwtRejection::NotYetValid { seconds: self.not_before - now })
        } else {
            Ok(())
        }
    }

    /// Returns once for each removal of the signing key, also for one that happened before this call.
    pub(super) async fn key_removed(&self) {
        let mut changes = self.keys.changes();
        loop {
            let is_removed = !self.keys.trusts(&self.signed_by);
            if !self.removal_reported.swap(is_removed, Ordering::Relaxed) && is_removed {
                return;
            }
            // Cannot fail: `self.keys` owns the sender.
            let _ = changes.changed().await;
        }
    }
}

impl Engine {
    /// Makes the node reload `access.jwt_key_file` now, and not only at its next periodic check. Does not wait for the
    /// result, which is logged. Returns `false` if JWT authentication is not configured.
    pub fn reload_jwt_keys(&self) -> bool {
        self.jwt_verifier().inspect(|verifier| verifier.keys.request_reload()).is_some()
    }
}

/// `aud` is one string or a list of them: RFC 7519, section 4.1.3.
fn has_audience(claims: &Claims, audience: &str) -> bool {
    match claims.get("aud") {
        Some(Value::Array(audiences)) => audiences.iter().any(|found| found == audience),
        found => found.is_some_and(|found| found == audience),
    }
}

/// Some libraries write an unset `aud` as `null`, `""` or `[]`. No configured audience could match such a token.
fn names_an_audience(claim: &Value) -> bool {
    let is_named = |audience: &Value| !audience.is_null() && audience != "";
    claim.as_array().map_or_else(|| is_named(claim), |audiences| audiences.iter().any(is_named))
}

/// A numeric claim without its fraction. A claim of another type is an error: ignoring it would skip its check.
fn numeric_claim(claims: &Claims, claim: &'static str) -> Result<Option<u64>, JwtRejection> {
    let Some(value) = claims.get(claim).filter(|value| !value.is_null()) else { return Ok(None) };
    let whole = value.as_u64().or_else(|| Some(Duration::try_from_secs_f64(value.as_f64()?).ok()?.as_secs()));
    whole.map(Some).ok_or(JwtRejection::NotANumber { claim })
}

/// A value from a token, for the log: short, and without control characters.
fn for_log(value: Option<&Value>) -> String {
    const CHARACTERS_MAX: usize = 200;
    let Some(value) = value else { return "missing".to_owned() };
    d_engine_common::text::visible(&value.to_string().chars().take(CHARACTERS_MAX).collect::<String>())
}

//! The bearer tokens that password authentication returns. No member stores tokens. A token carries the [token
//! secret](super::hash) and the ID of the password for which it was issued. So any member can check a token: it finds
//! that password's verifier, and compares it with the hash of the token secret.
//!
//! The client must not be able to turn a [provisional](super::provisional) token into an ordinary one, or it could read
//! from a partitioned member with a revoked password. So the token secret is *masked*: XORed with an HMAC whose key is
//! the verifier. Every member knows the verifier and can remove the mask; the client cannot.
//!
//! Every token carries its issue time, by which it [expires](super::expiry), so an ordinary token is masked too. That
//! HMAC covers the issue time, so the client can neither change nor remove that time.

use std::sync::OnceLock;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use d_engine_proto::v1::StoredPassword;
use data_encoding::HEXLOWER_PERMISSIVE;

use super::hash::TokenSecret;
use crate::engine::auth::caller::sha256;
use crate::state_machine::kv::AuthStore;

const PROVISIONAL_PREFIX: &str = "p";

pub(in crate::engine) struct Token {
    /// The ID of the stored password for which the token was issued.
    pub(in crate::engine) password_id: u64,
    /// The issue time, as Unix time in milliseconds.
    pub(super) issued_ms: u64,
    is_provisional: bool,
    /// The masked token secret.
    secret: TokenSecret,
    /// The SHA-256 of the unmasked token secret. It is computed once for all requests of a stream.
    verifier: OnceLock<[u8; 32]>,
}

impl Token {
    /// Parses `<password ID>-<issue time>.<token secret in hexadecimal>`. A provisional token has the prefix `p`.
    pub(in crate::engine) fn parse(text: &str) -> Option<Self> {
        let provisional = text.strip_prefix(PROVISIONAL_PREFIX);
        let (id_and_time, secret_hex) = provisional.unwrap_or(text).split_once('.')?;
        let secret: TokenSecret = HEXLOWER_PERMISSIVE.decode(secret_hex.as_bytes()).ok()?.try_into().ok()?;
        let (password_id, issued_ms) = id_and_time.split_once('-')?;
        let is_provisional = provisional.is_some();
        Some(Self {
            password_id: password_id.parse().ok()?,
            issued_ms: issued_ms.parse().ok()?,
            is_provisional,
            secret,
            verifier: OnceLock::new(),
        })
    }

    /// Whether the token was issued for a password that is still valid.
    pub(in crate::engine) fn matches_stored_password(&self, auth_store: &AuthStore) -> bool {
        auth_store
            .user_by_id(self.password_id)
            .is_some_and(|user| user.passwords.iter().any(|password| self.matches(password)))
    }

    fn matches(&self, password: &StoredPassword) -> bool {
        // A password ID is never reused, so the mask is the same for every call that gets this far.
        let verifier = || sha256(&toggle_mask(&self.secret, password, self.is_provisional, self.issued_ms));
        password.number == self.password_id && *password.verifier == *self.verifier.get_or_init(verifier)
    }

    pub(in crate::engine) fn is_provisional(&self) -> bool {
        self.is_provisional
    }
}

pub(super) fn issue(password: &StoredPassword, secret: &TokenSecret, is_provisional: bool, issued_ms: u64) -> String {
    let masked = toggle_mask(secret, password, is_provisional, issued_ms);
    let digits = HEXLOWER_PERMISSIVE.encode(&masked);
    let prefix = if is_provisional { PROVISIONAL_PREFIX } else { "" };
    format!("{prefix}{}-{issued_ms}.{digits}", password.number)
}

/// Masks or unmasks a token secret with XOR. Each password has masks of its own, which only ever hide that password's
/// one token secret, so a mask is never reused for different data.
fn toggle_mask(bytes: &TokenSecret, password: &StoredPassword, is_provisional: bool, issued_ms: u64) -> TokenSecret {
    let mut mask = hmac::Context::with_key(&hmac::Key::new(HMAC_SHA256, &password.verifier));
    mask.update(if is_provisional { "provisional token" } else { "expiring token" }.as_bytes());
    mask.update(&issued_ms.to_be_bytes());
    let mask = mask.sign();
    std::array::from_fn(|index| bytes[index] ^ mask.as_ref()[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provisional_token_cannot_be_turned_into_an_ordinary_one() {
        let secret = [7; 32];
        let password = StoredPassword { number: 3, verifier: sha256(&secret).to_vec().into(), ..Default::default() };
        let valid_and_provisional =
            |text: &str| Token::parse(text).map(|token| (token.matches(&password), token.is_provisional()));
        let provisional = issue(&password, &secret, true, 50);
        assert_eq!(valid_and_provisional(&issue(&password, &secret, false, 50)), Some((true, false)));
        assert_eq!(valid_and_provisional(&provisional), Some((true, true)));
        assert_eq!(valid_and_provisional(&provisional[1..]), Some((false, false)));
        assert_eq!(valid_and_provisional(&issue(&password, &[8; 32], true, 50)), Some((false, true)));
        assert_eq!(valid_and_provisional("p3-50.07"), None);
        assert_eq!(valid_and_provisional(&format!("3.{}", "07".repeat(32))), None, "the bare token secret");
    }

    #[test]
    fn token_timestamp_cannot_be_changed_or_removed() {
        let secret = [7; 32];
        let password = StoredPassword { number: 3, verifier: sha256(&secret).to_vec().into(), ..Default::default() };
        let matches = |text: &str| Token::parse(text).is_some_and(|token| token.matches(&password));
        let provisional = issue(&password, &secret, true, 50);
        assert!(!matches(&provisional[1..]));
        for token in [issue(&password, &secret, false, 50), provisional] {
            assert_eq!(["-50", "-51", ""].map(|time| matches(&token.replace("-50", time))), [true, false, false]);
        }
    }
}

//! The bearer tokens that password authentication returns. No member stores tokens. Instead, there are two hashes:
//!
//! ```text
//! token secret = a SHA-256 hash derived from the password's bcrypt hash    in the token, and never stored
//! verifier     = SHA-256(token secret)                                     in the replicated store
//! ```
//! A token also carries a *password ID* (`StoredPassword::number`): the unique ID of the stored password for which it
//! was issued. So any member can check a token: it finds that password's verifier, and compares it with the hash of the
//! token secret.
//!
//! A member without a quorum can check a password only against its own, possibly stale, copy. It therefore issues a
//! *provisional* token, which a member accepts for reading keys only after it has caught up with the leader. The client
//! must not be able to turn that token into an ordinary one, or it could read from a partitioned member with a revoked
//! password. So the token secret is *masked*: XORed with an HMAC whose key is the verifier. Every member knows the
//! verifier and can remove the mask; the client cannot.
//!
//! A token that [expires](super::expiry) carries its issue time, and its token secret is masked too. That HMAC covers
//! the issue time, so the client can neither change nor remove that time.

use d_engine_proto::v1::StoredPassword;
use ring::hmac::{self, HMAC_SHA256};

use super::hash::TokenSecret;
use crate::engine::auth::caller::sha256;
use crate::state_machine::kv::AuthStore;

const PROVISIONAL_PREFIX: &str = "p";

/// A token that a request carries.
pub(in crate::engine) struct Token {
    /// The ID of the stored password for which the token was issued.
    pub(in crate::engine) password_id: u64,
    /// The issue time, as Unix time in milliseconds; `None` if the issuing member has no token expiry configured.
    pub(super) issued_ms: Option<u64>,
    is_provisional: bool,
    proof: Proof,
}

/// The part of a token that proves that the client knew the password.
enum Proof {
    /// The SHA-256 of an unmasked token secret, to compare with the stored verifier. It is computed once for all
    /// requests of a stream.
    Verifier([u8; 32]),
    /// The masked token secret of a provisional or expiring token. Unmasking it needs the stored verifier.
    Masked(TokenSecret),
}

impl Token {
    /// Parses `<password ID>[-<issue time>].<token secret in hexadecimal>`. A provisional token has the prefix `p`.
    pub(in crate::engine) fn parse(text: &str) -> Option<Self> {
        let provisional = text.strip_prefix(PROVISIONAL_PREFIX);
        let (id_and_time, secret_hex) = provisional.unwrap_or(text).split_once('.')?;
        let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let bytes: TokenSecret =
            secret_hex.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok()?;
        let (password_id, issued_ms) = match id_and_time.split_once('-') {
            Some((password_id, time)) => (password_id, Some(time.parse().ok()?)),
            None => (id_and_time, None),
        };
        let is_provisional = provisional.is_some();
        let is_masked = is_provisional || issued_ms.is_some();
        let proof = if is_masked { Proof::Masked(bytes) } else { Proof::Verifier(sha256(&bytes)) };
        Some(Self { password_id: password_id.parse().ok()?, issued_ms, is_provisional, proof })
    }

    /// Whether the token was issued for a password that is still valid.
    pub(in crate::engine) fn matches_stored_password(&self, auth_store: &AuthStore) -> bool {
        // `user_by_id` accepts a password ID as well as a user ID.
        auth_store
            .user_by_id(self.password_id)
            .is_some_and(|user| user.passwords.iter().any(|password| self.matches(password)))
    }

    /// Whether the token was issued for this password.
    fn matches(&self, password: &StoredPassword) -> bool {
        password.number == self.password_id
            && match &self.proof {
                Proof::Verifier(verifier) => *password.verifier == *verifier,
                Proof::Masked(masked) => {
                    *password.verifier == sha256(&toggle_mask(masked, password, self.is_provisional, self.issued_ms))
                }
            }
    }

    pub(in crate::engine) fn is_provisional(&self) -> bool {
        self.is_provisional
    }
}

pub(super) fn issue_ordinary(password: &StoredPassword, secret: &TokenSecret, issued_ms: Option<u64>) -> String {
    let is_provisional = false;
    let bytes = if issued_ms.is_some() { toggle_mask(secret, password, is_provisional, issued_ms) } else { *secret };
    format_token(password, &bytes, issued_ms)
}

pub(super) fn issue_provisional(password: &StoredPassword, secret: &TokenSecret, issued_ms: Option<u64>) -> String {
    let is_provisional = true;
    format!(
        "{PROVISIONAL_PREFIX}{}",
        format_token(password, &toggle_mask(secret, password, is_provisional, issued_ms), issued_ms)
    )
}

fn format_token(password: &StoredPassword, bytes: &TokenSecret, issued_ms: Option<u64>) -> String {
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}{}.{digits}", password.number, issued_ms.map(|time| format!("-{time}")).unwrap_or_default())
}

/// Masks or unmasks a token secret with XOR. Each password has masks of its own, which only ever hide that password's
/// one token secret, so a mask is never reused for different data.
fn toggle_mask(
    bytes: &TokenSecret,
    password: &StoredPassword,
    is_provisional: bool,
    issued_ms: Option<u64>,
) -> TokenSecret {
    let mut mask = hmac::Context::with_key(&hmac::Key::new(HMAC_SHA256, &password.verifier));
    mask.update(if is_provisional { "provisional token" } else { "expiring token" }.as_bytes());
    if let Some(time) = issued_ms {
        mask.update(&time.to_be_bytes());
    }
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
        let provisional = issue_provisional(&password, &secret, None);
        assert_eq!(valid_and_provisional(&issue_ordinary(&password, &secret, None)), Some((true, false)));
        assert_eq!(valid_and_provisional(&provisional), Some((true, true)));
        assert_eq!(valid_and_provisional(&provisional[1..]), Some((false, false)));
        assert_eq!(valid_and_provisional(&super::issue_provisional(&password, &[8; 32], None)), Some((false, true)));
        assert_eq!(valid_and_provisional("p3.07"), None);
    }

    #[test]
    fn token_timestamp_cannot_be_changed_or_removed() {
        let secret = [7; 32];
        let password = StoredPassword { number: 3, verifier: sha256(&secret).to_vec().into(), ..Default::default() };
        let matches = |text: &str| Token::parse(text).unwrap().matches(&password);
        let provisional = issue_provisional(&password, &secret, Some(50));
        assert!(!matches(&provisional[1..]));
        for token in [issue_ordinary(&password, &secret, Some(50)), provisional] {
            assert_eq!(["-50", "-51", ""].map(|time| matches(&token.replace("-50", time))), [true, false, false]);
        }
    }
}

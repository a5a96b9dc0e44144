//! The tokens that a login returns. A token is the secret of a password (see [`hash`](super::hash)), so every member
//! can check it against the stored verifier, and it needs no state of its own.
//!
//! A provisional token carries the same secret, masked with a key that is derived from the verifier. Every member can
//! remove the mask. The client cannot, so it cannot turn the token into an ordinary one: see
//! [`provisional`](super::provisional) for why that matters.

use d_engine_proto::v1::StoredPassword;
use ring::hmac::{self, HMAC_SHA256};

use super::hash::Secret;
use crate::engine::auth::caller::sha256;

const PROVISIONAL_PREFIX: &str = "p";

/// A token that a request carries.
pub(in crate::engine) struct Token {
    /// The number of the password.
    pub(in crate::engine) number: u64,
    proof: Proof,
}

enum Proof {
    /// The hash of the secret, computed once for all requests of a stream.
    Verifier([u8; 32]),
    Masked(Secret),
}

impl Token {
    /// `<number of the password>.<32 bytes in hexadecimal>`, with a prefix if it is provisional.
    pub(in crate::engine) fn parse(text: &str) -> Option<Self> {
        let provisional = text.strip_prefix(PROVISIONAL_PREFIX);
        let (number, digits) = provisional.unwrap_or(text).split_once('.')?;
        let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Secret = digits.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok()?;
        let proof = if provisional.is_some() { Proof::Masked(bytes) } else { Proof::Verifier(sha256(&bytes)) };
        Some(Self { number: number.parse().ok()?, proof })
    }

    /// Whether the token was issued for this password.
    pub(in crate::engine) fn matches(&self, password: &StoredPassword) -> bool {
        password.number == self.number
            && match &self.proof {
                Proof::Verifier(verifier) => *password.verifier == *verifier,
                Proof::Masked(masked) => *password.verifier == sha256(&toggle_mask(masked, password)),
            }
    }

    pub(in crate::engine) fn is_provisional(&self) -> bool {
        matches!(self.proof, Proof::Masked(_))
    }
}

pub(super) fn ordinary(password: &StoredPassword, secret: &Secret) -> String {
    let digits: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}.{digits}", password.number)
}

pub(super) fn provisional(password: &StoredPassword, secret: &Secret) -> String {
    format!("{PROVISIONAL_PREFIX}{}", ordinary(password, &toggle_mask(secret, password)))
}

/// Each password has a mask of its own, which only ever hides the one secret of that password.
fn toggle_mask(bytes: &Secret, password: &StoredPassword) -> Secret {
    let mask = hmac::sign(&hmac::Key::new(HMAC_SHA256, &password.verifier), b"provisional token");
    std::array::from_fn(|index| bytes[index] ^ mask.as_ref()[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provisional_token_cannot_be_turned_into_an_ordinary_one() {
        let secret = [7; 32];
        let password = StoredPassword { number: 3, verifier: sha256(&secret).to_vec().into(), ..Default::default() };
        let read = |text: &str| Token::parse(text).map(|token| (token.matches(&password), token.is_provisional()));
        let provisional = provisional(&password, &secret);
        assert_eq!(read(&ordinary(&password, &secret)), Some((true, false)));
        assert_eq!(read(&provisional), Some((true, true)));
        assert_eq!(read(&provisional[1..]), Some((false, false)));
        assert_eq!(read(&super::provisional(&password, &[8; 32])), Some((false, true)));
        assert_eq!(read("p3.07"), None);
    }
}

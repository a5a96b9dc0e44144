//! Password hashes, in two steps. First, bcrypt and SHA-256 derive 32 bytes from the password: the *token secret*
//! (`TokenSecret`). A login returns the token secret inside the client's token, which is the client's credential for
//! later requests. Second, the token secret is hashed again with SHA-256, and only this hash is stored, as
//! `StoredPassword.verifier`. So neither the store nor a backup contains a valid token.
//!
//! | version | `StoredPassword.salt` | the token secret is the SHA-256 of |
//! | --- | --- | --- |
//! | 1, legacy | bcrypt's salt | `token`, and raw bcrypt of the password without its terminating NUL |
//! | 2 | the byte 2, bcrypt's salt, a token salt | `token`, the token salt, and the standard `$2b$` hash |
//! | 3 | the byte 3, and the standard hash | none: it matches nothing until it is [salted](super::restored) |
//!
//! In the table, `token` is that literal text, and the token salt is a second salt for the SHA-256. The length of
//! `salt` tells the versions apart. A legacy hash may be stored, so it is verified, but it is never written.
//!
//! bcrypt repeats its input until it has 72 bytes. Without the NUL, the passwords `abc` and `abcabc` therefore have the
//! same hash, and a legacy hash cannot tell which of them was set. That is why a login never upgrades a legacy hash to
//! version 2: the upgrade could replace the real password by another one that matches.

use std::ops::RangeInclusive;

use aws_lc_rs::rand::SystemRandom;
use bcrypt::{HashParts, Version};
use d_engine_proto::v1::{self, StoredPassword};
use d_engine_proto::{ErrorCode, limits};

use crate::engine::EngineError;
use crate::engine::auth::caller::sha256;
use crate::state_machine::kv::{AccessError, AuthStore};

/// The bcrypt cost of new hashes: etcd's default, which takes 50 to 100 ms of a core. A simulation uses the lowest
/// cost.
const COST: u32 = if cfg!(simulation) { 4 } else { 10 };
/// The accepted bcrypt costs. Each step doubles the time. Above this range, one login would hold a core for seconds.
const ACCEPTED_COSTS: RangeInclusive<u32> = 4..=14;
const VERSION_2: u8 = 2;
const UNSALTED: u8 = 3;

const _: () = assert!(limits::PASSWORD_BYTES_MAX <= 72, "bcrypt ignores what follows");

/// The value that a token carries, and whose SHA-256 is stored.
pub(super) type TokenSecret = [u8; 32];
type Salt = [u8; 16];

/// Rejects a password that cannot be stored.
pub(super) fn validate_new_password(password: &str) -> Result<(), EngineError> {
    match password.len() as u64 {
        0 => Err(EngineError::Refused(AccessError::PasswordEmpty.into())),
        bytes if bytes > limits::PASSWORD_BYTES_MAX => {
            Err(EngineError::Refused(AccessError::Limit("password_bytes_max").into()))
        }
        _ => Ok(()),
    }
}

/// Hashes a password that has passed [`validate_new_password`]. Blocks.
pub(super) fn new(password: &str) -> Result<StoredPassword, EngineError> {
    let hash = standard_bcrypt(password, COST, random_salt()?)
        .ok_or_else(|| internal_error("bcrypt rejected its parameters"))?;
    Ok(to_stored_version_2(&hash, random_salt()?))
}

/// Converts a standard bcrypt hash, such as etcd stores.
///
/// # Errors
/// [`AccessError::PasswordHash`] if `text` is not a bcrypt hash, or its cost is out of range.
pub(super) fn from_bcrypt(text: &str) -> Result<StoredPassword, EngineError> {
    Ok(to_stored_version_2(&parse_bcrypt(text)?, random_salt()?))
}

/// As [`from_bcrypt`], but deterministic: the result has no token salt yet, and matches no password and no token.
pub(super) fn unsalted_from_bcrypt(text: &str) -> Result<StoredPassword, EngineError> {
    let (cost, salt) = (parse_bcrypt(text)?.get_cost(), [&[UNSALTED], text.as_bytes()].concat());
    Ok(StoredPassword { salt: salt.into(), cost, ..StoredPassword::default() })
}

/// The argument of [`unsalted_from_bcrypt`]; `None` for any other password.
pub(super) fn unsalted_bcrypt(stored: &StoredPassword) -> Option<&str> {
    // The salt of a legacy hash may begin with any byte, but such a hash has a verifier.
    str::from_utf8(stored.salt.strip_prefix(&[UNSALTED]).filter(|_| stored.verifier.is_empty())?).ok()
}

fn parse_bcrypt(text: &str) -> Result<HashParts, EngineError> {
    // `$2x$` marks hashes of a faulty implementation.
    text.parse::<HashParts>()
        .ok()
        .filter(|hash| ACCEPTED_COSTS.contains(&hash.get_cost()) && !text.starts_with("$2x"))
        .ok_or(EngineError::Refused(AccessError::PasswordHash.into()))
}

/// Whether this is a well-formed hash of version 2.
pub(super) fn is_valid_version_2(stored: &StoredPassword) -> bool {
    version_2_salts(stored).is_some()
        && ACCEPTED_COSTS.contains(&stored.cost)
        && stored.verifier.len() == size_of::<TokenSecret>()
}

/// Returns the token secret if the password matches the stored hash. Blocks.
pub(super) fn verify(password: &str, stored: &StoredPassword) -> Option<TokenSecret> {
    if validate_new_password(password).is_err() || !ACCEPTED_COSTS.contains(&stored.cost) {
        return None;
    }
    let secret = if AuthStore::is_legacy_hash(stored) {
        legacy_secret(password, stored.cost, stored.salt[..].try_into().ok()?)
    } else {
        let (salt, token_salt) = version_2_salts(stored)?;
        version_2_secret(&standard_bcrypt(password, stored.cost, salt)?, token_salt)
    };
    (*stored.verifier == sha256(&secret)).then_some(secret)
}

/// Takes as long as [`verify`], so that the duration of a failed login does not reveal which users exist.
pub(super) fn verify_dummy(password: &str) {
    if validate_new_password(password).is_ok() {
        std::hint::black_box(standard_bcrypt(password, COST, Salt::default()));
    }
}

fn standard_bcrypt(password: &str, cost: u32, salt: Salt) -> Option<HashParts> {
    // bcrypt repeats the password with a NUL after each copy, so `a\0a` would match `a`. Each NUL is therefore replaced
    // with 0xFF. No UTF-8 text contains 0xFF, so different passwords stay different. A password of 72 bytes has no
    // space for the terminating NUL, and needs none.
    let key: Vec<u8> = password.bytes().map(|byte| if byte == 0 { 0xFF } else { byte }).collect();
    bcrypt::hash_with_salt(key, cost, salt).ok()
}

/// Builds the stored form, version 2, of a standard bcrypt hash. Without a `token_salt`, anyone who has an imported
/// bcrypt hash could compute the token.
fn to_stored_version_2(hash: &HashParts, token_salt: Salt) -> StoredPassword {
    let salt = [&[VERSION_2][..], &hash.get_salt_raw(), &token_salt].concat();
    let verifier = sha256(&version_2_secret(hash, token_salt));
    // The state machine assigns `number`, the password ID, when it stores the password.
    StoredPassword { number: 0, salt: salt.into(), cost: hash.get_cost(), verifier: verifier.to_vec().into() }
}

fn version_2_salts(stored: &StoredPassword) -> Option<(Salt, Salt)> {
    let (salt, token_salt) = stored.salt.strip_prefix(&[VERSION_2])?.split_first_chunk()?;
    Some((*salt, token_salt.try_into().ok()?))
}

fn version_2_secret(hash: &HashParts, token_salt: Salt) -> TokenSecret {
    sha256(&[b"token", &token_salt[..], hash.format_for_version(Version::TwoB).as_bytes()].concat())
}

fn legacy_secret(password: &str, cost: u32, salt: Salt) -> TokenSecret {
    sha256(&[b"token", &bcrypt::bcrypt(cost, salt, password.as_bytes())[..]].concat())
}

fn random_salt() -> Result<Salt, EngineError> {
    let salt = aws_lc_rs::rand::generate::<Salt>(&SystemRandom::new());
    Ok(salt.map_err(|_| internal_error("the operating system provides no random numbers"))?.expose())
}

fn internal_error(reason: &str) -> EngineError {
    EngineError::of(ErrorCode::Internal, v1::Outcome::NotApplied, format!("cannot hash the password: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn low_cost_hash(password: &str) -> StoredPassword {
        to_stored_version_2(&standard_bcrypt(password, 4, [1; 16]).unwrap(), random_salt().unwrap())
    }

    #[test]
    fn password_matches_only_its_own_hash() {
        let short = ["abc", "abcabc", "abcabcabcabc", "abc\0", "abc\0abc", "abc\u{ff}", "\0", "\0\0", "a"];
        let long = ["a".repeat(71), "a".repeat(71) + "\0", "a".repeat(72), "a".repeat(71) + "b"];
        let passwords: Vec<&str> = short.into_iter().chain(long.iter().map(String::as_str)).collect();
        let too_long = "a".repeat(73);
        for actual in &passwords {
            let stored = low_cost_hash(actual);
            for tried in passwords.iter().chain(&["", too_long.as_str()]) {
                assert_eq!(verify(tried, &stored).is_some(), tried == actual, "{tried:?} for {actual:?}");
            }
        }
    }

    #[test]
    fn a_hash_of_another_bcrypt_implementation_is_accepted() {
        // A test vector of OpenBSD's and Openwall's bcrypt.
        let hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
        let (first, second) = (from_bcrypt(hash).unwrap(), from_bcrypt(hash).unwrap());
        assert!(is_valid_version_2(&first) && verify("U*U", &first).is_some() && verify("U*UU*U", &first).is_none());
        assert_ne!(verify("U*U", &first), verify("U*U", &second), "the hash alone does not determine the token");
        let unsalted = unsalted_from_bcrypt(hash).unwrap();
        assert_eq!((unsalted_bcrypt(&unsalted), unsalted_bcrypt(&first)), (Some(hash), None));
        assert!(verify("U*U", &unsalted).is_none() && !is_valid_version_2(&unsalted));
        for unusable in [&hash[1..], "", &hash.replace("$05$", "$31$"), &hash.replace("$2a$", "$2x$")] {
            assert!(from_bcrypt(unusable).is_err(), "{unusable}");
        }
    }

    #[test]
    fn a_hash_of_an_unknown_version_matches_nothing() {
        let stored = low_cost_hash("abc");
        let salt = [&[4][..], &stored.salt[1..]].concat().into();
        assert_eq!(verify("abc", &StoredPassword { salt, ..stored }), None);
    }

    #[test]
    fn legacy_hash_is_detected_and_still_verifies() {
        let verifier = [0x3ce3_a3b4_fd25_68ea_58ff_32ca_9eb4_d38c, 0xf359_c6c7_09c6_ce76_6ce4_5a10_b793_bdf7]
            .map(u128::to_be_bytes);
        let stored =
            StoredPassword { number: 0, salt: vec![1; 16].into(), cost: 4, verifier: verifier.concat().into() };
        assert!(AuthStore::is_legacy_hash(&stored) && !AuthStore::is_legacy_hash(&new("hunter2").unwrap()));
        assert!(verify("hunter2", &stored).is_some() && verify("hunter3", &stored).is_none());
    }
}

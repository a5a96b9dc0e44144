//! The lifetime of tokens: `--auth-token-ttl`, and `ttl=` in `--auth-token`.

use std::time::Duration;

use super::sources::{Given, Settings};
use crate::failure::Failure;

/// The TTL that etcd uses by default, and in place of 0.
const TTL_DEFAULT: Duration = Duration::from_secs(300);
pub(super) const SINCE_LOGIN: &str = "access.token_ttl_ms";
const SINCE_LAST_USE: &str = "access.token_idle_timeout_ms";

/// The setting that limits the lifetime, if there is one, the configuration key, and the limit. As in etcd, `ttl=` counts
/// from the login and takes precedence, and `--auth-token-ttl` counts from the last use.
pub(super) fn lifetime(settings: &Settings) -> Result<(Option<Given>, &'static str, Duration), Failure> {
    let option = settings.get("auth-token").and_then(|given| {
        let value = given.list().find_map(|option| option.strip_prefix("ttl="))?;
        Some(Given { value: value.to_owned(), ..given.clone() })
    });
    let (time, given, key) = match (option, settings.get("auth-token-ttl")) {
        (Some(given), _) => match given.duration()? {
            time if time < Duration::from_millis(1) => return Err(given.invalid("a TTL such as 30s or 10m")),
            time => (time, given, SINCE_LOGIN),
        },
        (None, Some(given)) => (Duration::from_secs(given.number()?), given.clone(), SINCE_LAST_USE),
        (None, None) => {
            let is_jwt = settings.get("auth-token").is_some_and(|given| given.list().next() == Some("jwt"));
            return Ok((None, if is_jwt { SINCE_LOGIN } else { SINCE_LAST_USE }, TTL_DEFAULT));
        }
    };
    Ok((Some(given), key, if time.is_zero() { TTL_DEFAULT } else { time }))
}

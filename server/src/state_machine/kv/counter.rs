//! Counters: keys whose value is a signed 64-bit integer in decimal text.
//!
//! Every member must compute the same result, whatever release it runs. So the accepted number syntax must never
//! change. Neither may the texts of [`CounterError`], because client sessions cache error responses, and the
//! consistency check compares the sessions of all members.

use std::num::IntErrorKind;

use bytes::Bytes;
use d_engine_proto::{ErrorCode, v1};

use super::error::KeyText;

/// Allows for padding around the 20 bytes of the longest number. Longer values are not parsed, so an increment has a
/// constant cost.
const VALUE_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Increment {
    pub(super) key: Bytes,
    delta: i64,
    min: Option<i64>,
    max: Option<i64>,
    /// The TTL of the key, which applies only if the increment creates it; 0: no TTL.
    pub(super) ttl_ms: u64,
}

/// Why an increment failed. No text shows a value that is not a number: it may be a secret, and errors get logged.
#[derive(Debug, thiserror::Error)]
pub(super) enum CounterError {
    #[error("min is {min} and max is {max}: min must not be greater than max")]
    BoundsReversed { min: i64, max: i64 },
    #[error("{key} is not a counter: its value {cause}")]
    NotANumber { key: KeyText, cause: &'static str },
    #[error("{key} is {current}: adding {delta} would make it less than the minimum of {min}")]
    BelowMin { key: KeyText, current: i64, delta: i64, min: i64 },
    #[error("{key} is {current}: adding {delta} would make it greater than the maximum of {max}")]
    AboveMax { key: KeyText, current: i64, delta: i64, max: i64 },
    #[error("{key} is {current}: adding {delta} would overflow a signed 64-bit integer")]
    Overflow { key: KeyText, current: i64, delta: i64 },
}

impl Increment {
    /// The new value of a key that holds `stored`. A key that does not exist (`None`) counts as 0.
    pub(super) fn add_to(&self, stored: Option<&[u8]>) -> Result<i64, CounterError> {
        let (delta, key) = (self.delta, || KeyText::new(&self.key));
        if let Some((min, max)) = self.min.zip(self.max).filter(|(min, max)| min > max) {
            return Err(CounterError::BoundsReversed { min, max });
        }
        let current = stored.map_or(Ok(0), parse).map_err(|cause| CounterError::NotANumber { key: key(), cause })?;
        let sum = i128::from(current) + i128::from(delta);
        if let Some(min) = self.min.filter(|min| sum < i128::from(*min)) {
            return Err(CounterError::BelowMin { key: key(), current, delta, min });
        }
        if let Some(max) = self.max.filter(|max| sum > i128::from(*max)) {
            return Err(CounterError::AboveMax { key: key(), current, delta, max });
        }
        current.checked_add(delta).ok_or_else(|| CounterError::Overflow { key: key(), current, delta })
    }
}

impl From<v1::IncrementRequest> for Increment {
    fn from(request: v1::IncrementRequest) -> Self {
        let v1::IncrementRequest { key, delta, min, max, ttl_ms, session: _ } = request;
        Self { key, delta, min, max, ttl_ms }
    }
}

impl From<CounterError> for v1::CommandError {
    fn from(error: CounterError) -> Self {
        let code = match error {
            CounterError::BoundsReversed { .. } => ErrorCode::InvalidArgument,
            CounterError::NotANumber { .. } => ErrorCode::NotANumber,
            CounterError::BelowMin { .. } | CounterError::AboveMax { .. } => ErrorCode::OutOfBounds,
            CounterError::Overflow { .. } => ErrorCode::CounterOverflow,
        };
        Self { code: code.number().unsigned_abs(), message: error.to_string(), ..Self::default() }
    }
}

/// Parses a number as shells and editors save it: possibly with a byte-order mark, and with whitespace around it. The
/// error text completes the sentence "its value …".
fn parse(value: &[u8]) -> Result<i64, &'static str> {
    const NOT_DECIMAL: &str = "is not a decimal integer such as 42 or -7";
    if value.len() > VALUE_BYTES_MAX {
        return Err("is too long to be a 64-bit integer");
    }
    if value.starts_with(b"\xff\xfe") || value.starts_with(b"\xfe\xff") {
        return Err("is UTF-16 text, but must be ASCII or UTF-8");
    }
    let digits = value.strip_prefix(b"\xef\xbb\xbf").unwrap_or(value).trim_ascii();
    str::from_utf8(digits).map_err(|_| NOT_DECIMAL)?.parse::<i64>().map_err(|error| match error.kind() {
        IntErrorKind::Empty => "is empty",
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "does not fit in a signed 64-bit integer",
        _ => NOT_DECIMAL,
    })
}

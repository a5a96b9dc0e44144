//! The deadline of a request: from its `grpc-timeout` header, or the server's default.

use std::time::Duration;

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::error::detailed_status;
use crate::engine::Deadline;
use crate::limits::CALL_TIMEOUT_MAX;

/// The most time that is subtracted from a client's timeout. The response must be sent shortly before the client times
/// out, and before tonic's own timer fails the request without error details.
const MARGIN_MAX: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct DeadlinePolicy {
    default_timeout: Duration,
}

impl DeadlinePolicy {
    pub(super) fn new(default_timeout: Duration) -> Self {
        Self { default_timeout }
    }

    /// The time by which the response to `request` must be ready.
    pub(super) fn for_request<T>(self, request: &Request<T>) -> Result<Deadline, Status> {
        let timeout = match request.metadata().get("grpc-timeout") {
            None => self.default_timeout,
            Some(header) => parse_timeout(header.as_bytes()).ok_or_else(|| {
                let message = format!(
                    "the grpc-timeout header is {header:?}: it must be up to 8 digits followed by one of the units H, \
                     M, S, m, u, n"
                );
                detailed_status(ErrorCode::InvalidArgument, Outcome::NotApplied, message)
            })?,
        };
        Ok(Instant::now() + minus_margin(timeout))
    }

    /// The time allowed for one operation on a pipeline. 0 selects the server's default.
    pub(super) fn operation_timeout(self, timeout_us: u64) -> Duration {
        minus_margin(if timeout_us == 0 { self.default_timeout } else { Duration::from_micros(timeout_us) })
    }
}

/// Caps a timeout at `CALL_TIMEOUT_MAX`, and subtracts a tenth of it, but at most `MARGIN_MAX`.
fn minus_margin(timeout: Duration) -> Duration {
    let timeout = timeout.min(CALL_TIMEOUT_MAX);
    // Avoids the slow division for long timeouts, which nearly every operation has.
    timeout - if timeout >= 10 * MARGIN_MAX { MARGIN_MAX } else { timeout / 10 }
}

/// Parses a `grpc-timeout` header: up to 8 digits and a unit, as the gRPC specification defines.
fn parse_timeout(header: &[u8]) -> Option<Duration> {
    let (unit, digits) = header.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    match unit {
        b'H' => Some(Duration::from_secs(value * 3600)),
        b'M' => Some(Duration::from_secs(value * 60)),
        b'S' => Some(Duration::from_secs(value)),
        b'm' => Some(Duration::from_millis(value)),
        b'u' => Some(Duration::from_micros(value)),
        b'n' => Some(Duration::from_nanos(value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_grpc_timeout_units_are_parsed() {
        for (header, expected) in [
            ("2H", Duration::from_secs(7200)),
            ("3M", Duration::from_secs(180)),
            ("4S", Duration::from_secs(4)),
            ("500m", Duration::from_millis(500)),
            ("6u", Duration::from_micros(6)),
            ("99999999n", Duration::from_nanos(99_999_999)),
            ("99999999H", Duration::from_secs(99_999_999 * 3600)),
        ] {
            assert_eq!(parse_timeout(header.as_bytes()), Some(expected), "{header}");
        }
    }

    #[test]
    fn malformed_grpc_timeout_is_rejected() {
        for header in ["", "S", "5", "5s", "5 S", "-5S", "+5S", "1.5S", "123456789S", "S5"] {
            assert_eq!(parse_timeout(header.as_bytes()), None, "{header}");
            let mut request = Request::new(());
            if let Ok(value) = header.parse() {
                request.metadata_mut().insert("grpc-timeout", value);
                let rejected = DeadlinePolicy::new(Duration::from_secs(1)).for_request(&request).unwrap_err();
                assert_eq!(rejected.code(), tonic::Code::InvalidArgument);
            }
        }
    }

    #[test]
    fn server_timeout_is_capped_and_shorter_than_client_timeout() {
        assert_eq!(minus_margin(Duration::from_secs(5)), Duration::from_millis(4995));
        assert_eq!(minus_margin(Duration::from_millis(10)), Duration::from_millis(9));
        assert_eq!(minus_margin(Duration::ZERO), Duration::ZERO);
        assert!(minus_margin(Duration::MAX) < CALL_TIMEOUT_MAX);
    }
}

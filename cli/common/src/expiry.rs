//! The expiry of a certificate, as the command line and the console show it.

use std::fmt;

use jiff::{SignedDuration, Timestamp};

/// As in the alert `DEngineCertificateExpires`.
const SOON: SignedDuration = SignedDuration::from_hours(14 * 24);

/// The moment at which a certificate expires. It is shown as `2028-01-04T09:00:00Z (in 365 days)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(Timestamp);

impl Expiry {
    /// From seconds since 1970.
    #[must_use]
    pub fn at(seconds: u64) -> Self {
        Self(
            i64::try_from(seconds)
                .ok()
                .and_then(|seconds| Timestamp::from_second(seconds).ok())
                .unwrap_or(Timestamp::MAX),
        )
    }

    /// The moment itself.
    #[must_use]
    pub fn time(self) -> Timestamp {
        self.0
    }

    /// Whether it is time to renew the certificate.
    #[must_use]
    pub fn is_near(self) -> bool {
        self.0.duration_since(Timestamp::now()) < SOON
    }

    /// Such as `in 365 days` or `3 hours ago`.
    #[must_use]
    pub fn relative(self) -> String {
        let left = self.0.duration_since(Timestamp::now());
        let amount = match left.as_mins().abs() {
            minutes @ ..120 => format!("{minutes} min"),
            minutes @ ..2880 => format!("{} hours", (minutes + 30) / 60),
            minutes => format!("{} days", (minutes + 720) / 1440),
        };
        if left.is_negative() { format!("{amount} ago") } else { format!("in {amount}") }
    }
}

impl From<Timestamp> for Expiry {
    fn from(time: Timestamp) -> Self {
        Self(time)
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.0, self.relative())
    }
}

//! Runs the checks of all sections, and turns the first violated rule into an error with its location.

use std::fmt::Display;
use std::ops::RangeInclusive;

use d_engine_common::{secret, text};

use super::{ConfigError, RaftNodeConfig, access, cluster, etcd, ports, raft, resources, tls};

impl RaftNodeConfig {
    /// Checks ranges and the rules between keys, and fills in the derived values.
    ///
    /// # Errors
    /// The first violated rule, with the key and where it was set.
    pub fn validate(mut self) -> Result<Self, ConfigError> {
        self.embedded_opens_grpc_port = Some(self.embedded_opens_grpc_port());
        self.warnings = self.source_warnings.clone();
        let Err(Violation { key, problem, remedy }) = self.check_sections() else { return Ok(self) };
        // A missing TLS key has no line in the file, so the error points to its section, if there is one.
        let place = self.location_of(key).or_else(|| self.location_of("tls").filter(|_| key.starts_with("tls.")));
        Err(ConfigError::Invalid { place, key, problem: text::visible(&secret::hidden(&problem)), remedy })
    }

    fn check_sections(&mut self) -> Result<(), Violation> {
        // First, because it fills in the addresses and members on which other checks depend.
        cluster::validate(self)?;
        raft::validate(self)?;
        tls::validate(self)?;
        ports::validate(self)?;
        access::validate(self)?;
        resources::validate(self)?;
        etcd::validate(self)
    }
}

/// A [`ConfigError::Invalid`] that lacks its location, and whose secrets are not yet redacted.
pub(super) struct Violation {
    key: &'static str,
    problem: String,
    remedy: String,
}

impl Violation {
    pub(super) fn new(key: &'static str, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { key, problem: problem.into(), remedy: remedy.into() }
    }
}

pub(super) fn reject(
    key: &'static str,
    problem: impl Into<String>,
    remedy: impl Into<String>,
) -> Result<(), Violation> {
    Err(Violation::new(key, problem, remedy))
}

pub(super) fn check_range<T: Display + PartialOrd>(
    key: &'static str,
    value: T,
    valid: RangeInclusive<T>,
) -> Result<(), Violation> {
    if valid.contains(&value) {
        return Ok(());
    }
    reject(key, format!("{value} is out of range"), format!("choose {} to {}", valid.start(), valid.end()))
}

/// As [`check_range`] for milliseconds. `alternative` is appended to the remedy.
pub(super) fn check_range_ms(
    key: &'static str,
    value: u64,
    valid: RangeInclusive<u64>,
    alternative: &str,
) -> Result<(), Violation> {
    check_range(key, value, valid)
        .or_else(|Violation { remedy, .. }| reject(key, format!("{value} ms is out of range"), remedy + alternative))
}

/// The first of the keys for which the condition holds.
pub(super) fn first_key(conditions: &[(&'static str, bool)]) -> Option<&'static str> {
    conditions.iter().find(|(_, holds)| *holds).map(|(key, _)| *key)
}

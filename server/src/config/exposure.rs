//! The settings that decide whom a node serves without TLS and credentials.

use d_engine_common::{text, variables};

use super::{ConfigError, Place, RaftNodeConfig};

/// Sets `access.insecure`. 0.8.0 rejects that key but ignores this variable, so it can be set before an upgrade.
pub(super) const INSECURE_VARIABLE: &str = "D_ENGINE_INSECURE";
/// The container image sets it.
const TRUST_SAME_HOST_VARIABLE: &str = "D_ENGINE__ACCESS__TRUST_SAME_HOST";

impl RaftNodeConfig {
    /// Applies the two variables that decide which hosts are served, to a configuration that ignores all others.
    ///
    /// # Errors
    /// If one is neither true nor false.
    #[doc(hidden)]
    pub fn with_exposure_variables(mut self) -> Result<Self, ConfigError> {
        for name in [INSECURE_VARIABLE, TRUST_SAME_HOST_VARIABLE] {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            self.environment.extend(value.map(|value| (name.to_owned(), value)));
        }
        self.with_environment()
    }

    /// Warns of `access.insecure`.
    pub(super) fn warn_if_insecure(&mut self) {
        if self.access.insecure {
            self.warnings.push(format!(
                "{}: other hosts need no TLS and no credentials, unless the TLS settings or authentication require \
                 them; docs/operating/tls.md shows how to secure the cluster",
                self.origin("access.insecure")
            ));
        }
    }

    /// Applies the value of [`INSECURE_VARIABLE`]. An empty variable counts as unset.
    pub(super) fn with_insecure_variable(self, value: &str) -> Result<Self, ConfigError> {
        if text::trim(value).is_empty() {
            return Ok(self);
        }
        let is_set = variables::parse_switch(value).map_err(|message| ConfigError::Malformed {
            place: Place::Setting(INSECURE_VARIABLE.to_owned()),
            message,
        })?;
        self.with_setting(INSECURE_VARIABLE, "access.insecure", &is_set.to_string())
    }
}

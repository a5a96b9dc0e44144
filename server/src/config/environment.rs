//! The environment variables that name a configuration file or set keys.

use std::ffi::OsString;
use std::path::PathBuf;

use d_engine_common::{text, variables};

use super::{ConfigError, Place, RaftNodeConfig, etcd_variables, keys, path};

/// The environment variable with the path of the file that [`RaftNodeConfig::new`] reads.
pub const CONFIG_PATH_VARIABLE: &str = "CONFIG_PATH";

/// Prefix of the environment variables that override keys: `D_ENGINE__CLUSTER__NODE_ID` is `cluster.node_id`.
pub const ENVIRONMENT_PREFIX: &str = "D_ENGINE__";

/// Sets `access.insecure`.
const INSECURE_VARIABLE: &str = "D_ENGINE_INSECURE";
/// The container image sets it.
const TRUST_SAME_HOST_VARIABLE: &str = "D_ENGINE__ACCESS__TRUST_SAME_HOST";

impl RaftNodeConfig {
    /// The defaults, then the file that the environment variable `CONFIG_PATH` names, then the variables that begin
    /// with `D_ENGINE__`.
    ///
    /// # Errors
    /// When the file cannot be read, or a key in it or in the environment is unknown or malformed.
    pub fn new() -> Result<Self, ConfigError> {
        Self::from_environment(std::env::vars_os())
    }

    pub(super) fn from_environment(
        variables: impl Iterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        let mut file = None;
        for (name, value) in variables {
            let (Ok(name), value) = (name.into().into_string(), value.into()) else { continue };
            if name == CONFIG_PATH_VARIABLE {
                file = Some(PathBuf::from(value));
            } else if is_key_variable(&name) {
                let Ok(value) = value.into_string() else {
                    let message = "the value is not UTF-8".to_owned();
                    return Err(ConfigError::Malformed { place: Place::Setting(name), message });
                };
                config.environment.push((name, value));
            } else if let Some(suggestion) = suggest_variable(&name) {
                let warning = format!("the environment variable {name} has no effect: did you mean {suggestion}?");
                config.source_warnings.push(warning);
            }
        }
        config.environment.sort();
        // A blank `CONFIG_PATH` counts as unset.
        match file.filter(|path| !path::trim_unless_exists(path).as_os_str().is_empty()) {
            Some(path) => config.with_override_config(path),
            None => config.with_environment(),
        }
    }

    /// Adds a warning if `CONFIG_PATH`, a `D_ENGINE__*` variable or one of etcd's `ETCD_*` server variables is set.
    /// Changes no setting.
    ///
    /// Call it on a configuration that ignores the environment, because it was built from `default()` instead of
    /// [`new`](Self::new). `origin` is the command-line flag that the warning gives as the reason, such as `--dev`.
    #[must_use]
    pub fn without_environment(mut self, origin: &str) -> Self {
        let names =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().filter(|_| !value.is_empty()));
        let mut ignored: Vec<_> = names.filter(|name| name == CONFIG_PATH_VARIABLE || is_key_variable(name)).collect();
        ignored.retain(|name| self.environment.iter().all(|(applied, _)| applied != name));
        ignored.sort();
        ignored.extend(etcd_variables::server_variables().iter().map(|(name, _)| text::visible(name)));
        if !ignored.is_empty() {
            self.source_warnings
                .push(format!("{origin} ignores the environment: {} has no effect", ignored.join(", ")));
        }
        self
    }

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

    /// Applies the saved `D_ENGINE__` variables on top of the current values.
    pub(super) fn with_environment(mut self) -> Result<Self, ConfigError> {
        for (name, value) in std::mem::take(&mut self.environment) {
            let key = name[ENVIRONMENT_PREFIX.len()..].replace("__", ".").to_lowercase();
            self = match name.as_str() {
                INSECURE_VARIABLE => self.with_insecure_variable(&value)?,
                _ => self.with_setting(&name, &key, &value)?,
            };
            self.environment.push((name, value));
        }
        Ok(self)
    }

    /// Applies the value of [`INSECURE_VARIABLE`]. An empty variable counts as unset.
    fn with_insecure_variable(self, value: &str) -> Result<Self, ConfigError> {
        if value.trim().is_empty() {
            return Ok(self);
        }
        let is_set = variables::parse_switch(value).map_err(|message| ConfigError::Malformed {
            place: Place::Setting(INSECURE_VARIABLE.to_owned()),
            message,
        })?;
        self.with_setting(INSECURE_VARIABLE, "access.insecure", &is_set.to_string())
    }
}

/// Whether an environment variable of this name sets a key.
fn is_key_variable(name: &str) -> bool {
    name == INSECURE_VARIABLE
        || name.get(..ENVIRONMENT_PREFIX.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(ENVIRONMENT_PREFIX))
}

/// The variable that the user probably meant, if `name` differs from it only in underscores and letter case.
fn suggest_variable(name: &str) -> Option<String> {
    let normalize = |name: &str| name.replace('_', "").to_ascii_uppercase();
    if !normalize(name).starts_with(&normalize(ENVIRONMENT_PREFIX)) {
        return None;
    }
    let mut variables =
        keys::KEYS.iter().map(|key| format!("{ENVIRONMENT_PREFIX}{}", key.replace('.', "__").to_ascii_uppercase()));
    variables.find(|variable| normalize(variable) == normalize(name))
}

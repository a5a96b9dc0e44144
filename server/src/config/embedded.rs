//! Loads the configuration of an embedded engine from a file. The environment variable `CONFIG_PATH` normally names a
//! base file that is read first. But it is a common variable name, so it may name the configuration of the embedding
//! application instead of d-engine's. It is then ignored.

use std::io::ErrorKind;
use std::path::Path;

use d_engine_common::text;

use super::{CONFIG_PATH_VARIABLE, ConfigError, RaftNodeConfig, keys, source};

impl RaftNodeConfig {
    /// Loads the defaults, the file in `CONFIG_PATH` and the environment, as [`new`](Self::new) does, and then applies
    /// the file `path`. Skips a `CONFIG_PATH` that names the application's own configuration.
    pub(crate) fn load_for_embedded_engine(path: &Path) -> Result<Self, ConfigError> {
        let base = Self::new().or_else(|error| {
            let variable_path = std::env::var_os(CONFIG_PATH_VARIABLE)
                .filter(|variable_path| is_application_config(variable_path.as_ref()))
                .ok_or(error)?;
            let mut config =
                Self::from_environment(std::env::vars_os().filter(|(name, _)| name != CONFIG_PATH_VARIABLE))?;
            let variable_path = text::path(Path::new(&variable_path));
            let warning = format!("{CONFIG_PATH_VARIABLE} is ignored: {variable_path} is not a d-engine configuration");
            config.source_warnings.push(warning);
            Ok::<_, ConfigError>(config)
        })?;
        base.with_override_config(path)
    }
}

/// Whether `path` is the application's configuration, not d-engine's: it is a directory, or has none of d-engine's
/// sections. False in case of doubt: a node must not start without its TLS settings because their file is missing or
/// has a typo.
fn is_application_config(path: &Path) -> bool {
    // The caller has already read the file once, and a pipe cannot be read a second time.
    if path.exists() && !path.is_file() && !path.is_dir() {
        return false;
    }
    match source::read_config_file(path) {
        Ok((_, text)) => match text.parse::<toml::Table>() {
            Ok(table) => !table.keys().any(|name| keys::is_section(name)),
            // Invalid TOML may be a d-engine file with a typo, so look for a section name line by line.
            Err(_) => !text.lines().filter_map(toml_section).any(keys::is_section),
        },
        Err(ConfigError::Unreadable { source, .. }) => source.kind() == ErrorKind::IsADirectory,
        Err(_) => false,
    }
}

/// The first name in a line such as `[raft.snapshot]` or `cluster.node_id = 1`.
fn toml_section(line: &str) -> Option<&str> {
    line.trim_start_matches([' ', '\t', '[']).split([']', '.', '=']).next().map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_d_engine_sections_is_application_config() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("configuration");
        assert!(is_application_config(directory.path()) && !is_application_config(&file));
        for (text, expected) in [
            ("[database]\nname = 'shop'", true),
            ("tls:\n  enabled: true", true),
            ("{\"cluster\": 1}", true),
            ("[tls]\ncert_fiel = 'a'", false),
            ("[tls\ncert_file = 'a'", false),
            ("tls.cert_file = a", false),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(is_application_config(&file), expected, "{text}");
        }
    }
}

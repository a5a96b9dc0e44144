//! Parses and resolves the paths in the configuration.

use std::path::{Path, PathBuf};

use d_engine_common::{secret, text};

use super::RaftNodeConfig;

impl RaftNodeConfig {
    /// Makes every path that a running node uses absolute, because the embedding application may change the working
    /// directory later.
    pub(crate) fn make_paths_absolute(&mut self) {
        let Self { cluster, tls, peer, access, .. } = self;
        let files = [
            &mut tls.cert_file,
            &mut tls.key_file,
            &mut tls.client_ca_file,
            &mut tls.peer_ca_file,
            &mut tls.access_file,
            &mut peer.cert_file,
            &mut peer.key_file,
            &mut peer.ca_file,
            &mut peer.client_cert_file,
            &mut peer.client_key_file,
            &mut peer.crl_file,
            &mut tls.crl_file,
            &mut access.audit_file,
            &mut access.jwt_key_file,
        ];
        for path in files.into_iter().flatten().chain([&mut cluster.db_root_dir]) {
            // On an error the path stays relative. Its first use then fails, and names the setting.
            if let Ok(absolute) = std::path::absolute(&path) {
                *path = absolute;
            }
        }
    }
}

/// Strips the white space around a path, unless a file or directory has exactly the untrimmed name. An existing data
/// directory may have such a name.
pub(super) fn trim_unless_exists(path: &Path) -> &Path {
    match path.to_str().map(|written| (written, written.trim())) {
        Some((written, trimmed)) if trimmed != written && !path.exists() => Path::new(trimmed),
        _ => path,
    }
}

/// The names under which a configuration file is looked for: `path`, and then `path` with `.toml` if it lacks that.
pub(super) fn config_file_names(path: &Path) -> Vec<PathBuf> {
    let path = trim_unless_exists(path);
    let mut with_extension = path.as_os_str().to_owned();
    with_extension.push(".toml");
    let lacks_extension = path.extension().is_none_or(|extension| extension != "toml");
    std::iter::once(path.to_owned()).chain(lacks_extension.then(|| with_extension.into())).collect()
}

/// Parses a configured path. The error describes the problem.
pub(super) fn parse(value: &str) -> Result<PathBuf, String> {
    if secret::is_pem(value) {
        return Err("this is the content of a PEM file, not a path: write it to a file, and name that file".to_owned());
    }
    let path = trim_unless_exists(Path::new(value));
    let has_shell_variable =
        value.split('$').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_({".contains(c)));
    if (has_shell_variable || path.starts_with("~")) && !path.exists() {
        let shown = text::visible(value);
        return Err(format!("`{shown}` contains a ~ or $ that only a shell would expand: write the whole path"));
    }
    // A node would otherwise start with a new, empty directory beside the one that is meant.
    if value.trim().trim_matches(text::is_unseen) != value.trim() && !path.exists() {
        return Err(format!("`{}` begins or ends with an invisible character: delete it", text::visible(value)));
    }
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_trimmed_unless_untrimmed_path_exists() {
        let root = tempfile::tempdir().unwrap();
        let written = format!("{}/data\r", root.path().display());
        assert_eq!(parse(&written), Ok(root.path().join("data")));
        std::fs::create_dir(&written).unwrap();
        assert_eq!(parse(&written), Ok(PathBuf::from(&written)));
    }

    #[test]
    fn shell_syntax_is_rejected_unless_path_exists() {
        for value in ["~/data", "~", "/data/$HOST", "/data/${HOST}", "$(HOST)/data"] {
            assert!(parse(value).unwrap_err().contains("write the whole path"), "{value}");
        }
        for value in ["./~data", "/data/a~b", "/data/5$", "/$5", ""] {
            assert_eq!(parse(value), Ok(PathBuf::from(value)));
        }
        let root = tempfile::tempdir().unwrap();
        let existing = root.path().join("$HOME");
        std::fs::create_dir(&existing).unwrap();
        assert_eq!(parse(existing.to_str().unwrap()), Ok(existing));
    }

    #[test]
    fn pem_content_is_rejected_and_not_echoed() {
        let rejected = parse("-----BEGIN PRIVATE KEY-----\nMC4CAQ").unwrap_err();
        assert!(rejected.contains("PEM") && !rejected.contains("MC4CAQ"), "{rejected}");
    }
}

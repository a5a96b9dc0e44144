//! Authorization by the names in client certificates. `tls.access_file` has a TOML table of permissions for each name,
//! and is reloaded when it changes. The file is reloaded separately from the certificates, so that an error in the file
//! does not block a new certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use d_engine_common::text;
use d_engine_proto::v1;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;

use super::connection::ConnectionInfo;
use super::error::TlsError;
use super::identity::CertificateIdentity;
use crate::config::parse_toml;
use crate::metrics::Metrics;
use crate::state_machine::kv::{KeyOrRange, KeyPermission, RequiredPermission};

pub(crate) struct AccessFile {
    path: PathBuf,
    current: ArcSwap<Acl>,
    /// Tells open watches to check their permissions again.
    changes: watch::Sender<()>,
    /// The last reload error that was logged; `None`: the file is valid.
    last_failure: Mutex<Option<String>>,
}

type Acl = BTreeMap<String, AclEntry>;

/// The permissions of one name: access to keys with these prefixes, or to everything.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a table with `read`, `write` or `admin`")]
struct AclEntry {
    read: Vec<String>,
    /// Write access includes read access.
    write: Vec<String>,
    admin: bool,
}

#[derive(Debug)]
pub(crate) struct PermissionDenied(pub(crate) String);

/// One caller's permissions. Each check uses the current version of the file.
#[derive(Clone)]
pub(crate) struct AccessFilePermissions {
    file: Arc<AccessFile>,
    identity: Option<Arc<CertificateIdentity>>,
}

impl AccessFile {
    pub(crate) fn load(path: &Path) -> Result<Arc<Self>, TlsError> {
        let (path, current) = (path.to_owned(), ArcSwap::from_pointee(read(path)?));
        Ok(Arc::new(Self { path, current, changes: watch::Sender::new(()), last_failure: Mutex::default() }))
    }

    /// Makes the next [`reload`](Self::reload) log its error, even if the same error was logged before.
    pub(super) fn reset_logged_failure(&self) {
        *self.last_failure.lock() = None;
    }

    /// Reloads the file if it has changed. An invalid file changes nothing, and is logged once.
    pub(super) fn reload(&self, metrics: &Metrics) {
        let mut last_failure = self.last_failure.lock();
        let loaded = read(&self.path);
        metrics.tls_reload_failing("access_file", loaded.is_err());
        match loaded {
            Ok(acl) => {
                *last_failure = None;
                if acl != **self.current.load() {
                    self.current.store(Arc::new(acl));
                    self.changes.send_replace(());
                    metrics.tls_reloaded();
                    tracing::info!("reloaded tls.access_file");
                }
            }
            Err(error) => {
                let failure = Some(error.to_string());
                if *last_failure != failure {
                    tracing::warn!(%error, "cannot reload tls.access_file; the previous permissions stay in use");
                    metrics.tls_reload_failed();
                    *last_failure = failure;
                }
            }
        }
    }
}

fn read(path: &Path) -> Result<Acl, TlsError> {
    let invalid = |problem: String, remedy| TlsError::new("tls.access_file", path.to_owned(), problem.into(), remedy);
    let read_remedy = "name a TOML file that this user can read";
    let bytes = std::fs::read(path).map_err(|error| invalid(format!("cannot be read: {error}"), read_remedy))?;
    let content = text::decode(&bytes).map_err(|error| invalid(error.to_string(), read_remedy))?;
    let remedy = "write a table for each name, such as [\"app.example.org\"], with the prefixes of keys that it may \
                  read = [\"shared/\"] and write = [\"app/\"], or with admin = true";
    let acl: Acl = parse_toml(&content, &["read", "write", "admin"]).map_err(|(line, problem)| {
        let line = line.map_or_else(String::new, |line| format!("line {line}: "));
        invalid(format!("{line}{problem}"), remedy)
    })?;
    // A file that is rewritten in place is empty for a moment, and would deny every client.
    if acl.is_empty() { Err(invalid("the file contains no table".to_owned(), remedy)) } else { Ok(acl) }
}

impl AclEntry {
    fn allows(&self, requirement: RequiredPermission<'_>) -> bool {
        let covers =
            |prefixes: &[String], keys: KeyOrRange<'_>| prefixes.iter().any(|prefix| is_within_prefix(keys, prefix));
        self.admin
            || match requirement {
                RequiredPermission::Authenticated => true,
                RequiredPermission::Keys(KeyPermission::Read, keys) => {
                    covers(&self.read, keys) || covers(&self.write, keys)
                }
                RequiredPermission::Keys(KeyPermission::Write, keys) => covers(&self.write, keys),
                // No prefix grants a lease as such: the engine checks each of the lease's attached keys instead.
                RequiredPermission::Lease(..) | RequiredPermission::Admin => false,
            }
    }
}

/// Whether all of these keys begin with the prefix.
fn is_within_prefix(keys: KeyOrRange<'_>, prefix: &str) -> bool {
    let prefix = prefix.as_bytes();
    match keys {
        KeyOrRange::One(key) => key.starts_with(prefix),
        KeyOrRange::Range(v1::KeyRange { start, end }) => {
            // The end is exclusive, so it may also be the first key after the prefix. An empty end means unbounded, so
            // only the empty prefix covers it.
            let ends_within = end.starts_with(prefix) || is_prefix_end(end, prefix);
            prefix.is_empty() || (start.starts_with(prefix) && ends_within)
        }
    }
}

/// Whether `end` is the first key after those with the prefix. A prefix is text, so its last byte is never 0xFF.
fn is_prefix_end(end: &[u8], prefix: &[u8]) -> bool {
    match (end.split_last(), prefix.split_last()) {
        (Some((end_last, end_head)), Some((prefix_last, prefix_head))) => {
            end_head == prefix_head && prefix_last.checked_add(1) == Some(*end_last)
        }
        _ => false,
    }
}

impl AccessFilePermissions {
    pub(crate) fn new(file: Arc<AccessFile>, caller: Option<&ConnectionInfo>) -> Self {
        Self { file, identity: caller.and_then(|caller| caller.identity.clone()) }
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.file.changes.subscribe()
    }

    /// Whether any name in the caller's certificate has the permission. Cluster members have every permission.
    pub(crate) fn allows(&self, requirement: RequiredPermission<'_>) -> bool {
        let Some(identity) = self.identity.as_deref() else { return false };
        let acl = self.file.current.load();
        let mut names = identity.common_name.iter().chain(&identity.alt_names);
        identity.is_peer || names.any(|name| acl.get(name).is_some_and(|entry| entry.allows(requirement)))
    }

    pub(crate) fn check(&self, requirement: RequiredPermission<'_>) -> Result<(), PermissionDenied> {
        if self.allows(requirement) {
            return Ok(());
        }
        let caller = self.identity.as_ref().map(|identity| identity.to_string());
        let caller = caller.unwrap_or_else(|| "a client without a certificate".to_owned());
        Err(PermissionDenied(match requirement {
            RequiredPermission::Authenticated => {
                format!("{caller} may not make this request: tls.access_file has no table for it")
            }
            RequiredPermission::Keys(KeyPermission::Read, keys) => {
                format!("{caller} may not read {keys}: tls.access_file grants it no matching read or write prefix")
            }
            RequiredPermission::Keys(KeyPermission::Write, keys) => {
                format!("{caller} may not write {keys}: tls.access_file grants it no matching write prefix")
            }
            RequiredPermission::Lease(..) | RequiredPermission::Admin => {
                format!("{caller} may not make this request: it requires admin = true in tls.access_file")
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The permissions that a file with this text grants to the holder of a certificate.
    fn permissions(text: &str, common_name: &str, names: &[&str]) -> Result<AccessFilePermissions, TlsError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("access.toml");
        std::fs::write(&path, text).unwrap();
        let file = AccessFile::load(&path)?;
        let identity = CertificateIdentity {
            subject: format!("CN={common_name}"),
            common_name: Some(common_name.to_owned()),
            alt_names: names.iter().map(|name| (*name).to_owned()).collect(),
            is_peer: false,
        };
        Ok(AccessFilePermissions { file, identity: Some(Arc::new(identity)) })
    }

    #[test]
    fn range_must_lie_within_a_granted_prefix() {
        let team = permissions("[team]\nwrite = [\"team/\"]", "team", &[]).unwrap();
        for (start, end, is_allowed) in [
            ("team/", "team0", true),
            ("team/a", "team/b", true),
            ("team/a", "team1", false),
            ("team/a", "", false),
            ("team", "team0", false),
            ("", "team0", false),
            ("tean/", "tean0", false),
            ("", "", false),
        ] {
            let range = v1::KeyRange { start: start.into(), end: end.into() };
            assert_eq!(
                team.allows(RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::Range(&range))),
                is_allowed,
                "{start:?} to {end:?}"
            );
        }
        let reader = permissions("[reader]\nread = [\"\"]", "reader", &[]).unwrap();
        let all = |permission| RequiredPermission::Keys(permission, KeyOrRange::range(None));
        assert!(reader.allows(all(KeyPermission::Read)) && !reader.allows(all(KeyPermission::Write)));
    }

    #[test]
    fn permissions_are_the_union_over_matching_certificate_names() {
        let text =
            "[team]\nread = [\"shared/\"]\n[\"app.example.org\"]\nwrite = [\"app/\"]\n[operator]\nadmin = true\n";
        let team = permissions(text, "team", &["app.example.org"]).unwrap();
        for (permission, key, is_allowed) in [
            (KeyPermission::Read, "shared/a", true),
            (KeyPermission::Write, "shared/a", false),
            (KeyPermission::Write, "app/a", true),
            (KeyPermission::Read, "app/a", true),
            (KeyPermission::Read, "a", false),
        ] {
            assert_eq!(
                team.allows(RequiredPermission::Keys(permission, KeyOrRange::One(key.as_bytes()))),
                is_allowed,
                "{key}"
            );
        }
        let rejection =
            team.check(RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(b"shared/a"))).unwrap_err().0;
        for word in ["CN=team", "app.example.org", "\"shared/a\"", "write", "tls.access_file"] {
            assert!(rejection.contains(word), "{word} is missing in: {rejection}");
        }
        assert!(team.allows(RequiredPermission::Authenticated) && !team.allows(RequiredPermission::Admin));
        assert!(permissions(text, "operator", &[]).unwrap().allows(RequiredPermission::Admin));
        assert!(!permissions(text, "TEAM", &["example.org"]).unwrap().allows(RequiredPermission::Authenticated));
    }

    #[test]
    fn parser_accepts_bom_and_crlf_and_names_the_line_and_key_of_an_error() {
        let with_bom = permissions("\u{feff}[team]\r\nwrite = [\"team/\"]\r\n", "team", &[]).unwrap();
        assert!(with_bom.allows(RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(b"team/a"))));
        for (text, words) in [
            ("[team]\n\nreads = [\"a\"]", ["line 3", "`reads`", "`read`"]),
            ("[team]\nread = \"a\"", ["line 2: team.read: ", "a sequence", "read = [\"shared/\"]"]),
            ("[team]\nadmin = TRUE", ["line 2: admin: ", "invalid boolean", "admin = true"]),
            ("[team]\nread = []\nread = []", ["line 3: read: ", "duplicate key", "access.toml"]),
            ("team = true", ["line 1: team: ", "a table with", "admin = true"]),
            ("# empty\n", ["tls.access_file", "access.toml", "no table"]),
        ] {
            let rejection = permissions(text, "team", &[]).err().unwrap().to_string();
            for word in words {
                assert!(rejection.contains(word), "{word} is missing in: {rejection}");
            }
        }
    }
}

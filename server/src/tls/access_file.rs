//! What callers may do, by the names in their certificates: a file with a table for each name, reloaded when it
//! changes. It is reloaded apart from the certificates, so that a mistake in it does not hold up a new certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use d_engine_common::text;
use d_engine_proto::v1;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;

use super::identity::{Caller, Identity};
use super::material::TlsError;
use crate::config::{TlsConfig, parse_toml};
use crate::metrics::Metrics;
use crate::state_machine::kv::{KeyPermission, Keys, Requirement};

/// The file that `tls.access_file` names.
pub(crate) struct AccessFile {
    path: PathBuf,
    in_force: ArcSwap<Tables>,
    /// Tells open watches to check their permissions again.
    changes: watch::Sender<()>,
    /// What was last logged to be wrong with the file; `None`: it is valid.
    failure: Mutex<Option<String>>,
}

/// The table of each name that a certificate may contain.
type Tables = BTreeMap<String, Table>;

/// What a name allows: access to keys with these prefixes, or everything.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a table with `read`, `write` or `admin`")]
struct Table {
    read: Vec<String>,
    /// These may be read as well.
    write: Vec<String>,
    admin: bool,
}

/// Why a request is refused, for its caller.
#[derive(Debug)]
pub(crate) struct Forbidden(pub(crate) String);

/// What a caller may do, by the tables in force at the moment of each check.
#[derive(Clone)]
pub(crate) struct Permissions {
    file: Arc<AccessFile>,
    identity: Option<Arc<Identity>>,
}

impl AccessFile {
    /// Reads the file, if the configuration names one.
    pub(crate) fn load(config: &TlsConfig) -> Result<Option<Arc<Self>>, TlsError> {
        let Some(path) = config.access_file.clone() else { return Ok(None) };
        let in_force = ArcSwap::from_pointee(read(&path)?);
        Ok(Some(Arc::new(Self { path, in_force, changes: watch::Sender::new(()), failure: Mutex::default() })))
    }

    /// Has the next [`reload`](Self::reload) log what is wrong, even if that was logged before.
    pub(super) fn forget_failure(&self) {
        *self.failure.lock() = None;
    }

    /// Reloads the file if it has changed. An invalid file changes nothing, and is logged once.
    pub(super) fn reload(&self, metrics: &Metrics) {
        let mut last_failure = self.failure.lock();
        let read = read(&self.path);
        metrics.tls_reload_failing("access_file", read.is_err());
        match read {
            Ok(tables) => {
                *last_failure = None;
                if tables != **self.in_force.load() {
                    self.in_force.store(Arc::new(tables));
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

fn read(path: &Path) -> Result<Tables, TlsError> {
    let unfit = |problem: String, remedy: &'static str| TlsError {
        key: "tls.access_file",
        path: path.to_owned(),
        problem,
        remedy,
    };
    let readable = "name a TOML file that this user can read";
    let bytes = std::fs::read(path).map_err(|error| unfit(format!("cannot be read: {error}"), readable))?;
    let content = text::decode(&bytes).map_err(|error| unfit(error.to_string(), readable))?;
    let remedy = "write a table for each name, such as [\"app.example.org\"], with the prefixes of keys that it may \
                  read = [\"shared/\"] and write = [\"app/\"], or with admin = true";
    let tables: Tables = parse_toml(&content).map_err(|(line, problem)| {
        let line = line.map_or_else(String::new, |line| format!("line {line}: "));
        unfit(format!("{line}{problem}"), remedy)
    })?;
    // A file that is written in place is empty for a moment, and nobody would be let in.
    if tables.is_empty() { Err(unfit("the file contains no table".to_owned(), remedy)) } else { Ok(tables) }
}

impl Table {
    fn allows(&self, need: Requirement<'_>) -> bool {
        let covers = |prefixes: &[String], keys: Keys<'_>| prefixes.iter().any(|prefix| begin_with(keys, prefix));
        self.admin
            || match need {
                Requirement::Authenticated => true,
                Requirement::Keys(KeyPermission::Read, keys) => covers(&self.read, keys) || covers(&self.write, keys),
                Requirement::Keys(KeyPermission::Write, keys) => covers(&self.write, keys),
                // Whoever asks has to name its keys.
                Requirement::Lease(..) | Requirement::Admin => false,
            }
    }
}

/// Whether all of these keys begin with the prefix.
fn begin_with(keys: Keys<'_>, prefix: &str) -> bool {
    let prefix = prefix.as_bytes();
    match keys {
        Keys::One(key) => key.starts_with(prefix),
        Keys::Range(v1::KeyRange { start, end }) => {
            let ends_in_time = end.starts_with(prefix) || is_next(end, prefix);
            prefix.is_empty() || (start.starts_with(prefix) && ends_in_time)
        }
    }
}

/// Whether `end` is the first key after those with the prefix. A prefix is text, so its last byte is never 0xFF.
fn is_next(end: &[u8], prefix: &[u8]) -> bool {
    match (end.split_last(), prefix.split_last()) {
        (Some((end, before_end)), Some((last, before_last))) => {
            before_end == before_last && last.checked_add(1) == Some(*end)
        }
        _ => false,
    }
}

impl Permissions {
    pub(crate) fn new(file: Arc<AccessFile>, caller: Option<&Caller>) -> Self {
        Self { file, identity: caller.and_then(|caller| caller.identity.clone()) }
    }

    /// Reports each change of the tables after this call.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.file.changes.subscribe()
    }

    /// Whether one of the caller's names allows it. Members may do everything.
    pub(crate) fn allow(&self, need: Requirement<'_>) -> bool {
        let Some(identity) = self.identity.as_deref() else { return false };
        let tables = self.file.in_force.load();
        let mut names = identity.common_name.iter().chain(&identity.names);
        identity.is_member || names.any(|name| tables.get(name).is_some_and(|table| table.allows(need)))
    }

    pub(crate) fn check(&self, need: Requirement<'_>) -> Result<(), Forbidden> {
        if self.allow(need) {
            return Ok(());
        }
        let caller = self.identity.as_ref().map(|identity| identity.to_string());
        let caller = caller.unwrap_or_else(|| "a client without a certificate".to_owned());
        Err(Forbidden(match need {
            Requirement::Authenticated => {
                format!("{caller} may not make this request: tls.access_file has no table for it")
            }
            Requirement::Keys(KeyPermission::Read, keys) => {
                format!("{caller} may not read {keys}: tls.access_file grants it no matching read or write prefix")
            }
            Requirement::Keys(KeyPermission::Write, keys) => {
                format!("{caller} may not write {keys}: tls.access_file grants it no matching write prefix")
            }
            Requirement::Lease(..) | Requirement::Admin => {
                format!("{caller} may not make this request: it requires admin = true in tls.access_file")
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a file with this text lets the holder of a certificate do.
    fn permissions(text: &str, common_name: &str, names: &[&str]) -> Result<Permissions, TlsError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("access.toml");
        std::fs::write(&path, text).unwrap();
        let file = AccessFile::load(&TlsConfig { access_file: Some(path), ..TlsConfig::default() })?.unwrap();
        let identity = Identity {
            subject: format!("CN={common_name}"),
            common_name: Some(common_name.to_owned()),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            is_member: false,
        };
        Ok(Permissions { file, identity: Some(Arc::new(identity)) })
    }

    #[test]
    fn a_range_has_to_lie_within_a_prefix() {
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
                team.allow(Requirement::Keys(KeyPermission::Write, Keys::Range(&range))),
                is_allowed,
                "{start:?} to {end:?}"
            );
        }
        let reader = permissions("[reader]\nread = [\"\"]", "reader", &[]).unwrap();
        let all = |right| Requirement::Keys(right, Keys::range(None));
        assert!(reader.allow(all(KeyPermission::Read)) && !reader.allow(all(KeyPermission::Write)));
    }

    #[test]
    fn the_names_of_a_certificate_add_up_and_others_allow_nothing() {
        let text =
            "[team]\nread = [\"shared/\"]\n[\"app.example.org\"]\nwrite = [\"app/\"]\n[operator]\nadmin = true\n";
        let team = permissions(text, "team", &["app.example.org"]).unwrap();
        for (right, key, is_allowed) in [
            (KeyPermission::Read, "shared/a", true),
            (KeyPermission::Write, "shared/a", false),
            (KeyPermission::Write, "app/a", true),
            (KeyPermission::Read, "app/a", true),
            (KeyPermission::Read, "a", false),
        ] {
            assert_eq!(team.allow(Requirement::Keys(right, Keys::One(key.as_bytes()))), is_allowed, "{key}");
        }
        let refusal = team.check(Requirement::Keys(KeyPermission::Write, Keys::One(b"shared/a"))).unwrap_err().0;
        for word in ["CN=team", "app.example.org", "\"shared/a\"", "write", "tls.access_file"] {
            assert!(refusal.contains(word), "{word} is missing in: {refusal}");
        }
        assert!(team.allow(Requirement::Authenticated) && !team.allow(Requirement::Admin));
        assert!(permissions(text, "operator", &[]).unwrap().allow(Requirement::Admin));
        assert!(!permissions(text, "TEAM", &["example.org"]).unwrap().allow(Requirement::Authenticated));
    }

    #[test]
    fn a_file_is_read_as_editors_save_it_and_a_mistake_is_told_with_its_line() {
        let marked = permissions("\u{feff}[team]\r\nwrite = [\"team/\"]\r\n", "team", &[]).unwrap();
        assert!(marked.allow(Requirement::Keys(KeyPermission::Write, Keys::One(b"team/a"))));
        for (text, words) in [
            ("[team]\n\nreads = [\"a\"]", ["line 3", "`reads`", "`read`"]),
            ("[team]\nread = \"a\"", ["line 2", "a sequence", "read = [\"shared/\"]"]),
            ("team = true", ["line 1", "a table with", "admin = true"]),
            ("# nobody\n", ["tls.access_file", "access.toml", "no table"]),
        ] {
            let refusal = permissions(text, "team", &[]).err().unwrap().to_string();
            for word in words {
                assert!(refusal.contains(word), "{word} is missing in: {refusal}");
            }
        }
    }
}

//! Users and roles: the commands `user`, `role` and `auth`.

pub(crate) mod auth;
mod rejection;
pub(crate) mod role;
pub(crate) mod user;

use clap::Args;
use d_engine_cli_common::encoding::base64;
use d_engine_client::{Client, Header, KeyRange};
use d_engine_common::text::visible;
use d_engine_proto::v1;
use d_engine_proto::v1::access_change::Change;
use serde_json::json;

use crate::args::{ClientArgs, EncodingArg};
use crate::failure::Failure;
use crate::output::{self, HeaderJson};

/// The name of the user and of the role that may do everything.
pub(crate) const ROOT: &str = "root";

const ROLE_COLUMNS: [&str; 3] = ["ROLE", "PERMISSION", "KEYS"];

/// The keys that a permission is for, or a question is about.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    /// A key; the prefix with --prefix, or the start of the range with END
    #[arg(required_unless_present = "all")]
    key: Option<String>,
    /// End of the range (exclusive)
    #[arg(conflicts_with = "prefix")]
    end: Option<String>,
    /// Select all keys with the prefix KEY
    #[arg(long)]
    prefix: bool,
    /// Select every key
    #[arg(long, conflicts_with_all = ["key", "end", "prefix"])]
    all: bool,
}

impl KeysArgs {
    fn range(&self, encoding: EncodingArg) -> Result<KeyRange, Failure> {
        if self.all {
            return Ok(KeyRange::all());
        }
        let start = encoding.decode(self.key.as_deref().unwrap_or_default())?;
        let end = self.end.as_deref().map(|end| encoding.decode(end)).transpose()?;
        // To the server, both would mean that there is no bound.
        if start.is_empty() || end.as_ref().is_some_and(Vec::is_empty) {
            let name = if start.is_empty() { "KEY" } else { "END" };
            return Err(Failure::Usage(format!(
                "{name} is empty: to select every key, pass --all instead. If it comes from a variable, check that the \
                 variable is set"
            )));
        }
        if self.prefix {
            return Ok(KeyRange::prefix(start));
        }
        if end.as_ref().is_some_and(|end| *end <= start) {
            return Err(Failure::Usage("the range is empty: END must sort after KEY, in byte order".to_owned()));
        }
        Ok(end.map_or_else(|| KeyRange::key(&start), |end| KeyRange::between(&start, end)))
    }
}

async fn change(client: &Client, change: Change, done: &str, args: &ClientArgs) -> Result<(), Failure> {
    let header = apply(client, change).await?;
    print_done(header, done, args)
}

async fn apply(client: &Client, change: Change) -> Result<Header, Failure> {
    client.change_access(change.clone()).await.map_err(|error| rejection::explain(&change, error))
}

fn print_done(header: Header, done: &str, args: &ClientArgs) -> Result<(), Failure> {
    args.output.print(&json!({ "header": HeaderJson::from(header) }), done).map_err(Failure::after_write)
}

/// The caller's name, if the server showed it only itself and its own roles. `shown` must be a response without a range.
///
/// A complete list has the user `root`, without which authentication cannot be enabled, and any user with the role
/// `root` sees everything. So this works with servers of every release.
fn restricted_to(shown: &v1::ShowAccessResponse) -> Option<&str> {
    match &shown.users[..] {
        [only] if shown.mode() != v1::AccessMode::Off && !only.roles.iter().any(|role| role == ROOT) => {
            Some(&only.name)
        }
        _ => None,
    }
}

fn restriction(caller: &str) -> String {
    format!(
        "user {caller} can see only itself and its own roles. To see all, authenticate as a user with the role root"
    )
}

/// The failure for `what`, a user or a role that is not among those `shown`.
fn not_shown(what: String, shown: &v1::ShowAccessResponse) -> Failure {
    match restricted_to(shown) {
        Some(caller) => Failure::Denied(format!("cannot look up {what}: {}", restriction(caller))),
        None => Failure::NotFound(what),
    }
}

fn warn_if_restricted(shown: &v1::ShowAccessResponse) {
    if let Some(caller) = restricted_to(shown) {
        output::message(&visible(&format!("d-engine: the list is incomplete: {}", restriction(caller))));
    }
}

fn rights(grant: &v1::Grant) -> &'static str {
    match (grant.read, grant.write) {
        (true, true) => "read and write",
        (true, false) => "read",
        (false, _) => "write",
    }
}

fn keys(range: &v1::KeyRange, encoding: EncodingArg) -> String {
    let v1::KeyRange { start, end } = range;
    let shown = |key: &[u8]| encoding.encode(key);
    match () {
        () if start.is_empty() && end.is_empty() => "all keys".to_owned(),
        () if *range == KeyRange::key(start).into() => format!("the key {}", shown(start)),
        () if *range == KeyRange::prefix(start).into() => format!("keys that begin with {}", shown(start)),
        () if end.is_empty() => format!("keys from {} on", shown(start)),
        () => format!("keys from {} up to {}", shown(start), shown(end)),
    }
}

fn role_rows(role: &v1::RoleAccess, encoding: EncodingArg) -> Vec<[String; 3]> {
    let row = |rights: &str, keys: String| [role.name.clone(), rights.to_owned(), keys];
    if role.name == ROOT {
        return vec![row("all", "all keys".to_owned())];
    }
    let grant = |grant: &v1::Grant| row(rights(grant), keys(&grant.range.clone().unwrap_or_default(), encoding));
    let rows: Vec<_> = role.grants.iter().map(grant).collect();
    if rows.is_empty() { vec![row("none", String::new())] } else { rows }
}

fn role_json(role: &v1::RoleAccess) -> serde_json::Value {
    let grant = |grant: &v1::Grant| {
        let v1::KeyRange { start, end } = grant.range.clone().unwrap_or_default();
        json!({
            "start": output::text(&start),
            "start_base64": base64(&start),
            "end": output::text(&end),
            "end_base64": base64(&end),
            "read": grant.read,
            "write": grant.write,
        })
    };
    json!({ "name": role.name, "grants": role.grants.iter().map(grant).collect::<Vec<_>>() })
}

fn header(shown: &v1::ShowAccessResponse) -> HeaderJson {
    Header::from(shown.header.unwrap_or_default()).into()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn keys_are_told_as_they_were_typed() {
        let encoding = Cli::parse_from(["d-engine", "status"]).client.encoding;
        let typed = |key: &str, end: Option<&str>, prefix| {
            let typed = KeysArgs { key: Some(key.to_owned()), end: end.map(str::to_owned), prefix, all: false };
            typed.range(encoding).map(|range| keys(&range.into(), encoding))
        };
        assert_eq!(typed("a", None, false).unwrap(), "the key a");
        assert_eq!(typed("a/", None, true).unwrap(), "keys that begin with a/");
        assert_eq!(typed("a", Some("c"), false).unwrap(), "keys from a up to c");
        assert!(typed("", None, true).is_err());
        for end in [None, Some("c")] {
            assert!(typed("", end, false).is_err());
        }
        assert!(typed("a", Some(""), false).is_err(), "a variable that is not set must not give all keys away");
    }
}

//! The documentation agrees with the server's configuration: its keys, its defaults and the files that it accepts.

use std::collections::BTreeSet;
use std::path::Path;

use d_engine_server::config::RaftNodeConfig;
use d_engine_tests::source::pages::{blocks, documents, read};
use d_engine_tests::source::root;

fn accepts(path: &Path) -> Result<(), String> {
    RaftNodeConfig::default()
        .with_override_config(path)
        .and_then(RaftNodeConfig::validate)
        .map(drop)
        .map_err(|error| error.to_string())
}

#[test]
fn every_configuration_shown_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let mut checked = 0;
    for (document, text) in documents() {
        // Some blocks are for Cargo, or for the file that `tls.access_file` names.
        let is_other =
            |block: &&str| ["[dependencies]", "[profile.", "admin = true"].iter().any(|it| block.contains(it));
        for block in blocks(&text, "toml").into_iter().filter(|block| !is_other(block)) {
            let path = directory.path().join("shown.toml");
            std::fs::write(&path, block).unwrap();
            accepts(&path).unwrap_or_else(|error| panic!("{document}: {error}"));
            checked += 1;
        }
    }
    for example in ["three-nodes-standalone", "three-nodes-cluster", "three-nodes-embedded", "single-node-expansion"] {
        for node in 1..=3 {
            let path = root().join(format!("examples/{example}/config/n{node}.toml"));
            accepts(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            checked += 1;
        }
    }
    for node in 1..=3 {
        let path = root().join(format!("examples/tls/n{node}.toml"));
        accepts(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        checked += 1;
    }
    assert!(checked >= 11, "only {checked} configurations were found");
}

#[test]
fn the_time_without_a_leader_is_what_follows_from_the_defaults() {
    let (settings, text) = (RaftNodeConfig::default().settings(), read("docs/internals/leadership.md"));
    for (name, key) in
        [("Promise", "raft.election.election_timeout_max"), ("Leader timeout", "raft.election.leader_timeout")]
    {
        let ms = settings.iter().find(|setting| setting.key == key).unwrap().value.as_ref().unwrap();
        assert!(text.contains(&format!("| {name} | {ms} ms |")), "{key} is {ms}");
    }
}

/// The keys of the table in docs/reference/configuration.md, with their defaults where these are written as code.
fn documented_keys() -> Vec<(String, Option<String>)> {
    let text = read("docs/reference/configuration.md");
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `"));
    let code = |cell: &str| cell.trim().strip_prefix('`')?.strip_suffix('`').map(str::to_owned);
    let rows: Vec<_> = rows
        .filter_map(|row| {
            let (key, rest) = row.split_once('`')?;
            key.contains('.').then(|| (key.to_owned(), rest.split('|').nth(1).and_then(code)))
        })
        .collect();
    assert!(rows.len() > 15, "the table of keys was not found");
    rows
}

#[test]
fn every_documented_key_takes_its_documented_default() {
    for (key, default) in documented_keys() {
        let Some(default) = default else { continue };
        let set = RaftNodeConfig::default().with_setting("the documents", &key, &default);
        let changed = set.unwrap_or_else(|error| panic!("{key} = {default}: {error}"));
        let was = RaftNodeConfig::default();
        assert_eq!(
            format!(
                "{:?} {:?} {:?} {:?} {:?} {:?}",
                changed.cluster, changed.raft, changed.store, changed.network, changed.tls, changed.monitoring
            ),
            format!(
                "{:?} {:?} {:?} {:?} {:?} {:?}",
                was.cluster, was.raft, was.store, was.network, was.tls, was.monitoring
            ),
            "{default} is not the default of {key}"
        );
    }
}

#[test]
fn every_documented_key_is_among_those_in_force() {
    let config = RaftNodeConfig::default().validate().expect("the defaults are valid");
    let in_force: BTreeSet<String> = config.settings().iter().map(|setting| setting.key.to_owned()).collect();
    assert_eq!(in_force, documented_keys().into_iter().map(|(key, _)| key).collect());
}

#[test]
fn every_key_is_documented() {
    let documented: BTreeSet<String> = documented_keys().into_iter().map(|(key, _)| key).collect();
    let mut sections: BTreeSet<&str> = BTreeSet::new();
    for key in &documented {
        sections.extend(key.match_indices('.').map(|(at, _)| &key[..at]));
    }
    for section in sections {
        let wrong = format!("{section}.no_such_key");
        let error =
            RaftNodeConfig::default().with_setting("test", &wrong, "1").expect_err("an unknown key").to_string();
        let (_, expected) =
            error.split_once("expected").unwrap_or_else(|| panic!("{section}: no keys named in {error}"));
        let expected = expected.split(['\n', ';']).next().unwrap_or_default();
        let known: Vec<&str> =
            expected.split('`').skip(1).step_by(2).filter(|name| !name.contains([' ', '.'])).collect();
        assert!(!known.is_empty() && !known.contains(&"no_such_key"), "{section}: {error}");
        for key in known {
            let key = format!("{section}.{key}");
            let is_there = documented.iter().any(|found| *found == key || found.starts_with(&format!("{key}.")));
            assert!(is_there, "docs/reference/configuration.md does not mention {key}");
        }
    }
}

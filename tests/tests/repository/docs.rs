//! The documents agree with the code: tables are compared with their source, and examples are parsed.

use std::collections::BTreeSet;
use std::path::Path;

use d_engine_server::config::RaftNodeConfig;
use d_engine_tests::source::tidy::{SourceFile, read_tree};

use super::root;

fn read(path: &str) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn documents() -> Vec<(String, String)> {
    let is_page = |path: &str| path.starts_with("docs/") && path.ends_with(".md");
    let files = read_tree(root()).into_iter().map(|file| (file.path, file.text));
    files.filter(|(path, _)| is_page(path) || ["README.md", "deploy/README.md"].contains(&path.as_str())).collect()
}

/// The fenced blocks of one language.
fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let fence = format!("```{language}\n");
    text.split(fence.as_str()).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

fn accepts(path: &Path) -> Result<(), String> {
    RaftNodeConfig::default()
        .with_override_config(path)
        .and_then(RaftNodeConfig::validate)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// The version in the first row of the table of recorded releases.
fn last_recorded_release() -> String {
    let page = read("tests/released/README.md");
    for entry in root().join("tests/released").read_dir().unwrap().map(Result::unwrap) {
        let cell = format!("| {} |", entry.file_name().display());
        assert!(!entry.path().join("peers").exists() || page.contains(&cell), "the table of releases lacks {cell}");
    }
    let mut cells = page.lines().filter_map(|row| row.strip_prefix("| ")?.split(' ').next());
    cells.find(|cell| cell.starts_with(char::is_numeric)).unwrap().to_owned()
}

/// Otherwise a build would pass for that release, and reuse its image tag.
#[test]
fn this_version_is_newer_than_the_last_recorded_release() {
    let numbers = |version: &str| -> Vec<u32> { version.split(['.', '-']).map_while(|it| it.parse().ok()).collect() };
    let (version, recorded) = (env!("CARGO_PKG_VERSION"), last_recorded_release());
    assert!(numbers(version) > numbers(&recorded), "{version} is not newer than {recorded}: see RELEASING.md");
}

#[test]
fn the_newest_release_in_the_changelog_is_the_last_recorded_one() {
    let changelog = read("CHANGELOG.md");
    let mut headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    let newest = headings.find(|heading| !["Unreleased", env!("CARGO_PKG_VERSION")].contains(heading));
    assert_eq!(newest, Some(last_recorded_release().as_str()));
}

#[test]
fn every_configuration_shown_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let mut checked = 0;
    for (document, text) in documents() {
        // Some blocks are for Cargo, or for the file that `tls.access_file` names.
        let is_other = |block: &&str| block.contains("[dependencies]") || block.contains("admin = true");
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
fn every_program_shown_is_compiled() {
    let compiled = ["src/lib.rs", "client-rust/src/lib.rs"].map(read).concat();
    for (document, _) in documents().into_iter().filter(|(_, text)| !blocks(text, "rust").is_empty()) {
        assert!(compiled.contains(&format!("/{document}\")]")), "{document}: no `lib.rs` compiles its programs");
    }
}

#[test]
fn the_time_without_a_leader_is_what_follows_from_the_defaults() {
    let times = RaftNodeConfig::default().raft.timings();
    let [least, most] = [times.election_min, times.election_max].map(|wait| (times.election_max + wait).as_millis());
    let text = read("docs/guides/embedding.md").split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(&format!("{least} to {most} ms after they last heard")), "{least} to {most} ms");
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

/// The anchor that a heading gets.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    heading.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading_that_are_there() {
    let pages: Vec<SourceFile> = read_tree(root()).into_iter().filter(|file| file.path.ends_with(".md")).collect();
    assert!(pages.len() > 40, "only {} pages were found", pages.len());
    let mut wrong = Vec::new();
    for page in &pages {
        let directory = root().join(&page.path).parent().expect("a file lies somewhere").to_owned();
        for link in page.text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            if target.contains("://") {
                continue;
            }
            let file = if target.is_empty() { root().join(&page.path) } else { directory.join(target) };
            let headings =
                |text: String| text.lines().filter(|line| line.starts_with('#')).any(|it| anchor(it) == heading);
            if !file.exists() || (!heading.is_empty() && !std::fs::read_to_string(&file).is_ok_and(headings)) {
                wrong.push(format!("{} links to {link}", page.path));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Released binaries, alerts and systemd units print these paths. Each is a short page that points to the current one.
const POINTER_PAGES: [&str; 4] = ["lead-agent.md", "membership.md", "operations.md", "tls.md"];

#[test]
fn paths_that_releases_print_still_lead_to_the_documentation() {
    for page in POINTER_PAGES {
        assert!(read(&format!("docs/{page}")).contains("]("), "docs/{page} links to no page");
    }
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let summary = read("docs/SUMMARY.md");
    let pages = documents().into_iter().filter_map(|(path, _)| path.strip_prefix("docs/").map(str::to_owned));
    let missing: Vec<String> = pages
        .filter(|page| page != "SUMMARY.md" && !POINTER_PAGES.contains(&page.as_str()))
        .filter(|page| !summary.contains(&format!("]({page})")))
        .collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md does not list {missing:?}");
}

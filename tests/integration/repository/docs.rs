//! The documents agree with the code: tables are compared with their source, and examples are parsed.

use std::process::Command;

use d_engine_tests::source::pages::{blocks, documents, read};
use d_engine_tests::source::tidy::{SourceFile, read_tree};

use super::root;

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

/// The titles of the upgrade steps that excuse a break of what the last release promised.
fn cited_upgrade_steps() -> Vec<String> {
    let (lists, tests) = (read("tests/released/api/changed.txt"), read("tests/released/exceptions.txt"));
    assert!(lists.lines().next().is_none_or(|line| line.starts_with("# ")), "changed.txt must begin with a title");
    let releases = root().join("tests/released").read_dir().unwrap().map(Result::unwrap);
    let programs: String =
        releases.filter_map(|it| std::fs::read_to_string(it.path().join("programs.rs")).ok()).collect();
    let of_lists = lists.lines().filter_map(|line| line.strip_prefix("# "));
    let of_tests = tests.lines().filter_map(|line| line.strip_prefix("changed | ")?.splitn(3, " | ").nth(2));
    let of_programs = programs.lines().filter_map(|line| Some(line.split_once("// Upgrade step: ")?.1));
    of_lists.chain(of_tests).chain(of_programs).map(str::to_owned).collect()
}

#[test]
fn every_intended_break_has_its_upgrade_step_in_the_changelog() {
    let changelog = read("CHANGELOG.md");
    let (since_release, _) = changelog.split_once(&format!("\n## {}\n", last_recorded_release())).unwrap();
    let steps = since_release.split("\n**").find(|section| section.starts_with("Upgrade steps**")).unwrap_or_default();
    for title in cited_upgrade_steps() {
        assert!(steps.contains(&format!("\n- **{title}**")), "the changelog has no upgrade step `{title}`");
    }
}

#[test]
fn every_program_shown_is_compiled() {
    let compiled = ["src/lib.rs", "client-rust/src/lib.rs"].map(read).concat();
    for (document, _) in documents().into_iter().filter(|(_, text)| !blocks(text, "rust").is_empty()) {
        assert!(compiled.contains(&format!("/{document}\")]")), "{document}: no `lib.rs` compiles its programs");
    }
}

/// `export NAME=$(command)` succeeds even if the command fails, and Cargo would then compile RocksDB without notice.
#[test]
fn documented_build_stops_if_rocksdb_cannot_be_downloaded() {
    for page in ["docs/guides/embedding.md", "docs/internals/building.md"] {
        let text = read(page);
        let block = blocks(&text, "sh").into_iter().find(|block| block.contains("rocksdb-prebuilt")).expect(page);
        let block = block.replace("../d-engine/", "").replace("scripts/rocksdb-prebuilt", "download");
        let run = |download: &str| {
            let script = format!("download() {{ {download}; }}\ncargo() {{ printenv ROCKSDB_LIB_DIR; }}\n{block}");
            let output = Command::new("sh").args(["-c", &script]).env_remove("ROCKSDB_LIB_DIR").output().unwrap();
            (output.status.success(), String::from_utf8(output.stdout).unwrap())
        };
        assert_eq!(run("echo library"), (true, "library\n".to_owned()), "{page}");
        assert_eq!(run("false"), (false, String::new()), "{page}");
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

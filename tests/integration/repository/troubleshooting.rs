//! The troubleshooting page can be searched by what the product prints: its tables quote real messages, and its index
//! covers every alert and every entry.

use std::collections::BTreeSet;

use d_engine_tests::source::tidy::read_tree;

use super::root;

const PAGE: &str = "docs/operating/troubleshooting.md";
const ALERTS: &str = "deploy/monitoring/alerts.yaml";
const ALERT_PREFIX: &str = "DEngine";
/// The code whose messages an operator sees.
const SOURCES: [&str; 5] = ["cli/src", "client-rust/src", "common/src", "proto/src", "server/src"];

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The code spans in the first column of the page's tables.
fn quoted_texts(page: &str) -> impl Iterator<Item = &str> {
    let cells = page.lines().filter_map(|line| line.trim_start().strip_prefix('|')?.split('|').next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
}

/// Joins continued string literals. Drops comment lines and unit tests, where an outdated message could survive.
fn product_code(source: &str) -> String {
    let lines = source.lines().take_while(|line| !line.ends_with("mod tests {")).map(str::trim_start);
    lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n").replace("\\\n", "")
}

#[test]
fn every_quoted_message_is_in_the_source() {
    let files = SOURCES.iter().flat_map(|directory| read_tree(&root().join(directory)));
    let code: String = files.filter(|file| !file.path.contains("tests")).map(|file| product_code(&file.text)).collect();
    let page = read(PAGE);
    let messages: Vec<&str> = quoted_texts(&page).filter(|text| !text.starts_with(ALERT_PREFIX)).collect();
    assert!(messages.len() > 40, "only {} messages were found in {PAGE}", messages.len());
    let missing: Vec<&str> = messages.into_iter().filter(|message| !code.contains(message)).collect();
    assert!(missing.is_empty(), "{PAGE} quotes messages that are not in {SOURCES:?}: {missing:#?}");
}

#[test]
fn the_index_lists_exactly_the_alerts() {
    let (page, rules) = (read(PAGE), read(ALERTS));
    let listed: BTreeSet<&str> = quoted_texts(&page).filter(|text| text.starts_with(ALERT_PREFIX)).collect();
    let defined: BTreeSet<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let different: Vec<_> = listed.symmetric_difference(&defined).collect();
    assert!(different.is_empty(), "only one of {PAGE} and {ALERTS} has {different:?}");
}

#[test]
fn the_index_links_to_every_entry() {
    let page = read(PAGE);
    let index = page.split("\n## ").find(|section| section.starts_with("Index\n")).expect("the page has an index");
    let entries = page.lines().filter_map(|line| line.strip_prefix("### "));
    let missing: Vec<&str> = entries.filter(|entry| !index.contains(&format!("[{entry}](#"))).collect();
    assert!(missing.is_empty(), "the index of {PAGE} has no link with the title of {missing:#?}");
}

#[test]
fn comments_and_unit_tests_are_not_product_code() {
    let source = "    // old\n    warn!(\"one \\\n        line\");\nmod tests {\n    \"old\"\n}\n";
    assert_eq!(product_code(source), "warn!(\"one line\");");
}

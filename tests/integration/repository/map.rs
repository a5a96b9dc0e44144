//! The map at the top of `CONTRIBUTING.md`.

use std::collections::BTreeSet;
use std::process::Command;

use d_engine_tests::source::root;

/// The visible directories in `parent` that have committed files, as the map writes them.
fn directories(parent: &str) -> BTreeSet<String> {
    let files = Command::new("git").arg("ls-files").current_dir(root().join(parent)).output().unwrap().stdout;
    let files = String::from_utf8(files).unwrap();
    let names = files.lines().filter_map(|path| Some(path.split_once('/')?.0));
    names.filter(|name| !name.starts_with('.')).map(|name| format!("{name}/")).collect()
}

#[test]
fn map_has_every_directory_at_the_top_level_and_in_tests() {
    let page = std::fs::read_to_string(root().join("CONTRIBUTING.md")).unwrap();
    let map = page.split("```").nth(1).unwrap();
    let listed = |is_nested: bool| -> BTreeSet<String> {
        let lines = map.lines().filter(|line| line.starts_with(' ') == is_nested);
        let words = lines.flat_map(|line| line.split_whitespace().take_while(|word| word.ends_with('/')));
        words.map(str::to_owned).collect()
    };
    assert_eq!(listed(false), directories(""));
    assert_eq!(listed(true), directories("tests"));
}

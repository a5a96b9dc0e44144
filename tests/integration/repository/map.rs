//! The map at the top of `CONTRIBUTING.md`.

use std::collections::BTreeSet;

use d_engine_tests::source::root;

/// The directories in `parent` that have sources, as the map writes them.
fn directories(parent: &str) -> BTreeSet<String> {
    let entries = std::fs::read_dir(root().join(parent)).unwrap().map(|entry| entry.unwrap().path());
    let names =
        entries.filter(|path| path.is_dir()).map(|path| path.file_name().unwrap().to_string_lossy().into_owned());
    let is_generated = |name: &String| name.starts_with('.') || ["target", "node_modules"].contains(&name.as_str());
    names.filter(|name| !is_generated(name)).map(|name| name + "/").collect()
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

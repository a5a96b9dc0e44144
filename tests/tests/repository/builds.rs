//! Each build gets the features that it should. Cargo compiles a crate once for each set of features, so a set that only
//! one build asks for costs minutes.

use std::collections::BTreeSet;

use super::client_alone::tree;

/// The crates that a selection of packages needs, each with its features.
fn crates(selection: &str) -> BTreeSet<String> {
    tree(&selection.split(' ').chain(["--format", "{p} with {f}"]).collect::<Vec<_>>())
}

/// The crates of the first selection that a build of the second one would compile again.
fn not_shared(first: &str, second: &str) -> Vec<String> {
    crates(first).difference(&crates(second)).cloned().collect()
}

#[test]
fn tests_reuse_what_the_demo_has_compiled() {
    let in_selection = |packages: &str| {
        not_shared(&format!("{packages} --features=d-engine-tests/fault-points --edges=no-dev"), packages)
    };
    // The demo has the features of the whole workspace, but does not build what only the generator needs.
    let beside_generator = in_selection("--workspace --exclude=d-engine-proto-generate");
    let mut again = in_selection("--workspace");
    let name = |line: &str| line.split(" with").next().map(str::to_owned);
    again.retain(|line| beside_generator.iter().any(|other| name(other) == name(line)));
    assert!(again.is_empty(), "ask in tests/Cargo.toml, under [dependencies], for what the tests add to {again:#?}");
}

#[test]
fn the_workspace_reuses_what_make_test_has_compiled() {
    let again = not_shared(
        "-p d-engine -p d-engine-cli -p d-engine-client -p d-engine-server -p d-engine-tests",
        "--workspace",
    );
    assert!(again.is_empty(), "ask at the end of tests/Cargo.toml for what other packages add to {again:#?}");
}

#[test]
fn the_clients_of_all_languages_share_one_build() {
    for binding in ["c", "node", "python"] {
        let again = not_shared("--edges=no-dev -p d-engine-bridge", &format!("--edges=no-dev -p d-engine-{binding}"));
        assert!(again.is_empty(), "ask in bindings/bridge/Cargo.toml for what {binding} adds to {again:#?}");
    }
}

#[test]
fn plain_builds_have_the_server_but_no_fault_points() {
    for selection in ["--edges=no-dev", "--edges=no-dev --workspace"] {
        let crates = crates(selection);
        assert!(crates.iter().any(|line| line.starts_with("d-engine-cli ")), "{selection}");
        assert_eq!(crates.iter().find(|line| line.contains("fault-points")), None, "{selection}");
    }
}

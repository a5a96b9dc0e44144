//! Each build gets the features that it should. Cargo compiles a crate once for each set of features, so a set that only
//! one build asks for costs minutes.

use std::collections::BTreeSet;

use super::client_alone::tree;

const FEATURES: &str = "tests/support/features/Cargo.toml";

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
        not_shared(&format!("{packages} --features=d-engine-embedded-tests/fault-points --edges=no-dev"), packages)
    };
    // The demo has the features of the whole workspace, but does not build what only the generator needs.
    let beside_generator = in_selection("--workspace --exclude=d-engine-proto-generate");
    let mut again = in_selection("--workspace");
    let name = |line: &str| line.split(" with").next().map(str::to_owned);
    again.retain(|line| beside_generator.iter().any(|other| name(other) == name(line)));
    assert!(again.is_empty(), "ask in {FEATURES} for what the tests add to {again:#?}");
}

#[test]
fn the_tests_of_one_package_reuse_what_the_workspace_has_compiled() {
    let workspace = crates("--workspace");
    let others = ["bridge", "cli", "cli-common", "common", "console", "embedded-tests", "lead", "proto", "tests"];
    for package in ["client --all-features", "server --all-features"].into_iter().chain(others) {
        let again = &crates(&format!("-p d-engine-{package}")) - &workspace;
        assert!(
            again.is_empty(),
            "ask in {FEATURES} or in the dev-dependencies of {package} for what others add to {again:#?}"
        );
    }
}

#[test]
fn users_do_not_get_the_features_of_the_tests() {
    let dependents = tree(&["--workspace", "--edges=no-dev", "--invert=d-engine-test-features"]);
    assert_eq!(dependents.len(), 1, "it must only be a development dependency: {dependents:#?}");
}

#[test]
fn the_cluster_tests_do_not_link_the_server() {
    let is_linked = crates("-p d-engine-tests").iter().any(|line| line.starts_with("d-engine-server "));
    assert!(!is_linked, "move what needs the server's code to tests/embedded");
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

//! The Makefile at the root of the repository.

use std::collections::BTreeSet;
use std::process::Command;

use d_engine_tests::source::pages::read;

use super::root;

/// The list itself.
const UNLISTED: [&str; 1] = ["help"];

#[test]
fn help_lists_every_target() {
    let makefile = read("Makefile");
    let names = makefile.lines().filter_map(|line| Some(line.split_once(':')?.0));
    // This leaves out recipes, comments, variables, pattern rules and `.PHONY`.
    let is_target = |name: &&str| name.starts_with(char::is_alphanumeric) && !name.contains([' ', '%']);
    let targets: BTreeSet<_> = names.filter(is_target).collect();

    let output = Command::new("make").arg("help").current_dir(root()).env_remove("MAKEFLAGS").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let listed = help.lines().filter_map(|line| line.strip_prefix("  make ")?.split(' ').next());
    let listed: BTreeSet<_> = listed.chain(UNLISTED).collect();
    let differing: Vec<_> = targets.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "`make help` is wrong about {differing:?}: each target needs `## DESCRIPTION`");
}

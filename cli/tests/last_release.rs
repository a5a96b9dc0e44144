//! The last release's `commands` tests, compiled with today's harness and run against today's binary.
//! `scripts/xtask released-tests cli` takes them from git. No other command builds this target.
#![allow(warnings, reason = "released code cannot be edited")]

include!(env!("RELEASED_CLI_TESTS", "run these tests with `scripts/xtask released-tests cli`"));

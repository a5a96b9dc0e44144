//! An empty crate, whose manifest enables the features that dependencies have in a build of the whole workspace.
//!
//! Cargo compiles a crate once for each set of features, and then everything that depends on it. With this crate, the
//! tests of one package reuse what the workspace has compiled. It is only ever a development dependency, so users of
//! our crates get none of these features. `tests/integration/repository/builds.rs` checks both, and names what is missing.

//! What the repository says about itself is true: house rules, released formats, and every command, table and example
//! in the documents.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod build_script;
mod builds;
mod client_alone;
mod deploy;
mod doc_examples;
mod docs;
mod formats;
mod helm;
mod maven;
mod sessions;
mod tidy;
mod troubleshooting;

use d_engine_tests::source::root;

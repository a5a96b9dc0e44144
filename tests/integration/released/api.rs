//! Programs that were written against the last release's rustdoc compile: no item that it shows is gone or hidden, and no
//! signature has changed. Hidden items are not promised. This needs a compiler whose list of items can be read here; the
//! programs of [`programs`](super::programs) are compiled in any case.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use d_engine_tests::source::cargo;
use public_api::Builder;

use super::folder::{RECORD, promised, repository, run};

/// The crates that users name in their manifests.
const CRATES: [&str; 4] = ["d_engine", "d_engine_client", "d_engine_proto", "d_engine_server"];

#[test]
pub(crate) fn every_released_function_and_type_is_there() {
    let today = match list() {
        Ok(today) => today,
        Err(reason) if ["CI", RECORD].into_iter().any(|name| std::env::var_os(name).is_some()) => {
            panic!("cannot read rustdoc's format; use a version of `public-api` that fits this Rust: {reason}")
        }
        // Past the capture of the test runner: what was not run must be seen.
        Err(reason) => return drop(writeln!(std::io::stderr(), "the list of public functions: not run: {reason}")),
    };
    for (name, items) in &today {
        promised(&format!("{name}.txt"), items);
    }
}

/// The items that rustdoc shows for each crate, with everything that the tests were built with.
fn list() -> Result<Vec<(&'static str, BTreeSet<String>)>, String> {
    let directory = tempfile::tempdir().unwrap();
    // Cargo calls it for each crate, with what the tests were built of, so that nothing is compiled.
    let rustdoc = Path::new(env!("CARGO_MANIFEST_DIR")).join("integration/released/rustdoc-json");
    let mut cargo = cargo();
    cargo.args(["test", "--doc", "--workspace", "--locked", "--quiet"]).current_dir(repository());
    run(cargo.env("RUSTDOC", rustdoc).env("RUSTDOC_CRATES", CRATES.join(" ")).env("RUSTDOC_JSON", directory.path()));
    let items = |name: &'static str| {
        let file = directory.path().join(format!("{name}.json"));
        assert!(file.exists(), "rustdoc has not listed {name}");
        // Fails if another version of Rust has written a format that this crate does not read.
        let api = Builder::from_rustdoc_json(file).omit_blanket_impls(true);
        let api = api.build().map_err(|error| error.to_string())?;
        let promised = api.items().map(ToString::to_string).filter(|item| !is_implied(item));
        Ok((name, promised.map(|item| without_homes(name, &item)).collect::<BTreeSet<_>>()))
    };
    CRATES.into_iter().map(items).collect()
}

/// An item with the types of other crates named without their modules, which are those of the definition and often private:
/// `bytes::bytes::Bytes` as `bytes::Bytes`.
fn without_homes(own: &str, item: &str) -> String {
    let in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let shortened = |path: &str| {
        let parts: Vec<&str> = path.split("::").collect();
        let name = parts.iter().position(|part| part.starts_with(char::is_uppercase));
        match name {
            Some(name) if name > 0 && parts[0] != own => [&parts[..1], &parts[name..]].concat().join("::"),
            _ => path.to_owned(),
        }
    };
    // Programs name these by `std::io`, wherever the standard library defines them.
    let item = item.replace("core::io::", "std::io::").replace("alloc::io::", "std::io::");
    let (mut text, mut rest) = (String::new(), item.as_str());
    while let Some(begin) = rest.find(in_path) {
        let (before, path) = rest.split_at(begin);
        let (path, after) = path.split_at(path.find(|c| !in_path(c)).unwrap_or(path.len()));
        text.push_str(before);
        text.push_str(&shortened(path));
        rest = after;
    }
    text + rest
}

/// Items that the compiler adds, items that only tests enable, and the methods of traits whose implementation is listed
/// itself.
fn is_implied(item: &str) -> bool {
    const IMPLIED: [&str; 19] = [
        "impl !",
        "::assert_fields_are_eq(",
        "::faults",
        "marker::Freeze for",
        "marker::StructuralPartialEq for",
        "::TrivialClone for",
        "marker::Unpin for",
        "marker::UnsafeUnpin for",
        "UnwindSafe for",
        "::clear(",
        "::clone(",
        "::cmp(",
        "::default(",
        "::encoded_len(",
        "::eq(",
        "::fmt(",
        "::hash<",
        "::partial_cmp(",
        "::source(",
    ];
    IMPLIED.iter().any(|part| item.contains(part))
}

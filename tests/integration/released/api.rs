//! Programs that were written against the public functions and types of a release compile: none is gone, and no signature
//! is another one. The compiler lists them, so this needs one whose list can be read here; the programs of
//! [`programs`](super::programs) are compiled in any case.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use d_engine_tests::source::cargo;
use public_api::Builder;

use super::folder::{RECORD, promised, repository, run};

/// The crates that users name in their manifests.
const CRATES: [&str; 4] = ["d_engine", "d_engine_client", "d_engine_proto", "d_engine_server"];

/// An internal crate, of which only what [`PROTO`] re-exports is promised.
const COMMON: &str = "d_engine_common";
const PROTO: &str = "d_engine_proto";

#[test]
pub(crate) fn every_released_function_and_type_is_there() {
    let mut today = match list(Items::All) {
        Ok(today) => today,
        Err(reason) if ["CI", RECORD].into_iter().any(|name| std::env::var_os(name).is_some()) => {
            panic!("cannot read rustdoc's format; use a version of `public-api` that fits this Rust: {reason}")
        }
        // Past the capture of the test runner: what was not run must be seen.
        Err(reason) => return drop(writeln!(std::io::stderr(), "the list of public functions: not run: {reason}")),
    };
    if std::env::var_os(RECORD).is_some() {
        // Only lines of both lists: rustdoc gives a type another path while it is hidden, which no later check would find.
        for ((_, items), (_, shown)) in today.iter_mut().zip(list(Items::Shown).unwrap()) {
            items.retain(|item| shown.contains(item));
        }
    }
    for (name, items) in &today {
        promised(&format!("{name}.txt"), items);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Items {
    /// What the documentation shows, and so what a release promises.
    Shown,
    /// Also what has been hidden or moved.
    All,
}

/// The public items of each crate, with everything that the tests were built with.
fn list(wanted: Items) -> Result<Vec<(&'static str, BTreeSet<String>)>, String> {
    let directory = tempfile::tempdir().unwrap();
    // Cargo calls it for each crate, with what the tests were built of, so that nothing is compiled.
    let rustdoc = Path::new(env!("CARGO_MANIFEST_DIR")).join("integration/released/rustdoc-json");
    let mut cargo = cargo();
    cargo.args(["test", "--doc", "--workspace", "--locked", "--quiet"]).current_dir(repository());
    let listed = format!("{} {COMMON}", CRATES.join(" "));
    cargo.env("RUSTDOC", rustdoc).env("RUSTDOC_CRATES", listed).env("RUSTDOC_JSON", directory.path());
    run(cargo.env("RUSTDOC_HIDDEN", if wanted == Items::All { "yes" } else { "" }));
    let items = |name: &'static str| {
        let file = directory.path().join(format!("{name}.json"));
        assert!(file.exists(), "rustdoc has not listed {name}");
        // Fails if another version of Rust has written a format that this crate does not read.
        let api = Builder::from_rustdoc_json(file).omit_blanket_impls(true);
        let api = api.build().map_err(|error| error.to_string())?;
        let promised = api.items().map(ToString::to_string).filter(|item| !is_implied(item));
        Ok((name, promised.map(|item| without_homes(name, &item)).collect::<BTreeSet<_>>()))
    };
    let mut crates: Vec<_> = CRATES.into_iter().map(items).collect::<Result<_, String>>()?;
    expand_common(&mut crates, &items(COMMON)?.1);
    // A release promises a type once, under each of its names.
    if wanted == Items::All {
        expand_moved(&mut crates);
    }
    Ok(crates)
}

/// Lists the items of [`COMMON`] under the names that they were released with. For a re-export from another crate,
/// rustdoc gives only the name, so the signatures come from `common`.
fn expand_common(crates: &mut [(&'static str, BTreeSet<String>)], common: &BTreeSet<String>) {
    for (name, items) in crates {
        if *name == PROTO {
            let exported = items.iter().filter_map(|item| item.strip_prefix("pub use "));
            let homes: Vec<String> = exported.map(|path| path.replace(PROTO, COMMON)).collect();
            items.extend(common.iter().filter(|item| homes.iter().any(|home| belongs_to(item, home))).cloned());
        }
        *items = items.iter().map(|item| item.replace(COMMON, PROTO)).collect();
    }
}

/// Whether an item of [`COMMON`] is the one at the path `home`, or a member or an implementation of it.
fn belongs_to(item: &str, home: &str) -> bool {
    let rest = item.find(COMMON).and_then(|subject| item[subject..].strip_prefix(home));
    rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
}

/// A type that a crate takes from another one of ours offers there what it does at home.
fn expand_moved(crates: &mut [(&'static str, BTreeSet<String>)]) {
    let all: Vec<String> = crates.iter().flat_map(|(_, items)| items).cloned().collect();
    for (_, items) in crates {
        let taken: Vec<String> =
            items.iter().filter_map(|item| item.strip_prefix("pub use ")).map(str::to_owned).collect();
        for here in taken {
            let Some((_, name)) = here.rsplit_once("::") else { continue };
            let home = all.iter().find_map(|item| {
                let path = item.strip_prefix("pub struct ")?.split(['(', '<', ' ']).next()?;
                path.ends_with(&format!("::{name}")).then_some(path)
            });
            let Some(home) = home else { continue };
            let offered = all.iter().filter(|item| item.contains(home)).map(|item| item.replace(home, &here));
            items.extend(offered);
        }
    }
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
    let (mut text, mut rest) = (String::new(), item);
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

//! The project's conventions as a test: the architecture is described by what is absent, and this checks that it is.
//!
//! [`check`] examines a tree of files as text; it does not know which tree that is, so its own tests can give it a bad
//! one.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::Path;

/// The comment that excuses a line that lets time pass.
const MAY_PASS_TIME: &str = "tidy: the one exemption";

/// Markers that must not remain. Written in two halves, so that this file can be checked, too.
const LEFT_OVERS: [&str; 5] = [
    concat!("to", "do!("),
    concat!("dbg", "!("),
    concat!("unimplemented", "!("),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
];

/// A name that may be used only in some directories.
struct Edge {
    names: &'static [&'static str],
    within: &'static str,
    allowed: &'static [&'static str],
}

const EDGES: [Edge; 6] = [
    Edge {
        names: &["openraft::", "openraft_rt", "openraft_macros", "use openraft"],
        within: "",
        allowed: &["server/src/consensus"],
    },
    Edge { names: &["rocksdb::", "use rocksdb"], within: "", allowed: &["server/src/storage"] },
    Edge {
        names: &["tonic::", "use tonic"],
        within: "server/src/",
        allowed: &[
            "server/src/services",
            "server/src/consensus/peer_service",
            "server/src/consensus/peers",
            "server/src/consensus/tests",
            "server/src/engine/tests/stubs.rs",
        ],
    },
    // A simulation has one thread.
    Edge {
        names: &["task::spawn_blocking"],
        within: "server/src/",
        allowed: &["server/src/work", "server/src/services/tests", "server/src/watch/tests"],
    },
    Edge { names: &["pyo3::", "#[pyclass", "napi::", "#[napi"], within: "", allowed: &["bindings/"] },
    Edge { names: &["unsafe_code", "extern \"C\""], within: "", allowed: &["bindings/", "tests/simulation/src/clock"] },
];

/// A crate or module whose parts, which are folders or files at its root, are ordered: each may use only those before
/// it.
struct Layering {
    source: &'static str,
    parts: &'static [&'static str],
}

const LAYERINGS: [Layering; 3] = [
    Layering {
        source: "client-rust/src/",
        parts: &[
            "types",
            "observe",
            "protocol",
            "connection",
            "topology",
            "calls",
            "client",
            "requests",
            "lease",
            "watch",
            "recipes",
        ],
    },
    Layering {
        source: "server/src/",
        parts: &[
            "clock",
            "limits",
            "refusal",
            "work",
            "feature_level",
            "storage",
            "trace",
            "state_machine",
            "config",
            "metrics",
            "tls",
            "consensus",
            "backup",
            "watch",
            "engine",
            "migration",
            "services",
            "monitoring",
            "node",
            "embedded",
            // Not part of installed programs. Every part has fault points.
            "faults",
        ],
    },
    Layering {
        source: "server/src/consensus/",
        parts: &[
            "failure",
            "types",
            "snapshots",
            "log",
            "cluster",
            "election",
            "peers",
            "supervisor",
            "requests",
            "membership",
            "handle",
            "peer_service",
            "start",
            "offline",
            "instruction_guard",
        ],
    },
];

/// The part that every other part may use.
const EVERYWHERE: &str = "faults";

/// The modules that leave fsync to `storage/durable_file.rs`.
const NO_FSYNC_IN: [&str; 3] = ["server/src/consensus", "server/src/node", "server/src/tls"];

/// The exception: snapshots are large, and are written in chunks.
const FSYNC_ALLOWED_IN: &str = "server/src/consensus/snapshots";

/// How code names the text of an error.
const MESSAGES: [&str; 6] = ["message", "message()", "reason", "problem", "obstacle", "to_string()"];

/// How code looks into a text.
const SEARCHES: [&str; 10] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_",
    ".find(",
    ".split_once(",
    ".rsplit_once(",
    ".split(\"",
    " == \"",
    " != \"",
];

/// The crates whose behaviour must not depend on the words of our messages.
const PRODUCT: [&str; 8] = ["bindings/", "cli/", "client-rust/", "common/", "lead/", "proto/src/", "server/", "src/"];

/// The files that may search messages, and whose messages those are.
const MAY_SEARCH_MESSAGES: [(&str, &str); 11] = [
    ("proto/src/released_texts.rs", "0.9.0's"),
    ("cli/src/access/rejection.rs", "etcd's, which are also the texts of `CommandError`"),
    ("cli/src/import/source.rs", "etcd's"),
    ("server/src/services/observe.rs", "etcd's"),
    ("cli/console/src/failure.rs", "axum's"),
    ("client-rust/src/calls/attempt.rs", "tonic's"),
    ("client-rust/src/protocol/failure.rs", "tonic's"),
    ("common/src/net/search.rs", "the resolver's"),
    ("server/src/refusal.rs", "RocksDB's"),
    ("server/src/tls/self_signed.rs", "none: the name of a certificate's issuer"),
    ("server/src/node/error.rs", "ours, but only to leave a repeated word out of another message"),
];

/// A file of the tree: its path from the root, with `/` as separator, and its text.
#[derive(Clone, Debug)]
pub struct SourceFile {
    /// Path from the root.
    pub path: String,
    /// Content.
    pub text: String,
}

/// A violated rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The file.
    pub path: String,
    /// Its line, from 1; 0 for the file as a whole.
    pub line: usize,
    /// The rule and the remedy.
    pub rule: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.rule)
    }
}

/// Reads the text files below `root`, except for hidden directories, build output and installed packages.
///
/// # Panics
/// When a directory cannot be read.
#[must_use]
pub fn read_tree(root: &Path) -> Vec<SourceFile> {
    let mut files = Vec::new();
    collect(root, root, &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

fn collect(root: &Path, directory: &Path, files: &mut Vec<SourceFile>) {
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let entry = entry.expect("a readable directory entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().expect("a directory entry has a type");
        if kind.is_dir() {
            if !name.starts_with('.') && !["target", "generated", "node_modules"].contains(&name.as_str()) {
                collect(root, &entry.path(), files);
            }
        } else if kind.is_file() && is_source(&name) {
            let path = entry.path();
            let relative = path.strip_prefix(root).expect("below the root").to_string_lossy().replace('\\', "/");
            if let Ok(text) = fs::read_to_string(&path) {
                files.push(SourceFile { path: relative, text });
            }
        }
    }
}

fn is_source(name: &str) -> bool {
    let known = ["rs", "go", "proto", "toml", "md"];
    name.rsplit_once('.').is_some_and(|(_, extension)| known.contains(&extension))
}

/// All violations of the rules in `files`.
#[must_use]
pub fn check(files: &[SourceFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        edges(file, &mut violations);
        parts(file, &mut violations);
        foreign_modules(file, &mut violations);
        left_overs(file, &mut violations);
        sleeping_tests(file, &mut violations);
        inherited_lints(file, &mut violations);
        unsafe_with_reason(file, &mut violations);
        direct_fsync(file, &mut violations);
        searched_messages(file, &mut violations);
    }
    undocumented_protocol(files, &mut violations);
    orphans(files, &mut violations);
    disabled_tests(files, &mut violations);
    violations
}

fn has_extension(file: &SourceFile, extension: &str) -> bool {
    file.path.rsplit_once('.').is_some_and(|(_, found)| found == extension)
}

/// The lines of a file that are not comments, with their numbers.
fn code(file: &SourceFile) -> impl Iterator<Item = (usize, &str)> {
    file.text.lines().enumerate().map(|(index, line)| (index + 1, line)).filter(|(_, line)| {
        let line = line.trim_start();
        !line.starts_with("//") && !line.starts_with('*')
    })
}

/// Whether the file has the rules or their tests, which spell out what is forbidden.
fn quotes_violations(file: &SourceFile) -> bool {
    ["tests/harness/source/tidy.rs", "tests/integration/repository/tidy.rs"].contains(&file.path.as_str())
}

fn edges(file: &SourceFile, violations: &mut Vec<Violation>) {
    if !has_extension(file, "rs") || quotes_violations(file) {
        return;
    }
    for edge in &EDGES {
        if !file.path.starts_with(edge.within) || edge.allowed.iter().any(|allowed| file.path.starts_with(allowed)) {
            continue;
        }
        for (line, text) in code(file) {
            if let Some(name) = edge.names.iter().find(|name| names(text, name)) {
                let rule = format!("`{name}` belongs to {} only", edge.allowed.join(" and "));
                violations.push(Violation { path: file.path.clone(), line, rule });
            }
        }
    }
}

/// Checks that a part uses only the parts below it. Tests may use all parts.
fn parts(file: &SourceFile, violations: &mut Vec<Violation>) {
    for layering in LAYERINGS.iter().filter(|_| !is_test(&file.path)) {
        let Some(inside) = file.path.strip_prefix(layering.source) else { continue };
        if ["lib.rs", "mod.rs"].contains(&inside) || inside.starts_with("bin/") {
            continue;
        }
        let part = inside.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        let Some(place) = layering.parts.iter().position(|known| *known == part) else {
            let rule = format!(
                "`{part}` has no place among the parts of {}: give it one in tests/harness/source/tidy.rs",
                layering.source
            );
            violations.push(Violation { path: file.path.clone(), line: 0, rule });
            continue;
        };
        let roots = [layering.path(), "super::".repeat(inside.trim_end_matches("/mod.rs").split('/').count())];
        for (line, text) in code(file) {
            for named in roots.iter().flat_map(|root| named_after(text, root)) {
                let rule = if layering.parts[place + 1..].contains(&named) && named != EVERYWHERE {
                    format!("`{part}` must not know `{named}`, which stands on it")
                } else if named.starts_with(char::is_uppercase) && named.contains(char::is_lowercase) {
                    format!("`{part}` must say which part has `{named}`")
                } else {
                    continue;
                };
                violations.push(Violation { path: file.path.clone(), line, rule });
            }
        }
    }
}

impl Layering {
    /// Its path in code, with what separates it from the name of a part.
    fn path(&self) -> String {
        let (_, inside) = self.source.split_once("src/").unwrap_or_default();
        format!("crate::{}", inside.replace('/', "::"))
    }
}

/// The names that follow `root` in the paths of a line.
fn named_after<'a>(text: &'a str, root: &str) -> Vec<&'a str> {
    let begins = |at: usize| !text[..at].ends_with(|c: char| c.is_alphanumeric() || "_:$".contains(c));
    let rests = text.match_indices(root).filter(|(at, _)| begins(*at)).map(|(at, _)| &text[at + root.len()..]);
    let paths = rests.flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(',').collect(),
        None => vec![rest],
    });
    paths.filter_map(|path| path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// A module that is included from another directory is compiled again there, with that crate's lints and dependencies.
fn foreign_modules(file: &SourceFile, violations: &mut Vec<Violation>) {
    for (line, text) in code(file).filter(|_| has_extension(file, "rs")) {
        let is_attribute = text.trim_start().starts_with("#[");
        if is_attribute && names(text, "path = \"") && text.contains("../") {
            let rule = "`#[path]` leaves its directory: use an ordinary module, or a crate in tests/support".to_owned();
            violations.push(Violation { path: file.path.clone(), line, rule });
        }
    }
}

/// Whether a file contains only tests.
fn is_test(path: &str) -> bool {
    path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs") || path.ends_with("_tests.rs")
}

/// Whether `text` contains `name` as the start of a word.
fn names(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        before.is_none_or(|before| !before.is_alphanumeric() && before != '_')
    })
}

fn left_overs(file: &SourceFile, violations: &mut Vec<Violation>) {
    for (index, text) in file.text.lines().enumerate() {
        if let Some(marker) = LEFT_OVERS.iter().find(|marker| text.contains(**marker)) {
            let rule = format!("a left-over `{marker}`: finish it or open an issue");
            violations.push(Violation { path: file.path.clone(), line: index + 1, rule });
        }
    }
}

fn sleeping_tests(file: &SourceFile, violations: &mut Vec<Violation>) {
    let (is_rust, is_go) = (has_extension(file, "rs"), file.path.ends_with("_test.go"));
    if !is_rust && !is_go {
        return;
    }
    // What a release showed its users is kept as it was.
    let whole = is_go || (is_test(&file.path) && !file.path.starts_with("tests/released/"));
    let from = if whole { 0 } else { test_part(&file.text) };
    let mut before = "";
    for (line, text) in code(file).filter(|(line, _)| *line > from) {
        // The pause of a polling loop is no fixed time.
        let polls = before.trim_start().starts_with("while ");
        before = text;
        let excused = polls || (file.path == "tests/harness/wait.rs" && text.contains(MAY_PASS_TIME));
        if names(&text.to_lowercase(), concat!("sleep", "(")) && !excused {
            let rule = "a test that sleeps: wait for the condition (tests/harness/wait.rs)".to_owned();
            violations.push(Violation { path: file.path.clone(), line, rule });
        }
    }
}

/// The line after which a source file contains only tests; past its end if there is none.
fn test_part(text: &str) -> usize {
    // Tests in a file of their own may be declared anywhere.
    let begins = |(line, next): (&str, &str)| line.trim() == "#[cfg(test)]" && !next.ends_with(';');
    text.lines().zip(text.lines().skip(1)).position(begins).unwrap_or(usize::MAX)
}

fn inherited_lints(file: &SourceFile, violations: &mut Vec<Violation>) {
    let is_crate = file.path.ends_with("Cargo.toml") && file.text.contains("[package]");
    if is_crate && !file.text.contains("[lints]\nworkspace = true") {
        let rule = "the crate must take the workspace's lints: `[lints]` `workspace = true`".to_owned();
        violations.push(Violation { path: file.path.clone(), line: 0, rule });
    }
}

/// That it is allowed only below `bindings/` is one of the edges.
fn unsafe_with_reason(file: &SourceFile, violations: &mut Vec<Violation>) {
    if !file.path.starts_with("bindings/") || !has_extension(file, "rs") {
        return;
    }
    for (line, _) in code(file).filter(|(_, text)| names(text, "unsafe_code")) {
        let attribute = file.text.lines().skip(line - 1).take(3);
        if !attribute.flat_map(|text| text.split(']').next()).any(|text| text.contains("reason = ")) {
            let rule = "unsafe code is allowed with a reason: `expect(unsafe_code, reason = \"...\")`".to_owned();
            violations.push(Violation { path: file.path.clone(), line, rule });
        }
    }
}

fn searched_messages(file: &SourceFile, violations: &mut Vec<Violation>) {
    let is_product = PRODUCT.iter().any(|directory| file.path.starts_with(directory)) && !is_test(&file.path);
    if !has_extension(file, "rs") || !is_product || MAY_SEARCH_MESSAGES.iter().any(|(path, _)| file.path == *path) {
        return;
    }
    let until = test_part(&file.text);
    let mut before = "";
    for (line, text) in code(file).take_while(|(line, _)| *line <= until) {
        // rustfmt may put the search on a line of its own.
        let joined = format!("{before}{}", text.trim_start());
        let mut searches = SEARCHES.iter().flat_map(|search| joined.match_indices(search));
        if searches.any(|(at, _)| at >= before.len() && MESSAGES.iter().any(|name| joined[..at].ends_with(name))) {
            let rule =
                "a decision by the words of a message: give the error a cause in proto/vocabulary.toml".to_owned();
            violations.push(Violation { path: file.path.clone(), line, rule });
        }
        before = text;
    }
}

fn direct_fsync(file: &SourceFile, violations: &mut Vec<Violation>) {
    let is_covered = NO_FSYNC_IN.iter().any(|module| file.path.starts_with(module));
    if !has_extension(file, "rs") || !is_covered || file.path.starts_with(FSYNC_ALLOWED_IN) {
        return;
    }
    for (line, _) in code(file).filter(|(_, text)| names(text, "sync_all")) {
        let rule = "`sync_all` is forbidden here: write the file with server/src/storage/durable_file.rs".to_owned();
        violations.push(Violation { path: file.path.clone(), line, rule });
    }
}

fn undocumented_protocol(files: &[SourceFile], violations: &mut Vec<Violation>) {
    let documents: String =
        files.iter().filter(|file| file.path.starts_with("docs/")).map(|file| file.text.as_str()).collect();
    for file in files.iter().filter(|file| has_extension(file, "proto")) {
        let name = file.path.rsplit('/').next().unwrap_or(&file.path);
        if !documents.contains(name) {
            let rule = format!("no document in docs/ mentions {name}");
            violations.push(Violation { path: file.path.clone(), line: 0, rule });
        }
    }
}

/// Source files that no module declares: code that is never compiled, and tests that never run.
fn orphans(files: &[SourceFile], violations: &mut Vec<Violation>) {
    let declared: BTreeSet<String> =
        files.iter().filter(|file| has_extension(file, "rs")).flat_map(module_paths).collect();
    for file in files.iter().filter(|file| has_extension(file, "rs")) {
        let Some((_, inside)) = file.path.split_once("src/").or_else(|| file.path.split_once("tests/harness/")) else {
            continue;
        };
        let is_root = ["lib.rs", "main.rs"].contains(&inside) || inside.starts_with("bin/");
        if !is_root && !declared.contains(&file.path) {
            let rule = "no `mod` declares this file: nobody compiles it".to_owned();
            violations.push(Violation { path: file.path.clone(), line: 0, rule });
        }
    }
}

/// The paths that the modules which a file declares may have.
fn module_paths(file: &SourceFile) -> Vec<String> {
    let (directory, name) = file.path.rsplit_once('/').unwrap_or(("", &file.path));
    let children = match name.trim_end_matches(".rs") {
        "lib" | "main" | "mod" => directory.to_owned(),
        _ if directory.ends_with("/bin") || directory.ends_with("examples") => directory.to_owned(),
        stem => format!("{directory}/{stem}"),
    };
    let (mut paths, mut path_attribute) = (Vec::new(), None);
    for (_, text) in code(file) {
        let text = text.trim();
        if let Some(path) = text.strip_prefix("#[path = \"").and_then(|rest| rest.strip_suffix("\"]")) {
            path_attribute = Some(format!("{directory}/{path}"));
        } else if let Some(module) = declared_module(text) {
            paths.extend([format!("{children}/{module}.rs"), format!("{children}/{module}/mod.rs")]);
            paths.extend(path_attribute.take());
        }
    }
    paths
}

/// A target without tests has `test = false` and `bench = false`, which saves linking an empty test binary.
/// Cargo would silently skip a test that is added to it later.
fn disabled_tests(files: &[SourceFile], violations: &mut Vec<Violation>) {
    for manifest in files {
        let Some(directory) = manifest.path.strip_suffix("Cargo.toml") else { continue };
        let Ok(table) = manifest.text.parse::<toml::Table>() else { continue };
        let mut reject = |roots: Vec<String>, remedy: &str| {
            for file in with_modules(files, roots) {
                let rule = format!("this test never runs: {remedy}");
                violations.extend(first_test(file).map(|line| Violation { path: file.path.clone(), line, rule }));
            }
        };
        for (target, roots) in targets(&table) {
            if target.get("test").and_then(toml::Value::as_bool) == Some(false) {
                let roots = roots.iter().map(|root| format!("{directory}{root}")).collect();
                reject(roots, &format!("remove `test = false` from {}", manifest.path));
            }
        }
        let examples = format!("{directory}examples/");
        let is_example = |path: &&String| {
            let name = path.strip_prefix(&examples).filter(|name| name.ends_with(".rs"));
            name.is_some_and(|name| !name.trim_end_matches("/main.rs").contains('/'))
        };
        let roots = files.iter().map(|file| &file.path).filter(is_example).cloned().collect();
        reject(roots, "Cargo only builds examples, so move it to tests/");
    }
}

/// The targets that a manifest lists, each with the paths at which Cargo looks for its root.
fn targets(manifest: &toml::Table) -> Vec<(&toml::Value, Vec<String>)> {
    let text = |table: &toml::Value, key: &str| table.get(key).and_then(toml::Value::as_str).map(str::to_owned);
    let package = manifest.get("package").and_then(|package| text(package, "name"));
    let library = manifest.get("lib").map(|library| (library, vec!["src/lib.rs".to_owned()]));
    let binaries = manifest.get("bin").and_then(toml::Value::as_array).into_iter().flatten().map(|binary| {
        let name = text(binary, "name").unwrap_or_default();
        let mut roots = vec![format!("src/bin/{name}.rs"), format!("src/bin/{name}/main.rs")];
        roots.extend((Some(name) == package).then(|| "src/main.rs".to_owned()));
        (binary, roots)
    });
    let targets = library.into_iter().chain(binaries);
    targets.map(|(target, roots)| (target, text(target, "path").map_or(roots, |path| vec![path]))).collect()
}

/// The files at `paths`, and all modules below them.
fn with_modules(files: &[SourceFile], mut paths: Vec<String>) -> Vec<&SourceFile> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    while let Some(path) = paths.pop() {
        if let Some(file) = files.iter().find(|file| file.path == path)
            && seen.insert(path)
        {
            paths.extend(module_paths(file));
            found.push(file);
        }
    }
    found
}

/// The line of the first attribute such as `#[test]`, `#[tokio::test]` or `#[cfg(test)]`.
fn first_test(file: &SourceFile) -> Option<usize> {
    let is_test = |attribute: &str| attribute.split(['(', ')', ']', ':', ',']).any(|word| word.trim() == "test");
    code(file).find(|(_, text)| text.trim_start().strip_prefix("#[").is_some_and(is_test)).map(|(line, _)| line)
}

/// The name in `mod name;`, with any visibility.
fn declared_module(text: &str) -> Option<&str> {
    let declaration = text.strip_suffix(';')?;
    let (before, name) = declaration.rsplit_once("mod ")?;
    let visibility = before.is_empty() || before.starts_with("pub");
    (visibility && name.chars().all(|c| c.is_alphanumeric() || c == '_')).then_some(name)
}

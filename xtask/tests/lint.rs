//! Runs the stages of the linters in a small repository, with fake programs that log their arguments.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::{env, fs};

const LIST: &str = "xtask/lint-exceptions.txt";

/// Like the real one, it says which file it has read.
const RUSTFMT: &str = "for file; do case $file in *.rs) echo Formatting $file ;; esac; done";

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        for name in ["clang-tidy-22", "clippy-driver", "go", "gofmt", "mvn", "shellcheck", "swift", "unshare"] {
            repository.program(&format!("bin/{name}"), "");
        }
        for name in ["mypy", "pyright", "ruff"] {
            repository.program(&format!("cache/tools/python/bin/{name}"), "");
        }
        for name in ["biome", "tsc"] {
            repository.program(&format!("checkout/node/node_modules/.bin/{name}"), "");
        }
        repository.program("bin/rustfmt", RUSTFMT);
        let package = r#"{\"manifest_path\": \"$PWD/Cargo.toml\", \"targets\": [{\"src_path\": \"$PWD/lib.rs\"}]}"#;
        repository.program("bin/cargo", &format!(r#"[ $1 != metadata ] || echo "{{\"packages\": [{package}]}}""#));
        repository.write(".gitignore", "node_modules/\ntarget/\n");
        let empty =
            ["Cargo.lock", "go/go.mod", "python/pyproject.toml", "node/package-lock.json", "../cache/swift/bin"];
        empty.into_iter().chain(["node/node_modules/.installed"]).for_each(|file| repository.write(file, ""));
        repository.git("init --quiet");
        repository
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    /// Writes a file of the checkout.
    fn write(&self, path: &str, text: &str) {
        let path = self.at("checkout").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn program(&self, path: &str, script: &str) {
        let log = format!("echo \"${{0##*/}} $* $LINTED_FILES in $PWD\" >>{:?}", self.at("calls"));
        self.write(&format!("../{path}"), &format!("#!/bin/sh\n{log}\n{script}\n"));
        fs::set_permissions(self.at(path), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn git(&self, args: &str) {
        let mut git = Command::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]);
        assert!(git.args(args.split(' ')).current_dir(self.at("checkout")).status().unwrap().success());
    }

    fn commit(&self) {
        self.git("add --all");
        self.git("commit --quiet --message=change");
    }

    fn run(&self, args: &str) -> Output {
        let mut xtask = Command::new(env!("CARGO_BIN_EXE_xtask"));
        xtask.args(args.split(' ')).current_dir(self.at("checkout")).env_clear().env("ROCKSDB_LIB_DIR", "none");
        xtask.env("PATH", format!("{}:{}", self.at("bin").display(), env::var("PATH").unwrap()));
        xtask.env("XTASK_CHECKOUT", self.at("checkout")).env("XTASK_CACHE", self.at("cache")).output().unwrap()
    }

    /// The output of a stage that fails, or nothing if it passes.
    fn errors(&self, stage: &str) -> String {
        if self.run(&format!("test {stage}")).status.success() {
            return String::new();
        }
        fs::read_to_string(self.at(&format!("checkout/target/test-logs/{stage}.log"))).unwrap()
    }

    /// The commands that a task runs. Steps that need the stage `build` fail, and hide no other step.
    fn calls(&self, args: &str) -> Calls {
        fs::write(self.at("calls"), "").unwrap();
        self.run(args);
        Calls(fs::read_to_string(self.at("calls")).unwrap())
    }
}

struct Calls(String);

impl Calls {
    fn has(&self, command: &str, path: &str) -> bool {
        self.0.lines().any(|line| line.contains(command) && line.contains(path))
    }
}

#[test]
fn new_file_of_each_language_reaches_its_linters() {
    let repository = Repository::new();
    let python = &["ruff check", "ruff format --check", "mypy"][..];
    let files = [
        ("new.c", "", &["clang-tidy-22"][..]),
        ("new.h", "", &["clang-tidy-22"]),
        ("new.go", "", &["gofmt -l", "go vet", "staticcheck"]),
        ("New.java", "", &["checkstyle:check"]),
        ("new.js", "", &["biome ci"]),
        ("new.mts", "", &["biome ci"]),
        ("New.kt", "", &["ktlint:check"]),
        ("new.py", "", python),
        ("python-script", "#!/usr/bin/env python3\n", python),
        ("new.rs", "", &["rustfmt --check", "clippy-driver"]),
        ("new.sh", "", &["shellcheck"]),
        ("shell-script", "#!/bin/sh -e\n", &["shellcheck"]),
        ("New.swift", "", &["swift format lint"]),
    ];
    files.iter().for_each(|(name, text, _)| repository.write(&format!("an/odd/.place/{name}"), text));
    let calls = repository.calls("test format lint client_lint swift");
    for (name, _, linters) in files {
        for linter in linters {
            assert!(calls.has(linter, &format!("an/odd/.place/{name}")), "{linter} misses {name}:\n{}", calls.0);
        }
    }

    let calls = repository.calls("fmt");
    let formatters =
        [("gofmt -w", "new.go"), ("--write", "new.js"), ("ktlint:format", "New.kt"), ("format --quiet", "new.py")];
    assert!(formatters.iter().all(|(formatter, name)| calls.has(formatter, name)), "{}", calls.0);
}

#[test]
fn new_module_and_workspace_are_checked_at_once_and_slow_ones_in_their_own_stages() {
    let repository = Repository::new();
    for file in ["a/b/c/go.mod", "tests/external/kubernetes/go.mod"] {
        repository.write(file, "");
    }
    for file in ["a/b/Cargo.toml", "a/b/lib.rs", "tests/fuzz/Cargo.toml", "tests/fuzz/lib.rs"] {
        repository.write(file, "");
    }
    let calls = repository.calls("test format lint client_lint");
    assert!(calls.has("go vet ./...", "a/b/c") && calls.has("cargo clippy", "a/b"), "{}", calls.0);
    assert!(calls.has("rustfmt", "tests/fuzz/lib.rs") && !calls.has("clippy", "tests/fuzz"), "{}", calls.0);
    assert!(!calls.has("go vet", "kubernetes"), "{}", calls.0);
    let calls = repository.calls("test slow_go_lint slow_rust_lint");
    assert!(calls.has("go vet ./...", "kubernetes") && calls.has("cargo clippy", "tests/fuzz"), "{}", calls.0);
}

#[test]
fn ignored_generated_recorded_and_listed_files_are_left_out() {
    let repository = Repository::new();
    repository.write(LIST, "ruff old.py\n");
    repository.write("made.py", "# Generated from a table by `make generate`; change it there.\n");
    for file in ["old.py", "new.py", "target/built.py", "tests/released/1234/kept.py", "tests/test_it.py"] {
        repository.write(file, "");
    }
    let calls = repository.calls("test client_lint");
    for (name, is_linted) in [("new.py", true), ("test_it.py", true), ("old.py", false), ("made.py", false)] {
        assert_eq!(calls.has("ruff check", name), is_linted, "{name}:\n{}", calls.0);
    }
    assert!(calls.has("mypy", "old.py"), "an exception is for one linter only:\n{}", calls.0);
    assert!(!calls.has("mypy", "test_it.py") && !calls.has("", "built.py") && !calls.has("", "kept.py"), "{}", calls.0);
}

#[test]
fn exception_hides_no_finding_in_a_new_file_beside_it() {
    let repository = Repository::new();
    ["Cargo.toml", "lib.rs"].into_iter().for_each(|name| repository.write(&format!("tests/fuzz/{name}"), ""));
    repository.write(LIST, "clippy tests/fuzz/lib.rs\n");
    assert!(!repository.calls("test slow_rust_lint").has("clippy", ""), "all its files are exceptions");

    repository.write("tests/fuzz/new.rs", "");
    for (findings, expected) in [("lib.rs", None), ("lib.rs new.rs", Some("new.rs:1:1: warning"))] {
        let clippy = format!("printf '%s:1:1: warning\\n' {findings} >&2");
        repository.program("bin/cargo", &format!("[ $1 = clippy ] || exec echo {{}}\n{clippy}"));
        let errors = repository.errors("slow_rust_lint");
        assert_eq!(errors.lines().last(), expected);
        assert!(!errors.contains("lib.rs"), "{errors}");
    }
}

#[test]
fn file_that_its_linter_cannot_reach_fails_the_stage() {
    let repository = Repository::new();
    repository.write("tools/script", "#!/usr/bin/env node\n");
    repository.write("tools/typed.ts", "");
    let errors = repository.errors("client_lint");
    for expected in ["Rename: tools/script", "checks the types of tools/typed.ts. Move"] {
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn list_of_exceptions_only_shrinks() {
    let repository = Repository::new();
    ["a.c", "b.c", "c.c"].into_iter().for_each(|name| repository.write(name, ""));
    for list in ["clang-tidy a.c\nclang-tidy b.c\n", "clang-tidy a.c\n"] {
        repository.write(LIST, list);
        repository.commit();
        assert_eq!(repository.errors("format"), "");
    }
    for added in ["clang-tidy b.c\n", "clang-tidy c.c\n", "ruff a.c\n"] {
        repository.write(LIST, &format!("clang-tidy a.c\n{added}"));
        assert!(repository.errors("format").ends_with(added));
        repository.commit();
        assert!(repository.errors("format").contains("never grows"), "a commit does not make it right");
    }
    repository.write(LIST, "clang-tidy a.c\n");
    assert_eq!(repository.errors("format"), "");
    fs::remove_file(repository.at("checkout/a.c")).unwrap();
    assert!(repository.errors("format").ends_with("are gone. Delete these lines:\nclang-tidy a.c\n"));
}

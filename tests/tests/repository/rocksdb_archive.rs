//! The scripts that provide RocksDB work once, and completely or not at all: `scripts/rocksdb`, which compiles it, and
//! `scripts/rocksdb-prebuilt`. A fake compiler writes empty objects and logs each call, since the real one takes
//! minutes; a fake Maven fails halfway. And `scripts/cargo` chooses the right one of the two, which a fake cargo
//! prints.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::SystemTime;

use super::root;

/// A Maven that unpacks: its arguments say what, and where to.
const UNPACK: &str = r#"
    for argument; do
        case $argument in
            *includes=*) library=${argument##*=} ;;
            -DoutputDirectory=*) folder=${argument##*=} ;;
        esac
    done
    mkdir -p "$folder" && echo code >"$folder/$library" && pwd >"$folder/called-in""#;

struct Workshop(tempfile::TempDir);

impl Workshop {
    fn new() -> Self {
        let workshop = Self(tempfile::tempdir().unwrap());
        workshop.set_compiler(": >\"$5\"");
        workshop
    }

    /// Makes the compiler run `compile` with its arguments `@flags -c SOURCE -o OBJECT`.
    fn set_compiler(&self, compile: &str) {
        let calls = self.0.path().join("calls");
        self.set_program("c++", &format!("[ \"$1\" = --version ] && exec echo fake\necho >>{calls:?}\n{compile}"));
    }

    fn set_program(&self, name: &str, script: &str) {
        let path = self.0.path().join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// A PATH on which the workshop's programs come first.
    fn path(&self) -> String {
        format!("{}:{}", self.0.path().display(), std::env::var("PATH").unwrap())
    }

    fn start(&self) -> std::process::Child {
        self.script("scripts/rocksdb").env("CXX", self.0.path().join("c++")).spawn().unwrap()
    }

    fn script(&self, name: &str) -> Command {
        let mut script = Command::new(name);
        script.current_dir(root()).env("XDG_CACHE_HOME", self.0.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
        script
    }

    fn run(&self) -> Output {
        self.start().wait_with_output().unwrap()
    }

    fn calls(&self) -> usize {
        fs::read_to_string(self.0.path().join("calls")).unwrap().lines().count()
    }
}

fn archive(output: &Output) -> PathBuf {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let folder = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());
    assert!(folder.join("librocksdb.a").is_file(), "{}", folder.display());
    folder
}

#[test]
fn two_that_start_at_once_compile_once() {
    let workshop = Workshop::new();
    let started = [workshop.start(), workshop.start()];
    let [first, second] = started.map(|script| archive(&script.wait_with_output().unwrap()));
    assert_eq!(first, second);
    let calls = workshop.calls();
    assert_eq!(archive(&workshop.run()), first);
    assert_eq!(workshop.calls(), calls, "a later build takes what is there");
    let objects = Command::new("ar").arg("t").arg(first.join("librocksdb.a")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&objects.stdout).lines().count(), calls, "each part is in it once");
}

#[test]
fn a_build_that_broke_off_leaves_no_archive_and_the_next_one_is_whole() {
    let workshop = Workshop::new();
    workshop.set_compiler("case $3 in */version.cc) exit 1 ;; esac; : >\"$5\"");
    let broken = workshop.run();
    assert!(!broken.status.success());
    assert!(broken.stdout.is_empty(), "it names no archive");
    workshop.set_compiler(": >\"$5\"");
    archive(&workshop.run());
}

#[test]
fn a_download_that_broke_off_leaves_no_library_and_the_next_one_is_whole() {
    let workshop = Workshop::new();
    let fetch = || workshop.script("scripts/rocksdb-prebuilt").env("PATH", workshop.path()).output().unwrap();
    workshop.set_program("mvn", &format!("{UNPACK}; exit 1"));
    let broken = fetch();
    assert!(!broken.status.success());
    assert!(broken.stdout.is_empty(), "it names no folder");

    workshop.set_program("mvn", UNPACK);
    assert!(!fetch().status.success(), "Maven is asked once a day");
    let cache = fs::read_dir(workshop.0.path().join("d-engine/rocksdb")).unwrap().map(|entry| entry.unwrap().path());
    age(&cache.into_iter().find(|path| path.extension().is_some_and(|extension| extension == "failed")).unwrap());
    let whole = fetch();
    assert!(whole.status.success(), "{}", String::from_utf8_lossy(&whole.stderr));
    let folder = PathBuf::from(String::from_utf8_lossy(&whole.stdout).trim());
    // The linker script says where the library is.
    let script = fs::read_to_string(folder.join("librocksdb.so")).unwrap();
    let library = script.trim().strip_prefix("INPUT(").and_then(|rest| rest.strip_suffix(')')).unwrap();
    assert_eq!(fs::read_to_string(library).unwrap(), "code\n");
    let called_in = fs::read_to_string(folder.join("called-in")).unwrap();
    assert!(Path::new(&called_in).starts_with(workshop.0.path()), "Maven leaves marks in {called_in}");
}

#[test]
fn each_platform_gets_a_library_of_its_own() {
    let workshop = Workshop::new();
    workshop.set_program("mvn", UNPACK);
    let [intel, arm] = [("x86_64", "linux64"), ("aarch64", "linux-aarch64")].map(|(processor, library)| {
        let mut fetch = workshop.script("scripts/rocksdb-prebuilt");
        fetch.env("PATH", workshop.path()).env("TARGET", format!("{processor}-unknown-linux-gnu"));
        let fetched = fetch.output().unwrap();
        assert!(fetched.status.success(), "{}", String::from_utf8_lossy(&fetched.stderr));
        let folder = PathBuf::from(String::from_utf8_lossy(&fetched.stdout).trim());
        assert!(folder.join(format!("librocksdbjni-{library}.so")).is_file(), "{}", folder.display());
        folder
    });
    assert_ne!(intel, arm);
}

#[test]
fn shipped_programs_are_built_without_maven() {
    let workshop = Workshop::new();
    // Everything else is there, and nothing can be installed: the script only names what is missing.
    for program in ["make", "pkg-config", "git", "curl", "setpriv", "clang", "cargo", "rustc"] {
        workshop.set_program(program, "echo fake 99.0");
    }
    let path = std::env::var_os("PATH").unwrap();
    for tool in ["bash", "dirname", "sort", "head", "awk"] {
        let found = std::env::split_paths(&path).map(|folder| folder.join(tool)).find(|tool| tool.is_file()).unwrap();
        symlink(found, workshop.0.path().join(tool)).unwrap();
    }
    let asks_for_maven = |purpose: &str| {
        let mut setup = workshop.script("scripts/setup");
        setup.arg(purpose).env("PATH", workshop.0.path()).env("CARGO_HOME", workshop.0.path());
        String::from_utf8_lossy(&setup.output().unwrap().stderr).contains("maven")
    };
    assert!(asks_for_maven("demo"));
    assert!(!asks_for_maven("install"));
    for target in ["build", "install-lead", "figures"] {
        let steps = Command::new("make").args(["--dry-run", target]).current_dir(root()).output().unwrap();
        let steps = String::from_utf8_lossy(&steps.stdout).into_owned();
        assert!(steps.contains("scripts/setup install") && !steps.contains("scripts/setup demo"), "{target}: {steps}");
    }
}

/// A checkout with the real `scripts/cargo` and `bindings/library`. The fake scripts for RocksDB only print which one
/// was called, and the fake cargo prints which one it was given.
struct Checkout(Workshop);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(Workshop::new());
        for script in ["scripts/cargo", "bindings/library"] {
            let copy = checkout.at(script);
            fs::create_dir(copy.parent().unwrap()).unwrap();
            fs::copy(root().join(script), copy).unwrap();
        }
        fs::write(checkout.at("Cargo.lock"), "").unwrap();
        checkout.0.set_program("scripts/rocksdb", "echo compiled");
        checkout.0.set_program("scripts/rocksdb-prebuilt", "echo prebuilt");
        checkout.0.set_program("cargo", "echo \"$ROCKSDB_LIB_DIR\"");
        checkout
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.0.path().join(path)
    }

    /// Runs a script with these arguments, and returns its output.
    fn run(&self, command: &str) -> String {
        let mut words = command.split(' ');
        let output = Command::new(self.at(words.next().unwrap()))
            .args(words)
            .env("PATH", self.0.path())
            .env("XDG_CACHE_HOME", self.at(".cache"))
            .env("CARGO_TARGET_DIR", self.at("target"))
            .env_remove("ROCKSDB_LIB_DIR")
            .output()
            .unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }
}

#[test]
fn only_shipped_and_measured_programs_contain_rocksdb() {
    let checkout = Checkout::new();
    for command in ["build --release", "install --path cli", "bench"] {
        assert_eq!(checkout.run(&format!("scripts/cargo {command}")), "compiled", "{command}");
    }
    for command in ["build --workspace", "nextest run install"] {
        assert_eq!(checkout.run(&format!("scripts/cargo {command}")), "prebuilt", "{command}");
    }
}

#[test]
fn the_library_of_a_client_is_built_from_its_own_checkout_and_without_rocksdb() {
    let checkout = Checkout::new();
    checkout.0.set_program("scripts/rocksdb", "exit 1");
    fs::create_dir(checkout.at("target")).unwrap();
    fs::write(checkout.at("target/checkout"), "/another/checkout\n").unwrap();
    let source = checkout.at("lib.rs");
    fs::write(&source, "").unwrap();
    age(&source);
    checkout.run("bindings/library d-engine-c release");
    let changed = fs::metadata(&source).unwrap().modified().unwrap();
    assert!(changed > SystemTime::UNIX_EPOCH, "cargo takes it for the one that was compiled in the other checkout");
}

/// Gives a file the oldest possible date.
fn age(path: &Path) {
    fs::File::options().write(true).open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
}

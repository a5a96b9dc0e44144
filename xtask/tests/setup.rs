//! Runs the setup on a machine whose PATH has only basic utilities and fakes, as a user other than root.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

struct Machine(tempfile::TempDir);

impl Machine {
    fn with(programs: &str) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        for utility in ["bash", "cut", "dirname", "script", "sed", "setsid", "sort", "uname"] {
            let path = env::var_os("PATH").unwrap();
            let real = env::split_paths(&path).map(|directory| directory.join(utility)).find(|it| it.exists());
            symlink(real.unwrap(), machine.at(utility)).unwrap();
        }
        symlink(env!("CARGO_BIN_EXE_xtask"), machine.at("xtask")).unwrap();
        machine.program("id", "echo 1000");
        programs.split_whitespace().for_each(|name| machine.program(name, &format!("echo ran {name} \"$@\"")));
        machine
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn program(&self, name: &str, script: &str) {
        fs::write(self.at(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(self.at(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Whether a command line succeeds, and what it prints. It has no terminal.
    fn run(&self, line: &str, input: &str) -> (bool, String) {
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut shell = Command::new(self.at("setsid"));
        shell.args(["--wait", "bash", "-c", &format!("{line} 2>&1")]).current_dir(checkout).env_clear();
        shell.envs(["HOME", "PATH", "XTASK_CACHE"].map(|name| (name, self.0.path()))).env("XTASK_CHECKOUT", checkout);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        shell.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = shell.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }
}

#[test]
fn each_target_asks_only_for_what_it_uses() {
    let machine = Machine::with("ip");
    for (target, packages) in [
        ("install-lead", "g++ make"),
        ("install", "clang g++ make"),
        ("demo", "clang g++ make maven"),
        ("check", "clang g++ make maven openssl procps python3-pip"),
        ("test", "clang curl etcd-client faketime g++ git make maven openssl procps python3-pip"),
    ] {
        let steps = Command::new("make").args(["--dry-run", "--directory=..", target]).output().unwrap().stdout;
        let steps = String::from_utf8(steps).unwrap();
        let setup = steps.lines().find_map(|line| line.strip_prefix("scripts/")).unwrap();
        let (succeeded, printed) = machine.run(setup, "");
        assert!(!succeeded && printed.contains(&format!("missing packages: {packages}\n")), "{target}: {printed}");
    }
}

#[test]
fn task_without_a_make_target_asks_for_its_tools() {
    let machine = Machine::with("ip");
    for (task, packages) in [("bench engine", "clang g++ make"), ("simulate", "clang faketime g++ make maven")] {
        let (succeeded, printed) = machine.run(&format!("xtask {task}"), "");
        assert!(!succeeded && printed.contains(&format!("missing packages: {packages}\n")), "{task}: {printed}");
    }
}

#[test]
fn setup_passes_without_maven_and_apt() {
    let (succeeded, printed) = Machine::with("c++ clang make").run("xtask setup demo", "");
    assert!(succeeded && printed.contains("RocksDB is compiled"), "{printed}");
}

#[test]
fn sudo_needs_consent_except_in_ci() {
    let machine = Machine::with("apt-get sudo");
    let in_terminal = "script -qec 'xtask setup install' /dev/null";
    for (line, answer, uses_sudo) in [
        ("xtask setup install", "", false),
        (in_terminal, "\n", false),
        (in_terminal, "no\n", false),
        (in_terminal, " Yes \n", true),
        ("CI=false xtask setup install", "", false),
        ("CI=true xtask setup install", "", true),
    ] {
        let (succeeded, printed) = machine.run(line, answer);
        assert_eq!((succeeded, printed.contains("ran sudo")), (uses_sudo, uses_sudo), "{line}, {answer:?}: {printed}");
    }
}

#[test]
fn an_old_default_toolchain_stays_the_default() {
    let machine = Machine::with("cc cargo");
    machine.program("rustc", r#"echo "rustc ${RUSTUP_TOOLCHAIN:-1.80.0}""#);
    let rustup = r#"case "$1 $2" in
        "toolchain install") echo "$3-host" >~/installed ;;
        "toolchain list") sed '' ~/installed ;;
        *) echo "unexpected: rustup $*" ;;
    esac"#;
    machine.program("rustup", rustup);
    // The first program that the script runs once it has chosen a toolchain.
    machine.program("find", r#"echo "continues with $(rustc)" >&2; exit 1"#);
    for task in ["setup demo", "demo"] {
        let (_, printed) = machine.run(&format!("scripts/xtask {task}"), "");
        let installed = fs::read_to_string(machine.at("installed")).unwrap().replace("-host", "");
        assert!(printed.contains(&format!("continues with rustc {installed}")), "{printed}");
        assert!(!printed.contains("unexpected"), "{printed}");
    }
}

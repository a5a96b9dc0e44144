//! Runs tasks with fake programs on the PATH, because the real compiler and Maven take minutes.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::SystemTime;
use std::{env, fs};

/// A Maven that unpacks: its arguments say what, and where to.
const UNPACK: &str = r#"
    for argument; do
        case $argument in
            *includes=*) library=${argument##*=} ;;
            -DoutputDirectory=*) directory=${argument##*=} ;;
        esac
    done
    echo code >"$directory/$library" && pwd >"$directory/called-in""#;

const UNPACKED_SHA256: &str = "b57b236c9bcd2a61fcd627b69ae2d7a6eb5bc13f2dc25311348ee08df43bc0c4";

const NEEDS_ROCKSDB: &str = r#"librocksdb-sys = { path = "../../librocksdb-sys-0.1.0" }"#;

/// A temporary checkout with its own cache, and fake programs at the front of the PATH.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.write("checkout/Cargo.lock", "name = \"librocksdb-sys\"\nversion = \"0.1.0+9.9.9\"\n");
        machine.write("librocksdb-sys-0.1.0/rocksdb_lib_sources.txt", "db/a.cc\ndb/b.cc\nutil/build_version.cc\n");
        machine.write("librocksdb-sys-0.1.0/build_version.cc", "");
        let manifest = machine.at("librocksdb-sys-0.1.0/Cargo.toml");
        let metadata = format!(r#"{{"packages": [{{"name": "librocksdb-sys", "manifest_path": {manifest:?}}}]}}"#);
        machine.program("cargo", &format!("[ $1 != metadata ] || exec echo '{metadata}'\necho \"$ROCKSDB_LIB_DIR\""));
        machine.compiler(": >\"$5\"");
        machine.program("mvn", UNPACK);
        let pins = ["linux64", "linux-aarch64"].map(|it| format!("{UNPACKED_SHA256}  9.9.9/librocksdbjni-{it}.so\n"));
        machine.write("checkout/xtask/rocksdb.sha256", &pins.concat());
        machine
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.at(path).parent().unwrap()).unwrap();
        fs::write(self.at(path), text).unwrap();
    }

    fn program(&self, name: &str, script: &str) {
        let path = format!("bin/{name}");
        self.write(&path, &format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(self.at(&path), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Makes the compiler log each call, and run `compile` with its arguments `@flags -c SOURCE -o OBJECT`.
    fn compiler(&self, compile: &str) {
        self.program("c++", &format!("[ $1 = --version ] && exec echo fake\necho >>{:?}\n{compile}", self.at("calls")));
    }

    fn xtask(&self, args: &str) -> Command {
        let mut xtask = Command::new(env!("CARGO_BIN_EXE_xtask"));
        xtask.args(args.split(' ')).current_dir(self.at("checkout")).env_clear();
        xtask.env("PATH", format!("{}:{}", self.at("bin").display(), env::var("PATH").unwrap()));
        xtask.env("XTASK_CHECKOUT", self.at("checkout")).env("XTASK_CACHE", self.at("cache"));
        xtask.stdout(Stdio::piped()).stderr(Stdio::piped());
        xtask
    }

    fn run(&self, args: &str) -> Output {
        self.xtask(args).output().unwrap()
    }

    /// Runs a task with the real cargo, in a member of a user's workspace that has these dependencies. Beside it lies a
    /// `librocksdb-sys` of this version.
    fn run_in_project(&self, task: &str, dependencies: &str, version: &str) -> Output {
        let package = |name: &str, version: &str| format!("[package]\nname = {name:?}\nversion = {version:?}\n");
        self.write("librocksdb-sys-0.1.0/Cargo.toml", &package("librocksdb-sys", version));
        self.write("librocksdb-sys-0.1.0/src/lib.rs", "");
        self.write("project/Cargo.toml", "[workspace]\nmembers = [\"app\"]\n");
        self.write("project/app/Cargo.toml", &format!("{}[dependencies]\n{dependencies}", package("app", "0.1.0")));
        self.write("project/app/src/lib.rs", "");
        self.program("cargo", concat!("exec '", env!("CARGO"), "' \"$@\""));
        let mut xtask = self.xtask(task);
        xtask.env("CARGO_HOME", self.at("cargo")).env("RUSTC", Path::new(env!("CARGO")).with_file_name("rustc"));
        xtask.current_dir(self.at("project/app")).output().unwrap()
    }
}

/// The path that a successful task printed.
fn printed(output: Output) -> PathBuf {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// The error of a task that failed and printed no path.
fn error(output: Output) -> String {
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn age(path: &Path) {
    fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
}

#[test]
fn concurrent_builds_compile_rocksdb_once() {
    let machine = Machine::new();
    let started = [(); 2].map(|()| machine.xtask("rocksdb").spawn().unwrap());
    let [first, second] = started.map(|task| printed(task.wait_with_output().unwrap()));
    assert_eq!(first, second);
    assert_eq!(printed(machine.run("rocksdb")), first);
    let objects = Command::new("ar").arg("t").arg(first.join("librocksdb.a")).output().unwrap().stdout;
    let calls = fs::read_to_string(machine.at("calls")).unwrap().lines().count();
    assert_eq!(String::from_utf8_lossy(&objects).lines().count(), calls, "each part is compiled once");
}

#[test]
fn failed_compilation_leaves_no_archive() {
    let machine = Machine::new();
    machine.compiler("case $3 in */version.cc) exit 1 ;; esac; : >\"$5\"");
    let broken = machine.run("rocksdb");
    assert!(!broken.status.success() && broken.stdout.is_empty());
    machine.compiler(": >\"$5\"");
    assert!(printed(machine.run("rocksdb")).join("librocksdb.a").is_file());
}

#[test]
fn failed_download_leaves_no_library_and_is_retried_after_a_day() {
    let machine = Machine::new();
    machine.program("mvn", &format!("{UNPACK}; exit 1"));
    let broken = machine.run("rocksdb-prebuilt");
    assert!(!broken.status.success() && broken.stdout.is_empty());
    machine.program("mvn", UNPACK);
    assert!(!machine.run("rocksdb-prebuilt").status.success());

    age(&machine.at("cache/rocksdb/9.9.9-prebuilt.failed"));
    let directory = printed(machine.run("rocksdb-prebuilt"));
    let linker_script = fs::read_to_string(directory.join("librocksdb.so")).unwrap();
    let library = linker_script.trim().strip_prefix("INPUT(\"").unwrap().strip_suffix("\")").unwrap();
    assert_eq!(fs::read_to_string(library).unwrap(), "code\n");
    let called_in = fs::read_to_string(directory.join("called-in")).unwrap();
    assert!(called_in.contains("/cache/rocksdb/"), "Maven leaves marks in {called_in}");
}

#[test]
fn each_platform_gets_its_own_library() {
    let machine = Machine::new();
    let [intel, arm] = [("x86_64", "linux64"), ("aarch64", "linux-aarch64")].map(|(processor, library)| {
        let target = format!("{processor}-unknown-linux-gnu");
        let directory = printed(machine.xtask("rocksdb-prebuilt").env("TARGET", target).output().unwrap());
        assert!(directory.join(format!("librocksdbjni-{library}.so")).is_file(), "{}", directory.display());
        directory
    });
    assert_ne!(intel, arm);
}

#[test]
fn project_without_a_lock_file_gets_rocksdb() {
    for (task, library) in [("rocksdb-prebuilt", "librocksdb.so"), ("rocksdb", "librocksdb.a")] {
        let machine = Machine::new();
        let directory = printed(machine.run_in_project(task, NEEDS_ROCKSDB, "0.1.0+9.9.9"));
        assert!(directory.join(library).is_file(), "{task}: {}", directory.display());
    }
}

#[test]
fn project_gets_rocksdb_once_it_depends_on_it() {
    let machine = Machine::new();
    let error = error(machine.run_in_project("rocksdb-prebuilt", "", "0.1.0+9.9.9"));
    assert!(error.contains("add d-engine"), "{error}");
    assert!(machine.at("project/Cargo.lock").exists());
    printed(machine.run_in_project("rocksdb-prebuilt", NEEDS_ROCKSDB, "0.1.0+9.9.9"));
}

#[test]
fn project_with_a_newer_rocksdb_is_told_how_to_select_the_pinned_one() {
    let machine = Machine::new();
    let error = error(machine.run_in_project("rocksdb-prebuilt", NEEDS_ROCKSDB, "0.1.1+9.9.10"));
    assert!(error.contains("`cargo update librocksdb-sys --precise 0.1.0`"), "{error}");
    assert!(!machine.at("cache/rocksdb").exists(), "nothing is downloaded");
}

#[test]
fn cargo_gets_the_rocksdb_that_fits_the_build() {
    let machine = Machine::new();
    assert!(printed(machine.run("cargo build --release")).join("librocksdb.a").is_file());
    assert!(printed(machine.run("cargo build")).join("librocksdb.so").is_file());
}

#[test]
fn client_library_is_built_without_rocksdb() {
    let machine = Machine::new();
    machine.write("chosen/release/libd_engine_python.so", "");
    let output =
        machine.xtask("python build").envs([("PROFILE", "release"), ("CARGO_TARGET_DIR", "../chosen")]).output();
    assert_eq!(printed(output.unwrap()), Path::new("none"));
}

#[test]
fn library_with_another_hash_is_never_linked() {
    let machine = Machine::new();
    let directory = printed(machine.run("rocksdb-prebuilt"));
    for library in ["linux64", "linux-aarch64"] {
        fs::write(directory.join(format!("librocksdbjni-{library}.so")), "other").unwrap();
    }
    assert!(printed(machine.run("cargo build")).join("librocksdb.a").is_file(), "changed in the cache");

    fs::remove_dir_all(directory).unwrap();
    machine.program("mvn", &UNPACK.replace("echo code", "echo other"));
    let output = machine.run("cargo build");
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not the pinned library"), "{output:?}");
    assert!(printed(output).join("librocksdb.a").is_file(), "changed in the registry");
}

#[test]
fn run_continues_after_a_failure_and_ends_with_it() {
    let machine = Machine::new();
    machine.write("checkout/tests/linearizability/go.mod", "");
    machine.program("go", "echo 'disks: not run: needs root'");
    machine.program("cargo", "echo 'a licence is rejected'; exit 1");
    let output = machine.xtask("test dependencies go_checker").env("SEED", "7").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, summary) = text.split_once("in all").unwrap();
    assert!(!output.status.success());
    let stages = "stages: 0 passed, 1 failed (dependencies), 1 run in part (go_checker)\n";
    for expected in ["disks: not run", "seed 7:", "dependencies: a licence is rejected\n", stages] {
        assert!(summary.contains(expected), "{expected} is not in:\n{text}");
    }
}

#[test]
fn stage_that_cannot_run_fails_the_run_unless_it_is_excused() {
    let machine = Machine::new();
    machine.program("git", "exit 1");
    machine.program("rustup", "exit 1");
    for (excused, succeeds) in [("", false), ("targets", false), ("targets advisories", true)] {
        let output = machine.xtask("test dependencies advisories targets").env("EXCUSED", excused).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("stages: 1 passed, 0 failed, 2 not run (advisories targets)\n"), "{text}");
        assert_eq!(output.status.success(), succeeds, "{output:?}");
    }
}

#[test]
fn tests_find_only_the_programs_that_their_target_installs() {
    let machine = Machine::new();
    ["etcd", "etcdctl", "node"].into_iter().for_each(|name| machine.program(name, ""));
    let list = "for name in etcd etcdctl go node sed; do command -v $name >/dev/null && printf '<%s>' $name; done";
    // Like nextest, it starts a test with the configured runner.
    let runner = r#"PATH=$(echo "$@" | sed -n "s/.*runner=\['env', 'PATH=\([^']*\)'\].*/\1/p")"#;
    machine.program("cargo", &format!("{runner}\n{list}"));
    machine.program("go", "");
    for (stage, found) in [("quick_tests", "\n<sed>\n"), ("tests", "\n<etcdctl><sed>\n")] {
        let output = machine.run(&format!("test --verbose {stage}"));
        assert!(String::from_utf8_lossy(&output.stdout).contains(found), "{output:?}");
    }
    machine.write("checkout/target/debug/libd_engine_python.so", "");
    machine.program("generate", &format!("{list}; exit 1"));
    machine.write("checkout/python/pyproject.toml", "");
    fs::rename(machine.at("bin/generate"), machine.at("checkout/python/generate")).unwrap();
    let output = machine.run("test python");
    assert!(String::from_utf8_lossy(&output.stdout).contains("\n<sed>xtask: "), "{output:?}");
}

#[test]
fn demo_links_its_server_where_the_readme_looks_for_it() {
    let machine = Machine::new();
    machine.write("elsewhere/debug/d-engine", "the server");
    fs::copy("/bin/true", machine.at("elsewhere/debug/d-engine-demo")).unwrap();
    assert!(machine.xtask("demo").env("CARGO_TARGET_DIR", machine.at("elsewhere")).status().unwrap().success());
    assert_eq!(fs::read_to_string(machine.at("checkout/target/bin/d-engine")).unwrap(), "the server");
}

#[test]
fn stages_end_with_the_runner() {
    for signal in [rustix::process::Signal::INT, rustix::process::Signal::KILL] {
        let machine = Machine::new();
        // The stage holds this pipe open for as long as it lives.
        let pipe = machine.at("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        machine.program("cargo", &format!("exec >{pipe:?}; echo started; exec tail -f /dev/null"));
        let mut runner = machine.xtask("test dependencies").spawn().unwrap();
        let mut stage = BufReader::new(fs::File::open(&pipe).unwrap());
        stage.read_line(&mut String::new()).unwrap();
        rustix::process::kill_process(rustix::process::Pid::from_child(&runner), signal).unwrap();
        stage.read_to_end(&mut Vec::new()).unwrap();
        assert!(!runner.wait().unwrap().success());
    }
}

#[test]
fn lead_is_installed_without_compiling_rocksdb() {
    let machine = Machine::new();
    machine.write("checkout/target/release/d-engine-lead", "");
    assert!(machine.run("install-lead prefix").status.success());
    assert!(machine.at("checkout/prefix/bin/d-engine-lead").exists() && !machine.at("calls").exists());
}

#[test]
fn guard_of_a_model_must_be_marked_in_the_code() {
    let machine = Machine::new();
    machine.write("checkout/tests/models/reads.pml", "/*\n * holds:\n * needs: quorum applied\n */");
    machine.write("checkout/server/src/consensus/read.rs", r#"guard!("applied", a) && guard!("quorum")"#);
    assert!(machine.run("test model_guards").status.success());
    machine.write("checkout/server/src/consensus/read.rs", r#"guard!("applied", a) // guard!("quorum")"#);
    let output = machine.run("test model_guards");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("in the code: quorum."), "{output:?}");
}

/// A machine whose checkout is in git, and on which the stages that need only cargo pass.
fn ci_machine() -> Machine {
    let machine = Machine::new();
    machine.program("timeout", "case $* in *ls-remote*) exit 1 ;; esac");
    for program in ["go", "mvn", "npm", "rustup", "unshare", "swift"] {
        machine.program(program, "exit 1");
    }
    machine.write("cache/swift/installed", "");
    machine.write("checkout/kotlin/src/Client.kt", "");
    assert!(Command::new("git").args(["init", "-q"]).current_dir(machine.at("checkout")).status().unwrap().success());
    machine
}

/// The output of CI, if it has this many seconds until only ten minutes of its limit are left.
fn ci(machine: &Machine, seconds: u32) -> String {
    let mut run = machine.xtask(&format!("test --remaining --elapsed-seconds {}", 80 * 60 - seconds));
    String::from_utf8(run.env("ROCKSDB_LIB_DIR", "none").output().unwrap().stdout).unwrap()
}

/// Those of the stages that a run has started, in its order.
fn started(output: &str, stages: &str) -> String {
    let names = output.lines().filter_map(|line| Some(line.split_once("  ")?.0));
    names.filter(|name| stages.split(' ').any(|stage| stage == *name)).collect::<Vec<_>>().join(" ")
}

#[test]
fn late_ci_runs_the_linters_and_names_the_stages_that_it_leaves_out() {
    let output = ci(&ci_machine(), 0);
    let stages = "format build lint simulation_lint client_lint rustdoc upgrade simulation python";
    assert_eq!(started(&output, stages), "format build lint simulation_lint client_lint rustdoc");
    for stage in ["upgrade", "simulation", "python"] {
        assert!(output.contains(&format!("\n{stage}: not run: the time was up")), "{output}");
    }
}

#[test]
fn only_ci_skips_a_stage_and_only_if_it_has_passed_with_the_same_inputs() {
    let machine = ci_machine();
    assert!(machine.run("test uniffi").status.success());
    let output = ci(&machine, 3600);
    assert!(output.contains("uniffi: not run: its inputs have not changed"), "{output}");
    assert!(output.contains("swift: not run: there is no Swift compiler"), "{output}");
    assert_eq!(started(&ci(&machine, 3600), "uniffi swift"), "swift", "it had skipped its work");

    let all = String::from_utf8(machine.run("test --all").stdout).unwrap();
    assert_eq!(started(&all, "uniffi guard"), "uniffi guard");
    assert!(!all.contains("left out"), "{all}");

    machine.write("checkout/kotlin/src/Client.kt", "changed");
    assert_eq!(started(&ci(&machine, 3600), "uniffi"), "uniffi");
    machine.program("cargo", "[ $1 != test ]");
    assert!(!machine.run("test uniffi").status.success());
    assert_eq!(started(&ci(&machine, 3600), "uniffi"), "uniffi", "a failure takes back the earlier pass");
}

#[test]
fn ci_runs_no_stage_because_time_is_left() {
    assert_eq!(started(&ci(&ci_machine(), 3600), "upgrade python exhaustive etcd guard fuzz"), "upgrade python");
}

#[test]
fn stage_that_outlasts_the_time_is_left_out_and_stays_due() {
    let machine = ci_machine();
    machine.program("cargo", "case $* in *uniffi*) exec tail -f /dev/null ;; esac");
    for seconds in [15, 0] {
        let output = ci(&machine, seconds);
        assert!(output.contains("uniffi: not run: the time was up"), "{output}");
    }
}

#[test]
fn running_stage_shows_its_progress() {
    let machine = Machine::new();
    machine.program("cargo", "echo 'PASS [ 0.1s] (7/9) a_test'; exec tail -f /dev/null");
    let mut runner = machine.xtask("test").spawn().unwrap();
    let progress =
        BufReader::new(runner.stdout.take().unwrap()).lines().take(30).any(|it| it.unwrap().contains("(7/9)"));
    runner.kill().unwrap();
    runner.wait().unwrap();
    assert!(progress);
}

#[test]
fn each_checkout_with_a_space_in_its_path_has_a_build_directory_without_one() {
    let machine = Machine::new();
    machine.program("cargo", "echo \"$CARGO_TARGET_DIR\"");
    let [first, again, second] = ["my first", "my first", "my second"].map(|checkout| {
        machine.write(&format!("{checkout}/Cargo.lock"), "");
        let mut build = machine.xtask("binaries d-engine");
        let output = build.env("XTASK_CHECKOUT", machine.at(checkout)).env("ROCKSDB_LIB_DIR", "none").output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    });
    assert!(!first.contains(' '), "{first}");
    assert_eq!(first, again);
    assert_ne!(first, second);
}

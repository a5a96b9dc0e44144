//! The Rust workspace: the server, the CLI, the Rust client and the examples.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::process::{self, CmdExt as _};
use crate::setup::{Isolated, Purpose};
use crate::suite::{NotRun, junit};
use crate::{pgo, platform};

/// With the tests on x86-64 Linux with glibc, these cover every system, architecture and C library.
const OTHER_PLATFORMS: [&str; 3] = ["aarch64-apple-darwin", "aarch64-unknown-linux-musl", "x86_64-pc-windows-gnu"];

/// The packages that `make check` and `make test` build: the server, the CLI, the Rust client and their test harness.
/// tests/integration/repository/builds.rs checks that they share all crates with the workspace.
const CORE: [&str; 10] = [
    "d-engine",
    "d-engine-cli",
    "d-engine-cli-common",
    "d-engine-client",
    "d-engine-common",
    "d-engine-console",
    "d-engine-embedded-tests",
    "d-engine-proto",
    "d-engine-server",
    "d-engine-tests",
];

/// The test binaries of those packages that `make test` runs, beside the unit tests.
const CORE_BINARIES: [&str; 8] =
    ["calls", "client", "cluster", "commands", "embedded", "faults", "released", "repository"];

/// The tests in those binaries that need more than `make test` installs and builds, as a filter for nextest: Prometheus,
/// PostgreSQL, a proxy, Go, an example or `d-engine-lead`.
const NEED_MORE: &str = "package(d-engine-tests) & (
    test(/(^|::)(alerts|prometheus)[:_]|patroni|haproxy|^(balancers|command_line)::/)
    | test(a_member_that_differs_by_one_byte_is_found_by_itself) | test(kubernetes_knows_every_field)
    | test(the_example_of_service_discovery) | test(the_options_of_the_agent_and_the_proxy))";

/// The tests of the stage `rustdoc`. They need cargo's lock on the build directory, and the whole machine.
const RUSTDOC: &str = "package(d-engine-tests) & test(/^(api|doc_examples)::/)";

/// The test that needs the binaries which `make kubernetes` builds.
pub const IN_KUBERNETES: &str = "package(d-engine-tests) & test(the_five_uses_of_the_examples_work_in_a_real_cluster)";

/// What `make demo` says before it compiles everything.
const FIRST_BUILD: &str = "\
The first build takes 5 to 20 minutes on two cores, and less on more. `make test` reuses it.
The demo itself then runs for a few seconds.";

/// A directory in memory, and the free space that tests need there.
const IN_MEMORY: &str = "/dev/shm";
const TEMPORARY_BYTES_PER_CORE: u64 = 2 << 30;

/// Where nextest writes its JUnit report, whatever the build directory is.
pub const NEXTEST_REPORT: &str = "target/nextest/default/junit.xml";

/// The stage `build`: everything that the other stages of `make test-all` run or link.
pub fn build(x: &Checkout) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    Ok(cmd!(x, "cargo build --workspace --all-targets").run()?)
}

/// Builds binaries. They are selected from the whole workspace, and with fault points, so that their dependencies have the
/// features that they have in the tests, and are not compiled again.
pub fn build_binaries(x: &Checkout, binaries: &[&str]) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    let binaries = binaries.iter().flat_map(|binary| ["--bin", binary]);
    Ok(cmd!(x, "cargo build --workspace --features d-engine-embedded-tests/fault-points {binaries...}").run()?)
}

/// Builds as for shipping or measuring.
pub fn build_release(x: &Checkout, selection: &[&str]) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Compiled)?;
    Ok(cmd!(x, "cargo build --release {selection...}").run()?)
}

pub fn lint(x: &Checkout) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    cmd!(x, "cargo clippy --workspace --all-targets -- -D warnings").run()?;
    // The C library has the same name as the crate `d-engine`. With the examples, the dependencies have the features
    // with which clippy has just checked them.
    let doc = cmd!(x, "cargo doc --workspace --exclude d-engine-c --lib --examples --no-deps --keep-going");
    Ok(doc.env("RUSTDOCFLAGS", "-D warnings").run()?)
}

/// The stage `quick_tests`: the unit tests, among them the server's in-process clusters, and the client's tests.
pub fn test_quickly(x: &Checkout) -> Result<()> {
    let programs = Isolated::new(x, Purpose::Check)?;
    nextest_sampled(x, core_targets(&["client"]).chain([only_on(&programs)]), "all()")
}

/// The stage `tests`.
pub fn test(x: &Checkout) -> Result<()> {
    let programs = Isolated::new(x, Purpose::Test)?;
    nextest_sampled(x, test_targets().chain([only_on(&programs)]), &core_filter())
}

/// The stage `exhaustive`: the tests of the stage `tests`, each with its whole range.
pub fn test_exhaustively(x: &Checkout) -> Result<()> {
    let programs = Isolated::new(x, Purpose::Test)?;
    nextest(x, test_targets().chain([only_on(&programs)]), &core_filter())
}

/// The argument of nextest that gives the tests only these programs. The build keeps the user's PATH, on which there may
/// be a compiler cache or another linker.
fn only_on(programs: &Isolated) -> String {
    format!("--config=target.'cfg(all())'.runner=['env', 'PATH={}']", programs.path().display())
}

/// The stage `rustdoc`: runs the examples in the documentation, and compares the public API with the releases.
pub fn test_with_rustdoc(x: &Checkout) -> Result<()> {
    nextest(x, ["--workspace"], RUSTDOC)
}

/// The stage `integrations`: every test in Rust that no other stage runs.
pub fn test_integrations(x: &Checkout) -> Result<()> {
    nextest(x, ["--workspace"], &format!("not (({}) | ({RUSTDOC}) | ({IN_KUBERNETES}))", core_filter()))
}

/// The arguments of cargo that select the unit tests of the [`CORE`] libraries, and these test binaries.
fn core_targets(binaries: &[&str]) -> impl Iterator<Item = String> {
    let packages = CORE.iter().map(|name| format!("--package={name}"));
    packages.chain(["--lib".to_owned()]).chain(binaries.iter().map(|name| format!("--test={name}")))
}

/// The targets of `make test`.
fn test_targets() -> impl Iterator<Item = String> {
    core_targets(&CORE_BINARIES).chain(["--bin=d-engine".to_owned()])
}

/// The tests of `make test`.
fn core_filter() -> String {
    let (packages, binaries) = (CORE.join("|"), CORE_BINARIES.join("|"));
    format!("package(/^({packages})$/) & (kind(lib) | binary(/^(d-engine|{binaries})$/)) - ({NEED_MORE}) - ({RUSTDOC})")
}

/// Runs tests with their whole range.
pub fn nextest(x: &Checkout, targets: impl IntoIterator<Item: AsRef<OsStr>>, filter: &str) -> Result<()> {
    run_nextest(&x.with("EXHAUSTIVE", "1"), 4, targets, filter)
}

/// Runs tests with the samples that the seed chooses. Their files are in memory if there is room, because on a slow or
/// busy disk, an fsync can outlast a leader's lease.
fn nextest_sampled(x: &Checkout, targets: impl IntoIterator<Item: AsRef<OsStr>>, filter: &str) -> Result<()> {
    let x = x.clone();
    if x.setting("TMPDIR").is_none() && suits_tests(IN_MEMORY) {
        x.set_var("TMPDIR", IN_MEMORY);
    }
    run_nextest(&x, 6, targets, filter)
}

/// Whether tests can keep their servers' data in this directory, and run scripts from it.
fn suits_tests(directory: &str) -> bool {
    // ST_RDONLY and ST_NOEXEC. rustix names the second only on Linux.
    const UNSUITABLE: u64 = 0x1 | 0x8;
    let bytes_needed = process::cores() as u64 * TEMPORARY_BYTES_PER_CORE;
    rustix::fs::statvfs(directory)
        .is_ok_and(|it| it.f_bavail * it.f_frsize >= bytes_needed && it.f_flag.bits() & UNSUITABLE == 0)
}

/// Most of the time, a test waits for a timeout or for another process, so several run on each core.
///
/// All runs write the same report, so no two stages may call this at the same time.
fn run_nextest(
    x: &Checkout,
    threads_per_core: usize,
    targets: impl IntoIterator<Item: AsRef<OsStr>>,
    filter: &str,
) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    let threads = (process::cores() * threads_per_core).to_string();
    x.remove_path(NEXTEST_REPORT)?;
    let result =
        cmd!(x, "cargo nextest run {targets...} --status-level pass --test-threads {threads} --filterset {filter}")
            .run();
    if let Ok(xml) = x.read_binary_file(NEXTEST_REPORT) {
        match junit::describe(&String::from_utf8_lossy(&xml)) {
            Ok(description) => println!("{description}"),
            Err(error) => println!("the count of skipped tests: not run: {NEXTEST_REPORT}: {error}"),
        }
    }
    Ok(result?)
}

/// The stage `release`: builds the server as it is shipped.
pub fn test_release(x: &Checkout) -> Result<()> {
    build_release(x, &["--package=d-engine-cli"])?;
    let release = x.release();
    let version = cmd!(x, "{release}/d-engine --version").read()?;
    ensure!(!version.contains("fault points"), "a shipped server must not contain fault points: {version}");
    Ok(())
}

/// The stage `guard`: counts the instructions of the hot paths.
pub fn guard(x: &Checkout, args: &[&str]) -> Result<()> {
    ensure!(cfg!(all(target_arch = "x86_64", target_os = "linux")), NotRun("the counts are those of x86-64 Linux"));
    let (x, release) = (cargo::prepare(x, Rocksdb::Prebuilt)?, x.release());
    cmd!(x, "cargo build --release --package=d-engine-bench --bin=d-engine-guard").run()?;
    // It takes about two minutes.
    Ok(cmd!(x, "timeout --foreground --kill-after=10 900 {release}/d-engine-guard {args...}").run()?)
}

/// The stage `targets`: checks that what is shipped compiles in the configurations that no test runs. Nothing is
/// linked, so it takes only a few minutes.
pub fn check_targets(x: &Checkout, targets: &[String]) -> Result<()> {
    let mut targets: Vec<&str> = targets.iter().map(String::as_str).collect();
    let x = cargo::prepare(x, Rocksdb::Unused)?;
    if targets.is_empty() {
        // Built with the workspace, the client always has TLS. Only a build of its own shows that it compiles without.
        cmd!(x, "cargo check --package d-engine --no-default-features --features client").run()?;
        targets.extend(OTHER_PLATFORMS);
    }
    let added = cmd!(x, "rustup target add").args(&targets).run();
    added.context(NotRun("rustup cannot get the standard libraries of the other platforms"))?;
    for target in targets {
        // Windows has only the clients.
        let servers: &[&str] = if target.contains("-windows-") { &[] } else { &["cli", "lead"] };
        let packages = ["c", "uniffi", "python"].iter().chain(servers).map(|name| format!("--package=d-engine-{name}"));
        cmd!(x, "cargo-zigbuild clippy --locked --target={target} {packages...} -- --deny warnings").run()?;
    }
    Ok(())
}

/// Runs cargo for ARM64 Linux on another architecture. This needs Linux 6.7 or later. Without arguments, it runs tests,
/// which on two cores compile for a quarter of an hour and run for 40 minutes.
pub fn arm64(x: &Checkout, args: &[String]) -> Result<()> {
    let mut args = args.to_vec();
    if args.is_empty() {
        let packages = ["server", "client", "cli", "tests", "embedded-tests"];
        args.extend(["nextest", "run", "--lib"].map(str::to_owned));
        args.extend(packages.map(|name| format!("--package=d-engine-{name}")));
        args.extend(
            ["client", "commands", "calls", "cluster", "embedded", "faults"].map(|name| format!("--test={name}")),
        );
    }
    let target = "aarch64-unknown-linux-gnu";
    platform::add_standard_library(x, target)?;
    let x = x.with("TARGET", target).with("CARGO_BUILD_TARGET", target).with("NEXTEST_PROFILE", "qemu");
    x.set_var("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    // Where QEMU finds the C library.
    x.set_var("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu");
    // Tests start binaries, too. So the kernel itself has to pass them to QEMU, which it does in this namespace only.
    let with_qemu = r#"
        mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
        cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
        exec "$@""#;
    let (x, xtask) = (x.at(&x.caller), env::current_exe()?);
    cmd!(x, "unshare --user --map-root-user --mount sh -ec {with_qemu} sh {xtask} cargo {args...}").exec()
}

pub fn demo(x: &Checkout) -> Result<()> {
    if !x.debug().join("d-engine-demo").exists() {
        println!("{FIRST_BUILD}");
    }
    build_binaries(x, &["d-engine", "d-engine-demo", "d-engine-puppet"])?;
    // The README puts this directory on the PATH, so it is in the checkout wherever the build directory is.
    x.link(x.debug().join("d-engine"), "target/bin/d-engine")?;
    x.cmd(x.debug().join("d-engine-demo")).exec()
}

pub fn example(x: &Checkout, name: &str, args: &[String]) -> Result<()> {
    let binary = format!("d-engine-example-{name}");
    build_binaries(x, &[&binary])?;
    x.at(format!("examples/{name}")).cmd(x.debug().join(binary)).args(args).exec()
}

/// Builds and installs `d-engine`. It contains RocksDB, because loading the prebuilt library would double the time of a
/// short command. Unlike the binary in the packages, it is profile-guided only with `PGO=1`.
pub fn install(x: &Checkout, prefix: &Path) -> Result<()> {
    // The variable may name the prebuilt library, which an installed binary must not load from the user's cache.
    let x = if cfg!(target_os = "linux") { x.with("ROCKSDB_LIB_DIR", "") } else { x.clone() };
    let to = x.destination(prefix);
    let x = cargo::prepare(&x, Rocksdb::Compiled)?;
    let compile = |x: &Checkout, options: &[&str]| {
        cmd!(x, "cargo build {options...} --package d-engine-cli --bin d-engine").run()
    };
    let binary = if pgo::applies_to_server(&x)? {
        let host = platform::host(&x)?;
        pgo::build_server(&x, |x| {
            compile(x, &["--profile", pgo::PROFILE, "--target", &host])?;
            Ok(x.target.join(&host).join(pgo::PROFILE).join("d-engine"))
        })?
    } else {
        compile(&x, &["--profile", "installed"])?;
        x.target.join("installed/d-engine")
    };
    x.install(binary, to.join("bin/d-engine"), 0o755)?;
    println!("installed {}", to.join("bin/d-engine").display());
    let bin = prefix.join("bin");
    if !env::split_paths(&x.var_os("PATH").unwrap_or_default()).any(|directory| directory == bin) {
        println!("add it to your PATH: export PATH=$PATH:{}", bin.display());
    }
    Ok(())
}

pub fn install_lead(x: &Checkout, prefix: &Path) -> Result<()> {
    let cargo = cargo::prepare(x, Rocksdb::Unused)?;
    cmd!(cargo, "cargo build --release --package d-engine-lead").run()?;
    x.install(x.release().join("d-engine-lead"), x.destination(prefix).join("bin/d-engine-lead"), 0o755)
}

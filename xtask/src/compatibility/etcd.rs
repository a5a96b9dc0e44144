//! etcd's own tests, with d-engine in the place of etcd's binary, and the comparison of its recovery procedures.
//!
//! They use fixed ports, name other hosts, and leave servers behind when they fail. So each test gets its own process,
//! network and process namespace, and several can run at once. E2E_JOBS says how many.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use xshell::cmd;

use super::{cached, go_jobs, newest_etcd};
use crate::checkout::Checkout;
use crate::languages::rust;

/// The tests mostly wait, but have deadlines of a few seconds.
const JOBS_DEFAULT: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Suite {
    /// etcd's black-box tests of the API
    Common,
    /// etcd's tests of its binaries
    E2e,
    /// etcd's robustness checks, on three servers whose leaders are killed
    Robustness,
    /// The guide's recovery procedures, on etcd and on d-engine
    Recovery,
}

impl Suite {
    fn name_and_package(self) -> (&'static str, &'static str) {
        match self {
            Self::Common => ("common", "go.etcd.io/etcd/tests/v3/common"),
            Self::E2e => ("e2e", "go.etcd.io/etcd/tests/v3/e2e"),
            Self::Robustness => ("robustness", "."),
            Self::Recovery => ("recovery", "./recovery"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Passed,
    Failed,
    Skipped,
}

/// Runs these suites, or all, on the server in D_ENGINE_PROGRAM, or else on a debug build.
pub fn run(x: &Checkout, suites: &[Suite]) -> Result<()> {
    let server = match x.setting("D_ENGINE_PROGRAM") {
        Some(server) => x.caller.join(server),
        None => rust::build_binaries(x, &["d-engine"]).map(|_| x.debug().join("d-engine"))?,
    };
    let (directory, jobs) = (x.create_dir(cached(x, "E2E_DIRECTORY", "etcd-tests"))?, go_jobs(x));
    let suites = if suites.is_empty() { Suite::value_variants() } else { suites };
    if suites.contains(&Suite::Recovery) {
        x.link(newest_etcd(x)?, directory.join("real-etcd"))?;
    }
    // With one member, and with three and TLS.
    let x = &x.at("tests/external/etcd").with("E2E_TEST_MINIMAL", "true");
    ensure!(has_namespaces(x), "etcd's tests need network and process namespaces");
    x.link(server, directory.join("etcd"))?;
    for tool in ["etcdctl", "etcdutl"] {
        cmd!(x, "go build -p {jobs} -o {directory}/{tool} go.etcd.io/etcd/{tool}/v3").run()?;
    }
    let mut surprises = Vec::new();
    for suite in suites {
        surprises.extend(run_suite(x, *suite, &directory)?);
    }
    ensure!(surprises.is_empty(), "the results differ from tests/external/etcd/failing:\n{}", surprises.join("\n"));
    Ok(())
}

/// Returns how the results differ from the file `failing`, whose tests must fail, while no other may.
fn run_suite(x: &Checkout, suite: Suite, directory: &Path) -> Result<Vec<String>> {
    let ((name, package), jobs) = (suite.name_and_package(), go_jobs(x));
    let (binary, logs) = (directory.join(format!("{name}.test")), directory.join(format!("{name}-logs")));
    cmd!(x, "go test -p {jobs} -c -vet=off -tags e2e -o {binary} {package}").run()?;
    x.remove_path(&logs)?;
    x.create_dir(&logs)?;
    let (list, prefix) = (x.read_file("failing")?, format!("{name}/"));
    let listed = |mark: &str| -> Vec<&str> {
        list.lines().filter_map(|line| line.strip_prefix(mark)?.strip_prefix(prefix.as_str())).collect()
    };
    let (failing, left_out) = (listed(""), listed("skip "));
    // The tests find their certificates relative to their source.
    let x = &x.at(cmd!(x, "go list -f '{{.Dir}}' {package}").read()?);
    let tests = cmd!(x, "{binary} -test.list ^Test").read()?;
    let test = |name: &str| {
        // Some of the failing tests wait forever for a log line.
        let timeout = if failing.contains(&name) { "30s" } else { "10m" };
        let mut command = isolated(x);
        command.arg(&binary).args(["-test.v", "-test.timeout", timeout, "-test.run", &format!("^{name}$")]);
        command.arg("-bin-dir").arg(directory);
        Test { name: name.to_owned(), command, log: logs.join(name) }
    };
    let jobs = x.setting("E2E_JOBS").map_or(Ok(JOBS_DEFAULT), |jobs| jobs.parse()).context("E2E_JOBS")?;
    let started = Instant::now();
    let outcomes = run_all(tests.lines().filter(|name| !left_out.contains(name)).map(test).collect(), jobs.max(1))?;

    let [passed, failed, skipped] = [Outcome::Passed, Outcome::Failed, Outcome::Skipped]
        .map(|counted| outcomes.iter().filter(|(_, outcome)| *outcome == counted).count());
    let (left_out, seconds) = (left_out.len(), started.elapsed().as_secs());
    println!(
        "{name}: {passed} passed, {failed} failed, {skipped} skipped themselves, {left_out} left out; {seconds} s"
    );
    ensure!(passed > 0, "no test has passed: see {}", logs.display());
    let failed: Vec<&str> =
        outcomes.iter().filter(|(_, outcome)| *outcome == Outcome::Failed).map(|(test, _)| test.as_str()).collect();
    let new = failed.iter().filter(|test| !failing.contains(test));
    // CI keeps no logs.
    for test in new.clone() {
        let log = x.read_binary_file(logs.join(test))?;
        println!("{name}/{test}:\n{}", crate::process::tail(&String::from_utf8_lossy(&log), 40));
    }
    let new = new.map(|test| format!("{name}/{test} fails: see {}", logs.join(test).display()));
    let fixed = failing.iter().filter(|test| !failed.contains(test));
    Ok(new.chain(fixed.map(|test| format!("{name}/{test} does not fail: take it off the list"))).collect())
}

/// Whether this machine can isolate the tests.
fn has_namespaces(x: &Checkout) -> bool {
    isolated(x).arg("true").status().is_ok_and(|status| status.success())
}

/// A command that runs its arguments with no network but a loopback interface. All that they start ends with them.
fn isolated(x: &Checkout) -> Command {
    let user: &[&str] = if rustix::process::geteuid().is_root() { &[] } else { &["--user", "--map-root-user"] };
    let script = r#"ip link set lo up && exec "$@""#;
    cmd!(x, "unshare {user...} --net --pid --fork --kill-child sh -c {script} sh").into()
}

struct Test {
    name: String,
    command: Command,
    log: PathBuf,
}

impl Test {
    fn run(mut self) -> Result<(String, Outcome)> {
        crate::process::stop_if_interrupted();
        let (log, temporary) = (File::create(&self.log)?, tempfile::tempdir()?);
        let command = self.command.env("TMPDIR", temporary.path()).stdin(Stdio::null());
        if !command.stdout(log.try_clone()?).stderr(log).status()?.success() {
            return Ok((self.name, Outcome::Failed));
        }
        let has_passed = String::from_utf8_lossy(&fs::read(&self.log)?).contains(&format!("--- PASS: {} ", self.name));
        Ok((self.name, if has_passed { Outcome::Passed } else { Outcome::Skipped }))
    }
}

fn run_all(tests: Vec<Test>, jobs: usize) -> Result<Vec<(String, Outcome)>> {
    let waiting = Mutex::new(tests.into_iter());
    let work = || std::iter::from_fn(|| waiting.lock().ok()?.next()).map(Test::run).collect::<Vec<_>>();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

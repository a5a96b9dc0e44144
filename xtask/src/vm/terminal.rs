//! Runs shell commands as an operator types them, on the host or in the guest.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use xshell::cmd;

use crate::checkout::Checkout;

/// How long a command or a wait may take: long, for an emulated guest on a busy host.
pub const TIMEOUT: Duration = Duration::from_secs(20 * 60);

pub struct Terminal {
    pub x: Checkout,
    /// The command that starts a shell, and takes that shell's command line as its last argument.
    pub login: &'static [&'static str],
}

impl Terminal {
    /// Returns the standard output. The script fails as under `set -e`, which ignores the left side of `&&`.
    pub fn run(&self, script: &str) -> Result<String> {
        match self.attempt(script)? {
            Ok(printed) => Ok(printed),
            Err(output) => bail!("`{script}` failed:\n{output}"),
        }
    }

    /// Fails unless the script succeeds and prints `expected`.
    pub fn prints(&self, script: &str, expected: &str) -> Result<()> {
        let printed = self.run(script)?;
        ensure!(printed == expected, "`{script}` printed:\n{printed}\ninstead of:\n{expected}");
        Ok(())
    }

    /// Fails unless the script fails with `reason` in its output.
    pub fn fails(&self, script: &str, reason: &str) -> Result<()> {
        match self.attempt(script)? {
            Err(output) if output.contains(reason) => Ok(()),
            Ok(output) | Err(output) => bail!("`{script}` did not fail with `{reason}`:\n{output}"),
        }
    }

    /// Repeats the script until it succeeds.
    pub fn until(&self, script: &str) -> Result<()> {
        let started = Instant::now();
        while let Err(output) = self.attempt(script)? {
            ensure!(started.elapsed() < TIMEOUT, "`{script}` still fails after {} s:\n{output}", TIMEOUT.as_secs());
            // Each attempt slows the guest down.
            thread::sleep(Duration::from_secs(3));
        }
        Ok(())
    }

    /// Creates or replaces a text file, and its directory.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        self.run(&format!("install -D -m 644 /dev/stdin {path} <<'END'\n{text}\nEND")).map(drop)
    }

    /// The standard output of a script that succeeds, or all output of one that fails.
    fn attempt(&self, script: &str) -> Result<Result<String, String>> {
        let (x, login, seconds) = (&self.x, self.login, TIMEOUT.as_secs().to_string());
        let shell = cmd!(x, "timeout --verbose {seconds} {login...}").arg(r#"exec bash -eo pipefail -c "$(cat)""#);
        let output = shell.stdin(script).ignore_status().output()?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        Ok(if output.status.success() { Ok(stdout.trim().to_owned()) } else { Err(format!("{stdout}{stderr}")) })
    }
}

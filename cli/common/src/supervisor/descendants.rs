//! Finds, signals and reaps the processes below this one.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

use super::{POLL_INTERVAL, SuperviseError};
use crate::signals::listen;

/// Ends everything below this process at once, and waits until it is gone.
pub(super) async fn kill_descendants() -> Result<(), SuperviseError> {
    let mut changes = listen(Signal::CHILD)?;
    while !reap(|_, _| {}) {
        signal_descendants(Signal::KILL, None);
        // A process that was started meanwhile may be missing from the list.
        let _ = tokio::time::timeout(POLL_INTERVAL, changes.recv()).await;
    }
    Ok(())
}

/// Reaps the children that have ended. Returns true if no child is left, and so no descendant.
pub(super) fn reap(mut each: impl FnMut(Pid, ExitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((process, status))) => each(process, ExitStatus::from_raw(status.as_raw())),
            Ok(None) => return false,
            Err(Errno::INTR) => {}
            Err(_) => return true,
        }
    }
}

/// Sends a signal to all descendants of this process, parents first, so that none goes on with its next step. Where
/// the system does not list them, sends it to the command, if it runs.
pub fn signal_descendants(signal: Signal, command: Option<Pid>) {
    for process in descendants().unwrap_or_else(|| command.into_iter().collect()) {
        // An error means that it has ended, or belongs to another user.
        let _ = kill_process(process, signal);
    }
}

/// On Linux, makes this process the parent of all orphans among its descendants. Fails if the kernel rejects that.
pub fn adopt_orphans() -> Result<(), SuperviseError> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))
        .map_err(|error| SuperviseError::io("cannot become the parent of orphaned processes")(error.into()))?;
    Ok(())
}

/// Returns all descendants of this process, parents first, or `None` where the system does not list its processes.
fn descendants() -> Option<Vec<Pid>> {
    from_proc().or_else(from_ps)
}

struct Process {
    parent: i32,
    /// Its process ids, from the PID namespace of the `/proc` mount down to its own. This process may be in one in
    /// between.
    numbers: Vec<i32>,
}

impl Process {
    fn read(directory: &Path) -> Option<Self> {
        let status = std::fs::read(directory.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let numbers = |name| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().map(str::parse).collect::<Result<Vec<_>, _>>().ok()
        };
        Some(Self { parent: *numbers("PPid:")?.first()?, numbers: numbers("NSpid:")? })
    }

    fn descendants(&self, all: &[Self]) -> Vec<Pid> {
        let level = self.numbers.len() - 1;
        let mut family = vec![self];
        let mut next = 0;
        while let Some(parent) = family.get(next).and_then(|process| process.numbers.first()) {
            family.extend(all.iter().filter(|process| process.parent == *parent));
            next += 1;
        }
        family[1..].iter().filter_map(|process| Pid::from_raw(*process.numbers.get(level)?)).collect()
    }
}

fn from_proc() -> Option<Vec<Pid>> {
    let this = Process::read(Path::new("/proc/self"))?;
    let all: Vec<_> =
        std::fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| Process::read(&entry.path())).collect();
    Some(this.descendants(&all))
}

/// For systems without `/proc`, such as macOS. The options are those of POSIX.
fn from_ps() -> Option<Vec<Pid>> {
    let ps = Command::new("/bin/ps").args(["-A", "-o", "pid=", "-o", "ppid="]).stdout(Stdio::piped()).spawn().ok()?;
    let lister = Pid::from_child(&ps);
    let listed = String::from_utf8(ps.wait_with_output().ok()?.stdout).ok()?;
    let all = listed.lines().filter_map(|line| {
        let (number, parent) = line.trim().split_once(' ')?;
        Some(Process { parent: parent.trim().parse().ok()?, numbers: vec![number.parse().ok()?] })
    });
    let all: Vec<_> = all.filter(|process| process.numbers != [lister.as_raw_pid()]).collect();
    Some(all.iter().find(|process| process.numbers == [getpid().as_raw_pid()])?.descendants(&all))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_child_is_found_before_its_own_child_with_and_without_proc() {
        // Both end with their input.
        let mut child = Command::new("/bin/sh")
            .args(["-c", "sh -c 'echo $$; read _'; exit"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let said = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let family = [Pid::from_child(&child), Pid::from_raw(said.parse().unwrap()).unwrap()];
        for found in [descendants(), from_ps()] {
            let mut found = found.unwrap();
            assert!(!found.contains(&getpid()));
            // Other tests of this process may have children, too.
            found.retain(|process| family.contains(process));
            assert_eq!(found, family);
        }
        child.wait().unwrap();
    }
}

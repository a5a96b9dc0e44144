//! Finds the processes below this one.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, getpid};

/// Returns all descendants of this process, parents first, or `None` where the system does not list its processes.
pub(crate) fn descendants() -> Option<Vec<Pid>> {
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

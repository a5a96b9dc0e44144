//! Where the recordings of a release lie, and how they are packed; and the lists of what the last release has promised.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that names the release that is being recorded.
pub(crate) const RECORD: &str = "D_ENGINE_RECORD";

/// The recordings that only the last release keeps. The others are stored data, which stays.
const PROGRAMS: [&str; 6] =
    ["client", "configuration", "programs.rs", "peers/to-1.txt", "peers/to-2.txt", "peers/to-3.txt"];

/// The recordings of one release: `tests/released/<name>`, named by its commit or version.
#[derive(Clone, Debug)]
pub(crate) struct Release {
    root: PathBuf,
}

impl Release {
    /// Every release that was recorded.
    pub(crate) fn all() -> Vec<Self> {
        let paths = fs::read_dir(home()).unwrap().map(|entry| entry.unwrap().path());
        let others = [lists(), Self::unreleased().root];
        let mut releases: Vec<_> =
            paths.filter(|path| path.is_dir() && !others.contains(path)).map(|root| Self { root }).collect();
        releases.sort_by(|one, other| one.root.cmp(&other.root));
        assert!(!releases.is_empty(), "no release is recorded below {}", home().display());
        releases
    }

    /// What has changed since the last release, and is kept already: the store, if its format is a new one.
    pub(crate) fn unreleased() -> Self {
        Self::named("unreleased")
    }

    /// Every release, and what came after them, if there is a store of it.
    pub(crate) fn all_stores() -> Vec<Self> {
        let unreleased = Some(Self::unreleased()).filter(|unreleased| unreleased.root.exists());
        Self::all().into_iter().chain(unreleased).collect()
    }

    /// The only release whose programs, configurations and conversations are recorded.
    pub(crate) fn last() -> Self {
        let found: Vec<_> =
            Self::all().into_iter().filter(|it| PROGRAMS.iter().any(|at| it.path(at).exists())).collect();
        let [last] = found.try_into().expect("exactly one release has recorded programs");
        last
    }

    pub(crate) fn remove_programs(&self) {
        run(Command::new("rm").args(["--recursive", "--force"]).args(PROGRAMS.map(|at| self.path(at))));
    }

    /// The release of this commit or version, which may still have to be recorded.
    pub(crate) fn named(name: &str) -> Self {
        Self { root: home().join(name) }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.root.join(file)
    }

    pub(crate) fn text(&self, file: &str) -> String {
        let path = self.path(file);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    pub(crate) fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        let path = self.path(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Keeps a directory, without the messages that RocksDB writes for people.
    pub(crate) fn pack(&self, directory: &Path, file: &str) {
        self.write(file, "");
        let mut tar = Command::new("tar");
        tar.args([
            "--create",
            "--sort=name",
            "--mtime=@0",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "--exclude=LOG*",
        ]);
        tar.arg("--use-compress-program=gzip -9n").arg("--file").arg(self.path(file));
        run(tar.arg("--directory").arg(directory).arg("."));
    }

    /// Brings a directory that was kept back, as it was.
    pub(crate) fn unpack(&self, file: &str, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        run(Command::new("tar")
            .arg("--extract")
            .arg("--gzip")
            .arg("--file")
            .arg(self.path(file))
            .arg("--directory")
            .arg(directory));
    }
}

fn home() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released")
}

/// The directory with the API lists of the last release.
pub(crate) fn lists() -> PathBuf {
    home().join("api")
}

/// Panics if a line of the list `tests/released/api/<name>` is neither among those of `today` nor an intended break.
/// While a release is recorded, writes the list instead.
pub(crate) fn promised(name: &str, today: &BTreeSet<String>) {
    let mut lines = tempfile::tempfile().unwrap();
    for line in today {
        writeln!(lines, "{line}").unwrap();
    }
    lines.rewind().unwrap();
    run(Command::new(home().join("check")).arg(name).stdin(lines));
}

/// Runs a command and answers what it prints.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Panics at the first line that is not as it was.
pub(crate) fn same_text(recorded: &str, found: &str, what: &str) {
    let (mut recorded, mut found) = (recorded.lines(), found.lines());
    loop {
        match (recorded.next(), found.next()) {
            (None, None) => return,
            (was, is) => assert_eq!(was, is, "{what} is not what it was: recorded, and found now"),
        }
    }
}

/// The checkout that this is part of.
pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().into()
}

/// Every file below `directory`, in the order of their names.
pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries.into_iter().flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

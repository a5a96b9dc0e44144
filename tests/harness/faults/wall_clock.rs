//! A wall clock of a node's own: libfaketime shifts the time of day that the process reads by the offset in a file, and
//! leaves the monotonic clocks alone. That is the effect of a step by an operator or a time server.

use std::path::{Path, PathBuf};

use crate::cluster::Node;

/// The wall clock of one node.
#[derive(Clone, Debug)]
pub struct WallClock {
    offset: PathBuf,
}

impl WallClock {
    /// Gives the node a wall clock of its own, from its next start on. Its offset is kept in a file in `directory`.
    ///
    /// # Panics
    /// When libfaketime is not installed: see `scripts/xtask setup`.
    #[must_use]
    pub fn give(node: &mut Node, directory: &Path) -> Self {
        let clock = Self { offset: directory.join(format!("n{}-wall-clock", node.id)) };
        clock.step(0);
        node.set_environment("LD_PRELOAD", libfaketime());
        node.set_environment("FAKETIME_TIMESTAMP_FILE", &clock.offset);
        node.set_environment("FAKETIME_NO_CACHE", "1");
        node.set_environment("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        clock
    }

    /// Sets the clock `offset` seconds ahead of the machine's.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn step(&self, offset: i64) {
        // By renaming, so that the node never reads half a file.
        let new = self.offset.with_extension("new");
        std::fs::write(&new, format!("{offset:+}\n")).expect("the offset can be written");
        std::fs::rename(&new, &self.offset).expect("the offset can be replaced");
    }
}

/// The package's library for programs with threads. It is loaded directly, because the command `faketime` keeps data in
/// shared memory that outlives it, and refuses to start if it finds that of another process.
///
/// # Panics
/// When it is not installed: see `scripts/xtask setup`.
#[must_use]
pub fn libfaketime() -> PathBuf {
    const WITHIN: &str = "faketime/libfaketimeMT.so.1";
    // Debian has it in the directory of its architecture, and Fedora in /usr/lib64.
    let directories = ["/usr/lib", "/usr"].into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let library = directories.map(|directory| directory.path().join(WITHIN)).find(|path| path.exists());
    library.expect("faketime is installed: see scripts/xtask setup")
}

//! The result of the work: a ledger in a file, shared by all processes, that refuses a leader that was superseded.
//!
//! It stands for any system outside of the cluster that can compare two numbers: a storage device, a database, a
//! switch. It never asks the cluster: it only needs the greatest token it has seen.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::path::PathBuf;

/// A fencing token: the revision at which the leader announced itself. A later leader has a greater one, also after a
/// restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Why an entry was refused.
#[derive(Debug)]
pub enum LedgerError {
    /// An entry with a greater token exists: the caller no longer leads.
    Superseded {
        /// The greatest token so far.
        by: Token,
    },
    /// The file cannot be used.
    Io(std::io::Error),
}

impl From<std::io::Error> for LedgerError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

/// A step of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The token of the leader that did it.
    pub token: Token,
    /// The node that did it.
    pub node: u32,
}

/// The ledger.
#[derive(Clone, Debug)]
pub struct Ledger {
    path: PathBuf,
}

impl Ledger {
    /// The ledger in a file, which need not exist.
    #[must_use]
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Adds an entry, unless there is one with a greater token. Comparing and writing are one step.
    ///
    /// # Errors
    /// [`LedgerError::Superseded`], or an error of the file.
    pub fn enter(&self, entry: Entry) -> Result<(), LedgerError> {
        let mut file = OpenOptions::new().create(true).read(true).append(true).open(&self.path)?;
        // Unlocked when the file is closed.
        file.lock()?;
        if let Some(last) = entries(&mut file)?.last()
            && last.token > entry.token
        {
            return Err(LedgerError::Superseded { by: last.token });
        }
        let Entry { token: Token(token), node } = entry;
        file.write_all(format!("{token} {node}\n").as_bytes())?;
        Ok(())
    }

    /// All entries, in their order.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn entries(&self) -> std::io::Result<Vec<Entry>> {
        match File::open(&self.path) {
            Ok(mut file) => {
                file.lock_shared()?;
                entries(&mut file)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

fn entries(file: &mut File) -> std::io::Result<Vec<Entry>> {
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let entry = |line: &str| {
        let mut numbers = line.split(' ').map_while(|number| number.parse().ok());
        let token = Token(numbers.next()?);
        Some(Entry { token, node: u32::try_from(numbers.next()?).ok()? })
    };
    Ok(text.lines().map_while(entry).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

    use super::*;

    #[test]
    fn entries_with_a_superseded_token_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = Ledger::at(directory.path().join("ledger"));
        let entry = |token, node| Entry { token: Token(token), node };
        assert!(ledger.entries().unwrap().is_empty());
        for fine in [entry(5, 1), entry(5, 1), entry(9, 2), entry(10, 3)] {
            ledger.enter(fine).unwrap();
        }
        for late in [entry(5, 1), entry(9, 2)] {
            assert!(matches!(ledger.enter(late), Err(LedgerError::Superseded { by: Token(10) })));
        }
        assert_eq!(ledger.entries().unwrap().len(), 4);
    }
}

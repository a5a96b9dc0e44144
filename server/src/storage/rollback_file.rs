//! The file in which a member whose disk was rolled back records what it has lost, until it has caught up.
//!
//! It has one line: the incarnation of the data directory in hexadecimal, and the term and index of the last lost entry.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::layout::ROLLED_BACK_FILE;
use super::{LogPosition, StorageError, io_error};

/// The file of one data directory, whether or not it exists.
#[derive(Debug)]
pub(crate) struct RollbackFile {
    path: PathBuf,
    incarnation: u64,
    lost: Option<LogPosition>,
}

impl RollbackFile {
    /// Reads the file. One that an earlier incarnation has left behind is removed. Blocks.
    pub(crate) fn open(data_directory: &Path, incarnation: u64) -> Result<Self, StorageError> {
        let mut file = Self { path: data_directory.join(ROLLED_BACK_FILE), incarnation, lost: None };
        let bytes = match fs::read(&file.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(file),
            Err(error) => return Err(io_error("read", &file.path, &error)),
        };
        let (owner, lost) = parse(&bytes).ok_or_else(|| StorageError::Corrupt {
            what: "record of a rollback".into(),
            path: file.path.clone(),
            message: "expected an incarnation, a term and an index".into(),
        })?;
        file.lost = Some(lost);
        if owner != incarnation {
            file.save(None)?;
        }
        Ok(file)
    }

    /// The last entry that the member has acknowledged and lost.
    pub(crate) fn lost(&self) -> Option<LogPosition> {
        self.lost
    }

    /// Records another entry durably, or removes the file. Blocks, unless nothing changes.
    pub(crate) fn save(&mut self, lost: Option<LogPosition>) -> Result<(), StorageError> {
        match lost {
            _ if lost == self.lost => {}
            Some(lost) => self.write(lost).map_err(|error| io_error("write", &self.path, &error))?,
            None => fs::remove_file(&self.path).map_err(|error| io_error("remove", &self.path, &error))?,
        }
        self.lost = lost;
        Ok(())
    }

    fn write(&self, lost: LogPosition) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let mut file = File::create(&new)?;
        writeln!(file, "{:016x} {} {}", self.incarnation, lost.term, lost.index)?;
        file.sync_all()?;
        fs::rename(new, &self.path)?;
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}

fn parse(bytes: &[u8]) -> Option<(u64, LogPosition)> {
    let words: Vec<&str> = str::from_utf8(bytes).ok()?.split_whitespace().collect();
    let [incarnation, term, index] = words[..] else { return None };
    let lost = LogPosition { term: term.parse::<u64>().ok()?.into(), index: index.parse::<u64>().ok()?.into() };
    Some((u64::from_str_radix(incarnation, 16).ok()?, lost))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_counts_only_for_the_incarnation_that_wrote_it() {
        let directory = tempfile::tempdir().unwrap();
        let (path, open) = (directory.path().join(ROLLED_BACK_FILE), |id| RollbackFile::open(directory.path(), id));
        let lost = Some(LogPosition { term: 3.into(), index: 17.into() });
        open(0xab).unwrap().save(lost).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "00000000000000ab 3 17\n", "later releases read this");
        assert_eq!(open(0xab).unwrap().lost(), lost);
        assert_eq!(open(0xcd).unwrap().lost(), None);
        assert!(!path.exists());

        fs::write(&path, "00000000000000ab 3").unwrap();
        assert!(matches!(open(0xab), Err(StorageError::Corrupt { .. })));
    }
}

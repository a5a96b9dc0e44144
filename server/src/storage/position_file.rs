//! A file in which a member records log positions that must survive a restart, such as the positions of entries that
//! the member lost when its disk was rolled back.
//!
//! The file has one line: the incarnation of the data directory in hexadecimal, and the term and index of each
//! position.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::{LogPosition, StorageError, descriptors, io_error};
use crate::storage::durable_file;

/// A file that holds `N` positions, and a copy of them in memory. Without positions, the file does not exist.
#[derive(Debug)]
pub(crate) struct PositionFile<const N: usize> {
    path: PathBuf,
    incarnation: u64,
    positions: Option<[LogPosition; N]>,
}

impl<const N: usize> PositionFile<N> {
    /// Reads the file, and removes it if an earlier incarnation wrote it, because its positions then refer to a log
    /// that is gone. Blocks.
    pub(crate) fn open(path: PathBuf, incarnation: u64) -> Result<Self, StorageError> {
        let mut file = Self { path, incarnation, positions: None };
        let bytes = match fs::read(&file.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(file),
            Err(error) => return Err(io_error("read", &file.path, &error)),
        };
        let (file_incarnation, positions) = parse(&bytes).ok_or_else(|| StorageError::Corrupt {
            what: "record of log positions".into(),
            path: file.path.clone(),
            message: "expected an incarnation, and a term and an index for each position".into(),
        })?;
        // Set even for another incarnation: `save(None)` removes the file only if the positions change.
        file.positions = Some(positions);
        if file_incarnation != incarnation {
            file.save(None)?;
        }
        Ok(file)
    }

    pub(crate) fn positions(&self) -> Option<[LogPosition; N]> {
        self.positions
    }

    /// Records new positions durably; `None` removes the file. Blocks, unless nothing changes.
    pub(crate) fn save(&mut self, positions: Option<[LogPosition; N]>) -> Result<(), StorageError> {
        match positions {
            _ if positions == self.positions => {}
            Some(positions) => {
                descriptors::retry_on_fd_exhaustion(|| self.write(positions))
                    .map_err(|error| io_error("write", &self.path, &error))?;
            }
            None => fs::remove_file(&self.path).map_err(|error| io_error("remove", &self.path, &error))?,
        }
        self.positions = positions;
        Ok(())
    }

    fn write(&self, positions: [LogPosition; N]) -> io::Result<()> {
        let positions = positions.map(|LogPosition { term, index }| format!("{term} {index}"));
        let line = format!("{:016x} {}\n", self.incarnation, positions.join(" "));
        durable_file::replace(&self.path, &self.path.with_extension("new"), line)
    }
}

fn parse<const N: usize>(bytes: &[u8]) -> Option<(u64, [LogPosition; N])> {
    let mut words = str::from_utf8(bytes).ok()?.split_whitespace();
    let incarnation = u64::from_str_radix(words.next()?, 16).ok()?;
    let numbers: Vec<u64> = words.map(str::parse).collect::<Result<_, _>>().ok()?;
    let (pairs, []) = numbers.as_chunks() else { return None };
    let pairs: [[u64; 2]; N] = pairs.try_into().ok()?;
    Some((incarnation, pairs.map(|[term, index]| LogPosition { term: term.into(), index: index.into() })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_another_incarnation_is_discarded() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("POSITIONS");
        let open = |incarnation| PositionFile::open(path.clone(), incarnation);
        let positions = Some([LogPosition { term: 3.into(), index: 17.into() }]);
        open(0xab).unwrap().save(positions).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "00000000000000ab 3 17\n", "later releases read this");
        assert_eq!(open(0xab).unwrap().positions(), positions);
        assert_eq!(open(0xcd).unwrap().positions(), None);
        assert!(!path.exists());

        fs::write(&path, "00000000000000ab 3").unwrap();
        assert!(matches!(open(0xab), Err(StorageError::Corrupt { .. })));
    }
}

//! A snapshot's manifest: its log position, its membership, and the length and checksum of each file.
//!
//! ```text
//! MANIFEST     "d-engine snapshot 1\n" · crc32c of the rest: u32 little-endian · SnapshotManifest (protobuf)
//! ```

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use bytes::Buf;
use d_engine_proto::{LogIndex, Term, v1};
use prost::Message;

use super::Snapshot;
use crate::storage::{LogPosition, StorageError, durable_file, file_checksum, io_error};

pub(super) const FILE: &str = "MANIFEST";
const MAGIC: &[u8] = b"d-engine snapshot 1\n";
const FILES_MAX: usize = 65_536;
/// A manifest cannot tell this position from a missing one. It is that of a founding member's initial membership.
pub(super) const NO_POSITION: LogPosition = LogPosition { term: Term(0), index: LogIndex(0) };

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Manifest {
    wire: v1::SnapshotManifest,
}

impl Manifest {
    pub(super) fn new(wire: v1::SnapshotManifest) -> Result<Self, String> {
        if (LogPosition { term: Term(wire.term), index: LogIndex(wire.index) }) == NO_POSITION {
            return Err("it names no log entry".into());
        }
        if wire.files.len() > FILES_MAX {
            return Err(format!("it has {} files, more than {FILES_MAX}", wire.files.len()));
        }
        for file in &wire.files {
            let path = Path::new(&file.path);
            let stays_in_snapshot = path.components().all(|part| matches!(part, Component::Normal(_)));
            if !stays_in_snapshot || file.path.is_empty() || path == Path::new(FILE) {
                return Err(format!("invalid file name in the snapshot: {:?}", file.path));
            }
        }
        Ok(Self { wire })
    }

    /// Describes the files below `directory`, and makes them durable. A file is not read if its checksum is known:
    /// [saved](file_checksum) in an extended attribute, or listed by the `earlier` snapshot, which shares the file by a
    /// hard link. But if `earlier` is corrupt, all files are read, and have to match their known checksums. The state
    /// machine may share the corrupt file, which must not get a new, valid checksum.
    pub(super) fn describe_directory(
        directory: &Path,
        earlier: Option<&Snapshot>,
        position: LogPosition,
        membership: Option<&(LogPosition, bytes::Bytes)>,
    ) -> Result<Self, StorageError> {
        let known_checksum = |name: &Path| {
            let shared = earlier.and_then(|earlier| hard_linked_file(directory, name, earlier));
            shared
                .map(|file| (file.bytes, file.crc32c))
                .or_else(|| file_checksum::load_from_xattr(&directory.join(name)))
        };
        let (mut files, is_earlier_corrupt) = (Vec::new(), earlier.is_some_and(Snapshot::is_corrupt));
        let trusted_checksum = |name: &Path| if is_earlier_corrupt { None } else { known_checksum(name) };
        describe_files(directory, Path::new(""), &trusted_checksum, &mut files)
            .map_err(|error| io_error("read", directory, &error))?;
        for file in files.iter().filter(|_| is_earlier_corrupt) {
            if known_checksum(Path::new(&file.path)).is_some_and(|expected| expected != (file.bytes, file.crc32c)) {
                let message = "the file is corrupt, and the state machine uses the same file".into();
                return Err(corrupt_snapshot_error(&directory.join(&file.path), message));
            }
        }
        files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        let wire = v1::SnapshotManifest {
            id: fastrand::u64(1..),
            term: position.term.get(),
            index: position.index.get(),
            membership_term: membership.map_or(0, |(position, _)| position.term.get()),
            membership_index: membership.map_or(0, |(position, _)| position.index.get()),
            membership: membership.map(|(_, bytes)| bytes.clone()).unwrap_or_default(),
            files,
        };
        Self::new(wire).map_err(|message| corrupt_snapshot_error(directory, message))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        Self::new(v1::SnapshotManifest::decode(bytes).map_err(|error| error.to_string())?)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.wire.encode_to_vec()
    }

    pub(super) fn read(directory: &Path) -> Result<Self, StorageError> {
        let path = directory.join(FILE);
        let bytes = fs::read(&path).map_err(|error| io_error("read", &path, &error))?;
        let truncated = || corrupt_snapshot_error(&path, "truncated".into());
        let mut rest = bytes
            .strip_prefix(MAGIC)
            .ok_or_else(|| corrupt_snapshot_error(&path, "it does not describe a snapshot".into()))?;
        let checksum = rest.try_get_u32_le().map_err(|_| truncated())?;
        if checksum != crc32c::crc32c(rest) {
            return Err(corrupt_snapshot_error(&path, "checksum mismatch".into()));
        }
        Self::decode(rest).map_err(|message| corrupt_snapshot_error(&path, message))
    }

    /// Writes the manifest into `directory`. On return, the manifest and everything else in the directory are durable.
    pub(super) fn write(&self, directory: &Path) -> Result<(), StorageError> {
        let path = directory.join(FILE);
        let body = self.encode();
        let content = [MAGIC, &crc32c::crc32c(&body).to_le_bytes(), &body].concat();
        let written = durable_file::overwrite(&path, content).and_then(|()| sync_directories(directory));
        written.map_err(|error| io_error("write", &path, &error))
    }

    pub(super) fn verify(&self, directory: &Path) -> Result<(), StorageError> {
        for file in self.files() {
            let path = directory.join(&file.path);
            let found = length_and_checksum(&path).map_err(|error| io_error("read", &path, &error))?;
            if found != (file.bytes, file.crc32c) {
                let message = match found.0 == file.bytes {
                    true => "checksum mismatch".to_owned(),
                    false => format!("it has {} bytes instead of {}", found.0, file.bytes),
                };
                return Err(corrupt_snapshot_error(&path, message));
            }
        }
        Ok(())
    }

    pub(super) fn id(&self) -> u64 {
        self.wire.id
    }

    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { term: Term(self.wire.term), index: LogIndex(self.wire.index) }
    }

    /// The last membership, encoded, with its position.
    pub(crate) fn membership(&self) -> Option<(LogPosition, &[u8])> {
        let (term, index) = (Term(self.wire.membership_term), LogIndex(self.wire.membership_index));
        (!self.wire.membership.is_empty()).then_some((LogPosition { term, index }, &self.wire.membership))
    }

    pub(super) fn files(&self) -> &[v1::SnapshotFile] {
        &self.wire.files
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files().iter().map(|file| file.bytes).fold(0, u64::saturating_add)
    }
}

pub(super) fn length_and_checksum(path: &Path) -> io::Result<(u64, u32)> {
    let mut length_and_crc = (0, 0);
    file_checksum::update_from_reader(&mut File::open(path)?, &mut length_and_crc)?;
    Ok(length_and_crc)
}

/// Fsyncs the files below `root/subdirectory`, and appends their descriptions to `files`. `known` returns the length
/// and checksum of a file that need not be read.
fn describe_files(
    root: &Path,
    subdirectory: &Path,
    known: &dyn Fn(&Path) -> Option<(u64, u32)>,
    files: &mut Vec<v1::SnapshotFile>,
) -> io::Result<()> {
    for entry in fs::read_dir(root.join(subdirectory))? {
        let entry = entry?;
        let name = subdirectory.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            describe_files(root, &name, known, files)?;
            continue;
        }
        let path = entry.path();
        File::open(&path)?.sync_all()?;
        let (bytes, crc32c) = known(&name).map_or_else(|| length_and_checksum(&path), Ok)?;
        let name = name.to_str().ok_or_else(|| io::Error::other("a file name is not valid UTF-8"))?;
        files.push(v1::SnapshotFile { path: name.to_owned(), bytes, crc32c });
    }
    Ok(())
}

/// An earlier snapshot's description of a file below `directory`, if the two share the file by a hard link.
fn hard_linked_file<'a>(directory: &Path, name: &Path, earlier: &'a Snapshot) -> Option<&'a v1::SnapshotFile> {
    let file = earlier.manifest.files().iter().find(|file| Path::new(&file.path) == name)?;
    let (ours, theirs) = (fs::metadata(directory.join(name)).ok()?, fs::metadata(earlier.directory.join(name)).ok()?);
    let inode_and_length = |metadata: &fs::Metadata| (metadata.dev(), metadata.ino(), metadata.len());
    (inode_and_length(&ours) == inode_and_length(&theirs) && ours.len() == file.bytes).then_some(file)
}

/// Fsyncs a directory and all directories below it.
pub(super) fn sync_directories(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_directories(&entry.path())?;
        }
    }
    File::open(directory)?.sync_all()
}

pub(super) fn corrupt_snapshot_error(path: &Path, message: String) -> StorageError {
    StorageError::Corrupt { what: "snapshot".into(), path: PathBuf::from(path), message }
}

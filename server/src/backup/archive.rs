//! Writes and reads an *archive*, the file format of a backup. Numbers are big-endian, and every change of the format
//! needs a new format version.
//!
//! ```text
//! archive   = magic version:u32 frame*
//! frame     = kind:u8 length:u32 crc32c:u32 payload           the checksum covers kind, length and payload
//! kind 1    manifest    an ArchiveManifest: first, once
//! kind 4    name        of a custom state machine: second, once, only in version 2
//! kind 2    chunk       bytes of the manifest's files, concatenated in order
//! kind 3    end         bytes:u64 crc32c:u32 of everything before the frame: last, once
//! ```
//! The manifest has the lengths of the files. An archive without its end frame is incomplete. If an etcd client has
//! saved the archive, etcd's trailer follows: zeros up to a multiple of 512 bytes, and a SHA-256 of everything before.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use d_engine_proto::v1;
use prost::Message;

use super::{BackupError, io_error};

const MAGIC: &[u8; 16] = b"d-engine archive";
/// The newest known format, which a custom state machine's archive uses. Older releases reject it, instead of mistaking
/// its files for the key-value store's.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// The format of the key-value store's archive.
const KV_FORMAT_VERSION: u32 = 1;

const HEADER_BYTES: usize = MAGIC.len() + 4;
const FRAME_HEADER_BYTES: usize = 9;
const KIND_MANIFEST: u8 = 1;
const KIND_CHUNK: u8 = 2;
const KIND_END: u8 = 3;
const KIND_NAME: u8 = 4;
const END_BYTES: usize = 12;

/// Clients of etcd expect the length of a snapshot, without its SHA-256, to be a multiple of this.
const ETCD_ALIGNMENT_BYTES: usize = 512;
const SHA256_BYTES: usize = 32;

/// The payload size of every chunk except the last.
const CHUNK_BYTES: usize = 256 << 10;
/// Longest payload that is accepted: a manifest lists files, of which there are hundreds at most.
const PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// Writes an archive of the manifest's files, which are in `directory`. After each file was read, `check` gets its
/// name, the open file, and its length and CRC-32C. If `check` fails, the archive has no end frame. `custom_name` is
/// the name of the state machine, unless that is the key-value store.
pub(super) fn write(
    manifest: &v1::ArchiveManifest,
    custom_name: Option<&str>,
    directory: &Path,
    out: &mut impl Write,
    check: impl Fn(&str, &File, (u64, u32)) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let failed = |error| io_error("save", Path::new("the archive"))(error);
    let mut writer = FrameWriter { out, bytes: 0, checksum: 0 };
    let version = if custom_name.is_some() { FORMAT_VERSION } else { KV_FORMAT_VERSION };
    writer.write_raw(MAGIC).and_then(|()| writer.write_raw(&version.to_be_bytes())).map_err(failed)?;
    writer.write_frame(KIND_MANIFEST, &manifest.encode_to_vec()).map_err(failed)?;
    if let Some(name) = custom_name {
        writer.write_frame(KIND_NAME, name.as_bytes()).map_err(failed)?;
    }
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    for v1::ArchiveFile { name, bytes } in &manifest.files {
        let path = directory.join(name);
        let mut file = File::open(&path).map_err(io_error("save", &path))?.take(*bytes);
        let mut checksum = 0;
        loop {
            let free_bytes = CHUNK_BYTES - chunk.len();
            let bytes_read =
                file.by_ref().take(free_bytes as u64).read_to_end(&mut chunk).map_err(io_error("save", &path))?;
            checksum = crc32c::crc32c_append(checksum, &chunk[chunk.len() - bytes_read..]);
            if chunk.len() == CHUNK_BYTES {
                writer.write_frame(KIND_CHUNK, &chunk).map_err(failed)?;
                chunk.clear();
            }
            if bytes_read < free_bytes {
                break;
            }
        }
        if file.limit() != 0 {
            let error = io::Error::new(ErrorKind::UnexpectedEof, "the file was truncated while it was being read");
            return Err(io_error("save", &path)(error));
        }
        check(name, file.get_ref(), (*bytes, checksum))?;
    }
    if !chunk.is_empty() {
        writer.write_frame(KIND_CHUNK, &chunk).map_err(failed)?;
    }
    let end = end_payload(writer.bytes, writer.checksum);
    writer.write_frame(KIND_END, &end).and_then(|()| writer.out.flush()).map_err(failed)
}

/// The number of zeros that etcd's clients expect after an archive of this many bytes.
pub(crate) fn etcd_padding_bytes(bytes: u64) -> usize {
    let remainder = bytes % ETCD_ALIGNMENT_BYTES as u64;
    if remainder == 0 { 0 } else { ETCD_ALIGNMENT_BYTES - usize::try_from(remainder).unwrap_or_default() }
}

pub(super) fn encoded_length(manifest: &v1::ArchiveManifest, custom_name: Option<&str>) -> u64 {
    let file_bytes: u64 = manifest.files.iter().map(|file| file.bytes).sum();
    // The manifest frame, the end frame, and the chunks.
    let frames = 2 + file_bytes.div_ceil(CHUNK_BYTES as u64);
    let name_frame_bytes = custom_name.map_or(0, |name| FRAME_HEADER_BYTES + name.len());
    (HEADER_BYTES + manifest.encoded_len() + name_frame_bytes + END_BYTES) as u64
        + frames * FRAME_HEADER_BYTES as u64
        + file_bytes
}

struct FrameWriter<'a, W: Write> {
    out: &'a mut W,
    bytes: u64,
    checksum: u32,
}

impl<W: Write> FrameWriter<'_, W> {
    fn write_frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let header = frame_header(kind, payload);
        self.write_raw(&header)?;
        self.write_raw(payload)
    }

    fn write_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        self.out.write_all(bytes)
    }
}

fn end_payload(bytes: u64, checksum: u32) -> Vec<u8> {
    [&bytes.to_be_bytes()[..], &checksum.to_be_bytes()].concat()
}

fn frame_header(kind: u8, payload: &[u8]) -> [u8; FRAME_HEADER_BYTES] {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[0] = kind;
    // Payloads are far below 4 GiB.
    header[1..5].copy_from_slice(&u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..5]), payload);
    header[5..].copy_from_slice(&checksum.to_be_bytes());
    header
}

/// An open archive, whose manifest was read.
pub struct Archive {
    path: PathBuf,
    input: BufReader<Box<dyn Read + Send + Sync>>,
    /// The length of everything read so far. It and `checksum`, its CRC-32C, must match the end frame.
    bytes: u64,
    checksum: u32,
    manifest: v1::ArchiveManifest,
    custom_name: Option<String>,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("path", &self.path).field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl Archive {
    /// Opens the file and reads its manifest.
    ///
    /// # Errors
    /// A [`BackupError`] whose variant tells whether the file is not an archive, too new, truncated or corrupt.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(io_error("open", path))?;
        Self::receive(file, path)
    }

    /// As [`open`](Self::open), for an archive from a stream, such as standard input. `path` is used only in errors.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn receive(input: impl Read + Send + Sync + 'static, path: &Path) -> Result<Self, BackupError> {
        let input: Box<dyn Read + Send + Sync> = Box::new(input);
        let (input, manifest) = (BufReader::with_capacity(CHUNK_BYTES, input), v1::ArchiveManifest::default());
        let mut archive = Self { path: path.to_owned(), input, bytes: 0, checksum: 0, manifest, custom_name: None };
        let has_magic = match archive.input.fill_buf() {
            Ok(start) => {
                let length = start.len().min(MAGIC.len());
                start[..length] == MAGIC[..length]
            }
            // A directory can be opened like a file. Report that it is not an archive, not an I/O error.
            Err(error) if error.kind() == ErrorKind::IsADirectory => false,
            Err(error) => return Err(io_error("read", path)(error)),
        };
        if !has_magic {
            return Err(BackupError::Foreign { path: archive.path });
        }
        let mut header = [0; HEADER_BYTES];
        archive.read_checksummed(&mut header)?;
        let version = (&header[MAGIC.len()..]).get_u32();
        if version > FORMAT_VERSION {
            return Err(BackupError::Newer { path: archive.path, found: version });
        }
        let (kind, payload) = archive.read_frame()?;
        let manifest = v1::ArchiveManifest::decode(&payload[..]).ok().filter(|_| kind == KIND_MANIFEST);
        archive.manifest = manifest.ok_or_else(|| archive.corrupt("its manifest cannot be decoded"))?;
        if version > KV_FORMAT_VERSION {
            let (kind, name) = archive.read_frame()?;
            let name = String::from_utf8(name).ok().filter(|_| kind == KIND_NAME);
            archive.custom_name = Some(name.ok_or_else(|| archive.corrupt("it does not name its state machine"))?);
        }
        // Unpacking must not write outside its directory. Only a custom state machine may have subdirectories.
        let stays_inside_snapshot = |name: &str| match archive.custom_name {
            Some(_) => name.split('/').all(|part| !["", ".", ".."].contains(&part)),
            None => !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\\', '\0']),
        };
        if !archive.manifest.files.iter().all(|file| stays_inside_snapshot(&file.name)) {
            return Err(archive.corrupt("its manifest names files outside the snapshot"));
        }
        Ok(archive)
    }

    /// The description of the archive.
    #[must_use]
    pub fn manifest(&self) -> &v1::ArchiveManifest {
        &self.manifest
    }

    /// The name of the custom state machine that has saved its files; `None` for the key-value store.
    #[must_use]
    pub fn custom_state_machine(&self) -> Option<&str> {
        self.custom_name.as_deref()
    }

    /// Bytes of the whole archive, as `d-engine` writes it.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        encoded_length(&self.manifest, self.custom_state_machine())
    }

    /// Reads the archive to its end and checks every byte.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn verify(self) -> Result<(), BackupError> {
        self.read(|_| Ok(Box::new(io::sink())))
    }

    /// As [`unpack_files`](Self::unpack_files), but rejects the archive of a custom state machine.
    pub(crate) fn unpack(self, directory: &Path) -> Result<(), BackupError> {
        match self.custom_name {
            Some(name) => Err(BackupError::Custom { path: self.path, name }),
            None => self.unpack_files(directory),
        }
    }

    /// Writes the files into `directory`, which exists; on return they are durable. After an error, the directory's
    /// content is useless.
    pub(super) fn unpack_files(self, directory: &Path) -> Result<(), BackupError> {
        let paths: Vec<_> = self.manifest.files.iter().map(|file| directory.join(&file.name)).collect();
        for parent in paths.iter().filter_map(|path| path.parent()).filter(|parent| *parent != directory) {
            fs::create_dir_all(parent).map_err(io_error("create", parent))?;
        }
        self.read(|name| Ok(Box::new(BufWriter::new(File::create_new(directory.join(name))?))))?;
        for path in &paths {
            File::open(path).and_then(|file| file.sync_all()).map_err(io_error("sync", path))?;
        }
        File::open(directory).and_then(|file| file.sync_all()).map_err(io_error("sync", directory))
    }

    /// Copies each file of the manifest to the writer that `open` returns for its name, and then checks the end frame.
    fn read(mut self, open: impl Fn(&str) -> io::Result<Box<dyn Write>>) -> Result<(), BackupError> {
        let files = std::mem::take(&mut self.manifest.files);
        let mut chunk: Vec<u8> = Vec::new();
        let mut chunk_offset = 0;
        for v1::ArchiveFile { name, bytes } in files {
            let failed = |source| BackupError::Io { action: "write", path: PathBuf::from(&name), source };
            let mut out = open(&name).map_err(failed)?;
            let mut bytes_left = bytes;
            while bytes_left > 0 {
                if chunk_offset == chunk.len() {
                    chunk = match self.read_frame()? {
                        (KIND_CHUNK, chunk) if !chunk.is_empty() => chunk,
                        _ => return Err(self.corrupt("files listed in its manifest are missing")),
                    };
                    chunk_offset = 0;
                }
                let part_bytes = usize::try_from(bytes_left).unwrap_or(usize::MAX).min(chunk.len() - chunk_offset);
                out.write_all(&chunk[chunk_offset..chunk_offset + part_bytes]).map_err(failed)?;
                chunk_offset += part_bytes;
                bytes_left -= part_bytes as u64;
            }
            out.flush().map_err(failed)?;
        }
        let expected = end_payload(self.bytes, self.checksum);
        let (kind, end) = self.read_frame()?;
        if chunk_offset != chunk.len() || kind != KIND_END || end != expected {
            return Err(self.corrupt("its trailer does not match its contents"));
        }
        let mut rest = Vec::new();
        let result = self.input.by_ref().take((ETCD_ALIGNMENT_BYTES + SHA256_BYTES) as u64).read_to_end(&mut rest);
        result.map_err(|source| BackupError::Io { action: "read", path: self.path.clone(), source })?;
        let padding = etcd_padding_bytes(self.bytes);
        let has_etcd_trailer = rest.len() == padding + SHA256_BYTES && rest[..padding].iter().all(|byte| *byte == 0);
        // The SHA-256 is not verified, because the archive's own checksums already cover the data.
        if rest.is_empty() || has_etcd_trailer {
            Ok(())
        } else {
            Err(self.corrupt("unexpected data follows its trailer"))
        }
    }

    fn read_frame(&mut self) -> Result<(u8, Vec<u8>), BackupError> {
        let at = self.bytes;
        let mut header = [0; FRAME_HEADER_BYTES];
        self.read_checksummed(&mut header)?;
        let length = (&header[1..]).get_u32() as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(self.corrupt(&format!("the length at byte {at} is invalid")));
        }
        let mut payload = vec![0; length];
        self.read_checksummed(&mut payload)?;
        if frame_header(header[0], &payload) != header {
            return Err(self.corrupt(&format!("the checksum at byte {at} does not match")));
        }
        Ok((header[0], payload))
    }

    fn read_checksummed(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        match self.input.read_exact(buffer) {
            Ok(()) => {
                self.bytes += buffer.len() as u64;
                self.checksum = crc32c::crc32c_append(self.checksum, buffer);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                let bytes = fs::metadata(&self.path).map_or(self.bytes, |file| file.len());
                Err(BackupError::Truncated { path: self.path.clone(), bytes })
            }
            Err(source) => Err(BackupError::Io { action: "read", path: self.path.clone(), source }),
        }
    }

    fn corrupt(&self, what: &str) -> BackupError {
        BackupError::Damaged { path: self.path.clone(), what: what.to_owned() }
    }
}

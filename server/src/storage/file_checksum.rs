//! Saves the length and checksum of a file in an extended attribute of the file.
//!
//! A snapshot's manifest lists the length and the checksum of each file. The writer of a large immutable file computes
//! them while the file is still in the page cache, and saves them in the attribute, which all hard links share. A copy
//! of the file has no attribute, and some file systems do not support attributes: the file is then read when its
//! checksum is needed.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use bytes::Buf;
use rustix::fs::{XattrFlags, fsetxattr, getxattr};

/// The attribute: the length as `u64` and the CRC-32C as `u32`, both little-endian.
const ATTRIBUTE: &str = "user.d-engine.crc32c";
const ATTRIBUTE_BYTES: usize = 12;
/// The size of the read buffer: modest, because the buffer is zeroed for each file, and most files are small.
const BUFFER_BYTES: usize = 64 << 10;

/// Reads `file` from its position to its end, and updates the length and the checksum. After an error, they cover the
/// bytes that were read before it.
pub(crate) fn update_from_reader(file: &mut impl Read, (length, crc32c): &mut (u64, u32)) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            bytes_read => {
                *crc32c = crc32c::crc32c_append(*crc32c, &buffer[..bytes_read]);
                *length += bytes_read as u64;
            }
        }
    }
}

/// Saves the length and checksum of an immutable file, if its file system supports extended attributes.
pub(crate) fn save_in_xattr(file: &File, (length, crc32c): (u64, u32)) {
    let value = [&length.to_le_bytes()[..], &crc32c.to_le_bytes()].concat();
    // If this fails, the file is read again when its checksum is needed.
    let _ = fsetxattr(file, ATTRIBUTE, &value, XattrFlags::empty());
}

/// Reads a file that was just written, and saves its length and checksum. A failure only costs time later.
pub(crate) fn compute_and_save_in_xattr(path: &Path) {
    let mut length_and_checksum = (0, 0);
    if load_from_xattr(path).is_none()
        && let Ok(mut file) = File::open(path)
        && update_from_reader(&mut file, &mut length_and_checksum).is_ok()
    {
        save_in_xattr(&file, length_and_checksum);
    }
}

/// The saved length and checksum of the file at `path`. `None` if there are none, or if the file has a different
/// length.
pub(crate) fn load_from_xattr(path: &Path) -> Option<(u64, u32)> {
    let mut value = [0_u8; ATTRIBUTE_BYTES];
    let value_len = getxattr(path, ATTRIBUTE, &mut value).ok()?;
    let mut value = &value[..value_len];
    let saved = (value.try_get_u64_le().ok()?, value.try_get_u32_le().ok()?);
    (fs::metadata(path).ok()?.len() == saved.0).then_some(saved)
}

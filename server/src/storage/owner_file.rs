//! The file that says which node a snapshot directory belongs to.
//!
//! It has one line: a checksum of the rest, the node ID, the node's incarnation in hexadecimal, and the name of its
//! state machine.

use std::fs;
use std::io;
use std::path::Path;

use d_engine_proto::NodeId;

use crate::storage::durable_file;

pub(crate) const OWNER_FILE: &str = "OWNER";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SnapshotOwner {
    pub(crate) node_id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) state_machine: String,
}

impl SnapshotOwner {
    /// `None` if the file is missing, or was not written completely. Blocks.
    pub(crate) fn read(directory: &Path) -> Option<Self> {
        let text = fs::read_to_string(directory.join(OWNER_FILE)).ok()?;
        let mut words = text.strip_suffix('\n')?.splitn(4, ' ').skip(1);
        let owner = Self {
            node_id: NodeId(words.next()?.parse().ok()?),
            incarnation: u64::from_str_radix(words.next()?, 16).ok()?,
            state_machine: words.next()?.to_owned(),
        };
        // This also verifies the checksum.
        (owner.line() == text).then_some(owner)
    }

    /// Overwrites the file in place, so that the former owner is erased even if the disk is full. Blocks.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        durable_file::overwrite(&directory.join(OWNER_FILE), self.line())
    }

    fn line(&self) -> String {
        let content = format!("{} {:016x} {}", self.node_id, self.incarnation, self.state_machine);
        format!("{:08x} {content}\n", crc32c::crc32c(content.as_bytes()))
    }
}

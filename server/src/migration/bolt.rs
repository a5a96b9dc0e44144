//! Reads a bbolt file, the format of etcd's database and snapshots. The file is a B+tree of buckets, each of them a
//! B+tree of keys. Numbers are little-endian.
//!
//! ```text
//! page    = id:u64 flags:u16 count:u16 overflow:u32 body          continues over `overflow` further pages
//! meta    = magic:u32 version:u32 page_size:u32 flags:u32 bucket freelist:u64 pages:u64 transaction:u64 fnv1a:u64
//! branch  = (position:u32 key_bytes:u32 child:u64)* key*
//! leaf    = (flags:u32 position:u32 key_bytes:u32 value_bytes:u32)* (key value)*
//! bucket  = root:u64 sequence:u64 [page]                          root 0: the only page follows inline
//! ```
//!
//! Only the two meta pages have checksums, so no other number is trusted: a walk reads each page at most once, and the
//! elements of a page may not overlap. Time and memory are therefore bounded by the size of the file.
//!
//! The crates that read this format either map the file and trust its offsets, or load all of it into memory.

pub(super) mod writer;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use super::MigrationError;
use crate::backup::{BackupError, io_error};

const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;
/// The length of a meta page up to the end of its checksum.
const META_BYTES: usize = 80;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
/// The flag of a leaf element whose value is a bucket.
const BUCKET_ELEMENT: u32 = 1;
/// A branch has at least two children, so no file is large enough for a deeper tree.
const DEPTH_MAX: usize = 64;
/// The size limit for a tree node: a page with its overflow pages. Real nodes stay far below it: bbolt splits an
/// oversized node that has more than four values, and etcd advises against values above 10 MiB.
const NODE_BYTES_MAX: u64 = 256 << 20;

/// How many bytes of a file [`is_etcd_snapshot`] needs.
pub const SIGNATURE_BYTES: usize = PAGE_HEADER_BYTES + MAGIC.len();

/// Whether a file that begins with these bytes is in the format of etcd's snapshots.
#[must_use]
pub fn is_etcd_snapshot(start: &[u8]) -> bool {
    start.get(PAGE_HEADER_BYTES..SIGNATURE_BYTES) == Some(&MAGIC[..])
}

#[derive(Debug)]
pub(super) struct BoltDb {
    file: File,
    path: PathBuf,
    meta: Meta,
}

#[derive(Clone, Copy, Debug)]
struct Meta {
    page_bytes: u64,
    root_page: u64,
    /// The number of pages, including free ones.
    pages: u64,
    transaction_id: u64,
}

/// A top-level bucket's header, with its inline page if it has one.
pub(super) struct Bucket(Bytes);

/// Called with each key and value of a bucket, and with the number of bytes that the walk has read so far.
type Visit<'a> = dyn FnMut(Bytes, Bytes, u64) -> Result<(), MigrationError> + 'a;

impl BoltDb {
    /// Reads the meta pages of a file of `length` bytes. `path` is used only in errors.
    pub(super) fn open(file: File, path: &Path, length: u64) -> Result<Self, MigrationError> {
        let truncated = || MigrationError::from(BackupError::Truncated { path: path.to_owned(), bytes: length });
        let read_meta = |offset: u64| {
            let mut page = [0; META_BYTES];
            if offset + META_BYTES as u64 > length {
                return Err(truncated());
            }
            file.read_exact_at(&mut page, offset).map_err(io_error("read", path))?;
            Meta::decode(&page)
                .ok_or_else(|| MigrationError::corrupt(path, format!("the meta page at byte {offset} is invalid")))
        };
        // bbolt's commits alternate between two meta pages. The page with the higher transaction ID is current.
        let first = read_meta(0)?;
        let second = read_meta(first.page_bytes)?;
        let meta = if second.transaction_id > first.transaction_id { second } else { first };
        if meta.pages > length / meta.page_bytes {
            return Err(truncated());
        }
        Ok(Self { file, path: path.to_owned(), meta })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes of all pages, including free ones.
    pub(super) fn bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    pub(super) fn corruption_error(&self, what: impl Into<String>) -> MigrationError {
        MigrationError::corrupt(&self.path, what.into())
    }

    pub(super) fn bucket(&self, name: &str) -> Result<Option<Bucket>, MigrationError> {
        let mut found = None;
        let mut visit = |key: Bytes, value, _| {
            if key == name {
                found = Some(Bucket(value));
            }
            Ok(())
        };
        Walk::new(self, BUCKET_ELEMENT, &mut visit).visit_tree(self.meta.root_page, 0)?;
        Ok(found)
    }

    /// Visits the keys of a bucket in ascending order. A bucket that does not exist has none.
    pub(super) fn for_each(
        &self,
        bucket: &str,
        mut visit: impl FnMut(Bytes, Bytes, u64) -> Result<(), MigrationError>,
    ) -> Result<(), MigrationError> {
        let Some(Bucket(stored)) = self.bucket(bucket)? else { return Ok(()) };
        let mut walk = Walk::new(self, 0, &mut visit);
        let invalid = || self.corruption_error(format!("the header of bucket {bucket} is invalid"));
        let root = stored.get(..BUCKET_HEADER_BYTES).ok_or_else(invalid)?.get_u64_le();
        // Root page 0 marks an inline bucket, whose only leaf follows the header.
        if root != 0 {
            return walk.visit_tree(root, 0);
        }
        match Node::decode(stored.slice(BUCKET_HEADER_BYTES..)) {
            Some(Node::Leaf(elements)) => walk.visit_leaf(elements),
            _ => Err(invalid()),
        }
    }

    /// The value of a key in a small bucket.
    pub(super) fn get(&self, bucket: &str, wanted_key: &str) -> Result<Option<Bytes>, MigrationError> {
        let mut found = None;
        self.for_each(bucket, |key, value, _| {
            if key == wanted_key {
                found = Some(value);
            }
            Ok(())
        })?;
        Ok(found)
    }
}

impl Meta {
    fn decode(page: &[u8; META_BYTES]) -> Option<Self> {
        let (mut fields, mut checksum) = page[PAGE_HEADER_BYTES..].split_at(META_BYTES - PAGE_HEADER_BYTES - 8);
        // A fuzzer would never get past the checksum.
        let is_intact = fnv1a(fields) == checksum.get_u64_le() || cfg!(fuzzing);
        if !is_etcd_snapshot(page) || !is_intact {
            return None;
        }
        let [_magic, version, page_bytes, _flags] = [(); 4].map(|()| fields.get_u32_le());
        let [root_page, _sequence, _freelist, pages, transaction_id] = [(); 5].map(|()| fields.get_u64_le());
        let is_valid = version == VERSION && page_bytes.is_power_of_two() && (1 << 9..=1 << 24).contains(&page_bytes);
        is_valid.then_some(Self { page_bytes: page_bytes.into(), root_page, pages, transaction_id })
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

struct Walk<'a> {
    bolt: &'a BoltDb,
    /// The flags that every leaf element must have: etcd nests no buckets.
    flags: u32,
    visit: &'a mut Visit<'a>,
    /// One bit for each page that was read.
    seen: Vec<u64>,
    read_bytes: u64,
    last_key: Bytes,
}

impl<'a> Walk<'a> {
    fn new(bolt: &'a BoltDb, flags: u32, visit: &'a mut Visit<'a>) -> Self {
        Self { bolt, flags, visit, seen: Vec::new(), read_bytes: 0, last_key: Bytes::new() }
    }

    fn visit_tree(&mut self, id: u64, depth: usize) -> Result<(), MigrationError> {
        if depth > DEPTH_MAX {
            return Err(self
                .bolt
                .corruption_error(format!("the tree above page {id} has more than {DEPTH_MAX} levels")));
        }
        match Node::decode(self.read(id)?) {
            Some(Node::Branch(children)) if !children.is_empty() => {
                children.into_iter().try_for_each(|child| self.visit_tree(child, depth + 1))
            }
            Some(Node::Leaf(elements)) if depth == 0 || !elements.is_empty() => self.visit_leaf(elements),
            _ => Err(self.bolt.corruption_error(format!("page {id} is not a valid branch or leaf"))),
        }
    }

    fn visit_leaf(&mut self, elements: Vec<Element>) -> Result<(), MigrationError> {
        for Element { flags, key, value } in elements {
            if flags != self.flags || key <= self.last_key {
                return Err(self.bolt.corruption_error("a key is out of order or has invalid flags"));
            }
            self.last_key = key.clone();
            (self.visit)(key, value, self.read_bytes)?;
        }
        Ok(())
    }

    #[expect(clippy::cast_possible_truncation, reason = "sizes are at most NODE_BYTES_MAX, and a word has 64 pages")]
    fn read(&mut self, id: u64) -> Result<Bytes, MigrationError> {
        let BoltDb { file, path, meta: Meta { page_bytes, pages, .. } } = self.bolt;
        // Pages 0 and 1 are the meta pages.
        if !(2..*pages).contains(&id) {
            return Err(self.bolt.corruption_error(format!("it refers to page {id}, but has {pages} pages")));
        }
        let mut node = vec![0; *page_bytes as usize];
        file.read_exact_at(&mut node, id * page_bytes).map_err(io_error("read", path))?;
        let (stored_id, page_count) = ((&node[..8]).get_u64_le(), u64::from((&node[12..]).get_u32_le()) + 1);
        if stored_id != id || page_count > pages - id || page_count * page_bytes > NODE_BYTES_MAX {
            return Err(self.bolt.corruption_error(format!("the header of page {id} is invalid")));
        }
        for page in id..id + page_count {
            let (word, bit) = ((page / 64) as usize, 1 << (page % 64));
            if word >= self.seen.len() {
                self.seen.resize(word + 1, 0);
            }
            if self.seen[word] & bit != 0 {
                return Err(self.bolt.corruption_error(format!("it refers to page {page} twice")));
            }
            self.seen[word] |= bit;
        }
        node.resize((page_count * page_bytes) as usize, 0);
        let overflow = &mut node[*page_bytes as usize..];
        file.read_exact_at(overflow, (id + 1) * page_bytes).map_err(io_error("read", path))?;
        self.read_bytes += page_count * page_bytes;
        Ok(node.into())
    }
}

enum Node {
    Branch(Vec<u64>),
    Leaf(Vec<Element>),
}

struct Element {
    flags: u32,
    key: Bytes,
    value: Bytes,
}

impl Node {
    fn decode(page: Bytes) -> Option<Self> {
        let mut header = page.get(8..PAGE_HEADER_BYTES)?;
        let (kind, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
        let mut taken_until = PAGE_HEADER_BYTES + count * ELEMENT_BYTES;
        let elements = page.get(PAGE_HEADER_BYTES..taken_until)?.chunks(ELEMENT_BYTES).enumerate();
        // `take` returns the next `bytes` of the page, for the element `index`. bbolt writes keys and values
        // contiguously, so a key's stored `position`, which is relative to its element's header, must point at exactly
        // those bytes. A value has no stored position.
        let mut take = |index: usize, position: Option<u32>, bytes: u32| {
            let start = taken_until;
            let expected = start - PAGE_HEADER_BYTES - index * ELEMENT_BYTES;
            taken_until = start.checked_add(bytes as usize).filter(|end| *end <= page.len())?;
            position.is_none_or(|position| position as usize == expected).then(|| page.slice(start..taken_until))
        };
        match kind {
            BRANCH_PAGE => {
                let children = elements.map(|(index, mut element)| {
                    let [position, key_bytes] = [(); 2].map(|()| element.get_u32_le());
                    take(index, Some(position), key_bytes).map(|_| element.get_u64_le())
                });
                children.collect::<Option<_>>().map(Self::Branch)
            }
            LEAF_PAGE => {
                let elements = elements.map(|(index, mut element)| {
                    let [flags, position, key_bytes, value_bytes] = [(); 4].map(|()| element.get_u32_le());
                    let key = take(index, Some(position), key_bytes)?;
                    Some(Element { flags, key, value: take(index, None, value_bytes)? })
                });
                elements.collect::<Option<_>>().map(Self::Leaf)
            }
            _ => None,
        }
    }
}

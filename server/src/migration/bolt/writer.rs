//! Writes a bbolt file from front to back, with one unfinished node for each level of a tree in memory.
//!
//! ```text
//! meta | meta | freelist | the nodes of each bucket, children before their parent | the root, which lists the buckets
//! ```
//!
//! The meta pages come first, but record the root page and the page count, which are known only at the end. So the
//! caller first makes a dry run, in which only the lengths of the values matter, and passes the resulting
//! [`PageLayout`] to the real run.

use std::io::{self, Write};
use std::mem;

use bytes::BufMut;

use super::{BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_BYTES, LEAF_PAGE, MAGIC, PAGE_HEADER_BYTES, VERSION, fnv1a};

/// bbolt takes the page size from the file, not from the machine.
const PAGE_BYTES: usize = 4096;
/// A node is written once it is this large. With several pages per node, little is lost to padding, which counts
/// against etcd's quota. Tests use small nodes to get deep trees.
const NODE_BYTES: usize = if cfg!(any(test, fuzzing)) { 256 } else { 8 * PAGE_BYTES };
/// The fewest children of a branch: bbolt panics when it rebalances a node that has no sibling.
const CHILDREN_MIN: usize = 2;
const META_PAGE: u16 = 4;
const FREELIST_PAGE: u16 = 16;
/// The page ID of the freelist, which follows the two meta pages.
const FREELIST_ID: u64 = 2;

/// The root page and the page count, which the meta pages at the start of the file record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::migration) struct PageLayout {
    root: u64,
    pages: u64,
}

impl PageLayout {
    pub(in crate::migration) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// A key and its value. In a branch, the value is the page of the child.
type Element = (Vec<u8>, Vec<u8>);

#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    bytes: usize,
}

pub(in crate::migration) struct BoltWriter<W> {
    out: W,
    pages_written: u64,
    /// The unfinished node at each level of the current bucket, from the leaf upwards.
    levels: Vec<Node>,
    buckets: Vec<Element>,
}

impl<W: Write> BoltWriter<W> {
    /// Writes the two meta pages and an empty freelist. The dry run passes the default `layout`.
    pub(in crate::migration) fn begin(out: W, layout: PageLayout) -> io::Result<Self> {
        let mut writer = Self { out, pages_written: 0, levels: vec![Node::default()], buckets: Vec::new() };
        for transaction_id in 0..2 {
            let mut meta = MAGIC.to_vec();
            [VERSION, narrow(PAGE_BYTES)?, 0].into_iter().for_each(|field| meta.put_u32_le(field));
            [layout.root, 0, FREELIST_ID, layout.pages, transaction_id]
                .into_iter()
                .for_each(|field| meta.put_u64_le(field));
            let checksum = fnv1a(&meta);
            meta.put_u64_le(checksum);
            writer.write_page(META_PAGE, 0, &meta)?;
        }
        writer.write_page(FREELIST_PAGE, 0, &[])?;
        Ok(writer)
    }

    /// Adds a key to the current bucket. Keys must ascend.
    pub(in crate::migration) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.push(0, (key, value))
    }

    /// Writes the unfinished nodes of the current bucket, records it under `name`, and begins the next bucket.
    pub(in crate::migration) fn end_bucket(&mut self, name: &str) -> io::Result<()> {
        let mut level = 0;
        let root = loop {
            let elements = mem::take(&mut self.levels[level]).elements;
            if level + 1 == self.levels.len() {
                break match &elements[..] {
                    // A top branch with a single child is not written: that child becomes the root.
                    [(_, only_child)] if level > 0 => only_child.clone(),
                    _ => self.write_node(level, 0, &elements)?.to_le_bytes().to_vec(),
                };
            }
            self.flush_node(level, &elements)?;
            level += 1;
        };
        self.levels.truncate(1);
        // A bucket's header is its root page, followed by a sequence number, which stays 0.
        self.buckets.push((name.into(), [root, vec![0; 8]].concat()));
        Ok(())
    }

    pub(in crate::migration) fn finish(mut self) -> io::Result<PageLayout> {
        let mut buckets = mem::take(&mut self.buckets);
        buckets.sort();
        let root = self.write_node(0, BUCKET_ELEMENT, &buckets)?;
        self.out.flush()?;
        Ok(PageLayout { root, pages: self.pages_written })
    }

    /// Adds an element to the unfinished node at `level` (0 is the leaf), and writes that node once it is full.
    fn push(&mut self, level: usize, element: Element) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let node = &mut self.levels[level];
        node.bytes += ELEMENT_BYTES + element.0.len() + element.1.len();
        node.elements.push(element);
        // A full branch passes its last children on to the next branch. That branch may be the last of its level, and
        // must still have `CHILDREN_MIN` children.
        let held_back = if level == 0 { 0 } else { CHILDREN_MIN };
        if node.bytes < NODE_BYTES || node.elements.len() < 2 * held_back {
            return Ok(());
        }
        let mut full = mem::take(node).elements;
        let rest = full.split_off(full.len() - held_back);
        self.flush_node(level, &full)?;
        rest.into_iter().try_for_each(|element| self.push(level, element))
    }

    /// Writes a node, unless it is empty, and adds it to its parent.
    fn flush_node(&mut self, level: usize, elements: &[Element]) -> io::Result<()> {
        let Some((first_key, _)) = elements.first() else { return Ok(()) };
        let page = self.write_node(level, 0, elements)?;
        self.push(level + 1, (first_key.clone(), page.to_le_bytes().to_vec()))
    }

    /// Writes a leaf (`level` 0), whose elements get these `flags`, or a branch. Returns its page ID.
    fn write_node(&mut self, level: usize, flags: u32, elements: &[Element]) -> io::Result<u64> {
        let mut body = vec![0; elements.len() * ELEMENT_BYTES];
        body.reserve(elements.iter().map(|(key, value)| key.len() + value.len()).sum());
        for (index, (key, value)) in elements.iter().enumerate() {
            let header_offset = index * ELEMENT_BYTES;
            // bbolt counts the offset of a key from the start of its element's header.
            let (key_offset, key_bytes) = (narrow(body.len() - header_offset)?, narrow(key.len())?);
            body.extend_from_slice(key);
            let mut header = &mut body[header_offset..];
            if level == 0 {
                [flags, key_offset, key_bytes, narrow(value.len())?]
                    .into_iter()
                    .for_each(|field| header.put_u32_le(field));
                body.extend_from_slice(value);
            } else {
                header.put_u32_le(key_offset);
                header.put_u32_le(key_bytes);
                header.put_slice(value);
            }
        }
        self.write_page(if level == 0 { LEAF_PAGE } else { BRANCH_PAGE }, narrow(elements.len())?, &body)
    }

    fn write_page(&mut self, kind: u16, count: u16, body: &[u8]) -> io::Result<u64> {
        let (id, bytes) = (self.pages_written, PAGE_HEADER_BYTES + body.len());
        let page_count = bytes.div_ceil(PAGE_BYTES);
        let mut header = id.to_le_bytes().to_vec();
        header.put_u16_le(kind);
        header.put_u16_le(count);
        header.put_u32_le(narrow(page_count - 1)?);
        for part in [&header[..], body, &[0; PAGE_BYTES][..page_count * PAGE_BYTES - bytes]] {
            self.out.write_all(part)?;
        }
        self.pages_written += page_count as u64;
        Ok(id)
    }
}

fn narrow<T: TryFrom<usize>>(number: usize) -> io::Result<T> {
    T::try_from(number).map_err(|_| io::Error::other("a record is too large for etcd's format"))
}

#[cfg(test)]
mod tests {
    use super::super::BoltDb;
    use super::*;

    #[test]
    fn trees_round_trip_without_single_child_branches() {
        for key_count in 0..150_u8 {
            let elements: Vec<Element> =
                (0..key_count).map(|key| (vec![key; 30], vec![key; usize::from(key) * 30])).collect();
            let write = |layout| {
                let mut bytes = Vec::new();
                let mut writer = BoltWriter::begin(&mut bytes, layout).unwrap();
                elements.iter().cloned().for_each(|(key, value)| writer.put(key, value).unwrap());
                writer.end_bucket("key").unwrap();
                writer.end_bucket("empty").unwrap();
                (writer.finish().unwrap(), bytes)
            };
            // The first pass computes the layout that the second pass writes.
            let (layout, bytes) = write(write(PageLayout::default()).0);
            assert_eq!(layout.bytes(), bytes.len() as u64);
            // Bytes 8..12 of a page are its flags (1 = branch) and its element count, each a little-endian `u16`.
            assert!(bytes.chunks(PAGE_BYTES).all(|page| page[8..12] != [1, 0, 1, 0]), "{key_count} keys");
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&bytes).unwrap();
            let (bolt, mut found) = (BoltDb::open(file, "file".as_ref(), layout.bytes()).unwrap(), Vec::new());
            let result = bolt.for_each("key", |key, value, _| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(())
            });
            result.unwrap();
            assert!(found == elements, "{key_count} keys");
        }
    }
}

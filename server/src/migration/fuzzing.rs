//! Exposes the private readers and writers of etcd's file formats to the fuzz targets in `tests/fuzz`.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use d_engine_proto::Revision;

use super::bolt::writer::{BoltWriter, PageLayout};
use super::extension::Fingerprint;
use super::{EtcdutlRestore, MigrationError, wal};

/// The name of a bucket, and its keys and values in ascending order.
pub type Bucket = (&'static str, Vec<(Vec<u8>, Vec<u8>)>);

/// A bbolt file with these buckets.
pub fn database(buckets: &[Bucket]) -> io::Result<Vec<u8>> {
    let write = |layout, out: &mut dyn io::Write| {
        let mut writer = BoltWriter::begin(out, layout)?;
        for (name, entries) in buckets {
            entries.iter().cloned().try_for_each(|(key, value)| writer.put(key, value))?;
            writer.end_bucket(name)?;
        }
        writer.finish()
    };
    let mut file = Vec::new();
    // The inner call is a dry run that computes the page layout, with which the real file begins.
    write(write(PageLayout::default(), &mut io::sink())?, &mut file)?;
    Ok(file)
}

/// The fingerprint of the leases, users and roles in `buckets`, and of a history with this length and last revision.
pub fn fingerprint(buckets: &[Bucket], change_count: u64, last_revision: Revision) -> Vec<u8> {
    let mut fingerprint = Fingerprint::new(change_count, last_revision);
    buckets.iter().flat_map(|(_, entries)| entries).for_each(|(key, value)| fingerprint.add(key, value));
    fingerprint.finish()
}

/// Counts the writes after `applied_index` in the WAL in `directory`, for a database whose set of leases is empty.
pub fn unapplied_writes(directory: &Path, applied_index: u64) -> Result<u64, MigrationError> {
    wal::count_unapplied_writes(directory, applied_index, &BTreeSet::new())
}

/// Whether the WAL in `directory` is as `etcdutl snapshot restore` leaves it.
pub fn is_from_etcdutl(directory: &Path) -> Result<bool, MigrationError> {
    Ok(EtcdutlRestore::find(directory, Some(directory))?.is_some())
}

//! Options that all RocksDB instances share.

use std::path::Path;

use rocksdb::{BlockBasedOptions, DBPath, Error, LogLevel, Options};

/// The size limit of RocksDB's info log, `LOG`, and the number of such files that are kept.
const INFO_LOG_BYTES_MAX: usize = 1 << 20;
const INFO_LOGS_MAX: usize = 2;
/// RocksDB's `MANIFEST` lists the tables (SST files), and logs every change to that list. At this size, RocksDB
/// rewrites the file with only the current list. The default of 1 GiB is too much, because each snapshot has a copy.
const MANIFEST_BYTES_MAX: usize = 1 << 20;

/// The format of tables (SST files) that every release writes. It is pinned because a newer RocksDB may default to a
/// format that an older release cannot read, whether in a snapshot that it receives or after a downgrade.
const TABLE_FORMAT_VERSION: i32 = 7;

pub(super) fn table_defaults() -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT_VERSION);
    table
}

/// The base options for the database that holds the key-value store's MVCC history.
#[cfg(not(simulation))]
pub(super) fn defaults() -> Options {
    let mut options = Options::default();
    // Each Raft snapshot opens a copy of the database. By default, opening starts 15 threads. Their stacks take 120 MiB
    // of the process's resource limits, and RocksDB aborts the process if a thread cannot start.
    options.set_max_file_opening_threads(1);
    options
}

/// The base options in a simulation:
/// - No automatic compactions and a fixed host ID, so that a snapshot's size depends on no other thread or host name.
/// - No flush on close, because only a simulated crash closes a store that has unflushed data.
/// - Opening is cheap, because simulated nodes restart about every second.
#[cfg(simulation)]
#[expect(clippy::expect_used, reason = "the text is constant")]
pub(super) fn defaults() -> Options {
    const SIMULATED: &str = "disable_auto_compactions=true; db_host_id=simulated; avoid_flush_during_shutdown=true; \
                             allow_fallocate=false; max_file_opening_threads=1";
    static PARSED: std::sync::OnceLock<Options> = std::sync::OnceLock::new();
    let parse = || {
        let mut options = Options::default().get_options_from_string(SIMULATED).expect("RocksDB knows them");
        options.set_info_logger(rocksdb::InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
        options
    };
    PARSED.get_or_init(parse).clone()
}

pub(super) fn limit_info_log_and_manifest_size(options: &mut Options) {
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(INFO_LOGS_MAX);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    // 0 turns off the periodic statistics.
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
}

/// Makes the next write or flush fail once a RocksDB compaction has found the disk full. Otherwise RocksDB would retry
/// the compaction, and writes that wait for it would block silently until there is space: the node would hang instead
/// of stopping.
///
/// RocksDB retries only if the database has a single storage path. So this gives one column family a path of its own,
/// which counts as a second one even though `path` is the database's own directory (`DBImpl::Open`,
/// `ErrorHandler::IsBGWorkStopped`).
pub(super) fn fail_when_disk_is_full(family: &mut Options, path: &Path) -> Result<(), Error> {
    family.set_cf_paths(&[DBPath::new(path, u64::MAX)?]);
    Ok(())
}

//! `d-engine snapshot`: backups. Saving talks to a node; the rest works on files, without any server.

mod current;
mod etcd;
mod members;
mod restore;
mod save;
mod survivor;

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Subcommand, ValueEnum, value_parser};
use d_engine_cli_common::units::{self, format_age, format_size};
use d_engine_common::text::parse_duration;
use d_engine_proto::v1::ArchiveManifest;
use d_engine_server::backup::{Archive, BackupError};
use d_engine_server::clock::unix_time;
use d_engine_server::migration::etcd_member_directory;
use d_engine_server::storage::has_log;
use serde_json::json;

use self::save::{Keep, save, save_to_output};
use crate::args::{ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::runtime::block_on;
use crate::umask::deny_group_and_other_users;
use crate::{output, table};
use etcd::{Input, ReadArgs};

/// The argument that stands for standard output, or standard input.
const STANDARD: &str = "-";

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a backup from the first endpoint that is ready, and verify it
    ///
    /// The backup has every write that was acknowledged before the command began. With `--consistency eventual`, the
    /// member does not first catch up with the leader, so the most recent writes may be missing.
    Save {
        /// File to create; `-` writes to standard output; in a directory, the file is named after the time in UTC
        #[arg(value_name = "FILE|DIRECTORY", value_parser = path())]
        target: PathBuf,
        /// Retention period, such as 14d: after saving to a directory, delete this cluster's older timestamped backups
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        keep: Option<Duration>,
        /// With --keep: keep at least this many backups of this cluster, regardless of their age
        #[arg(long, value_name = "NUMBER", requires = "keep", default_value = "7")]
        #[arg(value_parser = trimmed(value_parser!(u32).range(1..)))]
        keep_at_least: u32,
        /// File format; both etcd and d-engine restore `etcd`, which needs free disk space of three times its size
        #[arg(long, value_name = "FORMAT", default_value = "d-engine", ignore_case = true)]
        #[arg(value_parser = trimmed(value_parser!(Format)))]
        format: Format,
    },
    /// Show the metadata of a backup and verify its checksums, or show where a stopped member's log ends
    Inspect {
        /// Backup file, etcd's snapshot file, or the data directory of a stopped member or etcd; `-` reads standard input
        #[arg(value_parser = path())]
        file: PathBuf,
        #[command(flatten)]
        etcd: ReadArgs,
    },
    /// Restore a backup, a surviving member's data or etcd's data as a new cluster
    #[command(long_about = restore::ABOUT)]
    Restore(Box<restore::RestoreArgs>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    DEngine,
    Etcd,
}

pub(crate) fn run(command: SnapshotCommand, args: &ClientArgs) -> Result<(), Failure> {
    deny_group_and_other_users();
    match command {
        SnapshotCommand::Save { target, keep: None, format, .. } if is_standard(&target) => {
            block_on(save_to_output(format, args))
        }
        SnapshotCommand::Save { target, keep, keep_at_least, format } => {
            let keep = keep.map(|time| Keep { time, number: keep_at_least as usize });
            block_on(save(&target, keep, format, args)).map_err(Failure::after_write)
        }
        SnapshotCommand::Inspect { file, .. } if has_log(&file) && etcd_member_directory(&file).is_none() => {
            survivor::inspect(&file, args.output)
        }
        SnapshotCommand::Inspect { file, etcd } => match Input::open(&file)? {
            Input::Backup(archive) => inspect(&file, *archive, args.output),
            Input::Etcd(source) => etcd::inspect(source, &etcd, args.output),
        },
        SnapshotCommand::Restore(restore) => restore::run(*restore, args.output).map_err(Failure::after_write),
    }
}

fn is_standard(file: &Path) -> bool {
    file == Path::new(STANDARD)
}

struct Saved {
    manifest: ArchiveManifest,
    bytes: u64,
    /// The name of its state machine, unless that is the key-value store.
    custom: Option<String>,
}

impl Saved {
    /// Rejects a backup that is older than the read barrier. An HTTP/2 proxy may send each request to another member.
    fn require(self, revision_min: u64) -> Result<Self, Failure> {
        let ArchiveManifest { revision, node_id, .. } = self.manifest;
        if revision >= revision_min {
            return Ok(self);
        }
        Err(Failure::Stopped(format!(
            "the backup is stale: node {node_id} sent revision {revision}, but the cluster had reached revision \
             {revision_min}. Run the command again, with a member's own address as --endpoints instead of a proxy's"
        )))
    }

    fn line(&self, destination: &dyn Display) -> String {
        let Self { manifest, bytes, custom } = self;
        let content = match custom {
            Some(name) => format!("the state machine {name:?} at log entry {}", manifest.index),
            None => format!("revision {} with {}", manifest.revision, units::keys(manifest.keys)),
        };
        format!("saved {content} ({}) to {destination}, verified", format_size(*bytes))
    }

    fn json(&self, file: &Path) -> serde_json::Value {
        let mut json = described(file, &self.manifest, self.bytes);
        if let Some(name) = &self.custom {
            json["state_machine"] = json!(name);
        }
        json
    }
}

fn verify(archive: Archive) -> Result<Saved, BackupError> {
    let custom = archive.custom_state_machine().map(str::to_owned);
    let saved = Saved { manifest: archive.manifest().clone(), bytes: archive.total_bytes(), custom };
    archive.verify().map(|()| saved)
}

fn inspect(file: &Path, archive: Archive, format: OutputFormat) -> Result<(), Failure> {
    let bytes = length(file, &archive);
    let saved = Saved { bytes, ..verify(archive).map_err(backup_failure)? };
    if format == OutputFormat::Json {
        return output::json(&saved.json(file));
    }
    let manifest = saved.manifest;
    let content: u64 = manifest.files.iter().map(|file| file.bytes).sum();
    let age = unix_time().saturating_sub(Duration::from_millis(manifest.created_unix_ms));
    let mut rows = vec![
        ("cluster", format!("{:016x}", manifest.cluster_id)),
        ("epoch", manifest.epoch.to_string()),
        ("revision", manifest.revision.to_string()),
        ("oldest revision", manifest.compacted_revision.to_string()),
        ("log entry", format!("{} of term {}", manifest.index, manifest.term)),
        ("keys", manifest.keys.to_string()),
        ("leases", manifest.leases.to_string()),
        ("sessions", manifest.sessions.to_string()),
        ("saved from", format!("node {}, d-engine {}", manifest.node_id, manifest.version)),
        ("age", format_age(age)),
        ("store time", format_age(Duration::from_nanos(manifest.store_time_ns))),
        ("files", format!("{} with {}", manifest.files.len(), format_size(content))),
        ("size", format_size(bytes)),
        ("checksums", "verified".to_owned()),
    ];
    if let Some(name) = saved.custom {
        rows.retain(|(what, _)| !["epoch", "revision", "oldest revision", "keys", "leases", "sessions"].contains(what));
        rows.insert(0, ("state machine", name));
    }
    table::fields(rows)
}

/// Describes a file as JSON, to be printed once it is verified.
fn described(file: &Path, manifest: &ArchiveManifest, bytes: u64) -> serde_json::Value {
    json!({
        // JSON is text; a path need not be.
        "file": file.to_string_lossy(),
        "cluster_id": format!("{:016x}", manifest.cluster_id),
        "epoch": manifest.epoch,
        "revision": manifest.revision,
        "compacted_revision": manifest.compacted_revision,
        "term": manifest.term,
        "index": manifest.index,
        "keys": manifest.keys,
        "leases": manifest.leases,
        "sessions": manifest.sessions,
        "node_id": manifest.node_id,
        "version": manifest.version,
        "created_unix_ms": manifest.created_unix_ms,
        "bytes": bytes,
        "verified": true,
    })
}

fn length(file: &Path, archive: &Archive) -> u64 {
    let file = fs::metadata(file).ok().filter(|found| found.is_file() && !is_standard(file));
    file.map_or_else(|| archive.total_bytes(), |file| file.len())
}

fn backup_failure(error: BackupError) -> Failure {
    match error {
        BackupError::Io { action, path, source } if source.kind() == ErrorKind::NotFound => {
            Failure::Usage(format!("cannot {action} {}: {source}", path.display()))
        }
        error => Failure::Backup(error),
    }
}

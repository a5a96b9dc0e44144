//! `snapshot inspect` and `snapshot restore` for etcd's snapshot files and data directories.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use d_engine_cli_common::units::{self, format_size};
use d_engine_common::text;
use d_engine_server::backup::{Archive, BackupError, NewNode, RevisionJump};
use d_engine_server::clock::unix_time;
use d_engine_server::migration::{
    Checksum, EtcdData, MigrationError, Pass, RestoreOptions, SIGNATURE_BYTES, etcd_member_directory, is_etcd_snapshot,
};
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::members::Members;
use super::{backup_failure, described, is_standard};
use crate::args::{OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::{output, table};

/// Without a terminal, progress is reported in lines, this far apart.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);

/// How to read etcd's data.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// For etcd's data: do not verify the checksum; needed to restore a copy of member/snap/db, which has none
    #[arg(long)]
    skip_hash_check: bool,
    /// For etcd's data directory: its WAL, if etcd ran with --wal-dir
    #[arg(long, value_name = "PATH", value_parser = path())]
    etcd_wal_dir: Option<PathBuf>,
    /// For etcd's data directory: use its database alone, and lose the writes that are only in its WAL
    #[arg(long, conflicts_with = "etcd_wal_dir")]
    ignore_wal: bool,
}

/// How to restore etcd's data.
#[derive(Debug, Args)]
pub(super) struct EtcdArgs {
    /// For etcd's data: a text that is the same on all members, and new for each restore
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// Raise the revision by this number (d-engine's own format: by at least this) and compact the history
    #[arg(long, value_name = "NUMBER", value_parser = trimmed(value_parser!(u64)))]
    bump_revision: Option<u64>,
    /// For etcd's data in a planned migration: no write followed it, so continue its revisions and keep its history
    #[arg(long, conflicts_with = "bump_revision")]
    continue_revisions: bool,
    /// Accepted as by etcdutl: --bump-revision always compacts
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
    #[command(flatten)]
    read: ReadArgs,
}

impl EtcdArgs {
    /// The revision's jump for data in d-engine's own format.
    pub(super) fn revision_jump(&self) -> RevisionJump {
        self.bump_revision.filter(|bump| *bump > 0).map_or(RevisionJump::Clock, RevisionJump::AtLeast)
    }

    /// Rejects what only a restore of etcd's data can do.
    pub(super) fn check_unused(&self, members: &Members) -> Result<(), Failure> {
        let problem = if members.addresses.len() > 1 {
            "--initial-cluster may list several members only for etcd's data: restore d-engine's data on one node, and \
             add empty nodes with `d-engine member add`"
        } else if self.continue_revisions {
            "--continue-revisions is only for etcd's data: a restore of d-engine's data always raises the revision"
        } else {
            return Ok(());
        };
        Err(Failure::Usage(problem.to_owned()))
    }
}

pub(super) enum Input {
    Backup(Box<Archive>),
    Etcd(Source),
}

pub(super) struct Source {
    file: File,
    /// The name of the file in messages.
    path: PathBuf,
    /// The `member` directory that contains it; `None` for a snapshot.
    member: Option<PathBuf>,
}

impl Input {
    /// Opens a backup of d-engine, or etcd's snapshot or data directory.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        if is_standard(path) {
            return Self::receive(io::stdin(), Path::new("standard input"));
        }
        if let Some(source) = Source::in_directory(path)? {
            return Ok(Self::Etcd(source));
        }
        let mut file = File::open(path).map_err(io_failure("open", path))?;
        if path.is_dir() {
            return Err(backup_failure(BackupError::Foreign { path: path.to_owned() }));
        }
        if !path.is_file() {
            return Self::receive(file, path);
        }
        let is_etcd = is_etcd_snapshot(&signature(&mut file, path)?);
        file.rewind().map_err(io_failure("read", path))?;
        match is_etcd {
            true => Ok(Self::Etcd(Source { file, path: path.to_owned(), member: None })),
            false => Self::backup(file, path),
        }
    }

    /// Reads from a pipe. etcd's format needs random access, so it is copied into a file without a name.
    fn receive(mut pipe: impl Read + Send + Sync + 'static, path: &Path) -> Result<Self, Failure> {
        let start = signature(&mut pipe, path)?;
        let is_etcd = is_etcd_snapshot(&start);
        let mut whole = Cursor::new(start).chain(pipe);
        if !is_etcd {
            return Self::backup(whole, path);
        }
        let file = tempfile::tempfile().and_then(|mut file| io::copy(&mut whole, &mut file).map(|_| file));
        let what = format!("cannot copy {} into {}", text::path(path), text::path(&std::env::temp_dir()));
        Ok(Self::Etcd(Source { file: file.map_err(Failure::io(what))?, path: path.to_owned(), member: None }))
    }

    fn backup(input: impl Read + Send + Sync + 'static, path: &Path) -> Result<Self, Failure> {
        Ok(Self::Backup(Box::new(Archive::receive(input, path).map_err(backup_failure)?)))
    }
}

fn signature(input: &mut impl Read, path: &Path) -> Result<Vec<u8>, Failure> {
    let mut start = Vec::new();
    input.take(SIGNATURE_BYTES as u64).read_to_end(&mut start).map_err(io_failure("read", path))?;
    Ok(start)
}

impl Source {
    /// The database in `directory`, if that is etcd's data directory.
    pub(super) fn in_directory(directory: &Path) -> Result<Option<Self>, Failure> {
        let Some(member) = etcd_member_directory(directory) else { return Ok(None) };
        let path = member.join("snap/db");
        let file = File::open(&path).map_err(io_failure("open", &path))?;
        Ok(Some(Self { file, path, member: Some(member) }))
    }

    /// Validates the data. Also returns how many writes are only in the WAL, if that was read.
    fn read(self, args: &ReadArgs, progress: &mut Progress) -> Result<(EtcdData, Option<u64>), Failure> {
        let mut report = |pass, done, total| progress.report(pass, done, total);
        let data = EtcdData::open(self.file, &self.path, !args.skip_hash_check, &mut report).map_err(failure)?;
        let wal = args.etcd_wal_dir.clone().or(self.member.map(|member| member.join("wal")));
        let unapplied = wal.filter(|_| !args.ignore_wal).map(|wal| data.unapplied_writes(&wal));
        let unapplied = unapplied.transpose().map_err(failure)?;
        Ok((data, unapplied))
    }
}

pub(super) fn inspect(source: Source, args: &ReadArgs, format: OutputFormat) -> Result<(), Failure> {
    let path = source.path.clone();
    let (data, unapplied) = source.read(args, &mut Progress::new())?;
    let summary = data.summary();
    if format == OutputFormat::Json {
        let mut description = json!({
            "file": path.to_string_lossy(),
            "format": "etcd",
            "version": summary.version,
            "revision": summary.revision.get(),
            "compacted_revision": summary.compacted.get(),
            "index": summary.index,
            "keys": summary.keys,
            "changes": summary.changes,
            "leases": summary.leases,
            "users": summary.users,
            "roles": summary.roles,
            "auth_enabled": summary.auth_enabled,
            "corruption_alarm": summary.corruption_alarm,
            "writes_only_in_wal": unapplied,
            "bytes": summary.bytes,
            "verified": summary.checksum == Checksum::Verified,
        });
        if let Some(Value::Object(mut backup)) = data.manifest().map(|it| described(&path, it, summary.bytes)) {
            // The file itself says more about these than its manifest.
            backup.retain(|field, _| {
                !["keys", "leases", "revision", "compacted_revision", "verified"].contains(&&**field)
            });
            backup.into_iter().for_each(|(field, value)| description[field] = value);
        }
        return output::json(&description);
    }
    let checksum = match summary.checksum {
        Checksum::Verified => "verified",
        Checksum::Skipped => "not verified",
        Checksum::Missing => "none",
    };
    let origin = match (data.manifest(), &summary.version) {
        (Some(manifest), _) => format!("node {}, d-engine {}, in etcd's format", manifest.node_id, manifest.version),
        (None, Some(version)) => format!("etcd {version}"),
        (None, None) => "etcd".to_owned(),
    };
    let mut rows = vec![
        ("saved from", origin),
        ("revision", summary.revision.to_string()),
        ("oldest revision", summary.compacted.to_string()),
        ("log entry", data.manifest().map_or(summary.index, |manifest| manifest.index).to_string()),
        ("keys", summary.keys.to_string()),
        ("changes in the history", summary.changes.to_string()),
        ("leases", summary.leases.to_string()),
        ("users", summary.users.to_string()),
        ("roles", summary.roles.to_string()),
        ("authentication", if summary.auth_enabled { "enabled" } else { "disabled" }.to_owned()),
        ("size", format_size(summary.bytes)),
        ("checksum", checksum.to_owned()),
    ];
    if let Some(manifest) = data.manifest() {
        let age = unix_time().saturating_sub(Duration::from_millis(manifest.created_unix_ms));
        rows.extend([("cluster", format!("{:016x}", manifest.cluster_id)), ("age", units::format_age(age))]);
    }
    rows.extend(unapplied.map(|writes| ("writes only in the WAL", writes.to_string())));
    rows.extend(summary.corruption_alarm.then(|| ("alarm", "CORRUPT".to_owned())));
    table::fields(rows)
}

pub(super) fn restore(
    source: Source,
    node: &NewNode,
    members: &Members,
    args: &EtcdArgs,
    without_users: bool,
    start_hint: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    let token = args.initial_cluster_token.as_deref().map(str::trim).unwrap_or_default();
    // Without it, a member that is left from an earlier restore of the same file would have the same cluster ID.
    if token.is_empty() && members.addresses.len() > 1 {
        let problem = "restoring several members needs --initial-cluster-token: pass the same random token on all \
                       members, and a new one for each restore";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let (path, is_snapshot) = (text::path(&source.path), source.member.is_none());
    let mut progress = Progress::new();
    let (data, unapplied) = source.read(&args.read, &mut progress)?;
    let summary = data.summary();
    if is_snapshot && summary.checksum == Checksum::Missing && !args.read.skip_hash_check {
        return Err(Failure::Stopped(format!(
            "{path} has no checksum, so it is truncated or a copy of etcd's member/snap/db: use a file from `etcdctl \
             snapshot save`, pass etcd's whole data directory as --from-data-dir, or pass --skip-hash-check"
        )));
    }
    if let Some(writes @ 1..) = unapplied {
        let cause = match summary.version.as_deref() {
            Some("3.4") => "etcd was killed, or its last writes changed nothing, which etcd 3.4 does not record",
            _ => "etcd was killed, or stopped during a write",
        };
        return Err(Failure::Stopped(format!(
            "{path} may lack writes that are only in etcd's WAL ({writes} after log entry {}): {cause}. Start etcd \
             again, so that it applies them, and restore a file from `etcdctl snapshot save`. To restore without \
             these writes, pass --ignore-wal and --bump-revision",
            summary.index
        )));
    }
    let mut options = RestoreOptions::new(node.data_directory.clone(), members.own, members.addresses.clone());
    options.client_address = Some(node.client_address.clone());
    options.names.clone_from(&members.names);
    token.clone_into(&mut options.cluster_token);
    options.revision_bump = args.bump_revision.unwrap_or(0);
    options.continue_revisions = args.continue_revisions;
    options.without_users = without_users;
    options.log_engine = node.log_engine;
    let restored = data.restore(&options, &mut |pass, done, total| progress.report(pass, done, total));
    drop(progress);
    let restored = restored.map_err(failure)?;
    for warning in &restored.warnings {
        output::message(&format!("d-engine: warning: {warning}"));
    }
    if args.read.ignore_wal && args.continue_revisions {
        output::message(
            "d-engine: warning: the revisions of writes that were only in etcd's WAL will be issued again: restart all \
             clients, or restore with --bump-revision",
        );
    }
    let (users, roles) = if without_users { (0, 0) } else { (summary.users, summary.roles) };
    let cluster_id = format!("{:016x}", restored.cluster_id);
    if format == OutputFormat::Json {
        return output::json(&json!({
            "data_dir": node.data_directory.to_string_lossy(),
            "node_id": members.own.get(),
            "cluster_id": cluster_id,
            "epoch": restored.epoch.get(),
            "revision_before": summary.revision.get(),
            "revision": restored.revision.get(),
            "compacted_revision": restored.compacted.get(),
            "keys": summary.keys,
            "leases": summary.leases,
            "users": users,
            "roles": roles,
        }));
    }
    output::line(&format!(
        "created {}: node {} of the new cluster {cluster_id}, with {} of revision {}; revisions continue from {}",
        text::path(&node.data_directory),
        members.own,
        units::keys(summary.keys),
        summary.revision,
        restored.revision,
    ))?;
    let auth = if summary.auth_enabled && !without_users { "enabled" } else { "disabled" };
    output::line(&format!("leases: {}, users: {users}, roles: {roles}; authentication is {auth}", summary.leases))?;
    output::line(start_hint)?;
    output::line(match members.addresses.len() {
        1 => "to restore a cluster of several members, list them all in --initial-cluster",
        _ => {
            "restore the other members from the same data with the same options: all must show this cluster ID. \
              Never use this token for another restore"
        }
    })
}

/// A progress bar on standard error, or occasional lines if that is not a terminal.
struct Progress {
    bar: ProgressBar,
    pass: Option<Pass>,
    last_line: Instant,
}

impl Progress {
    fn new() -> Self {
        let style = output::progress_style("{bar:40} {msg}: {bytes} of {total_bytes}, {eta} left");
        Self { bar: ProgressBar::no_length().with_style(style), pass: None, last_line: Instant::now() }
    }

    fn report(&mut self, pass: Pass, done: u64, total: u64) {
        if self.pass.replace(pass) != Some(pass) {
            self.bar.reset();
            self.bar.set_length(total);
            self.bar.set_message(pass.to_string());
        }
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.last_line.elapsed() >= PROGRESS_LINE_INTERVAL {
            self.last_line = Instant::now();
            output::message(&format!("{pass}: {} of {}", format_size(done), format_size(total)));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn io_failure(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |source| backup_failure(BackupError::Io { action, path: path.to_owned(), source })
}

fn failure(error: MigrationError) -> Failure {
    match error {
        MigrationError::Backup(error) => backup_failure(error),
        error => Failure::Stopped(error.to_string()),
    }
}

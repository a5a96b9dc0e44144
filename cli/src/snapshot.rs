//! `d-engine snapshot`: backups. Saving talks to a node; the rest works on files, without any server.

mod current;
mod etcd;
mod members;
mod survivor;

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, value_parser};
use d_engine_cli_common::units::{self, format_age, format_size};
use d_engine_common::text::{self, parse_duration};
use d_engine_proto::v1::ArchiveManifest;
use d_engine_server::backup::{
    Archive, BackupError, NewNode, Restored, force_recover, forget_users, recover, restore_archive,
};
use d_engine_server::clock::unix_time;
use d_engine_server::config::LogEngine;
use d_engine_server::migration::{backup_manifest, convert_to_etcd, etcd_member_directory};
use d_engine_server::storage::has_log;
use indicatif::{ProgressBar, ProgressStyle};
use jiff::Timestamp;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::args::{ClientArgs, OutputFormat, path, trimmed, word};
use crate::block_on;
use crate::failure::Failure;
use crate::output::{self, quoted};
use crate::signals::EndSignals;
use crate::table;
use crate::umask::deny_group_and_other_users;
use current::{Begun, begin};
use etcd::{EtcdArgs, Input, ReadArgs, Source};
use members::{MemberArgs, Members};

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
    #[command(long_about = RESTORE)]
    Restore(Box<RestoreArgs>),
}

const RESTORE: &str = "\
Restore a backup, a surviving member's data or etcd's data as a new cluster

The command creates the data directory of one node, which is the only voter of a cluster with a new cluster ID and a \
higher restore epoch. Start that node, then add empty nodes with `d-engine member add`.

Revisions, and with them fencing tokens, jump to a number that follows the clock, above any that the old cluster issued. \
If the clock is behind the data's revision, the command fails without --bump-revision. Older history is compacted, sessions end, and leases restart \
with their full TTL. Members of the old cluster cannot join, and its clients fail until they are restarted.

All writes made after the backup are lost.

Use --from-data-dir for disaster recovery, when the quorum is permanently lost. Writes that the surviving member had \
not received are lost, even if they were acknowledged. Writes that it had received are kept, even if they were never \
committed. Of several survivors, use the one whose last log entry has the highest term, and then the highest index: \
`d-engine snapshot inspect` shows both. First make sure that no other member of the old cluster is running or can restart: otherwise two clusters \
would serve the same clients (split brain).

The command also reads the snapshot files of etcd 3.4 to 3.7, and a stopped etcd member's directory as \
--from-data-dir. It keeps etcd's leases, users and passwords, and needs one of two options. Pass --bump-revision if etcd \
may have taken later writes. Pass --continue-revisions for a planned migration, which keeps the history. For a cluster \
of several members, run the command on each member with the same data and options.

A backup that d-engine has written in etcd's format is restored like any backup. For several members, it needs one of \
the same two options.";

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("source").required(true).args(["file", "from_data_dir"]))]
pub(crate) struct RestoreArgs {
    /// Backup file or etcd snapshot to restore; `-` reads standard input
    #[arg(value_parser = path())]
    file: Option<PathBuf>,
    /// Recover from the data directory of a stopped surviving member, or etcd member; the directory is not modified
    #[arg(long, value_name = "PATH", value_parser = path())]
    from_data_dir: Option<PathBuf>,
    /// With --from-data-dir: use the directory even if it is marked as diverged
    #[arg(long, conflicts_with = "file")]
    force: bool,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "PATH", value_parser = path())]
    data_dir: PathBuf,
    #[command(flatten)]
    members: MemberArgs,
    /// Client address of the new node [default: the peer address]
    #[arg(long, value_name = "HOST:PORT", value_parser = word())]
    advertise_address: Option<String>,
    /// Drop all users and roles and disable authentication, to test a backup or to recover from a lost root password
    #[arg(long)]
    without_users: bool,
    /// Storage engine of the Raft log
    #[arg(long, value_name = "ENGINE", default_value = "Segments", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(Engine)))]
    engine: Engine,
    #[command(flatten)]
    etcd: EtcdArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    DEngine,
    Etcd,
}

/// As the configuration names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    #[value(name = "RocksDB")]
    RocksDb,
    #[value(name = "Segments")]
    Segments,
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
        SnapshotCommand::Restore(restore) => make_node(*restore, args.output).map_err(Failure::after_write),
    }
}

fn is_standard(file: &Path) -> bool {
    file == Path::new(STANDARD)
}

/// Which backups stay.
#[derive(Clone, Copy, Debug)]
struct Keep {
    /// Those that are no older.
    time: Duration,
    /// The newest ones, whatever their age.
    number: usize,
}

async fn save(target: &Path, keep: Option<Keep>, format: Format, args: &ClientArgs) -> Result<(), Failure> {
    let begun = unix_time();
    if keep.is_some() && !target.is_dir() {
        return Err(Failure::Usage(format!("--keep needs a directory, but {} is not one", target.display())));
    }
    let file = &if target.is_dir() { target.join(name_at(begun)) } else { target.to_owned() };
    let written = file.as_os_str().as_encoded_bytes();
    if written.is_empty() || written.ends_with(b"/") {
        return Err(Failure::Usage(format!("`{}` is not a file name", file.display())));
    }
    if file.exists() {
        return Err(exists(file));
    }
    let receiving = async {
        match receive(file, format, args).await {
            // If this backup has found its member corrupt, the next one avoids that member.
            Err(Failure::Call(error)) if error.kind() == d_engine_client::ErrorKind::Internal => {
                receive(file, format, args).await
            }
            received => received,
        }
    };
    let saved = EndSignals::listen()?.unless_ended(receiving).await?;
    match args.output {
        OutputFormat::Json => output::json(&saved.json(file))?,
        OutputFormat::Table => output::line(&saved.line(&file.display()))?,
    }
    match keep {
        Some(keep) => delete_older(target, begun, keep, saved.manifest.cluster_id),
        None => Ok(()),
    }
}

/// Sends the backup to standard output, for a program that encrypts it or stores it elsewhere, and verifies it on the
/// way.
async fn save_to_output(format: Format, args: &ClientArgs) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "a backup is binary and is not written to a terminal: pass a file name, or pipe the output to a command"
                .to_owned(),
        ));
    }
    let sending = async {
        match format {
            Format::DEngine => stream(args, output::bytes, verify).await,
            Format::Etcd => convert(args, &std::env::temp_dir(), "d-engine.".as_ref(), std::io::stdout()).await,
        }
    };
    let saved = EndSignals::listen()?.unless_ended(sending).await?;
    output::message(&saved.line(&"standard output"));
    Ok(())
}

/// The description of a backup.
struct Saved {
    manifest: ArchiveManifest,
    /// The size of its file.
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

/// Writes a backup to `out` in etcd's format, by way of a temporary directory in `parent`. It is converted here, so that
/// the cluster may run any version.
async fn convert(
    args: &ClientArgs,
    parent: &Path,
    prefix: &OsStr,
    out: impl Write + Send + 'static,
) -> Result<Saved, Failure> {
    let scratch = tempfile::Builder::new().prefix(prefix).suffix(".partial").tempdir_in(parent);
    let scratch = scratch.map_err(Failure::io(format!("cannot create a directory in {}", text::path(parent))))?;
    let path = scratch.path().to_owned();
    let read = move |archive: Archive| {
        let manifest = archive.manifest().clone();
        // The unpacked backup, its sorted keys, and the file.
        let space = check_space(&path, archive.total_bytes().saturating_mul(3));
        space.map_err(|source| BackupError::Io { action: "convert the backup in", path: path.clone(), source })?;
        let converted = convert_to_etcd(archive, &path, BufWriter::new(out))?;
        converted.warnings.iter().for_each(|warning| output::message(&format!("d-engine: warning: {warning}")));
        Ok(Saved { manifest, bytes: converted.bytes, custom: None })
    };
    stream(args, |_| Ok(()), read).await.map_err(|failure| match failure {
        Failure::Backup(BackupError::Custom { .. }) => {
            Failure::Usage("etcd's format cannot hold the data of a custom state machine: omit --format".to_owned())
        }
        failure => failure,
    })
}

/// Receives a backup, and passes each piece to `copy` while `read` reads all of it on another thread.
async fn stream(
    args: &ClientArgs,
    copy: fn(&[u8]) -> Result<(), Failure>,
    read: impl FnOnce(Archive) -> Result<Saved, BackupError> + Send + 'static,
) -> Result<Saved, Failure> {
    let client = args.client()?;
    let Begun { mut snapshot, revision_min } = begin(&client, args).await?;
    let (received, check) = std::io::pipe().map_err(Failure::io("cannot create a pipe"))?;
    let verifying = spawn_blocking(move || Archive::receive(received, Path::new("the backup")).and_then(read));
    let (check, bar) = (Arc::new(check), progress(snapshot.total_bytes()));
    while let Some(piece) = snapshot.next().await? {
        let (check, bytes) = (Arc::clone(&check), piece.len() as u64);
        // On another thread, because a signal must end this process while the reader takes its time.
        let sent = spawn_blocking(move || {
            copy(&piece)?;
            Ok::<_, Failure>((&*check).write_all(&piece).is_ok())
        });
        // Otherwise the check has ended early, and says why.
        if !joined(sent).await?? {
            break;
        }
        bar.inc(bytes);
    }
    bar.finish_and_clear();
    drop(check);
    joined(verifying).await?.map_err(backup_failure)?.require(revision_min)
}

async fn joined<T>(thread: JoinHandle<T>) -> Result<T, Failure> {
    thread.await.map_err(|ended| Failure::io("a background task failed")(ended.into()))
}

/// The name of a backup that was begun at this time since 1970. The alphabetical order of names is that of their times.
fn name_at(time: Duration) -> String {
    (Timestamp::UNIX_EPOCH + time).strftime("%Y-%m-%dT%H%M%SZ.snapshot").to_string()
}

/// Deletes the backups of this cluster that [`name_at`] named too long before `begun`, and the partial files that a
/// killed `save` of that time has left. A minimum number of backups stays, in case there were none for a while or a
/// clock was wrong: the newest backups may already lack keys that a user has deleted by mistake. Backups of another
/// cluster stay: if this cluster has replaced it, nothing else is left of it.
fn delete_older(directory: &Path, begun: Duration, keep: Keep, cluster_id: u64) -> Result<(), Failure> {
    let failed = || Failure::io(format!("cannot list {}", directory.display()));
    let form = |name: &str| name.replace(|character: char| character.is_ascii_digit(), "0");
    let oldest_kept = name_at(begun.saturating_sub(keep.time));
    let (mut backups, mut left) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(directory).map_err(failed())? {
        let Ok(name) = entry.map_err(failed())?.file_name().into_string() else { continue };
        match form(&name).strip_prefix(&form(&oldest_kept)) {
            Some("") => backups.push(name),
            Some(rest) if rest.starts_with('.') && rest.ends_with(".partial") => left.push(name),
            _ => {}
        }
    }
    let manifest = |path: &Path| backup_manifest(path).or_else(|| Some(Archive::open(path).ok()?.manifest().clone()));
    backups.retain(|name| manifest(&directory.join(name)).is_some_and(|it| it.cluster_id == cluster_id));
    backups.sort_unstable();
    backups.truncate(backups.len().saturating_sub(keep.number));
    for name in backups.iter().chain(&left).filter(|name| **name < oldest_kept) {
        let path = directory.join(name);
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(Failure::io(format!("cannot delete {}", path.display())))?;
        output::message(&format!("deleted {}", text::path(&path)));
    }
    Ok(())
}

/// Writes the backup under a temporary name until it is complete and durable. No other run uses that name, and the file
/// is deleted if this fails or is dropped.
async fn receive(file: &Path, format: Format, args: &ClientArgs) -> Result<Saved, Failure> {
    let failed = || Failure::io(format!("cannot write {}", file.display()));
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".");
    let mut partial =
        tempfile::Builder::new().prefix(&name).suffix(".partial").tempfile_in(directory).map_err(failed())?;
    // Only once there is a file: the node counts a backup as saved when it has sent it, whatever happens here.
    let saved = if format == Format::Etcd {
        convert(args, directory, &name, partial.as_file().try_clone().map_err(failed())?).await?
    } else {
        let client = args.client()?;
        let Begun { mut snapshot, revision_min } = begin(&client, args).await?;
        check_space(directory, snapshot.total_bytes()).map_err(failed())?;
        let bar = progress(snapshot.total_bytes());
        while let Some(piece) = snapshot.next().await? {
            partial.as_file_mut().write_all(&piece).map_err(failed())?;
            bar.inc(piece.len() as u64);
        }
        bar.finish_and_clear();
        let path = partial.path().to_owned();
        // On another thread: it may take long, and a signal must end this process meanwhile.
        let verified = joined(spawn_blocking(move || Archive::open(&path).and_then(verify))).await?;
        verified.map_err(backup_failure)?.require(revision_min)?
    };
    partial.as_file().sync_all().map_err(failed())?;
    give_name(partial, file)?;
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed())?;
    Ok(saved)
}

/// Rejects a backup that would fill its volume: a node that shares the volume would stop.
fn check_space(directory: &Path, bytes: u64) -> std::io::Result<()> {
    const MARGIN_BYTES_MAX: u64 = 64 << 20;
    // Some network file systems report no size.
    let Some(volume) = rustix::fs::statvfs(directory).ok().filter(|volume| volume.f_blocks > 0) else { return Ok(()) };
    let [size, free] = [volume.f_blocks, volume.f_bavail].map(|blocks| blocks.saturating_mul(volume.f_frsize));
    if free.saturating_sub(MARGIN_BYTES_MAX.min(size / 16)) >= bytes {
        return Ok(());
    }
    let (bytes, free) = (format_size(bytes), format_size(free));
    Err(std::io::Error::other(format!(
        "a backup of {bytes} would fill the volume, which has {free} free: free some space, or save it elsewhere"
    )))
}

/// Gives a complete backup its name, unless a file of that name has appeared meanwhile.
fn give_name(partial: NamedTempFile, file: &Path) -> Result<(), Failure> {
    let Err(kept) = partial.persist_noclobber(file) else { return Ok(()) };
    if kept.error.kind() == ErrorKind::AlreadyExists || file.exists() {
        return Err(exists(file));
    }
    // Some network file systems support neither links nor a rename that fails if the target exists.
    let renamed = kept.file.persist(file);
    renamed.map(drop).map_err(|kept| Failure::io(format!("cannot write {}", file.display()))(kept.error))
}

fn exists(file: &Path) -> Failure {
    Failure::Usage(format!("{} already exists: choose another name", file.display()))
}

/// A progress bar on standard error, hidden unless that is a terminal.
fn progress(total_bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    ProgressBar::new(total_bytes).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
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
    table::print(["FIELD", "VALUE"], rows.into_iter().map(|(what, value)| [what.to_owned(), value]))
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

fn make_node(args: RestoreArgs, format: OutputFormat) -> Result<(), Failure> {
    let members = args.members.resolve()?;
    let peer_address = members.own_address().to_owned();
    let client_address = args.advertise_address.unwrap_or_else(|| peer_address.clone());
    let node = NewNode {
        data_directory: args.data_dir,
        node_id: members.own,
        peer_address,
        client_address,
        log_engine: match args.engine {
            Engine::RocksDb => LogEngine::RocksDb,
            Engine::Segments => LogEngine::Segments,
        },
        revision_jump: args.etcd.revision_jump(),
    };
    let hint = match args.members.etcd_flags(&members) {
        Some(mut flags) => {
            flags.push(format!("--data-dir={}", node.data_directory.display()));
            let flags: Vec<_> = flags.iter().map(|flag| quoted(flag)).collect();
            format!("start it, adding your flags for clients and TLS: d-engine etcd {}", flags.join(" "))
        }
        None => {
            format!("start it, with the FILE that has its settings, such as TLS: {}", start_command(&node, &members))
        }
    };
    let from_etcd = |source| etcd::restore(source, &node, &members, &args.etcd, args.without_users, &hint, format);
    let restored = match (&args.file, &args.from_data_dir) {
        (Some(directory), _) if directory.is_dir() && etcd_member_directory(directory).is_none() => {
            return Err(Failure::Usage(format!(
                "{} is a directory: pass a file written by `d-engine snapshot save`, or pass the data directory \
                 of a surviving member as --from-data-dir",
                directory.display()
            )));
        }
        (Some(file), _) => match Input::open(file)? {
            Input::Etcd(source) => return from_etcd(source),
            Input::Backup(archive) => {
                args.etcd.check_unused(&members)?;
                restore_archive(*archive, &node)
            }
        },
        (None, Some(survivor)) => match Source::in_directory(survivor)? {
            Some(_) if args.force => {
                let problem = "--force is only for d-engine's data directories: for etcd's, see --ignore-wal";
                return Err(Failure::Usage(problem.to_owned()));
            }
            Some(source) => return from_etcd(source),
            None => {
                args.etcd.check_unused(&members)?;
                if args.force { force_recover(survivor, &node) } else { recover(survivor, &node) }
            }
        },
        (None, None) => return Err(Failure::Usage("pass a backup file or --from-data-dir".to_owned())),
    };
    let Restored { cluster_id, epoch, revision_before, revision, keys, leases } = restored.map_err(backup_failure)?;
    if args.without_users {
        forget_users(&node.data_directory).map_err(backup_failure)?;
    }
    match format {
        OutputFormat::Json => output::json(&json!({
            "data_dir": node.data_directory.to_string_lossy(),
            "node_id": node.node_id.get(),
            "cluster_id": format!("{cluster_id:016x}"),
            "epoch": epoch.get(),
            "revision_before": revision_before.get(),
            "revision": revision.get(),
            "keys": keys,
            "leases": leases,
        })),
        OutputFormat::Table => {
            output::line(&format!(
                "created {}: node {} of the new cluster {cluster_id:016x}, restore epoch {epoch}, with {} of \
                 revision {revision_before}; revisions continue from {revision}",
                node.data_directory.display(),
                node.node_id,
                units::keys(keys),
            ))?;
            output::line(&hint)?;
            if !args.without_users {
                output::line(
                    "any users are kept: to read a test copy without credentials, restore with --without-users",
                )?;
            }
            // With etcd, every machine restores the backup.
            output::line("do not restore other nodes, as each would form its own cluster: add empty nodes instead")
        }
    }
}

/// The command that starts the node, quoted for a shell.
fn start_command(node: &NewNode, members: &Members) -> String {
    let (id, list) = (node.node_id.to_string(), members.list());
    let data = node.data_directory.to_string_lossy();
    let mut words = vec!["--config", "FILE", "--node-id", &id, "--initial-cluster", &list];
    if node.client_address != node.peer_address {
        words.extend(["--advertise-address", &node.client_address]);
    }
    words.extend(["--initial-cluster-state", "existing", "--data-dir", &data]);
    let words: Vec<_> = words.into_iter().map(quoted).collect();
    format!("d-engine server {}", words.join(" "))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_appeared_during_a_save_stays() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        let saved = || NamedTempFile::new_in(directory.path()).unwrap();
        give_name(saved(), &file).unwrap();
        fs::write(&file, "somebody's own").unwrap();
        let refused = give_name(saved(), &file).unwrap_err();
        assert!(refused.to_string().contains("already exists"), "{refused}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "somebody's own");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1, "no partial file is left");
    }
}

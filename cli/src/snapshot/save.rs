//! `snapshot save`: receives a backup from a node, verifies it, and deletes older ones.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind, IsTerminal, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units::format_size;
use d_engine_common::text;
use d_engine_server::backup::{Archive, BackupError};
use d_engine_server::clock::unix_time;
use d_engine_server::migration::{backup_manifest, convert_to_etcd};
use indicatif::ProgressBar;
use jiff::Timestamp;
use tempfile::NamedTempFile;
use tokio::task::{JoinHandle, spawn_blocking};

use super::current::{Begun, begin};
use super::{Format, Saved, backup_failure, verify};
use crate::args::ClientArgs;
use crate::failure::{Failure, UnlessEnded};
use crate::output;

#[derive(Clone, Copy, Debug)]
pub(super) struct Keep {
    /// Those that are no older.
    pub(super) time: Duration,
    /// The newest ones, whatever their age.
    pub(super) number: usize,
}

pub(super) async fn save(target: &Path, keep: Option<Keep>, format: Format, args: &ClientArgs) -> Result<(), Failure> {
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
    args.output.print(&saved.json(file), &saved.line(&file.display()))?;
    match keep {
        Some(keep) => delete_older(target, begun, keep, saved.manifest.cluster_id),
        None => Ok(()),
    }
}

/// Sends the backup to standard output, for a program that encrypts it or stores it elsewhere, and verifies it on the
/// way.
pub(super) async fn save_to_output(format: Format, args: &ClientArgs) -> Result<(), Failure> {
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

/// Writes a backup to `out` in etcd's format, by way of a temporary directory in `parent`. It is converted here, so
/// that the cluster may run any version.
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

fn progress(total_bytes: u64) -> ProgressBar {
    let style = output::progress_style("{bar:40} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    ProgressBar::new(total_bytes).with_style(style)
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

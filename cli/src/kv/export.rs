//! `d-engine kv export`: streams a prefix, as of one revision or from a backup, to standard output.

use std::io::{IsTerminal, stderr, stdout};
use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use d_engine_cli_common::kv_file::format;
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units;
use d_engine_client::{Error, ErrorKind, KeyRange, Revision};
use d_engine_common::text;
use d_engine_server::backup::{Archive, BackupError, Contents};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;

use super::ttl::{self, Lifetime};
use super::{batch, oversized};
use crate::args::{ClientArgs, OutputFormat, path, trimmed};
use crate::failure::{Failure, UnlessEnded};
use crate::{output, umask};

pub(super) const ABOUT: &str = "\
Print the keys with a prefix as text that `kv import` reads

All keys are read at one revision and printed in byte order, as `KEY = VALUE`. A multi-line value follows its key, \
with `|` before each line. `\\xNN` is the byte NN, whatever --encoding says. The last line is `# end of export`; \
`kv import` rejects an export without it.

A key with a TTL is exported with the time that remains. A key that is attached to a lease, such as a lock, must not \
outlive its owner: the file only lists it in a comment, unless you pass --include-leased.

--from-backup needs no server. It unpacks the backup in TMPDIR and loads its keys into memory. A key with a TTL is \
exported with its full TTL.";

/// The size at which the lines from a backup are printed.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of keys whose TTLs are read at the same time.
const LOOKUPS_MAX: usize = 64;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Prefix of the keys to export [default: all keys]
    prefix: Option<String>,
    /// The same as the argument PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    prefix_option: Option<String>,
    /// Export every key
    #[arg(long, conflicts_with_all = ["prefix", "prefix_option"])]
    all: bool,
    /// Read at this past revision
    #[arg(long, default_value_t = 0, hide_default_value = true, value_parser = trimmed(value_parser!(u64)))]
    revision: u64,
    /// Read from this file of `d-engine snapshot save`, instead of a cluster
    #[arg(long, value_name = "PATH", value_parser = path(), conflicts_with = "revision")]
    from_backup: Option<PathBuf>,
    /// Also export keys that are attached to a lease; an import makes them permanent
    #[arg(long)]
    include_leased: bool,
}

struct Printer {
    include_leased: bool,
    /// The lines that are not printed yet.
    text: String,
    exported: u64,
    skipped: u64,
}

impl Printer {
    fn add(&mut self, key: &[u8], value: &[u8], lifetime: Lifetime) {
        let reason = match lifetime {
            Lifetime::Lease => Some("attached to a lease"),
            Lifetime::Ended => Some("its lease or TTL has since ended"),
            Lifetime::Permanent | Lifetime::Ttl(_) => None,
        };
        if let Some(reason) = reason.filter(|_| !self.include_leased) {
            self.skipped += 1;
            self.text += &format::skipped(key, reason);
            return;
        }
        self.exported += 1;
        self.text += &format::entry(key, value);
        if let Lifetime::Ttl(ttl) = lifetime {
            self.text += &format::ttl(ttl);
        }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        output::bytes(std::mem::take(&mut self.text).as_bytes())
    }

    fn finish(mut self, revision: Revision) -> Result<(), Failure> {
        self.flush()?;
        output::line(format::END)?;
        if self.skipped > 0 {
            output::message(&format!(
                "d-engine: skipped {} with a lease, as listed in the file; --include-leased copies such keys as \
                 permanent keys",
                units::keys(self.skipped)
            ));
        }
        output::message(&format!("exported {} at revision {revision}", units::keys(self.exported)));
        Ok(())
    }
}

pub(super) async fn run(export: ExportArgs, args: &ClientArgs) -> Result<(), Failure> {
    if args.output == OutputFormat::Json {
        let problem = "`kv export` prints only text. For JSON, use `kv range -o json`, which `kv import` also reads";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let prefix = export.prefix.or(export.prefix_option).map(|prefix| args.encoding.decode(&prefix)).transpose()?;
    if prefix.as_ref().is_some_and(Vec::is_empty) {
        let problem = "PREFIX is empty: to export every key, pass --all instead. If it comes from a variable, check \
                       that the variable is set";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let prefix = prefix.unwrap_or_default();
    let mut printer =
        Printer { include_leased: export.include_leased, text: format::header(&prefix), exported: 0, skipped: 0 };
    let revision = match &export.from_backup {
        Some(file) => from_backup(file, &prefix, &mut printer).await?,
        None => from_cluster(&prefix, Revision(export.revision), &mut printer, args).await?,
    };
    printer.finish(revision)
}

async fn from_backup(file: &Path, prefix: &[u8], printer: &mut Printer) -> Result<Revision, Failure> {
    let archive = Archive::open(file).map_err(|error| match error {
        BackupError::Foreign { .. } => Failure::Usage(format!(
            "{} is not a file of `d-engine snapshot save`. Decompress it if it is compressed. For a snapshot of etcd, \
             use `d-engine snapshot restore`",
            text::path(file)
        )),
        BackupError::Io { .. } => Failure::Usage(error.to_string()),
        error => error.into(),
    })?;
    // The unpacked backup has every secret of the store: it is private, and is removed after a signal too.
    umask::deny_group_and_other_users();
    let mut signals = EndSignals::listen()?;
    let scratch = tempfile::tempdir().map_err(Failure::io("cannot create a temporary directory in TMPDIR"))?;
    let (directory, range) = (scratch.path().to_owned(), KeyRange::prefix(prefix));
    let read = move || Contents::read(archive, &directory, range.start().clone(), range.end().clone());
    let read = tokio::task::spawn_blocking(read);
    let failed = |error: tokio::task::JoinError| Failure::Stopped(format!("cannot read {}: {error}", text::path(file)));
    let contents = signals.unless_ended(async { read.await.map_err(failed) }).await??;
    drop(scratch);
    for saved in &contents.keys {
        let lifetime = saved.ttl.map(Lifetime::Ttl).or(saved.expires.then_some(Lifetime::Lease));
        printer.add(&saved.key, &saved.value, lifetime.unwrap_or(Lifetime::Permanent));
        if printer.text.len() >= BUFFER_BYTES {
            printer.flush()?;
            // The signals no longer end the process by themselves.
            signals.unless_ended(tokio::task::yield_now().map(Ok::<_, Failure>)).await?;
        }
    }
    Ok(contents.revision)
}

async fn from_cluster(
    prefix: &[u8],
    at: Revision,
    printer: &mut Printer,
    args: &ClientArgs,
) -> Result<Revision, Failure> {
    let client = args.client()?;
    let range = client.range(KeyRange::prefix(prefix)).revision(at).min_revision(args.min_revision());
    let bar = match stderr().is_terminal() && !stdout().is_terminal() {
        true => batch::progress(range.clone().count_only().await?.count.unwrap_or_default()),
        false => ProgressBar::hidden(),
    };
    let (mut pages, mut revision, mut unread) = (range.pages(), None, KeyRange::prefix(prefix));
    loop {
        let exported = printer.exported;
        let page = match pages.next().await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // Only the first key of a page can be too large for it.
            Err(error) if oversized::is_cause_of(&error) => {
                let first = client.range(unread).keys_only().limit(1);
                let first = first.revision(at).await.ok().and_then(|mut page| page.kvs.pop());
                return Err(incomplete(exported, &first.map_or(error.to_string(), |kv| oversized::explain(&kv.key))));
            }
            Err(error) => return Err(stopped(error, revision, exported)),
        };
        unread = page.rest.unwrap_or(unread);
        let read_at = *revision.get_or_insert(page.header.revision);
        let lifetimes = stream::iter(&page.kvs).map(|kv| ttl::lifetime(&client, kv, read_at)).buffered(LOOKUPS_MAX);
        let lifetimes: Vec<_> = lifetimes.try_collect().await.map_err(|error| stopped(error, revision, exported))?;
        for (kv, lifetime) in page.kvs.iter().zip(lifetimes) {
            printer.add(&kv.key, &kv.value, lifetime);
        }
        printer.flush()?;
        bar.set_position(printer.exported + printer.skipped);
    }
    bar.finish_and_clear();
    Ok(revision.unwrap_or_default())
}

/// The failure of a read. `revision` is `None` if nothing was printed yet.
fn stopped(error: Error, revision: Option<Revision>, exported: u64) -> Failure {
    let Some(revision) = revision else { return error.into() };
    incomplete(exported, &cause(&error, revision))
}

/// Why a page after the first could not be read at `revision`.
pub(super) fn cause(error: &Error, revision: Revision) -> String {
    match error.kind() {
        ErrorKind::Compacted => format!(
            "revision {revision} was compacted while it was being read. Run the command again, and redirect it to a \
             file if the reader of the output is slow"
        ),
        _ => error.to_string(),
    }
}

fn incomplete(exported: u64, cause: &str) -> Failure {
    Failure::Stopped(format!(
        "the export is incomplete after {} and cannot be imported: {cause}",
        units::keys(exported)
    ))
}

//! `d-engine kv export`: streams a prefix, as of one revision, to standard output.

use std::io::{IsTerminal, stderr, stdout};

use clap::{Args, value_parser};
use d_engine_cli_common::kv_file::format;
use d_engine_cli_common::units;
use d_engine_client::{Error, ErrorKind, KeyRange, Revision};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;

use super::ttl::{self, Lifetime};
use super::{batch, oversized};
use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::output;

pub(super) const ABOUT: &str = "\
Print the keys with a prefix as text that `kv import` reads

All keys are read at one revision and printed in byte order, as `KEY = VALUE`. A multi-line value follows its key, \
with `|` before each line. `\\xNN` is the byte NN, whatever --encoding says. The last line is `# end of export`; \
`kv import` rejects an export without it.

A key with a TTL is exported with the time that remains. A key that is attached to a lease, such as a lock, must not \
outlive its owner: the file only lists it in a comment, unless you pass --include-leased.";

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
    /// Also export keys that are attached to a lease; an import makes them permanent
    #[arg(long)]
    include_leased: bool,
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
    let client = args.client()?;
    let range = client.range(KeyRange::prefix(&prefix));
    let range = range.revision(Revision(export.revision)).min_revision(args.min_revision());
    let bar = match stderr().is_terminal() && !stdout().is_terminal() {
        true => batch::progress(range.clone().count_only().await?.count.unwrap_or_default()),
        false => ProgressBar::hidden(),
    };
    let (mut pages, mut text) = (range.pages(), format::header(&prefix));
    let (mut revision, mut exported, mut skipped) = (None, 0, 0);
    let mut unread = KeyRange::prefix(&prefix);
    loop {
        let page = match pages.next().await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // Only the first key of a page can be too large for it.
            Err(error) if oversized::is_cause_of(&error) => {
                let first = client.range(unread).keys_only().limit(1);
                let first = first.revision(Revision(export.revision)).await.ok().and_then(|mut page| page.kvs.pop());
                return Err(incomplete(exported, &first.map_or(error.to_string(), |kv| oversized::explain(&kv.key))));
            }
            Err(error) => return Err(stopped(error, revision, exported)),
        };
        unread = page.rest.unwrap_or(unread);
        let read_at = *revision.get_or_insert(page.header.revision);
        let lifetimes = stream::iter(&page.kvs).map(|kv| ttl::lifetime(&client, kv, read_at)).buffered(LOOKUPS_MAX);
        let lifetimes: Vec<_> = lifetimes.try_collect().await.map_err(|error| stopped(error, revision, exported))?;
        for (kv, lifetime) in page.kvs.iter().zip(lifetimes) {
            let reason = match lifetime {
                Lifetime::Lease => Some("attached to a lease"),
                Lifetime::Ended => Some("its lease or TTL has since ended"),
                Lifetime::Permanent | Lifetime::Ttl(_) => None,
            };
            if let Some(reason) = reason.filter(|_| !export.include_leased) {
                skipped += 1;
                text += &format::skipped(&kv.key, reason);
                continue;
            }
            exported += 1;
            text += &format::entry(&kv.key, &kv.value);
            if let Lifetime::Ttl(ttl) = lifetime {
                text += &format::ttl(ttl);
            }
        }
        output::bytes(std::mem::take(&mut text).as_bytes())?;
        bar.set_position(exported + skipped);
    }
    output::line(format::END)?;
    bar.finish_and_clear();
    if skipped > 0 {
        output::message(&format!(
            "d-engine: skipped {} with a lease, as listed in the file; --include-leased copies such keys as permanent keys",
            units::keys(skipped)
        ));
    }
    output::message(&format!("exported {} at revision {}", units::keys(exported), revision.unwrap_or_default()));
    Ok(())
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

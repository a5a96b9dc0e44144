//! `d-engine watch`: every change of a key, a prefix or an interval, as it happens or from a past revision on.

use clap::{ArgGroup, Args, value_parser};
use d_engine_cli_common::request_size::check_key;
use d_engine_client::{KeyRange, Revision};
use futures_util::FutureExt;

use crate::args::{BuilderExt, ClientArgs, OutputFormat, trimmed};
use crate::change::Change;
use crate::failure::Failure;
use crate::output::Buffered;
use crate::table;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("keys").required(true).args(["key", "prefix", "range", "all"]))]
pub(crate) struct WatchArgs {
    /// Key to watch
    key: Option<String>,
    /// Watch all keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Watch the keys from START (inclusive) to END (exclusive)
    #[arg(long, num_args = 2, value_names = ["START", "END"])]
    range: Option<Vec<String>>,
    /// Watch all keys
    #[arg(long)]
    all: bool,
    /// Start at this past or future revision, instead of at the next change
    #[arg(long, value_name = "REVISION", value_parser = trimmed(value_parser!(u64).range(1..)))]
    from: Option<u64>,
    /// Print the current keys first, then every later change
    #[arg(long, conflicts_with_all = ["from", "puts", "deletes", "keys_only"])]
    snapshot: bool,
    /// Also print the previous values
    #[arg(long)]
    prev: bool,
    /// Print only puts
    #[arg(long, conflicts_with = "deletes")]
    puts: bool,
    /// Print only deletes
    #[arg(long)]
    deletes: bool,
    /// Print keys without their values
    #[arg(long)]
    keys_only: bool,
    /// Also print progress notifications; to resume after one, pass its revision plus 1 as --from
    #[arg(long)]
    bookmarks: bool,
    /// Exit after this many changes
    #[arg(long, value_name = "CHANGES", value_parser = trimmed(value_parser!(u64).range(1..)))]
    count: Option<u64>,
}

pub(crate) async fn run(watch: WatchArgs, args: &ClientArgs) -> Result<(), Failure> {
    let range = watch.range(args)?;
    let client = args.client()?;
    let mut out = Buffered::new();
    let print = |out: &mut Buffered, change: Change<'_>| match args.output {
        OutputFormat::Json => out.json_line(&change.json(!watch.keys_only)),
        OutputFormat::Table => table::line(out, &change.text(args.encoding.get(), !watch.keys_only)),
    };
    let mut stream = if watch.snapshot {
        let request = client.watch_from_snapshot(range).min_revision(args.min_revision());
        let request = request.set_if(watch.prev, |watch| watch.previous());
        let snapshot = request.set_if(watch.bookmarks, |watch| watch.progress()).await?;
        snapshot.kvs.iter().try_for_each(|kv| print(&mut out, Change::key(kv)))?;
        if watch.bookmarks {
            print(&mut out, Change::bookmark(snapshot.revision))?;
        }
        snapshot.watch
    } else {
        client
            .watch_range(range)
            .set_some(watch.from, |watch, revision| watch.from(Revision(revision)))
            .set_if(watch.prev, |watch| watch.previous())
            .set_if(watch.puts, |watch| watch.puts_only())
            .set_if(watch.deletes, |watch| watch.deletes_only())
            .set_if(watch.keys_only, |watch| watch.keys_only())
            .set_if(watch.bookmarks, |watch| watch.progress())
            .await?
    };
    let mut left = watch.count.unwrap_or(u64::MAX);
    loop {
        // Changes that have already arrived share a write, and none stays in the buffer while the watch waits.
        let next = match stream.next().now_or_never() {
            Some(next) => next,
            None => {
                out.flush()?;
                stream.next().await
            }
        };
        let Some(update) = next else { return out.flush() };
        let update = update?;
        for event in &update.events {
            print(&mut out, Change::event(event))?;
            left -= 1;
            if left == 0 {
                return out.flush();
            }
        }
        if watch.bookmarks {
            print(&mut out, Change::bookmark(update.revision))?;
        }
    }
}

impl WatchArgs {
    fn range(&self, args: &ClientArgs) -> Result<KeyRange, Failure> {
        let decode = |text: &str| args.encoding.decode(text);
        // The server accepts the empty key. Such a watch would wait forever.
        let possible = |key: Vec<u8>| match check_key(&key) {
            Ok(()) => Ok(key),
            Err(problem) => Err(Failure::Usage(format!("cannot watch a key that can never exist: {problem}"))),
        };
        Ok(match (&self.key, &self.prefix, self.range.as_deref()) {
            (Some(key), ..) => KeyRange::key(possible(decode(key)?)?),
            (_, Some(prefix), _) if !prefix.is_empty() => KeyRange::prefix(possible(decode(prefix)?)?),
            (.., Some([start, end])) => KeyRange::between(decode(start)?, decode(end)?),
            _ => KeyRange::all(),
        })
    }
}

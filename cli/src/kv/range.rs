//! `d-engine kv range`: prints a range page by page, so that it need not fit in memory.

use clap::{Args, value_parser};
use d_engine_cli_common::units;
use d_engine_client::{KeyRange, Revision};
use serde_json::json;

use super::{COLUMNS, export, row};
use crate::args::{BuilderExt, ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::output::{self, Buffered, HeaderJson, KeyValueJson};
use crate::table::{self, Table};

#[derive(Debug, Default, Args)]
pub(crate) struct RangeArgs {
    /// Start of the range (inclusive)
    start: Option<String>,
    /// Read all keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end"])]
    pub(super) prefix: Option<String>,
    /// End of the range (exclusive)
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Read at most this many keys
    #[arg(long, value_name = "KEYS", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = trimmed(value_parser!(u64)))]
    limit: u64,
    /// Read in descending key order
    #[arg(long)]
    descending: bool,
    /// Print keys without their values
    #[arg(long, conflicts_with = "count_only")]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "limit")]
    count_only: bool,
    /// Read at this past revision
    #[arg(long, default_value_t = 0, hide_default_value = true, value_parser = trimmed(value_parser!(u64)))]
    revision: u64,
}

impl RangeArgs {
    pub(super) fn of_prefix(prefix: String, revision: u64) -> Self {
        Self { prefix: Some(prefix), revision, ..Self::default() }
    }
}

/// Returns the number of keys that it has printed.
pub(super) async fn run(range: RangeArgs, args: &ClientArgs) -> Result<u64, Failure> {
    let decode = |text: &Option<String>| args.encoding.decode(text.as_deref().unwrap_or_default());
    let interval = match &range.prefix {
        Some(prefix) => KeyRange::prefix(args.encoding.decode(prefix)?),
        None => KeyRange::between(decode(&range.start)?, decode(&range.end)?),
    };
    let request = args.client()?.range(interval).limit(range.limit).revision(Revision(range.revision));
    let request = request.min_revision(args.min_revision()).set_if(range.descending, |range| range.descending());
    let request = request.set_if(range.keys_only, |range| range.keys_only());
    if range.count_only {
        let answer = request.count_only().await?;
        let line = answer.count.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
        args.output.print(&json!({ "header": HeaderJson::from(answer.header), "count": answer.count }), &line)?;
        return Ok(0);
    }
    let (mut pages, mut table) = (request.pages(), Table::new(COLUMNS));
    let (mut revision, mut count, mut more) = (None, 0, false);
    while let Some(page) = pages.next().await.map_err(|error| match revision {
        Some(revision) => {
            let cause = export::cause(&error, revision);
            Failure::Stopped(format!("the output is incomplete after {}: {cause}", units::keys(count)))
        }
        None => error.into(),
    })? {
        match args.output {
            OutputFormat::Json => {
                let mut out = Buffered::for_document();
                if revision.is_none() {
                    let header = output::json_part(&HeaderJson::from(page.header), 1)?;
                    out.text(&format!("{{\n  \"header\": {header},\n  \"kvs\": ["))?;
                }
                for (index, kv) in (count..).zip(&page.kvs) {
                    out.text(if index == 0 { "\n    " } else { ",\n    " })?;
                    out.text(&output::json_part(&KeyValueJson::new(kv, !range.keys_only), 2)?)?;
                }
                out.flush()
            }
            OutputFormat::Table if range.keys_only => {
                table::lines(page.kvs.iter().map(|kv| args.encoding.encode(&kv.key)))
            }
            OutputFormat::Table => table.print(page.kvs.iter().map(|kv| row(kv, args))),
        }?;
        (revision, count, more) = (Some(page.header.revision), count + page.kvs.len() as u64, page.rest.is_some());
    }
    match args.output {
        OutputFormat::Json => {
            let (indent, total) = (if count == 0 { "" } else { "\n  " }, json!((!more).then_some(count)));
            output::bytes(format!("{indent}],\n  \"count\": {total},\n  \"more\": {more}\n}}\n").as_bytes())?;
        }
        OutputFormat::Table => table.finish(),
    }
    Ok(count)
}

//! `d-engine compact`: compacts the key history.

use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};
use d_engine_client::Revision;
use d_engine_common::text::parse_duration;
use serde_json::json;

use crate::args::{ClientArgs, trimmed};
use crate::failure::Failure;
use crate::output::HeaderJson;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true).args(["revision", "older_than"]))]
pub(crate) struct CompactArgs {
    /// Oldest revision to keep
    #[arg(value_parser = trimmed(value_parser!(u64)))]
    revision: Option<u64>,
    /// Compact versions that were overwritten longer ago than this; a node knows only the times since it started
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    older_than: Option<Duration>,
}

pub(crate) async fn run(compact: CompactArgs, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let answer = match compact.older_than {
        Some(age) => client.compact_older_than(age).await?,
        None => client.compact(Revision(compact.revision.unwrap_or_default())).await?,
    };
    let oldest = answer.compacted_revision;
    let json = json!({ "header": HeaderJson::from(answer.header), "compacted_revision": oldest.get() });
    args.output.print(&json, &format!("compacted; the oldest revision is now {oldest}"))
}

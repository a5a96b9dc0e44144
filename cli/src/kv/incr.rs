//! `d-engine kv incr`: atomic counters.

use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_common::text::parse_duration;
use serde_json::json;

use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::output::{self, HeaderJson};

#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct IncrArgs {
    /// Key of the counter, a signed 64-bit integer in decimal text; a missing key counts as 0
    key: String,
    /// Amount to add; negative to subtract
    #[arg(default_value_t = 1, value_parser = trimmed(value_parser!(i64)))]
    delta: i64,
    /// Change nothing if the new value would be less than this
    #[arg(long, value_name = "N", value_parser = trimmed(value_parser!(i64)))]
    min: Option<i64>,
    /// Change nothing if the new value would be greater than this
    #[arg(long, value_name = "N", value_parser = trimmed(value_parser!(i64)))]
    max: Option<i64>,
    /// TTL of the key if this command creates it; an existing key keeps its TTL or lease
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
}

pub(super) async fn run(incr: IncrArgs, args: &ClientArgs) -> Result<(), Failure> {
    let key = args.encoding.decode(&incr.key)?;
    let mut request = args.client()?.increment(key, incr.delta);
    if let Some(min) = incr.min {
        request = request.min(min);
    }
    if let Some(max) = incr.max {
        request = request.max(max);
    }
    if let Some(ttl) = incr.ttl {
        request = request.ttl(ttl);
    }
    let response = request.await?;
    match args.output {
        OutputFormat::Json => {
            output::json(&json!({ "header": HeaderJson::from(response.header), "value": response.value }))
        }
        OutputFormat::Table => output::line(&response.value.to_string()),
    }
}

//! `d-engine kv incr`: atomic counters.

use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_client::IncrementResponse;
use d_engine_common::text::parse_duration;
use serde_json::json;

use crate::args::{BuilderExt, ClientArgs, trimmed};
use crate::failure::Failure;
use crate::output::HeaderJson;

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
    let request = args.client()?.increment(key, incr.delta).set_some(incr.ttl, |incr, ttl| incr.ttl(ttl));
    let request = request.set_some(incr.min, |incr, min| incr.min(min)).set_some(incr.max, |incr, max| incr.max(max));
    let IncrementResponse { header, value, .. } = request.await?;
    args.output.print(&json!({ "header": HeaderJson::from(header), "value": value }), &value.to_string())
}

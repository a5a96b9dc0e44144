//! `d-engine kv ls`: one level of the keys, as if `/` separated directories.

use bytes::Bytes;
use clap::Args;
use d_engine_client::{Client, Header, KeyRange, Revision};
use serde::Serialize;

use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, HeaderJson, KeyJson};
use crate::table;

/// Pages are small, because the rest of a large directory is skipped instead of read.
const PAGE_KEYS: u64 = 256;

#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// Directory to list, with or without its trailing `/`, or any other prefix [default: the top level]
    prefix: Option<String>,
    /// The same as the argument PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    prefix_option: Option<String>,
}

/// The names on one level, in byte order.
#[derive(Default)]
struct Level {
    header: Header,
    /// Each name in full, and whether it is a directory.
    names: Vec<(Bytes, bool)>,
}

#[derive(Serialize)]
struct LevelJson {
    header: HeaderJson,
    directories: Vec<KeyJson>,
    keys: Vec<KeyJson>,
}

pub(super) async fn run(ls: LsArgs, args: &ClientArgs) -> Result<(), Failure> {
    let prefix = args.encoding.decode(ls.prefix.as_deref().or(ls.prefix_option.as_deref()).unwrap_or_default())?;
    let client = args.client()?;
    let mut level = Level::default();
    if prefix.last().is_some_and(|last| *last != b'/') {
        level = read(&client, args, &[&prefix[..], b"/"].concat()).await?;
    }
    if level.names.is_empty() {
        level = read(&client, args, &prefix).await?;
    }
    match args.output {
        OutputFormat::Json => {
            let names = |directories: bool| -> Vec<KeyJson> {
                level.names.iter().filter(|name| name.1 == directories).map(|name| KeyJson::of(&name.0)).collect()
            };
            let header = HeaderJson::from(level.header);
            output::json(&LevelJson { header, directories: names(true), keys: names(false) })?;
        }
        OutputFormat::Table => table::lines(level.names.iter().map(|(name, _)| args.encoding.encode(name)))?,
    }
    if level.names.is_empty() && !prefix.is_empty() { Err(super::empty_prefix(&prefix, args)) } else { Ok(()) }
}

async fn read(client: &Client, args: &ClientArgs, prefix: &[u8]) -> Result<Level, Failure> {
    let mut level = Level::default();
    let (mut next, mut revision) = (Some(KeyRange::prefix(prefix)), Revision(0));
    while let Some(range) = next {
        let request = client.range(range).keys_only().limit(PAGE_KEYS).revision(revision);
        let page = request.min_revision(args.min_revision().max(revision)).await?;
        (level.header, revision) = (page.header, page.header.revision);
        for kv in &page.kvs {
            let slash = kv.key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
            let name = slash.map_or(&kv.key[..], |at| &kv.key[..=prefix.len() + at]);
            if level.names.last().is_none_or(|(last, _)| last != name) {
                level.names.push((Bytes::copy_from_slice(name), slash.is_some()));
            }
        }
        next = page.rest.map(|rest| match level.names.last() {
            Some((directory, true)) => KeyRange::between(KeyRange::prefix(directory).end(), rest.end()),
            _ => rest,
        });
    }
    Ok(level)
}

//! Shows all registered instances, and every change from then on.
//!
//! No change may be lost between reading and watching. A cache takes care of that: it reads the keys at one revision,
//! watches from the next one on, and goes on when nodes or connections are lost.

use std::error::Error;
use std::io::Write;
use std::process::ExitCode;

use clap::{ArgGroup, Parser};
use d_engine_client::{Client, KeyRange};

/// Shows all registered instances, and every change
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("keys").required(true).args(["key", "prefix"]))]
struct Cli {
    /// Watch one instance, such as services/api-gateway/node1
    #[arg(long)]
    key: Option<String>,
    /// Watch all below, such as services/
    #[arg(long)]
    prefix: Option<String>,
    /// Nodes to connect to first; one reachable node is enough
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,...")]
    #[arg(default_value = "127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083")]
    endpoints: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("watcher: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    let range = match (cli.key, cli.prefix) {
        (Some(key), _) => KeyRange::key(key),
        (None, prefix) => KeyRange::prefix(prefix.unwrap_or_default()),
    };
    let client = Client::builder().endpoints(&cli.endpoints).follow_restore(true).build()?;
    // Only opening the cache needs the cluster.
    let cache = loop {
        match client.cache(range.clone()).await {
            Err(error) if error.is_retryable() => eprintln!("watcher: {error}"),
            opened => break opened?,
        }
    };
    let (registered, mut changes) = cache.view_and_changes()?;
    for kv in registered.iter() {
        print(&kv.key, Some(&kv.value))?;
    }
    while let Some(change) = changes.next().await {
        print(&change.key, change.after.as_ref().map(|kv| &kv.value[..]))?;
    }
    cache.error().map_or(Ok(()), |error| Err(error.into()))
}

fn print(key: &[u8], value: Option<&[u8]>) -> std::io::Result<()> {
    let key = String::from_utf8_lossy(key);
    match value {
        Some(value) => writeln!(std::io::stdout(), "[PUT] {key} = {}", String::from_utf8_lossy(value)),
        None => writeln!(std::io::stdout(), "[DELETE] {key}"),
    }
}

//! Shows all registered instances, and every change from then on.
//!
//! No change may be lost between reading and watching. A cache takes care of that: it reads the keys at one revision,
//! watches from the next one on, and goes on when nodes or connections are lost.

use std::error::Error;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Parser};
use d_engine_client::{Cache, CacheView, Client, ErrorKind, KeyRange};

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
    let connect = || Client::builder().endpoints(&cli.endpoints).build();
    let mut client = connect()?;
    let mut known = None;
    loop {
        let error = match client.cache(range.clone()).await {
            Ok(cache) => {
                show(&cache, known.as_ref()).await?;
                known = Some(cache.view());
                cache.error().ok_or("the watch ended")?
            }
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::InvalidArgument => return Err(error.into()),
            // A client belongs to one cluster. After a restore, start over with a new client.
            ErrorKind::WrongCluster => client = connect()?,
            _ => {}
        }
        eprintln!("watcher: {error}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Prints the instances and their changes, until the cache fails. `known` has those that an earlier cache ended with.
async fn show(cache: &Cache, known: Option<&CacheView>) -> std::io::Result<()> {
    let (registered, mut changes) = cache.view_and_changes();
    for gone in known.into_iter().flat_map(CacheView::iter).filter(|kv| registered.get(&kv.key).is_none()) {
        print(&gone.key, None)?;
    }
    for kv in registered.iter() {
        print(&kv.key, Some(&kv.value))?;
    }
    while let Some(change) = changes.next().await {
        print(&change.key, change.after.as_ref().map(|kv| &kv.value[..]))?;
    }
    Ok(())
}

fn print(key: &[u8], value: Option<&[u8]>) -> std::io::Result<()> {
    let key = String::from_utf8_lossy(key);
    match value {
        Some(value) => writeln!(std::io::stdout(), "[PUT] {key} = {}", String::from_utf8_lossy(value)),
        None => writeln!(std::io::stdout(), "[DELETE] {key}"),
    }
}

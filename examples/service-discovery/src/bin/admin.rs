//! Registers an instance of a service, and removes it again.
//!
//! With a time to live, the registration is attached to a lease that this program keeps alive: it ends with the
//! program, even if that is killed.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use d_engine_client::{Client, ErrorKind, LeaseKeeper};
use tokio::signal::unix::{SignalKind, signal};

/// Registers instances of services
#[derive(Debug, Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Nodes to connect to first; one reachable node is enough
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT,...")]
    #[arg(default_value = "127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083")]
    endpoints: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Registers an instance
    Register {
        #[command(flatten)]
        instance: Instance,
        /// Where it is reached
        #[arg(long, value_name = "HOST:PORT")]
        endpoint: String,
        /// Keep it registered while this process runs, with a lease of this TTL, such as 10s
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        ttl: Option<Duration>,
    },
    /// Removes an instance
    Unregister {
        #[command(flatten)]
        instance: Instance,
    },
}

#[derive(Debug, Args)]
struct Instance {
    /// Name of the service
    #[arg(long)]
    name: String,
    /// Name of the instance
    #[arg(long)]
    instance: String,
}

impl Instance {
    fn key(&self) -> String {
        format!("services/{}/{}", self.name, self.instance)
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let number = text.strip_suffix('s').and_then(|number| number.parse().ok()).filter(|number| *number > 0);
    number.map(Duration::from_secs).ok_or_else(|| "a number of seconds is expected, such as 10s".to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("admin: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    let connect = || Client::builder().endpoints(&cli.endpoints).build();
    match cli.command {
        Command::Register { instance, endpoint, ttl: None } => {
            connect()?.put(instance.key(), &endpoint).await?;
            println!("registered {} = {endpoint}", instance.key());
        }
        Command::Register { instance, endpoint, ttl: Some(ttl) } => {
            stay_registered(connect, &instance.key(), &endpoint, ttl).await?;
            println!("unregistered {}", instance.key());
        }
        Command::Unregister { instance } => {
            let deleted = connect()?.delete(instance.key()).await?.deleted;
            println!("{} {}", if deleted { "unregistered" } else { "was not registered:" }, instance.key());
        }
    }
    Ok(())
}

/// Keeps the key until the program is asked to end, and removes it then. If the lease is lost meanwhile, registers
/// again.
async fn stay_registered(
    connect: impl Fn() -> Result<Client, d_engine_client::Error>,
    key: &str,
    endpoint: &str,
    ttl: Duration,
) -> Result<(), Box<dyn Error>> {
    let mut client = connect()?;
    let mut lease = None;
    let registration = async {
        loop {
            let attempt = async {
                let lease = lease.insert(client.keep_lease(ttl).await?);
                client.put(key, endpoint).lease(lease.id()).await?;
                println!("registered {key} = {endpoint}, for as long as this process runs");
                lease.lost().await;
                lease.check()
            };
            let Err(error) = attempt.await else { continue };
            match error.kind() {
                ErrorKind::InvalidArgument => return Err::<(), _>(error),
                // A client belongs to one cluster. After a restore, start over with a new client.
                ErrorKind::WrongCluster => client = connect()?,
                _ => {}
            }
            eprintln!("admin: not registered: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        failed = registration => failed?,
        asked = asked_to_end() => asked?,
    }
    // Ends only this registration, even if the answer to its put is still missing, and never a later one.
    if let Some(lease) = lease.filter(LeaseKeeper::is_alive) {
        lease.revoke().await?;
    }
    Ok(())
}

/// Returns after Ctrl-C or SIGTERM.
async fn asked_to_end() -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted?,
        _ = terminate.recv() => {}
    }
    Ok(())
}

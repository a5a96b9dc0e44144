//! Registers an instance of a service, and removes it again.
//!
//! With a TTL, the key is present for as long as this process runs, and comes back after an outage or a restore.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use d_engine_client::{Client, RegistrationState};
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
    let client = Client::builder().endpoints(&cli.endpoints).follow_restore(true).build()?;
    match cli.command {
        Command::Register { instance, endpoint, ttl: None } => {
            client.put(instance.key(), &endpoint).await?;
            println!("registered {} = {endpoint}", instance.key());
        }
        Command::Register { instance, endpoint, ttl: Some(ttl) } => {
            let stay_registered = async {
                let registration = client.register(instance.key(), &endpoint).ttl(ttl).await?;
                println!("registered {} = {endpoint}, for as long as this process runs", instance.key());
                let mut state = RegistrationState::Registered;
                while state != RegistrationState::Closed {
                    state = registration.next_state(state).await;
                    eprintln!("admin: {}", registration.error().map_or(state.to_string(), |error| error.to_string()));
                }
                Ok::<(), d_engine_client::Error>(())
            };
            tokio::select! {
                rejected = stay_registered => rejected?,
                asked = asked_to_end() => asked?,
            }
            // Waits until the key is deleted.
            client.close().await;
            println!("unregistered {}", instance.key());
        }
        Command::Unregister { instance } => {
            let deleted = client.delete(instance.key()).await?.deleted;
            println!("{} {}", if deleted { "unregistered" } else { "was not registered:" }, instance.key());
        }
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

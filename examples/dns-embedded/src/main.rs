//! An authoritative DNS server. Its zone is stored in the engine of this process, which replicates it to the other
//! servers. Answers come from this process' memory alone.

mod zone;

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use d_engine::prelude::*;
use hickory_server::Server;
use hickory_server::proto::rr::Name;
use hickory_server::zone_handler::Catalog;
use tokio::net::{TcpListener, UdpSocket};
use tokio::signal::unix::{SignalKind, signal};

use zone::Zone;

/// How long a server that was away waits for the changes it has missed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// Answers that may wait for a slow reader, on one connection.
const TCP_ANSWERS_MAX: usize = 64;

/// Serves a DNS zone out of d-engine
#[derive(Debug, Parser)]
struct Cli {
    /// Configuration of the engine
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The zone
    #[arg(long, default_value = "example.test.")]
    zone: Name,
    /// Address to listen on for UDP and TCP queries
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_env_filter("warn,openraft=off").with_writer(std::io::stderr).init();
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dns-embedded: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut stopped = pin!(async {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
    });
    let engine = EmbeddedEngine::start_with(&cli.config).await?;
    let client = engine.client();
    let mut zone = Zone::new(cli.zone.clone());

    // Do not answer before the zone is known: an empty one would deny every name.
    tokio::select! {
        known = wait_for_zone(&client, CATCH_UP_TIMEOUT) => known?,
        () = &mut stopped => return Ok(engine.stop().await?),
    }
    let changes = zone.load(&client).await?;
    let mut catalog = Catalog::new();
    catalog.upsert(cli.zone.clone().into(), vec![zone.answers()]);
    let mut server = Server::new(catalog);
    server.register_socket(UdpSocket::bind(cli.listen).await?);
    server.register_listener(TcpListener::bind(cli.listen).await?, TCP_TIMEOUT, TCP_ANSWERS_MAX);
    println!("serves {} at {}", cli.zone, cli.listen);

    tokio::select! {
        ended = zone.follow(&client, changes) => ended?,
        ended = server.block_until_done() => ended?,
        () = stopped => {}
    }
    server.shutdown_gracefully().await?;
    engine.stop().await?;
    Ok(())
}

/// Waits until this node has the current zone. After `catch_up_timeout`, the zone that it had when it was stopped is
/// enough: that is better than no answers. A new node has none, and waits for as long as it takes.
async fn wait_for_zone(client: &EmbeddedClient, catch_up_timeout: Duration) -> Result<(), LocalClientError> {
    // The old zone is there as soon as the engine has started.
    let had_zone = client.engine()?.revision().get() > 0;
    let start = Instant::now();
    let mut warned = false;
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    while let Some(problem) = client.engine()?.problem() {
        if !warned && start.elapsed() >= catch_up_timeout {
            let meanwhile = if had_zone { "the zone may be stale" } else { "no queries are served" };
            eprintln!("dns-embedded: {problem}; meanwhile {meanwhile}");
            if had_zone {
                break;
            }
            warned = true;
        }
        pace.tick().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use d_engine_embedded_tests::Fleet;

    use super::*;

    #[tokio::test]
    async fn the_first_server_of_a_new_cluster_waits_for_the_other_however_long_that_takes() {
        let mut fleet = Fleet::prepared(2);
        let client = fleet.start(1).await.client();
        let mut zone = pin!(wait_for_zone(&client, Duration::ZERO));
        tokio::select! {
            biased;
            ended = &mut zone => panic!("it has no zone yet: {ended:?}"),
            () = std::future::ready(()) => {}
        }
        fleet.start(2).await;
        zone.await.unwrap();
        fleet.stop().await;
    }
}

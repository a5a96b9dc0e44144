//! A replicated ledger with an HTTP interface.

use axum::{Json, Router, extract::State, http::StatusCode, response::IntoResponse, routing::get};
use d_engine::machine::{Replica, Restore};
use d_engine::{LocalClientError, RaftNodeConfig};
use d_engine_example_custom_state_machine::{Command, Ledger};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), String> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await.map_err(|error| error.to_string())
}

async fn run(arguments: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    let config = |file| RaftNodeConfig::default().with_override_config(file);
    let (file, source) = match *arguments {
        [file] => return serve(config(file)?).await,
        [file, "restore", backup] => (file, Restore::from_backup(backup)),
        [file, "recover", directory] => (file, Restore::from_survivor(directory)),
        _ => return Err("arguments: CONFIG [restore BACKUP | recover DIRECTORY]".into()),
    };
    Ok(Replica::restore(source, config(file)?, Ledger::default()).await?)
}

async fn serve(config: RaftNodeConfig) -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = tokio::net::TcpListener::bind(&config.cluster.application_address).await?;
    let replica = Replica::start(config, Ledger::default()).await?;
    let routes = Router::new().route("/", get(balances).post(execute)).with_state(replica.clone());
    tokio::select! {
        served = axum::serve(listener, routes) => served?,
        ended = replica.engine().ended() => ended?,
        _ = terminate.recv() => {}
    }
    Ok(replica.engine().stop().await?)
}

async fn execute(replica: State<Replica<Ledger>>, Json(command): Json<Command>) -> impl IntoResponse {
    replica.execute(command).await.map(Json).map_err(unavailable)
}

async fn balances(replica: State<Replica<Ledger>>) -> impl IntoResponse {
    replica.read(|ledger| ledger.balances.clone()).await.map(Json).map_err(unavailable)
}

fn unavailable(error: LocalClientError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{}: {error}", error.outcome().as_str_name()))
}

//! Forwards connections to the active replica, and cuts them when another takes over.
//!
//! ```text
//!   election, GET /primary or endpoints ──▶ route ──▶ relay, one for each connection: waits for an active replica, passes
//!                                                     bytes both ways, and ends when the route is another one
//! ```

mod endpoints;
mod relay;
mod route;

use std::pin::pin;
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::arguments::not_blank;
use d_engine_cli_common::signals;
use d_engine_common::text::parse_duration;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::failure::Failure;
use crate::{client, port};
use endpoints::Service;
use route::Replica;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Accept connections on this address
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    #[command(flatten)]
    source: SourceArguments,
    /// Maximum number of concurrent connections; further connections wait
    #[arg(long, value_name = "NUMBER", default_value = "4096")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    connections_max: u32,
    /// How long a connection waits for an active replica
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    wait_timeout: Duration,
    #[command(flatten)]
    cluster: client::Arguments,
}

/// How the proxy learns which replica is active. One way is needed.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct SourceArguments {
    /// Route to the leader of this d-engine election, whose value is the leader's address
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    election: Option<String>,
    /// A replica, and a URL that returns 2xx while that replica is active; repeat for each replica
    #[arg(long, value_name = "HOST:PORT=URL", value_parser = route::replica)]
    replica: Vec<Replica>,
    /// Route to the endpoint of this Kubernetes Service, such as a companion Service of the controller
    #[arg(long, value_name = "[NAMESPACE/]NAME[:PORT]", value_parser = endpoints::service)]
    service: Option<Service>,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let stop = signals::end()?;
    let routes = match arguments.source {
        SourceArguments { election: Some(name), .. } => route::by_election(&arguments.cluster.client()?, &name),
        // The Kubernetes API is found as kubectl does, or as a pod does.
        SourceArguments { service: Some(service), .. } => {
            endpoints::by_service(&kube::Client::try_default().await?, service)
        }
        SourceArguments { replica, .. } => route::by_probes(replica),
    };
    // A connection needs two file descriptors.
    let files = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }) {
        tracing::debug!(%error, "cannot raise the open file limit");
    }
    let listener = port::bind(&arguments.listen).await?;
    let connections_max = usize::try_from(arguments.connections_max)?;
    let mut relays = JoinSet::new();
    let mut followed = routes.clone();
    let mut lost = pin!(async { while followed.changed().await.is_ok() {} });
    loop {
        tokio::select! {
            () = &mut lost => return Err("lost track of the active replica: restart the proxy".into()),
            client = port::accept(&listener), if relays.len() < connections_max => {
                relays.spawn(relay::relay(client, routes.clone(), arguments.wait_timeout));
            }
            Some(_) = relays.join_next() => {}
            () = stop.cancelled() => return Ok(()),
        }
    }
}

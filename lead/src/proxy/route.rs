//! How the proxy learns which replica is active: from an election of d-engine, or by probing the replicas.

use std::time::Duration;

use axum::http::Uri;
use d_engine_cli_common::arguments::{self, url};
use d_engine_cli_common::health::HttpProbe;
use d_engine_client::Client;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::election::{self, Elected};

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A replica that takes longer to answer counts as silent.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Route {
    /// The address for new connections. Without one, they wait.
    pub(super) address: Option<String>,
    /// How often the active replica has changed. Each change cuts the open connections.
    pub(super) changes: u64,
}

impl Route {
    pub(super) fn switch_to(routes: &watch::Sender<Self>, address: Option<String>) {
        match &address {
            Some(address) => tracing::info!(address, "the active replica has changed"),
            None => tracing::info!("no replica is active: new connections wait"),
        }
        routes.send_modify(|route| *route = Self { address, changes: route.changes + 1 });
    }
}

/// Follows an election whose value is the address of the active replica.
pub(super) fn by_election(client: &Client, name: &str) -> watch::Receiver<Route> {
    let (routes, followed) = watch::channel(Route::default());
    let mut rx = election::follow(client, name);
    tokio::spawn(async move {
        // Ends when all receivers of the route are dropped.
        while let Ok(()) = tokio::select! { changed = rx.changed() => changed, () = routes.closed() => return } {
            let elected = rx.borrow_and_update().clone();
            match elected {
                Elected::Unknown => {}
                Elected::NoLeader => Route::switch_to(&routes, None),
                Elected::Active { value, .. } => {
                    if let Err(problem) = arguments::address(&value) {
                        tracing::warn!(problem, "the election's value is not an address that the proxy can connect to");
                    }
                    Route::switch_to(&routes, Some(value));
                }
            }
        }
    });
    followed
}

#[derive(Clone, Debug)]
pub(super) struct Replica {
    address: String,
    probe: Uri,
}

pub(super) fn replica(typed: &str) -> Result<Replica, String> {
    let (address, probe) =
        typed.split_once('=').ok_or("expected HOST:PORT=URL, where URL is the replica's /primary endpoint")?;
    Ok(Replica { address: arguments::address(address)?, probe: url(probe)? })
}

/// The last answer of a replica to the question whether it is the active one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Yes,
    No,
    /// It did not answer: it may be dead, or only unreachable.
    Silent,
}

/// Probes each replica again and again.
pub(super) fn by_probes(replicas: Vec<Replica>) -> watch::Receiver<Route> {
    let (routes, followed) = watch::channel(Route::default());
    let (tx, mut rx) = mpsc::channel(replicas.len().max(1));
    let mut asking = JoinSet::new();
    for (index, replica) in replicas.iter().enumerate() {
        let (tx, probe) = (tx.clone(), HttpProbe::new(replica.probe.clone()));
        asking.spawn(async move {
            while tx.send((index, probe_replica(&probe).await)).await.is_ok() {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        });
    }
    drop(tx);
    tokio::spawn(async move {
        let _asking = asking;
        let mut answers = vec![Answer::Silent; replicas.len()];
        let mut active = None;
        while let Some((index, answer)) = tokio::select! { reply = rx.recv() => reply, () = routes.closed() => None } {
            answers[index] = answer;
            let chosen = choose(active, &answers);
            if chosen != active {
                active = chosen;
                Route::switch_to(&routes, active.map(|index| replicas[index].address.clone()));
            }
        }
    });
    followed
}

async fn probe_replica(probe: &HttpProbe) -> Answer {
    match probe.is_active(PROBE_TIMEOUT).await {
        Some(true) => Answer::Yes,
        Some(false) => Answer::No,
        None => Answer::Silent,
    }
}

/// Chooses the active replica, after `active`.
///
/// A replica that answers no is not active any more. A silent one stays active until another one answers yes: its
/// connections may be intact. During a switch, two may answer yes for a moment, if one was probed before it: then the
/// old one stays until it is probed again.
fn choose(active: Option<usize>, answers: &[Answer]) -> Option<usize> {
    let another = answers.iter().position(|answer| *answer == Answer::Yes);
    match active.map(|active| answers[active]) {
        Some(Answer::Yes) => active,
        Some(Answer::Silent) => another.or(active),
        Some(Answer::No) | None => another,
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{No, Silent, Yes};
    use super::*;

    #[test]
    fn a_silent_replica_stays_active_until_another_is_and_one_that_denies_it_does_not() {
        for (active, answers, chosen) in [
            (None, [No, No], None),
            (None, [Silent, Yes], Some(1)),
            (Some(0), [Yes, No], Some(0)),
            (Some(0), [Yes, Yes], Some(0)),
            (Some(0), [Silent, No], Some(0)),
            (Some(0), [Silent, Yes], Some(1)),
            (Some(0), [No, Silent], None),
            (Some(0), [No, Yes], Some(1)),
        ] {
            assert_eq!(choose(active, &answers), chosen, "{active:?} {answers:?}");
        }
    }

    #[test]
    fn a_replica_has_an_address_and_a_question() {
        let read = replica("[::1]:5432 = http://10.0.0.1:9281/primary?a=b").unwrap();
        assert_eq!((&*read.address, read.probe.query()), ("[::1]:5432", Some("a=b")));
        for typed in ["", "10.0.0.1:80", "10.0.0.1=http://a/", ":80=http://a/", "10.0.0.1:80=a", "a:99999=http://a/"] {
            assert!(replica(typed).is_err(), "{typed}");
        }
    }
}

//! Which replica claims to be active, according to an election of d-engine, a Lease of Kubernetes, or the replicas
//! themselves.
//!
//! Each reconciliation [reads the claims](read_claims) anew, so that controllers which reconcile at the same time get
//! the same result. In between, a task watches the source and wakes the controller when the result changes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use d_engine_cli_common::health::HttpProbe;
use futures_util::StreamExt;
use futures_util::future::join_all;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher::{Event, watcher};
use kube::{Api, ResourceExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::kube_api::{KubeApi, watcher_config};
use super::pods;
use super::settings::{LeaderSource, Probe};
use crate::decision::Claims;
use crate::election::{self, Elected};
use crate::port;

/// How often replicas are probed between two reconciliations, and how long each may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) kubernetes: kube::Client,
    pub(crate) engine: Option<d_engine_client::Client>,
    /// Takes the Services whose claims have changed.
    pub(crate) wake: mpsc::Sender<ObjectRef<Service>>,
}

pub(crate) async fn read_claims(
    kube_api: &KubeApi,
    sources: &Sources,
    service: &Service,
    leader_source: &LeaderSource,
    replicas: &[Pod],
) -> Claims {
    match leader_source {
        LeaderSource::Pick => Claims::Free,
        LeaderSource::Unclear => Claims::Unknown,
        LeaderSource::Election(name) => {
            let Some(engine) = &sources.engine else { return Claims::Unknown };
            match engine.election(name.as_bytes().to_vec()).leader().await {
                Ok(leader) => match Elected::by(leader) {
                    Elected::Active { value, .. } => Claims::by(pods::called(replicas, &value)),
                    Elected::NoLeader | Elected::Unknown => Claims::by([]),
                },
                Err(error) => {
                    tracing::warn!(election = name, %error, "cannot read the election; routing is unchanged");
                    Claims::Unknown
                }
            }
        }
        LeaderSource::Lease(name) => match kube_api.get::<Lease>(service, name).await {
            Ok(lease) => Claims::by(holder(lease).into_iter().flat_map(|name| pods::called(replicas, &name))),
            Err(error) => {
                tracing::warn!(lease = name, %error, "cannot read the Lease; routing is unchanged");
                Claims::Unknown
            }
        },
        LeaderSource::Probe(probe) => probe_all(&targets(replicas, probe), probe.path.as_deref()).await,
    }
}

/// The name of the holder of a Lease. An expired Lease counts until another pod takes it: its holder must be ready,
/// too.
fn holder(lease: Option<Lease>) -> Option<String> {
    let holder = lease?.spec?.holder_identity?;
    // Clients append an underscore and something random to their hostname, which contains no underscore.
    holder.split('_').next().filter(|name| !name.is_empty()).map(str::to_owned)
}

#[derive(Clone, Debug, PartialEq)]
struct Target {
    pod: String,
    address: String,
}

fn targets(replicas: &[Pod], probe: &Probe) -> Vec<Target> {
    let target = |pod: &Pod| {
        let port = pods::port(pod, Some(&probe.port), 0, "TCP").ok()?;
        let address = pods::addresses(pod).next()?;
        Some(Target { pod: pod.name_any(), address: port::join(address, port) })
    };
    replicas.iter().filter(|pod| pods::is_ready(pod)).filter_map(target).collect()
}

async fn probe_all(targets: &[Target], path: Option<&str>) -> Claims {
    let answers = join_all(targets.iter().map(|target| is_active(target, path))).await;
    let names = |answer| {
        let those = targets.iter().zip(&answers).filter(|(_, given)| **given == answer);
        those.map(|(target, _)| target.pod.clone()).collect::<BTreeSet<_>>()
    };
    Claims::By { active: names(Some(true)), silent: names(None) }
}

/// Returns `None` if it does not answer.
async fn is_active(target: &Target, path: Option<&str>) -> Option<bool> {
    let Some(path) = path else {
        return match timeout(PROBE_TIMEOUT, TcpStream::connect(&target.address)).await {
            Ok(Ok(_)) => Some(true),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Some(false),
            // Any other error may be one of the network, and says nothing about the replica.
            Ok(Err(_)) | Err(_) => None,
        };
    };
    let url = format!("http://{}{path}", target.address).parse().ok()?;
    HttpProbe::new(url).is_active(PROBE_TIMEOUT).await
}

/// Watches one source, until this is dropped.
#[derive(Debug)]
pub(crate) struct LeaderWatch {
    leader_source: LeaderSource,
    last_probe: watch::Sender<Option<LastProbe>>,
    task: JoinHandle<()>,
}

/// Which replicas the last reconciliation has probed, and their answers.
type LastProbe = (Vec<Target>, Claims);

impl Drop for LeaderWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl LeaderWatch {
    /// Starts to watch. Returns `None` if there is nothing to watch.
    pub(crate) fn begin(sources: &Sources, service: &Service, leader_source: &LeaderSource) -> Option<Self> {
        let (last_probe, last) = watch::channel(None);
        let waker = Waker { service: ObjectRef::from_obj(service), wake: sources.wake.clone() };
        let task = match leader_source {
            LeaderSource::Pick | LeaderSource::Unclear => return None,
            LeaderSource::Election(name) => {
                let elected = election::follow(sources.engine.as_ref()?, name);
                tokio::spawn(follow_election(elected, waker))
            }
            LeaderSource::Lease(name) => {
                let leases = Api::namespaced(sources.kubernetes.clone(), &service.namespace().unwrap_or_default());
                tokio::spawn(follow_lease(leases, name.clone(), waker))
            }
            LeaderSource::Probe(probe) => tokio::spawn(follow_replicas(probe.path.clone(), last, waker)),
        };
        Some(Self { leader_source: leader_source.clone(), last_probe, task })
    }

    pub(crate) fn watches(&self, leader_source: &LeaderSource) -> bool {
        self.leader_source == *leader_source
    }

    /// Takes the answers that a reconciliation got. The next one follows as soon as these replicas answer differently.
    pub(crate) fn update(&self, replicas: &[Pod], claims: &Claims) {
        if let LeaderSource::Probe(probe) = &self.leader_source {
            self.last_probe.send_replace(Some((targets(replicas, probe), claims.clone())));
        }
    }
}

struct Waker {
    service: ObjectRef<Service>,
    wake: mpsc::Sender<ObjectRef<Service>>,
}

impl Waker {
    async fn wake(&self) {
        // An error means that the controller ends.
        let _ = self.wake.send(self.service.clone()).await;
    }
}

async fn follow_election(mut elected: watch::Receiver<Elected>, waker: Waker) {
    while elected.changed().await.is_ok() {
        waker.wake().await;
    }
}

async fn follow_lease(leases: Api<Lease>, name: String, waker: Waker) {
    let named = watcher_config().fields(&format!("metadata.name={name}"));
    let mut events = pin!(watcher(leases, named).default_backoff());
    let mut last = None;
    while let Some(event) = events.next().await {
        let now = match event {
            Ok(Event::Apply(lease)) => Some(holder(Some(lease))),
            Ok(Event::Delete(_)) => Some(None),
            // It may have changed while no watch was running.
            Ok(Event::InitDone) => None,
            Ok(Event::Init | Event::InitApply(_)) => continue,
            Err(error) => {
                tracing::warn!(lease = name, %error, "cannot watch the Lease; retrying");
                continue;
            }
        };
        if now.is_none() || now != last {
            waker.wake().await;
        }
        last = now;
    }
}

async fn follow_replicas(path: Option<String>, mut last_probe: watch::Receiver<Option<LastProbe>>, waker: Waker) {
    let mut rounds = interval(PROBE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The answers that have woken the controller since the last reconciliation. A failed one is repeated anyway.
    let mut woken = None;
    loop {
        rounds.tick().await;
        let last = {
            let last = last_probe.borrow_and_update();
            if last.has_changed() {
                woken = None;
            }
            last.clone()
        };
        let Some((replicas, known)) = last else { continue };
        // Compared with the last reconciliation, not with the last round: all rounds may get an answer that it has
        // missed.
        let now = probe_all(&replicas, path.as_deref()).await;
        if now != known && woken.as_ref() != Some(&now) {
            woken = Some(now);
            waker.wake().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn only_a_replica_that_refuses_a_connection_denies_that_it_is_active() {
        let taken = TcpSocket::new_v4().unwrap();
        taken.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let refuses = taken.local_addr().unwrap().to_string();
        // The second address is invalid, which fails before anything is sent, as without a route.
        for (address, expected) in [(refuses.clone(), Some(false)), ("127.0.0.1:65536".to_owned(), None)] {
            let target = Target { pod: "a".to_owned(), address };
            assert_eq!(is_active(&target, None).await, expected, "{target:?}");
        }
        let exited = Target { pod: "a".to_owned(), address: refuses };
        assert_eq!(is_active(&exited, Some("/primary")).await, Some(false));
    }

    #[tokio::test]
    async fn a_replica_whose_answer_a_look_has_missed_is_looked_at_again() {
        let replica = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let replicas = vec![Target { pod: "a".to_owned(), address: replica.local_addr().unwrap().to_string() }];
        let missed = Claims::By { active: BTreeSet::new(), silent: ["a".to_owned()].into() };
        let (_last_probe, last) = watch::channel(Some((replicas, missed)));
        let (wake, mut woken) = mpsc::channel(1);
        let task = tokio::spawn(follow_replicas(None, last, Waker { service: ObjectRef::new("x"), wake }));
        let again = timeout(Duration::from_secs(60), woken.recv()).await;
        assert_eq!(again.unwrap(), Some(ObjectRef::new("x")));
        task.abort();
    }
}

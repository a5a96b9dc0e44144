//! Follows the annotated Services of a Kubernetes cluster and keeps a companion with the active replica for each.
//!
//! ```text
//!   watches ──► which Services are affected ──► reconcile ──► decision ──► store, slices, companion
//!   claims  ──►                                                             events, metrics
//! ```
//!
//! Watches only trigger reconciliations: each one reads anew what it decides on. Any number of controllers may run at
//! once, as every change is conditional on what was read.

mod annotations;
mod claims;
mod companion;
mod error;
mod kube_api;
mod metrics;
mod ownership;
mod pods;
mod reconcile;
mod resources;
mod service_states;
mod settings;
mod slices;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use claims::read_claims;
pub(crate) use companion::desired;
pub(crate) use kube_api::watcher_config;
pub(crate) use reconcile::Reconciler;
pub(crate) use resources::{Resources, companions};
pub(crate) use settings::Settings;
pub(crate) use slices::token;

use std::convert::Infallible;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use clap::Args;
use d_engine_cli_common::causes::with_causes;
use d_engine_cli_common::signals;
use futures_util::stream::{BoxStream, select_all};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::{self, Config};
use kube::runtime::events::{Recorder, Reporter};
use kube::runtime::reflector::{self, ObjectRef};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{WatchStreamExt, applier};
use kube::{Api, ResourceExt};
use tokio::sync::mpsc;

use crate::failure::Failure;
use crate::{client, http, port};
use claims::Sources;
use kube_api::KubeApi;
use metrics::Metrics;
use service_states::ServiceStates;
use store::Store;

/// A Service is reconciled again after this time even if no watch reports a change: an event may be lost.
const RESYNC: Duration = Duration::from_secs(60);
/// Services that are reconciled at the same time.
const CONCURRENCY: u16 = 16;
/// Services whose claims have changed, and that wait to be reconciled.
const CLAIMS_MAX: usize = 256;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    reconciler_args: ReconcilerArguments,
    /// Serve /metrics, /ready and /health on this address; the default covers all IPv4 and IPv6 addresses
    #[arg(long, value_name = "HOST:PORT", default_value = "[::]:8080")]
    listen: String,
}

/// Which Services are led, and where decisions are kept.
#[derive(Debug, Args)]
pub(crate) struct ReconcilerArguments {
    /// Watch only this namespace instead of all namespaces
    #[arg(long, env = "WATCH_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    /// Name of this Kubernetes cluster, unique among those that use the d-engine cluster; required with --endpoints
    #[arg(long, env = "D_ENGINE_LEAD_SCOPE", value_name = "NAME")]
    scope: Option<String>,
    /// Decisions are kept in d-engine if its nodes are named, and else in the Kubernetes API
    #[command(flatten)]
    engine: client::Arguments,
}

impl ReconcilerArguments {
    /// The Kubernetes API is found as kubectl does, or as a pod does.
    pub(crate) async fn reconciler(&self, wake: mpsc::Sender<ObjectRef<Service>>) -> Result<Reconciler, Failure> {
        let scope = self.scope()?;
        let kubernetes = kube::Client::try_default().await?;
        let engine = scope.map(|_| self.engine.client()).transpose()?;
        let kube_api = KubeApi { client: kubernetes.clone(), metrics: Metrics::new() };
        let store = match engine.clone().zip(scope) {
            Some((client, scope)) => Store::Engine { client, scope: scope.to_owned() },
            None => Store::Kubernetes(kube_api.clone()),
        };
        Ok(reconciler(kube_api, store, Sources { kubernetes, engine, wake }, RESYNC))
    }

    /// The scope of the decisions in d-engine; `None` without endpoints. There is no default, under which two
    /// Kubernetes clusters would overwrite each other's decisions.
    fn scope(&self) -> Result<Option<&str>, Failure> {
        if self.engine.endpoints().is_empty() {
            return Ok(None);
        }
        let missing = "d-engine endpoints are set, but no scope: set --scope or D_ENGINE_LEAD_SCOPE to a name that no \
                       other Kubernetes cluster uses with this d-engine cluster";
        Ok(Some(self.scope.as_deref().filter(|scope| !scope.trim().is_empty()).ok_or(missing)?))
    }

    /// The objects of the namespace that is followed, or of all.
    pub(crate) fn api<K: kube_api::Kind>(&self, client: &kube::Client) -> Api<K> {
        api(client, self.namespace.as_deref().filter(|name| !name.is_empty()))
    }
}

fn api<K: kube_api::Kind>(client: &kube::Client, namespace: Option<&str>) -> Api<K> {
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

fn reconciler(kube_api: KubeApi, store: Store, sources: Sources, resync: Duration) -> Reconciler {
    let recorder = Recorder::new(kube_api.client.clone(), Reporter::from("d-engine-lead"));
    let service_states = Arc::new(ServiceStates::new(kube_api.metrics.clone()));
    Reconciler { kube_api, store, sources, recorder, resync, service_states }
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let end = signals::end()?;
    let listener = port::bind(&arguments.listen).await?;
    let (wake, woken) = mpsc::channel(CLAIMS_MAX);
    let reconciler = Arc::new(arguments.reconciler_args.reconciler(wake).await?);
    let (services, writer) = reflector::store();
    let state = AppState { reconciler: Arc::clone(&reconciler), services: services.clone() };
    tokio::spawn(http::serve(listener, state.router()));
    let reconciler_args = &arguments.reconciler_args;
    let client = &reconciler.kube_api.client;
    let watched = Watched {
        services: reconciler_args.api(client),
        pods: reconciler_args.api(client),
        slices: reconciler_args.api(client),
    };
    lead(reconciler, watched, (services, writer), woken, end.cancelled_owned()).await
}

/// The objects whose changes trigger a reconciliation.
struct Watched {
    services: Api<Service>,
    pods: Api<Pod>,
    slices: Api<EndpointSlice>,
}

/// Reconciles every Service that is affected by a change, until `end`.
///
/// # Errors
/// If another d-engine cluster has replaced the one that has the decisions: the controller has to be restarted.
async fn lead(
    reconciler: Arc<Reconciler>,
    watched: Watched,
    (services, writer): (reflector::Store<Service>, reflector::store::Writer<Service>),
    mut woken: mpsc::Receiver<ObjectRef<Service>>,
    end: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Failure> {
    let (service_states, all) = (Arc::clone(&reconciler.service_states), services.clone());
    let of_services =
        affected_services(reflector::reflector(writer, watcher(watched.services, watcher_config())), move |event| {
            let affected = |service: &Service| {
                let itself = ObjectRef::from_obj(service);
                let takes_part = Settings::of(service, &[]).is_some() || service_states.is_known(&itself);
                of_companion(service).into_iter().chain(takes_part.then_some(itself))
            };
            match event {
                Event::Delete(service) => {
                    service_states.forget(&ObjectRef::from_obj(&service));
                    of_companion(&service).into_iter().collect()
                }
                Event::Apply(service) => affected(&service).collect(),
                Event::InitDone => {
                    service_states.forget_all_but(|service| all.get(service).is_some());
                    all.state().iter().flat_map(|service| affected(service)).collect()
                }
                // A reconciliation takes the Service from the store, which has a new one only once all are listed.
                Event::Init | Event::InitApply(_) => Vec::new(),
            }
        });
    let service_states = Arc::clone(&reconciler.service_states);
    let of_pods = affected_services(watcher(watched.pods, watcher_config()), move |event| match event {
        Event::Apply(pod) | Event::Delete(pod) => service_states.affected_by(&pod),
        // Some may have gone while no watch was running.
        Event::InitDone => service_states.all(),
        Event::Init | Event::InitApply(_) => Vec::new(),
    });
    let ours = watcher_config().labels(&format!("{}={}", slices::SLICE_MANAGED_BY, ownership::MANAGER));
    let of_slices = affected_services(watcher(watched.slices, ours), |event| match event {
        Event::Apply(slice) | Event::Delete(slice) => of_slice(&slice).into_iter().collect(),
        Event::Init | Event::InitApply(_) | Event::InitDone => Vec::new(),
    });
    let claimed = stream::poll_fn(move |context| woken.poll_recv(context)).boxed();
    let affected =
        select_all([of_services, of_pods, of_slices, claimed]).take_until(Box::pin(end)).map(Ok::<_, Infallible>);

    let service_states = Arc::clone(&reconciler.service_states);
    let reconciliations = applier(
        |service, this| reconcile::reconcile(service, this).boxed(),
        reconcile::retry,
        reconciler,
        services,
        affected,
        Config::default().concurrency(CONCURRENCY),
    );
    let mut reconciliations = pin!(reconciliations);
    while let Some(result) = reconciliations.next().await {
        match result {
            Ok(_) => {}
            // The Service was removed meanwhile.
            Err(controller::Error::ObjectNotFound(gone)) => {
                let service = ObjectRef::new(&gone.name);
                service_states
                    .forget(&gone.namespace.iter().fold(service, |service, namespace| service.within(namespace)));
            }
            Err(controller::Error::ReconcilerFailed(error, _)) if error.is_another_cluster() => {
                return Err(error.into());
            }
            Err(error) => tracing::debug!(%error, "a reconciliation failed"),
        }
    }
    Ok(())
}

/// The Services that are affected by the events of a watch, which goes on after errors.
fn affected_services<K: Debug + Send + 'static>(
    events: impl Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
    affected: impl Fn(Event<K>) -> Vec<ObjectRef<Service>> + Send + 'static,
) -> BoxStream<'static, ObjectRef<Service>> {
    let affected = events.default_backoff().map(move |event| match event {
        Ok(event) => affected(event),
        Err(error) => {
            tracing::warn!(error = with_causes(&error), "a watch of the Kubernetes API failed; restarting it");
            Vec::new()
        }
    });
    affected.flat_map(stream::iter).boxed()
}

fn of_companion(service: &Service) -> Option<ObjectRef<Service>> {
    Some(ObjectRef::new(ownership::source(service)?).within(&service.namespace()?))
}

fn of_slice(slice: &EndpointSlice) -> Option<ObjectRef<Service>> {
    Some(ObjectRef::new(slice.labels().get(ownership::SOURCE)?).within(&slice.namespace()?))
}

/// Answers monitoring and probes.
#[derive(Clone)]
struct AppState {
    reconciler: Arc<Reconciler>,
    services: reflector::Store<Service>,
}

impl AppState {
    fn router(self) -> Router {
        Router::new()
            .route("/metrics", get(|State(state): State<Self>| async move { state.metrics() }))
            .route("/ready", get(|State(state): State<Self>| async move { state.ready() }))
            .route("/health", get(|| async { "ok\n" }))
            .with_state(self)
    }

    fn metrics(&self) -> Response {
        let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        match self.reconciler.kube_api.metrics.encode(&self.reconciler.service_states.stats(), Timestamp::now()) {
            Ok(text) => ([(header::CONTENT_TYPE, kind)], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }

    /// Ready once all Services are listed, which takes no permission beyond those that are needed anyway.
    fn ready(&self) -> Response {
        match self.services.wait_until_ready().now_or_never() {
            Some(Ok(())) => "ok\n".into_response(),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "the Services have not been listed yet\n").into_response(),
        }
    }
}

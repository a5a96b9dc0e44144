//! Reconciles one Service: reads the current state, gets a decision from `decision`, and carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::Action;
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};
use tokio::time::timeout;

use super::annotations;
use super::claims::{self, LeaderWatch, Sources};
use super::companion::{self, MANAGED_BY, MANAGER, SOURCE};
use super::error::Error;
use super::kube_api::KubeApi;
use super::metrics::ServiceStats;
use super::pods;
use super::service_states::ServiceStates;
use super::settings::{EXPOSE, LeaderSource, Settings};
use super::slices::{self, ADDRESS_FAMILIES};
use super::store::{Store, Stored};
use crate::decision::{Claims, Observed, Phase, PodRef, Reason, Record, Step, decide};

/// How many steps one reconciliation may take, such as to withdraw the old replica and publish the next one.
const STEPS_MAX: usize = 8;
/// Pauses after something failed.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The number of consecutive conflicts that is normal. More conflicts indicate an obstacle that will not go away by
/// itself.
const CONFLICTS_MAX: u32 = 5;
/// The reason of warnings about a companion that the API rejects.
const REJECTED_REASON: &str = "LeaderServiceRefused";
/// The longest text that the API accepts for an event.
const NOTE_BYTES_MAX: usize = 1024;
/// How long it may take to publish an event, on which nothing depends.
const EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything that is needed to reconcile a Service.
pub(crate) struct Reconciler {
    pub(crate) kube_api: KubeApi,
    pub(crate) store: Store,
    pub(crate) sources: Sources,
    pub(crate) recorder: Recorder,
    /// A Service is reconciled again after this time, whatever the watches report.
    pub(crate) resync: Duration,
    pub(crate) service_states: Arc<ServiceStates>,
}

/// The objects in the Kubernetes API that belong to a Service.
pub(crate) struct Resources {
    /// Those that were made for this Service. After a change of the name, the former one is still there.
    pub(crate) companions: Vec<Service>,
    pub(crate) slices: Vec<EndpointSlice>,
    pub(crate) pods: Vec<Pod>,
}

/// The companions of `source`, as they are now.
pub(crate) async fn companions(kube_api: &KubeApi, source: &Service) -> Result<Vec<Service>, Error> {
    let ours = format!("{MANAGED_BY}={MANAGER},{SOURCE}={}", source.name_any());
    let mut companions = kube_api.list::<Service>(source, &ours).await?;
    companions.retain(|companion| companion::is_ours(companion, source));
    Ok(companions)
}

impl Resources {
    /// Reads the slices and pods. For a decision, the record must have been read before.
    pub(crate) async fn load(kube_api: &KubeApi, source: &Service, companions: Vec<Service>) -> Result<Self, Error> {
        let slices_of_source = slices::selector(&source.name_any());
        let selector = selector(source).into_iter().map(|(name, value)| format!("{name}={value}"));
        let selector = selector.collect::<Vec<_>>().join(",");
        let (mut slices, pods) = tokio::try_join!(kube_api.list::<EndpointSlice>(source, &slices_of_source), async {
            if selector.is_empty() { Ok(Vec::new()) } else { kube_api.list::<Pod>(source, &selector).await }
        })?;
        slices.retain(|slice| slices::is_ours(slice, &companions));
        Ok(Self { companions, slices, pods })
    }

    /// The input of a decision.
    pub(crate) fn observed(&self, settings: &Settings, claims: Claims) -> Observed {
        Observed {
            replicas: self.pods.iter().map(pods::replica).collect(),
            claims,
            published: slices::published(&self.slices, &settings.companion),
            announced_token: self.companions.iter().map(companion::token).max().unwrap_or_default(),
            policy: settings.policy,
        }
    }

    fn pod(&self, id: Option<&PodRef>) -> Option<&Pod> {
        self.pods.iter().find(|pod| Some(&pods::id(pod)) == id)
    }

    fn pods_ready(&self) -> usize {
        self.pods.iter().filter(|pod| pods::is_ready(pod)).count()
    }
}

pub(crate) fn selector(source: &Service) -> BTreeMap<String, String> {
    source.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default()
}

/// The result of writing the slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SliceWrite {
    /// They are as they should be.
    Nothing,
    Changed,
    /// Missing slices were created, empty. They must not be filled from state that was read before.
    Created,
}

/// Warnings of one reconciliation, each with its reason.
type Warnings = BTreeSet<(&'static str, String)>;

/// The state that a reconciliation has read, and the warnings so far.
struct Reconciliation {
    companion: Service,
    stored: Stored,
    resources: Resources,
    observed: Observed,
    /// False if the claims could not be read.
    is_answered: bool,
    warnings: Warnings,
}

/// Reconciles a Service, and returns when to do so again. `known` may be outdated, so the Service is read anew.
pub(crate) async fn reconcile(known: Arc<Service>, this: Arc<Reconciler>) -> Result<Action, Error> {
    let started = Instant::now();
    let done = this.reconcile_once(&known).await;
    if let Ok(None) = done {
        this.service_states.forget(&ObjectRef::from_obj(&known));
        return Ok(Action::await_change());
    }
    let failed_before = this.service_states.with(&known, |state| {
        let failed = if done.is_err() { state.failed + 1 } else { 0 };
        std::mem::replace(&mut state.failed, failed)
    });
    let error = done.as_ref().err().map(Error::label);
    this.kube_api.metrics.record_reconciliation(&known, error, failed_before, started.elapsed());
    if let Err(error) = &done {
        match error {
            Error::Conflict { .. } if failed_before < CONFLICTS_MAX => {
                tracing::debug!(service = known.name_any(), %error, "reconciling again");
            }
            _ => this.warn(&known, [("LeaderRoutingFailed", crate::with_causes(error))].into()).await,
        }
    }
    done.map(|again_in| Action::requeue(again_in.unwrap_or_default().min(this.resync)))
}

/// When to reconcile again after an error.
pub(crate) fn retry(source: Arc<Service>, _: &Error, this: Arc<Reconciler>) -> Action {
    Action::requeue(pause(this.service_states.with(&source, |state| state.failed)))
}

/// The pause after this many reconciliations in a row that failed or are unfinished.
fn pause(attempts: u32) -> Duration {
    PAUSE_MIN.saturating_mul(1 << attempts.min(16)).min(PAUSE_MAX)
}

/// Returns the companion after a change or, if the API rejects that, as it was: it stays in use.
fn or_unchanged(
    changed: Result<Service, Error>,
    companion: &Service,
    warnings: &mut Warnings,
) -> Result<Service, Error> {
    match changed {
        Err(error) if !error.is_conflict() => {
            warnings.insert(refused(&error));
            Ok(companion.clone())
        }
        changed => changed,
    }
}

fn refused(error: &Error) -> (&'static str, String) {
    (REJECTED_REASON, format!("the companion Service is unchanged: {}", crate::with_causes(error)))
}

/// The end of an event's text: how to expose the companion, and the annotations that it does not inherit.
fn left_out(source: &Service, companion: &Service) -> String {
    let expose = match companion::type_of(source) {
        same if same == companion::type_of(companion) => String::new(),
        other => format!("; it is a ClusterIP until this Service has {EXPOSE}=true, which makes it a {other}"),
    };
    match annotations::left_out(source).join(", ") {
        names if names.is_empty() => expose,
        names => format!("{expose}; if its load balancer needs these annotations too, set them on it: {names}"),
    }
}

impl Reconciler {
    /// Returns `None` if the Service is gone or does not take part; then nothing is left that was made for it.
    async fn reconcile_once(&self, known: &Service) -> Result<Option<Duration>, Error> {
        let Some(source) = self.kube_api.get::<Service>(known, &known.name_any()).await? else { return Ok(None) };
        let companions = companions(&self.kube_api, &source).await?;
        match Settings::of(&source, &companions) {
            Some(settings) => self.lead(&source, &settings, companions).await.map(Some),
            None => self.clean_up(&source, companions).await.map(|()| None),
        }
    }

    /// Decides and carries out one step after the other, until all is as decided. Returns when to reconcile again.
    async fn lead(&self, source: &Service, settings: &Settings, companions: Vec<Service>) -> Result<Duration, Error> {
        let Some(mut current) = self.observe(source, settings, companions).await? else { return Ok(self.resync) };
        for _ in 0..STEPS_MAX {
            let plan = decide(&current.observed, current.stored.record.as_ref(), Timestamp::now());
            match plan.step {
                Step::Record(record) => {
                    current.stored = self.store.replace(source, current.stored, record.clone()).await?;
                    self.recorded(source, &record);
                }
                Step::Publish { token, holder } => {
                    let (companion, resources) = (&current.companion, &mut current.resources);
                    let pod = resources.pods.iter().find(|pod| Some(&pods::id(pod)) == holder.as_ref());
                    let published = self.publish(source, companion, &mut resources.slices, pod, token).await;
                    match published.inspect_err(|_| self.kube_api.metrics.slice_not_written(source))? {
                        SliceWrite::Created => return Ok(Duration::ZERO),
                        SliceWrite::Changed => {
                            current.observed.published = slices::published(&resources.slices, &companion.name_any());
                        }
                        SliceWrite::Nothing => {
                            return self.finish(source, current, token, holder.as_ref(), plan.again_in).await;
                        }
                    }
                }
            }
        }
        Ok(PAUSE_MIN)
    }

    /// Brings the companion up to date, then reads what a decision depends on. Returns `None` if there is no companion
    /// that could lead to a replica; a warning says why.
    async fn observe(
        &self,
        source: &Service,
        settings: &Settings,
        mut companions: Vec<Service>,
    ) -> Result<Option<Reconciliation>, Error> {
        let mut warnings: Warnings =
            settings.problems.iter().map(|problem| ("InvalidAnnotation", problem.clone())).collect();
        if !settings.is_enabled {
            self.warn(source, warnings).await;
            return Ok(None);
        }
        let selector = selector(source);
        if selector.is_empty() {
            warnings.insert((
                "InvalidService",
                "the Service has no selector, so there are no pods to choose from".to_owned(),
            ));
            // If it had a selector before, its companion has no endpoint from now on.
            if companions.is_empty() {
                self.warn(source, warnings).await;
                return Ok(None);
            }
        }
        // Before the pods are read: one that changes meanwhile triggers the next reconciliation.
        self.service_states.with(source, |state| state.selector = selector);

        let Some(companion) = self.ensure_companion(source, settings, &mut companions, &mut warnings).await? else {
            self.warn(source, warnings).await;
            return Ok(None);
        };
        // The companion may still have its former name.
        let settings = &Settings { companion: companion.name_any(), ..settings.clone() };
        // Read first, so that all observations are newer than the record. If it changes meanwhile, the decision is
        // rejected.
        let stored = self.store.read(source, &companion).await?;
        let resources = Resources::load(&self.kube_api, source, companions).await?;
        self.listen(source, settings, &mut warnings);
        let claims =
            claims::read_claims(&self.kube_api, &self.sources, source, &settings.leader_source, &resources.pods).await;
        let is_answered = self.service_states.with(source, |state| {
            let Some(leader_watch) = &state.leader_watch else { return true };
            leader_watch.update(&resources.pods, &claims);
            claims != Claims::Unknown
        });
        let observed = resources.observed(settings, claims);
        let names = resources.pods.iter().map(ResourceExt::name_any).collect();
        self.service_states.with(source, |state| {
            state.pods = names;
            state.leader = state.leader.take().or_else(|| companion::announced(&companion));
        });
        Ok(Some(Reconciliation { companion, stored, resources, observed, is_answered, warnings }))
    }

    /// Announces the active replica, once the slices are as decided, and removes companions with former names. Returns
    /// when to reconcile again.
    async fn finish(
        &self,
        source: &Service,
        current: Reconciliation,
        token: u64,
        holder: Option<&PodRef>,
        again_in: Option<Duration>,
    ) -> Result<Duration, Error> {
        let Reconciliation { companion, resources, observed, is_answered, mut warnings, .. } = current;
        let announced = self.announce(source, &companion, token, holder).await;
        let companion = or_unchanged(announced, &companion, &mut warnings)?;
        let former = self.update_stats(source, &resources, &companion, holder);
        self.publish_leader_change(source, &companion, holder, former).await;
        self.check_route(source, &resources, &observed.claims, &companion, holder, &mut warnings);
        let name = companion.name_any();
        for former in resources.companions.iter().filter(|former| former.name_any() != name) {
            self.kube_api.delete(source, former).await?;
        }
        let is_finished = is_answered && warnings.iter().all(|(reason, _)| *reason != REJECTED_REASON);
        let unfinished = self.service_states.with(source, |state| {
            state.unfinished = if is_finished { 0 } else { state.unfinished + 1 };
            state.unfinished
        });
        self.warn(source, warnings).await;
        let again_in = again_in.unwrap_or(self.resync);
        Ok(if is_finished { again_in } else { again_in.min(pause(unfinished)) })
    }

    /// Creates or updates the companion, as far as the API allows it. Returns `None` if there is none because another
    /// Service has its name.
    async fn ensure_companion(
        &self,
        source: &Service,
        settings: &Settings,
        companions: &mut Vec<Service>,
        warnings: &mut Warnings,
    ) -> Result<Option<Service>, Error> {
        let index = companions.iter().position(|companion| companion.name_any() == settings.companion);
        if index.is_none() {
            match self.create_companion(source, settings).await {
                Ok(Some(made)) => {
                    companions.push(made.clone());
                    return Ok(Some(made));
                }
                Ok(None) => {
                    let name = &settings.companion;
                    let text = format!(
                        "the Service {name} already exists and is not owned by this Service: remove it, or choose \
                         another name with the annotation zen-lead.io/leader-service-name"
                    );
                    warnings.insert(("LeaderServiceNameTaken", text));
                }
                Err(error) if companions.is_empty() || error.is_conflict() => return Err(error),
                Err(error) => {
                    warnings.insert(refused(&error));
                }
            }
        }
        // Until there is one of this name, the one with the former name stays in use.
        let existing = match index {
            Some(index) => companions.get_mut(index),
            None => companions.first_mut(),
        };
        let Some(existing) = existing else { return Ok(None) };
        let desired = companion::desired(source, settings, Some(existing));
        if desired != *existing {
            let changed = self.kube_api.replace(source, &desired).await;
            if changed.is_ok() && companion::type_of(&desired) != companion::type_of(existing) {
                let text =
                    format!("changed the type of the Service {}{}", existing.name_any(), left_out(source, &desired));
                self.publish_event(source, EventType::Normal, "LeaderServiceChanged", text).await;
            }
            *existing = or_unchanged(changed, existing, warnings)?;
        }
        let class_of = |service: &Service| service.spec.as_ref().and_then(|spec| spec.load_balancer_class.clone());
        let is_exposed = companion::type_of(&desired) == companion::type_of(source);
        if is_exposed && class_of(source).is_some() && class_of(source) != class_of(&desired) {
            let text = format!(
                "the Service {} has another loadBalancerClass, which cannot be changed: delete it to have it recreated",
                existing.name_any()
            );
            warnings.insert(("LeaderServiceClassDiffers", text));
        }
        Ok(Some(existing.clone()))
    }

    /// Creates the companion. Returns `None` if another Service has its name.
    async fn create_companion(&self, source: &Service, settings: &Settings) -> Result<Option<Service>, Error> {
        let desired = companion::desired(source, settings, None);
        let made = match self.kube_api.create(source, &desired).await {
            Err(conflict @ Error::Conflict { .. }) => {
                let there = self.kube_api.get::<Service>(source, &settings.companion).await?;
                // Kubernetes will remove the companion of a deleted Service that had this name, but not one without an
                // owner.
                let is_owned = |there: &Service| !there.owner_references().is_empty();
                let goes =
                    there.is_none_or(|there| companion::source(&there) == Some(&source.name_any()) && is_owned(&there));
                return if goes { Err(conflict) } else { Ok(None) };
            }
            created => created?,
        };
        let text = format!("created the Service {}{}", settings.companion, left_out(source, &desired));
        self.publish_event(source, EventType::Normal, "LeaderServiceCreated", text).await;
        Ok(Some(made))
    }

    /// Triggers a reconciliation of this Service whenever other replicas claim to be active.
    fn listen(&self, source: &Service, settings: &Settings, warnings: &mut Warnings) {
        self.service_states.with(source, |state| {
            if state.leader_watch.as_ref().is_none_or(|leader_watch| !leader_watch.watches(&settings.leader_source)) {
                state.leader_watch = LeaderWatch::begin(&self.sources, source, &settings.leader_source);
            }
            if let (None, LeaderSource::Election(name)) = (&state.leader_watch, &settings.leader_source) {
                let text = format!(
                    "cannot read the election {name}: start the controller with --endpoints or D_ENGINE_ENDPOINTS"
                );
                warnings.insert(("NoElection", text));
            }
        });
    }

    /// Writes this pod into all slices as their only endpoint.
    async fn publish(
        &self,
        source: &Service,
        companion: &Service,
        slices: &mut Vec<EndpointSlice>,
        pod: Option<&Pod>,
        token: u64,
    ) -> Result<SliceWrite, Error> {
        let names = ADDRESS_FAMILIES.map(|family| family.slice_name(&companion.name_any()));
        let is_there = |slices: &[EndpointSlice], name: &str| slices.iter().any(|slice| slice.name_any() == name);
        let mut written = SliceWrite::Nothing;
        for (family, name) in ADDRESS_FAMILIES.into_iter().zip(&names).filter(|(_, name)| !is_there(slices, name)) {
            let empty = slices::empty(family, companion, &source.name_any(), token);
            self.kube_api.create(source, &empty).await?;
            tracing::debug!(slice = name, "made");
            written = SliceWrite::Created;
        }
        if written == SliceWrite::Created {
            return Ok(written);
        }
        for (family, name) in ADDRESS_FAMILIES.into_iter().zip(&names) {
            for slice in slices.iter_mut().filter(|slice| slice.name_any() == *name) {
                if slices::token(slice) > token {
                    return Err(Error::Conflict { what: format!("the EndpointSlice {name}") });
                }
                let desired = slices::with_endpoint(slice, family, companion, pod, token);
                if desired != *slice {
                    *slice = self.kube_api.replace(source, &desired).await?;
                    written = SliceWrite::Changed;
                }
            }
        }
        // Slices that zen-lead made, or of a companion with another name. The new ones exist already.
        while let Some(index) = slices.iter().position(|slice| !names.contains(&slice.name_any())) {
            self.kube_api.delete(source, &slices[index]).await?;
            slices.remove(index);
            written = SliceWrite::Changed;
        }
        Ok(written)
    }

    /// Writes into the companion which replica is active, and returns it.
    async fn announce(
        &self,
        source: &Service,
        companion: &Service,
        token: u64,
        holder: Option<&PodRef>,
    ) -> Result<Service, Error> {
        let now = Timestamp::now();
        if !companion::announce(&mut companion.clone(), token, holder, now) {
            return Ok(companion.clone());
        }
        // It may contain the record, which has changed since.
        let name = companion.name_any();
        let Some(mut companion) = self.kube_api.get::<Service>(source, &name).await? else {
            return Err(Error::Conflict { what: format!("the Service {name}") });
        };
        if companion::token(&companion) > token {
            return Err(Error::Conflict { what: format!("the Service {name}") });
        }
        companion::announce(&mut companion, token, holder, now);
        self.kube_api.replace(source, &companion).await
    }

    fn recorded(&self, source: &Service, record: &Record) {
        let name = record.holder.as_ref().map(|holder| holder.name.as_str());
        let (token, phase, reason) = (record.token, record.phase, record.reason);
        tracing::info!(service = source.name_any(), namespace = source.namespace(), token, ?phase, pod = name, %reason, "decided");
        if phase == Phase::Withdrawn && reason != Reason::Begun {
            self.kube_api.metrics.lost(source, reason.label());
            self.service_states.with(source, |state| state.lost = Some((Instant::now(), reason)));
        }
    }

    /// Updates the metrics once all is as decided. Returns the replica that was announced before.
    fn update_stats(
        &self,
        source: &Service,
        resources: &Resources,
        companion: &Service,
        holder: Option<&PodRef>,
    ) -> Option<PodRef> {
        let pod = resources.pod(holder);
        let stats = ServiceStats {
            namespace: source.namespace().unwrap_or_default(),
            service: source.name_any(),
            pods_ready: resources.pods_ready(),
            slices: resources.slices.len(),
            has_leader: pod.is_some_and(pods::is_ready),
            leads_since: pod.and_then(|_| companion::switched(companion)),
            leader_created: pod.and_then(ResourceExt::creation_timestamp).map(|time| time.0),
        };
        let (lost, former) = self.service_states.with(source, |state| {
            state.stats = stats;
            let former = state.leader.clone();
            if holder.is_some() {
                state.leader = holder.cloned();
            }
            (if holder.is_some() { state.lost.take() } else { None }, former)
        });
        if let Some((at, reason)) = lost {
            self.kube_api.metrics.replaced(source, reason.label(), at.elapsed());
        }
        self.kube_api.metrics.decided(source, former.is_some() && former.as_ref() == holder);
        former
    }

    /// Publishes an event if another replica is active than before.
    async fn publish_leader_change(
        &self,
        source: &Service,
        companion: &Service,
        holder: Option<&PodRef>,
        former: Option<PodRef>,
    ) {
        let companion_name = companion.name_any();
        match (holder, former) {
            (Some(holder), None) => {
                let text = format!("{companion_name} routes to {}", holder.name);
                self.publish_event(source, EventType::Normal, "LeaderRoutingAvailable", text).await;
            }
            (Some(holder), Some(former)) if former != *holder => {
                let text = format!("{companion_name} routes to {} now, instead of {}", holder.name, former.name);
                self.publish_event(source, EventType::Normal, "LeaderChanged", text).await;
            }
            _ => {}
        }
    }

    /// Adds warnings if no replica is active, or if the active one lacks ports.
    fn check_route(
        &self,
        source: &Service,
        resources: &Resources,
        claims: &Claims,
        companion: &Service,
        holder: Option<&PodRef>,
        warnings: &mut Warnings,
    ) {
        let companion_name = companion.name_any();
        let is_pod = |name: &String| resources.pods.iter().any(|pod| pod.name_any() == *name);
        let stranger = match claims {
            Claims::By { active, .. } => active.iter().find(|name| !is_pod(name)),
            Claims::Free | Claims::Unknown => None,
        };
        if holder.is_none() {
            let (reason, why) = match (resources.pods.len(), resources.pods_ready(), stranger) {
                (0, ..) => ("NoPodsFound", "the selector matches no pods".to_owned()),
                (_, 0, _) => ("NoReadyPods", "no pod is ready".to_owned()),
                (.., Some(name)) => {
                    ("ActivePodUnknown", format!("{name} is active, but no selected pod has that name"))
                }
                _ => {
                    ("NoActivePod", "no ready pod is known to be active, or has been ready for long enough".to_owned())
                }
            };
            warnings.insert((reason, format!("{companion_name} routes to no pod: {why}")));
        }
        for name in resources.pod(holder).map(|pod| slices::ports(companion, pod).1).unwrap_or_default() {
            self.kube_api.metrics.port_not_found(source, &name);
            let text = format!("the active pod has no port named {name}, so {companion_name} omits that port");
            warnings.insert(("NamedPortResolutionFailed", text));
        }
    }

    /// Removes what was made for a Service that does not take part any more.
    async fn clean_up(&self, source: &Service, companions: Vec<Service>) -> Result<(), Error> {
        let resources = Resources::load(&self.kube_api, source, companions).await?;
        for slice in &resources.slices {
            self.kube_api.delete(source, slice).await?;
        }
        for companion in &resources.companions {
            self.kube_api.delete(source, companion).await?;
            tracing::info!(
                service = companion.name_any(),
                namespace = companion.namespace(),
                "removed the companion Service"
            );
        }
        Ok(())
    }

    /// Publishes the warnings that the last reconciliation did not have.
    async fn warn(&self, source: &Service, warnings: Warnings) {
        let new = self.service_states.with(source, |state| {
            let new: Vec<_> = warnings.difference(&state.warnings).cloned().collect();
            state.warnings = warnings;
            new
        });
        for (reason, text) in new {
            tracing::warn!(service = source.name_any(), namespace = source.namespace(), reason, "{text}");
            self.publish_event(source, EventType::Warning, reason, text).await;
        }
    }

    /// Publishes an event about the Service. Nothing depends on it: it may get lost.
    async fn publish_event(&self, source: &Service, type_: EventType, reason: &str, text: String) {
        let text = text[..text.floor_char_boundary(NOTE_BYTES_MAX)].to_owned();
        let action = "LeadTraffic".to_owned();
        let event = Event { type_, reason: reason.to_owned(), note: Some(text), action, secondary: None };
        let reference = source.object_ref(&());
        match timeout(EVENT_TIMEOUT, self.recorder.publish(&event, &reference)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, reason, "cannot publish an event"),
            Err(_) => tracing::debug!(reason, "cannot publish an event: the request to the Kubernetes API timed out"),
        }
    }
}

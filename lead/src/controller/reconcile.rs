//! Reconciles one Service: reads the current state, gets a decision from `decision`, and carries it out.

mod report;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_cli_common::causes::with_causes;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use kube::runtime::events::{EventType, Recorder};
use kube::runtime::reflector::ObjectRef;

use self::report::left_out;
use super::claims::{self, LeaderWatch, Sources};
use super::error::Error;
use super::kube_api::KubeApi;
use super::resources::{Resources, companions, selector};
use super::service_states::ServiceStates;
use super::settings::{LeaderSource, Settings};
use super::slices::{self, ADDRESS_FAMILIES};
use super::store::{Store, Stored};
use super::{companion, ownership, pods};
use crate::decision::{Claims, Observed, PodRef, Step, decide};

/// How many steps one reconciliation may take, such as to withdraw the old replica and publish the next one.
const STEPS_MAX: usize = 8;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The number of consecutive conflicts that is normal. More conflicts indicate an obstacle that will not go away by
/// itself.
const CONFLICTS_MAX: u32 = 5;
const REJECTED_REASON: &str = "LeaderServiceRefused";

pub(crate) struct Reconciler {
    pub(crate) kube_api: KubeApi,
    pub(crate) store: Store,
    pub(crate) sources: Sources,
    pub(crate) recorder: Recorder,
    /// A Service is reconciled again after this time, whatever the watches report.
    pub(crate) resync: Duration,
    pub(crate) service_states: Arc<ServiceStates>,
}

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
            _ => this.warn(&known, [("LeaderRoutingFailed", with_causes(error))].into()).await,
        }
    }
    done.map(|again_in| Action::requeue(again_in.unwrap_or_default().min(this.resync)))
}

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
    (REJECTED_REASON, format!("the companion Service is unchanged: {}", with_causes(error)))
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
                    there.is_none_or(|there| ownership::source(&there) == Some(&source.name_any()) && is_owned(&there));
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
}

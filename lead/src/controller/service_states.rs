//! The known Services, and the state that is kept for each between two reconciliations.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;

use super::claims::LeaderWatch;
use super::metrics::{Metrics, ServiceStats};
use crate::decision::{PodRef, Reason};

/// All Services that are known. If one is forgotten, its metrics are removed, too.
#[derive(Debug)]
pub(crate) struct ServiceStates {
    known: Mutex<HashMap<ObjectRef<Service>, ServiceState>>,
    metrics: Metrics,
}

impl ServiceStates {
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self { known: Mutex::default(), metrics }
    }

    pub(crate) fn with<T>(&self, source: &Service, change: impl FnOnce(&mut ServiceState) -> T) -> T {
        change(self.lock().entry(ObjectRef::from_obj(source)).or_default())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectRef<Service>, ServiceState>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn forget(&self, service: &ObjectRef<Service>) {
        self.lock().remove(service);
        self.metrics.forget(service.namespace.as_deref().unwrap_or_default(), &service.name);
    }

    pub(crate) fn forget_all_but(&self, is_there: impl Fn(&ObjectRef<Service>) -> bool) {
        self.all().iter().filter(|service| !is_there(service)).for_each(|service| self.forget(service));
    }

    pub(crate) fn is_known(&self, service: &ObjectRef<Service>) -> bool {
        self.lock().contains_key(service)
    }

    pub(crate) fn all(&self) -> Vec<ObjectRef<Service>> {
        self.lock().keys().cloned().collect()
    }

    /// The Services that have this pod, or had it at the last reconciliation.
    pub(crate) fn affected_by(&self, pod: &Pod) -> Vec<ObjectRef<Service>> {
        let has = |known: &ServiceState| {
            let mut selector = known.selector.iter();
            let is_selected = selector.all(|(name, value)| pod.labels().get(name) == Some(value));
            known.pods.contains(&pod.name_any()) || (is_selected && !known.selector.is_empty())
        };
        let known = self.lock();
        let affected = known.iter().filter(|(service, known)| service.namespace == pod.namespace() && has(known));
        affected.map(|(service, _)| service.clone()).collect()
    }

    pub(crate) fn stats(&self) -> Vec<ServiceStats> {
        let known = self.lock();
        known.values().map(|known| known.stats.clone()).filter(|stats| !stats.service.is_empty()).collect()
    }
}

/// The state that is kept for a Service between two reconciliations. No decision depends on it.
#[derive(Debug, Default)]
pub(crate) struct ServiceState {
    pub(crate) selector: BTreeMap<String, String>,
    /// The pods that it had at the last reconciliation. A pod that has lost its labels is found by its name.
    pub(crate) pods: BTreeSet<String>,
    pub(crate) leader_watch: Option<LeaderWatch>,
    /// The warnings of the last reconciliation, which are not repeated.
    pub(crate) warnings: BTreeSet<(&'static str, String)>,
    /// The replica that was announced last; `None` if there never was one.
    pub(crate) leader: Option<PodRef>,
    /// When and why the last replica lost the traffic; `None` once the next one has it.
    pub(crate) lost: Option<(Instant, Reason)>,
    /// How many reconciliations in a row have failed.
    pub(crate) failed: u32,
    /// How many reconciliations in a row have succeeded, but could not read the claims or change the companion.
    pub(crate) unfinished: u32,
    pub(crate) stats: ServiceStats,
}

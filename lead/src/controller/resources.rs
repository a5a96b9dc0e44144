//! Reads the companions, slices and pods of a Service from the Kubernetes API.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;

use super::error::Error;
use super::kube_api::KubeApi;
use super::ownership::{self, MANAGED_BY, MANAGER, SOURCE};
use super::settings::Settings;
use super::{companion, pods, slices};
use crate::decision::{Claims, Observed, PodRef};

pub(crate) struct Resources {
    /// Those that were made for this Service. After a change of the name, the former one is still there.
    pub(crate) companions: Vec<Service>,
    pub(crate) slices: Vec<EndpointSlice>,
    pub(crate) pods: Vec<Pod>,
}

pub(crate) async fn companions(kube_api: &KubeApi, source: &Service) -> Result<Vec<Service>, Error> {
    let ours = format!("{MANAGED_BY}={MANAGER},{SOURCE}={}", source.name_any());
    let mut companions = kube_api.list::<Service>(source, &ours).await?;
    companions.retain(|companion| ownership::is_ours(companion, source));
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

    pub(crate) fn observed(&self, settings: &Settings, claims: Claims) -> Observed {
        Observed {
            replicas: self.pods.iter().map(pods::replica).collect(),
            claims,
            published: slices::published(&self.slices, &settings.companion),
            announced_token: self.companions.iter().map(companion::token).max().unwrap_or_default(),
            policy: settings.policy,
        }
    }

    pub(super) fn pod(&self, id: Option<&PodRef>) -> Option<&Pod> {
        self.pods.iter().find(|pod| Some(&pods::id(pod)) == id)
    }

    pub(super) fn pods_ready(&self) -> usize {
        self.pods.iter().filter(|pod| pods::is_ready(pod)).count()
    }
}

pub(crate) fn selector(source: &Service) -> BTreeMap<String, String> {
    source.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default()
}

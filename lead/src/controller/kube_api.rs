//! The requests to the Kubernetes API: every change is conditional on what was read, and each request is measured.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, ListParams, PostParams, Preconditions};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use super::metrics::Metrics;

/// How long a request may take. A dead connection reports no error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Server-side timeout of a watch; the next one resumes where it ended. A watch that has not ended 5 s later is
/// dropped, which detects a dead API server. Resuming is cheap: a bookmark just before the end says where to begin.
const WATCH_SECONDS: u32 = 15;

pub(crate) fn watcher_config() -> watcher::Config {
    watcher::Config::default().timeout(WATCH_SECONDS)
}

#[derive(Clone)]
pub(crate) struct KubeApi {
    pub(crate) client: Client,
    pub(crate) metrics: Metrics,
}

pub(crate) trait Kind:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned + Serialize
{
}

impl<K> Kind for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned + Serialize
{
}

impl KubeApi {
    /// Everything in the namespace of `source` that has these labels, as it is now.
    pub(crate) async fn list<K: Kind>(&self, source: &Service, labels: &str) -> Result<Vec<K>, Error> {
        let selected = ListParams::default().labels(labels);
        Ok(self.measured(source, "list", self.api::<K>(source).list(&selected)).await?.items)
    }

    pub(crate) async fn get<K: Kind>(&self, source: &Service, name: &str) -> Result<Option<K>, Error> {
        self.measured(source, "get", self.api::<K>(source).get_opt(name)).await
    }

    /// Fails with a conflict if the name is taken.
    pub(crate) async fn create<K: Kind>(&self, source: &Service, object: &K) -> Result<K, Error> {
        self.measured(source, "create", self.api(source).create(&PostParams::default(), object)).await
    }

    /// Replaces the version that `object` was made from. Fails with a conflict if that is not the current one.
    pub(crate) async fn replace<K: Kind>(&self, source: &Service, object: &K) -> Result<K, Error> {
        let name = object.name_any();
        self.measured(source, "update", self.api(source).replace(&name, &PostParams::default(), object)).await
    }

    /// Removes this version of `object`, unless it is gone already. Fails with a conflict if it was changed.
    pub(crate) async fn delete<K: Kind>(&self, source: &Service, object: &K) -> Result<(), Error> {
        let only = Preconditions { uid: object.uid(), resource_version: object.resource_version() };
        let only = DeleteParams::background().preconditions(only);
        self.measured(source, "delete", self.api::<K>(source).delete_opt(&object.name_any(), &only)).await.map(drop)
    }

    fn api<K: Kind>(&self, source: &Service) -> Api<K> {
        Api::namespaced(self.client.clone(), &source.namespace().unwrap_or_default())
    }

    async fn measured<T>(
        &self,
        source: &Service,
        operation: &'static str,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
        let is_ok = matches!(answer, Ok(Ok(_)));
        self.metrics.api_call(source, operation, is_ok, started.elapsed());
        let answer = answer.map_err(|_| Error::TimedOut { operation })?;
        answer.map_err(|error| match error {
            // An object that is to be replaced and is gone was changed, too.
            kube::Error::Api(status) if matches!((status.code, operation), (409, _) | (404, "update")) => {
                Error::Conflict { what: status.message }
            }
            // `kube::Error` would show the status as debug output.
            kube::Error::Api(status) => Error::Rejected { operation, message: status.message },
            error => Error::Api { operation, source: Box::new(error) },
        })
    }
}

//! Remembers in Kubernetes which cluster a release runs, because its volumes cannot remember their own loss, and may be
//! left from an earlier release.
//!
//! The record is the ConfigMap `NAME-cluster`. It is not part of the Helm release, so no upgrade, rollback or sync resets
//! it. Its owner is the release's ConfigMap `NAME`, so Kubernetes deletes it when the release is uninstalled.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::{StatefulSet, api};
use crate::failure::Failure;

const KEY: &str = "cluster-id";
/// Present if the cluster has had the [quota](super::quota) of the sizing guide since it was bootstrapped.
const QUOTA_KEY: &str = "quota";

pub(super) trait Record {
    /// The ID, in hexadecimal; `None` if no cluster was bootstrapped.
    async fn read(&self) -> Result<Option<String>, Failure>;

    /// Stores the ID. Fails if another ID is stored. After an error, the ID may be stored all the same.
    async fn create(&self, cluster_id: &str) -> Result<(), Failure>;

    /// Stores the ID in place of any other, such as that of the cluster before a restore.
    async fn replace(&self, cluster_id: &str) -> Result<(), Failure>;
}

/// The record of a StatefulSet, read and written with the service account of this pod.
pub(super) struct ConfigMapRecord {
    api: Api<ConfigMap>,
    owner: String,
    is_cluster_new: bool,
}

impl ConfigMapRecord {
    /// Sends no request yet.
    pub(super) fn of(set: &StatefulSet) -> Result<Self, Failure> {
        Ok(Self {
            api: Api::namespaced(api::client()?, &set.namespace),
            owner: set.name.clone(),
            is_cluster_new: false,
        })
    }

    /// For the pod that bootstraps the cluster.
    pub(super) fn for_new_cluster(self) -> Self {
        Self { is_cluster_new: true, ..self }
    }

    /// Whether the cluster was bootstrapped with the quota of the sizing guide; `None` if there is no record.
    pub(super) async fn has_guide_quota(&self) -> Result<Option<bool>, Failure> {
        Ok(self.data().await?.map(|data| data.contains_key(QUOTA_KEY)))
    }

    async fn data(&self) -> Result<Option<BTreeMap<String, String>>, Failure> {
        let name = name(&self.owner);
        let record = self.api.get_opt(&name).await.map_err(|error| failure("read", &name, error))?;
        Ok(record.map(|record| record.data.unwrap_or_default()))
    }

    /// Server-side apply, unlike a POST, names the object in its URL. So the role allows only this one ConfigMap.
    async fn apply(&self, cluster_id: &str, parameters: PatchParams) -> Result<(), Failure> {
        let name = name(&self.owner);
        let owner =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": self.owner, "uid": self.owner_uid().await? });
        let mut data = BTreeMap::from([(KEY, cluster_id)]);
        // Server-side apply removes the keys that it leaves out.
        if self.is_cluster_new || self.has_guide_quota().await? == Some(true) {
            data.insert(QUOTA_KEY, "sizing-guide");
        }
        let record = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": name, "ownerReferences": [owner] },
            "data": data,
        });
        let applied = self.api.patch(&name, &parameters, &Patch::Apply(record)).await;
        applied.map(drop).map_err(|error| failure("write", &name, error))
    }

    async fn owner_uid(&self) -> Result<Option<String>, Failure> {
        let owner = self.api.get(&self.owner).await.map_err(|error| failure("read", &self.owner, error))?;
        Ok(owner.metadata.uid)
    }
}

impl Record for ConfigMapRecord {
    async fn read(&self) -> Result<Option<String>, Failure> {
        Ok(self.data().await?.map(|mut data| data.remove(KEY).unwrap_or_default()))
    }

    async fn create(&self, cluster_id: &str) -> Result<(), Failure> {
        self.apply(cluster_id, manager(cluster_id)).await
    }

    async fn replace(&self, cluster_id: &str) -> Result<(), Failure> {
        self.apply(cluster_id, manager(cluster_id).force()).await
    }
}

pub(super) fn name(stateful_set: &str) -> String {
    format!("{stateful_set}-cluster")
}

/// A cluster ID as logs and metrics show it.
pub(super) fn format_id(cluster_id: u64) -> String {
    format!("{cluster_id:016x}")
}

/// Each cluster is a field manager of its own, so that Kubernetes rejects a second cluster's ID as a conflict.
fn manager(cluster_id: &str) -> PatchParams {
    PatchParams::apply(&format!("d-engine-{cluster_id}"))
}

fn failure(operation: &str, name: &str, error: kube::Error) -> Failure {
    api::failure(&format!("{operation} the ConfigMap {name}"), error)
}

#[cfg(test)]
pub(super) mod fake {
    use std::cell::{Cell, RefCell};

    use super::{Failure, Record, format_id};

    #[derive(Clone, Copy, Default, PartialEq)]
    pub(crate) enum Fault {
        #[default]
        None,
        Unreachable,
        LosesRequest,
        LosesResponse,
    }

    #[derive(Default)]
    pub(crate) struct FakeRecord {
        cluster_id: RefCell<Option<String>>,
        pub(crate) fault: Cell<Fault>,
    }

    impl FakeRecord {
        pub(crate) fn of(cluster_id: Option<u64>) -> Self {
            Self { cluster_id: RefCell::new(cluster_id.map(format_id)), ..Self::default() }
        }

        fn fail_at(&self, fault: Fault) -> Result<(), Failure> {
            if self.fault.get() == fault { Err(Failure::Stopped("no response".to_owned())) } else { Ok(()) }
        }
    }

    impl Record for FakeRecord {
        async fn read(&self) -> Result<Option<String>, Failure> {
            self.fail_at(Fault::Unreachable).map(|()| self.cluster_id.borrow().clone())
        }

        async fn create(&self, cluster_id: &str) -> Result<(), Failure> {
            assert_eq!(*self.cluster_id.borrow(), None);
            self.replace(cluster_id).await
        }

        async fn replace(&self, cluster_id: &str) -> Result<(), Failure> {
            self.fail_at(Fault::LosesRequest)?;
            self.cluster_id.replace(Some(cluster_id.to_owned()));
            self.fail_at(Fault::LosesResponse)
        }
    }
}

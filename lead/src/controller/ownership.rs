//! The labels and owner references that tie companions and slices to their source.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::core::ObjectMeta;

/// The manager of companions and their slices. It is zen-lead's own word, so that what zen-lead left is taken over.
pub(crate) const MANAGER: &str = "zen-lead";
pub(crate) const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The name of the Service that something was made for.
pub(crate) const SOURCE: &str = "zen-lead.io/source-service";

/// The name of the Service that this one is a companion of.
pub(crate) fn source(service: &Service) -> Option<&str> {
    let labels = service.labels();
    let managed = labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER);
    labels.get(SOURCE).filter(|_| managed).map(String::as_str)
}

/// Whether this one was made for `source`, and not for another Service that had its name.
pub(crate) fn is_ours(service: &Service, source: &Service) -> bool {
    self::source(service) == Some(&source.name_any()) && is_owned(&service.metadata, source)
}

/// Whether `owner` is among the owners. A Service that was created anew under the same name is another one.
pub(crate) fn is_owned(metadata: &ObjectMeta, owner: &Service) -> bool {
    let owners = metadata.owner_references.iter().flatten();
    owners.into_iter().any(|reference| owner.metadata.uid.as_ref() == Some(&reference.uid))
}

/// An owner reference: Kubernetes removes what was made once its owner is gone.
pub(crate) fn owned_by(owner: &Service) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Service".to_owned(),
        name: owner.name_any(),
        uid: owner.uid().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

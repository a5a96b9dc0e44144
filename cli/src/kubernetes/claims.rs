//! Annotates the members' volume claims, so that Argo CD never deletes them.
//!
//! A claim inherits the label `app.kubernetes.io/instance` from its StatefulSet, and Argo CD may track objects by that
//! label. Once the StatefulSet is deleted, Argo CD takes the claims for leftovers and prunes them. The chart cannot
//! annotate them: `volumeClaimTemplates` is immutable, so existing releases could no longer be upgraded. Nor can a hook,
//! because Kubernetes replaces a lost claim without one.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::{REPLICAS_MAX, StatefulSet, api};
use crate::failure::Failure;
use crate::runtime;

const OPTIONS: [(&str, &str); 3] = [
    ("argocd.argoproj.io/sync-options", "Prune=false"),
    ("argocd.argoproj.io/sync-options", "Delete=false"),
    // A claim that is not pruned would otherwise keep the application out of sync.
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];
/// The pause doubles from one second, so the attempts span about a day and a half.
const ATTEMPTS: u32 = 18;

/// Works on a thread of its own, because a node must start while the Kubernetes API is down.
pub(super) fn protect_in_background(set: StatefulSet) -> Result<(), Failure> {
    let runtime = runtime::without_logging()?;
    let work = move || {
        runtime.block_on(async {
            for attempt in 0..ATTEMPTS {
                let Err(failure) = protect(&set).await else { return };
                tracing::warn!("the volume claims may not be protected from pruning by Argo CD: {failure}");
                tokio::time::sleep(Duration::from_secs(1 << attempt)).await;
            }
        });
    };
    let thread = std::thread::Builder::new().name("claims".to_owned()).spawn(work);
    thread.map(drop).map_err(Failure::io("cannot start a thread"))
}

/// Includes the claims of pods that do not run.
async fn protect(set: &StatefulSet) -> Result<(), Failure> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(api::client()?, &set.namespace);
    for name in (1..=REPLICAS_MAX).map(|id| format!("data-{}", set.pod(id))) {
        let failed = |error| api::failure(&format!("annotate the claim {name}"), error);
        let Some(claim) = claims.get_opt(&name).await.map_err(failed)? else { continue };
        let mut changed = BTreeMap::new();
        for (annotation, option) in OPTIONS {
            let present = changed.get(annotation).or(claim.annotations().get(annotation));
            if let Some(options) = with_option(present.map_or("", String::as_str), option) {
                changed.insert(annotation, options);
            }
        }
        if !changed.is_empty() {
            let patch = Patch::Merge(json!({ "metadata": { "annotations": changed } }));
            claims.patch(&name, &PatchParams::default(), &patch).await.map_err(failed)?;
        }
    }
    Ok(())
}

/// Appends to a list of options; `None` if the option is set already, also to a value that an operator has chosen.
fn with_option(options: &str, option: &str) -> Option<String> {
    let is_set = options.split(',').any(|present| present.trim().split('=').next() == option.split('=').next());
    (!is_set).then(|| format!("{options},{option}").trim_start_matches(',').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_an_operator_are_kept() {
        assert_eq!(with_option("", "Prune=false").unwrap(), "Prune=false");
        assert_eq!(with_option("PruneLast=true", "Prune=false").unwrap(), "PruneLast=true,Prune=false");
        assert_eq!(with_option("Delete=false, Prune=confirm", "Prune=false"), None);
    }
}

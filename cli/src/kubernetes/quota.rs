//! Derives the storage quota from a pod's memory limit, by the formula in `docs/operating/sizing.md`.
//!
//! A cluster whose record lacks the key `quota` keeps a larger quota, because it may already hold more than the formula
//! allows, and would reject writes after the upgrade.

use std::time::Duration;

use d_engine_cli_common::units::format_size;

use super::StatefulSet;
use super::record::ConfigMapRecord;
use crate::failure::Failure;

/// The memory that a node needs besides three times the quota.
const OVERHEAD_BYTES: u64 = 400 << 20;
/// The smallest memory limit that leaves a useful quota.
const MEMORY_BYTES_MIN: u64 = 512 << 20;
/// A pod must start while the Kubernetes API is down.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The largest storage quota that is safe with this much memory, in bytes.
pub(super) fn of_guide(memory_limit: u64) -> Result<u64, Failure> {
    if memory_limit < MEMORY_BYTES_MIN {
        return Err(Failure::Usage(format!(
            "the memory limit of {} is too low to derive a storage quota. Raise it to at least {}, or set \
             store.max_bytes",
            format_size(memory_limit),
            format_size(MEMORY_BYTES_MIN)
        )));
    }
    Ok((memory_limit - OVERHEAD_BYTES) / 3)
}

/// The quota of a pod of this StatefulSet, in bytes. If the record cannot be read, it is the larger one.
pub(super) async fn of_cluster(set: &StatefulSet, memory_limit: u64, has_data: bool) -> Result<u64, Failure> {
    let read = tokio::time::timeout(TIMEOUT, async { ConfigMapRecord::of(set)?.has_guide_quota().await }).await;
    choose(memory_limit, read.ok().and_then(Result::ok).unwrap_or(Some(false)), has_data)
}

/// `has_guide_quota` is `None` without a record: before the bootstrap, or after a reinstall on earlier volumes.
fn choose(memory_limit: u64, has_guide_quota: Option<bool>, has_data: bool) -> Result<u64, Failure> {
    let quota = of_guide(memory_limit)?;
    let earlier = (memory_limit / 3).min((memory_limit - (386 << 20)) / 2);
    Ok(if has_guide_quota.unwrap_or(!has_data) { quota } else { earlier })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_gets_the_quota_of_the_guide_and_an_existing_one_keeps_its_own() {
        let quotas = |(recorded, has_data)| {
            [512, 2048, 12_288].map(|limit| choose(limit << 20, recorded, has_data).unwrap() >> 20)
        };
        assert_eq!([(None, false), (Some(true), false), (Some(true), true)].map(quotas), [[37, 549, 3962]; 3]);
        assert_eq!([(None, true), (Some(false), false), (Some(false), true)].map(quotas), [[63, 682, 4096]; 3]);
        assert!(of_guide(511 << 20).unwrap_err().to_string().contains("at least 512.0 MiB"));
    }
}

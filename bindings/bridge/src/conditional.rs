//! Puts and deletions with a condition.

use d_engine_client::{Client, CompareAndSwapResponse, LeaseId, Revision};
use d_engine_proto::v1;

use crate::builder::optional_millis;
use crate::messages::{WriteIf, key_value};
use crate::replies;
use crate::resources::ResourceError;

pub(crate) async fn write_if(
    client: &Client,
    WriteIf { key, if_revision, if_absent, if_value, value, lease, ttl_ms }: WriteIf,
) -> Result<v1::CompareAndSwapResponse, ResourceError> {
    if u8::from(if_revision.is_some()) + u8::from(if_absent) + u8::from(if_value.is_some()) != 1 {
        return Err(ResourceError::Invalid("a conditional write takes exactly one condition"));
    }
    let (lease, ttl) = (LeaseId(lease), optional_millis(ttl_ms));
    let revision = Revision(if_revision.unwrap_or_default());
    let CompareAndSwapResponse { header, succeeded, current } = match (value, if_value) {
        (None, _) if if_revision.is_none() => {
            return Err(ResourceError::Invalid("a deletion can depend only on a revision"));
        }
        (Some(value), Some(expected)) => {
            let swap = client.compare_and_swap(key, Some(expected), value).lease(lease);
            if let Some(ttl) = ttl { swap.ttl(ttl).await? } else { swap.await? }
        }
        (value, _) => {
            let write = match value {
                Some(value) => client.put(key, value).if_revision(revision).lease(lease),
                None => client.delete(key).if_revision(revision).lease(lease),
            };
            if let Some(ttl) = ttl { write.ttl(ttl).await? } else { write.await? }
        }
    };
    Ok(v1::CompareAndSwapResponse { header: Some(replies::header(header)), succeeded, current: current.map(key_value) })
}

//! Blocking calls for leases.

use d_engine_bridge::messages::ClientRequest;
use d_engine_proto::v1::{self, operation};

use crate::answer::d_engine_answer;
use crate::client::{call, d_engine_client, timeout};
use crate::ffi::{ffi_call, out_pointer};
use crate::locks::d_engine_lock;
use crate::resource::open;

/// Grants a lease that expires after ttl_ms (100 ms to one year) unless it is renewed; d_engine_answer_lease returns
/// its ID. Keys that a put has attached to it are deleted when it ends. A timeout of 0 means the client's call
/// timeout. Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lease_grant(
    client: *const d_engine_client,
    ttl_ms: u64,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let grant = v1::LeaseGrantRequest { ttl_ms, lease: 0, session: None };
    // SAFETY: the client was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || call(client, operation::Request::LeaseGrant(grant), timeout_ms)) }
}

/// Grants a lease as d_engine_lease_grant does, and renews it in the background. The kept lease is used like a lock:
/// d_engine_lock_lease returns its ID, d_engine_lock_lost says whether it has ended, and d_engine_lock_release revokes it.
/// Free it with d_engine_lock_free, which revokes it too. On failure it is null. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lease_keep(
    client: *const d_engine_client,
    ttl_ms: u64,
    timeout_ms: u64,
    kept: *mut *mut d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let keep = ClientRequest::KeepLease(v1::LeaseGrantRequest { ttl_ms, lease: 0, session: None });
    // SAFETY: the client was not freed, and the out-pointers are valid for writes.
    unsafe { ffi_call(answer, || open(client, keep, timeout(timeout_ms), out_pointer(kept)?, d_engine_lock)) }
}

/// Renews a lease once, which resets its TTL. A timeout of 0 means the client's call timeout. answer may be null;
/// otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lease_renew(
    client: *const d_engine_client,
    lease: u64,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let renew = v1::LeaseRenewRequest { lease };
    // SAFETY: the client was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || call(client, operation::Request::LeaseRenew(renew), timeout_ms)) }
}

/// Revokes a lease and atomically deletes its keys; d_engine_answer_deleted returns their number. A timeout of 0
/// means the client's call timeout. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lease_revoke(
    client: *const d_engine_client,
    lease: u64,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let revoke = v1::LeaseRevokeRequest { lease, session: None };
    // SAFETY: the client was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || call(client, operation::Request::LeaseRevoke(revoke), timeout_ms)) }
}

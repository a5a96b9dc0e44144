//! Leases: their keys are deleted when no client keeps the lease alive.
//!
//! A lost lease is never granted again automatically: its keys are gone, and applications that relied on them have to
//! know.

mod keeper;
mod renewal;
mod requests;

pub use keeper::{KeepAlive, KeepLease, LeaseKeeper};
pub use requests::{
    GrantLease, LeaseGrantResponse, LeasePages, LeaseRenewResponse, LeaseRevokeResponse, LeaseSummary, LeaseTimeToLive,
    LeaseTimeToLiveResponse, Leases, LeasesResponse, RenewLease, RevokeLease,
};

//! Leases: their keys are deleted when no client keeps the lease alive. `requests` grants, renews and revokes leases;
//! `keeper` keeps one alive and tracks its remaining time.
//!
//! A lost lease is never granted again automatically: its keys are gone, and applications that relied on them have to
//! know.

mod keeper;
mod requests;

pub use keeper::{KeepAlive, KeepLease, LeaseKeeper};
pub use requests::{
    GrantLease, LeaseGrantResponse, LeasePages, LeaseRenewResponse, LeaseRevokeResponse, LeaseSummary, LeaseTimeToLive,
    LeaseTimeToLiveResponse, Leases, LeasesResponse, RenewLease, RevokeLease,
};

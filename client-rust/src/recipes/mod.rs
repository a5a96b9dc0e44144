//! Locks, semaphores, elections, scheduled jobs, registrations and updates. The first four share one design: a claimant
//! has a key in a `queue`, under a lease that is kept alive.
//!
//! The recipes use only requests, leases and watches, as any application could. Only `cluster_clock` queries particular
//! nodes.

mod candidate;
mod claim;
mod claimant;
mod cluster_clock;
mod election;
mod fencing;
mod job;
mod job_history;
mod job_run;
mod lease_id;
mod lock;
mod once;
mod pending_key;
mod queue;
mod queue_entry;
mod queue_join;
mod registration;
mod update;
mod update_steps;
mod waits;

pub use candidate::Candidate;
pub use claimant::{LockClaimant, LockStatus};
pub use election::{Election, ElectionLeader, ElectionObserver, Leadership};
pub use fencing::{FencingToken, InvalidFencingToken};
pub use job::{RunRecord, RunStatus};
pub use job_history::MissReason;
pub use job_run::JobRun;
pub use lock::{Lock, LockGuard};
pub use once::{Once, OnceResult, SkipReason};
pub use registration::{Register, Registration, RegistrationState};
pub use update::{Change, Update, UpdateResponse};
pub use update_steps::{Commit, UpdateSteps};

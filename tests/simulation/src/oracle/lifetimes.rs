//! How long each lease has lived, and how long clients may rely on it, in the time of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_model::State;

use super::{Cause, Origin};
use crate::clock;

#[derive(Default)]
pub(crate) struct Lifetimes {
    all: BTreeMap<u64, Lifetime>,
    alive: BTreeSet<u64>,
}

pub(crate) struct Lifetime {
    lease: u64,
    pub(crate) ttl: Duration,
    /// Whether a put with a TTL has made it.
    pub(crate) is_of_one_key: bool,
    /// When it was granted, or when a renewal last reached a leader while it was alive.
    renewed: Duration,
    /// Until when a client has been told that it lives.
    promised: Duration,
    pub(crate) end: Option<Origin>,
}

impl Lifetimes {
    pub(crate) fn get(&mut self, lease: u64) -> Result<&mut Lifetime, String> {
        self.all.get_mut(&lease).ok_or_else(|| format!("a client has lease {lease}, which was never granted"))
    }

    pub(crate) fn find(&self, lease: u64) -> Option<&Lifetime> {
        self.all.get(&lease)
    }

    /// Checks a response by which the lease does not exist.
    pub(crate) fn check_gone(&self, lease: u64) -> Result<(), String> {
        if self.alive.contains(&lease) {
            Err(format!("lease {lease} is alive, and was reported as gone"))
        } else {
            Ok(())
        }
    }

    pub(super) fn note_renewal(&mut self, lease: u64) {
        if let Some(lifetime) = self.all.get_mut(&lease).filter(|lifetime| lifetime.end.is_none()) {
            lifetime.renewed = clock::elapsed();
        }
    }

    pub(super) fn follow(&mut self, state: &State, origin: Origin) -> Result<(), String> {
        for (&lease, granted) in &state.leases {
            if self.alive.insert(lease) {
                let new = Lifetime {
                    lease,
                    ttl: granted.ttl,
                    is_of_one_key: granted.own,
                    renewed: origin.time,
                    promised: Duration::ZERO,
                    end: None,
                };
                self.all.insert(lease, new);
            }
        }
        for lease in self.alive.extract_if(.., |lease| !state.leases.contains_key(lease)).collect::<Vec<_>>() {
            let lifetime = self.get(lease)?;
            lifetime.end = Some(origin);
            lifetime.check()?;
        }
        Ok(())
    }
}

impl Lifetime {
    /// Records that a client relies on the lease `until` then.
    pub(crate) fn promise(&mut self, until: Duration) -> Result<(), String> {
        self.promised = self.promised.max(until);
        self.check()
    }

    fn check(&self) -> Result<(), String> {
        let Self { lease, ttl, renewed, promised, end, .. } = *self;
        let problem = match end {
            Some(Origin { time, cause: Cause::Expiry }) if time < promised => format!("it has expired at {time:?}"),
            _ if renewed + ttl < promised => {
                format!("it was last renewed at {renewed:?} for {ttl:?}; its end: {end:?}")
            }
            _ => return Ok(()),
        };
        Err(format!("a client relies on lease {lease} until {promised:?}, but {problem}"))
    }
}

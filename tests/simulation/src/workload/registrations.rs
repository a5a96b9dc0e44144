//! Registrations of keys that other registrations and random writes use too. Each value names its registration.

use bytes::Bytes;
use d_engine_client::{Client, Error, Registration, RegistrationState};
use d_engine_model::Event;
use d_engine_proto::v1;
use d_engine_tests::wait;
use futures_util::FutureExt;

use super::{POLL_INTERVAL, pass_or_race, random, working_time};
use crate::actions::{Turn, unique};
use crate::oracle::{Cause, Oracle};
use crate::settings::{one_in, time_between};
use crate::trace;

/// The beginning of every value that a registration writes.
pub(super) const OWNER: &str = "owner";

/// Registers a key, updates it for a while, and closes the registration at once or when it has settled.
pub(crate) async fn register(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, key, name) = (turn.cluster, random::key(), unique(OWNER));
    if key == random::UNREGISTERED_KEY {
        return Ok(());
    }
    let revision = || cluster.oracle.borrow().state().revision;
    // Registrations with the same TTL share a lease.
    let (ttl, began) = (random::TTL_MAX / fastrand::u32(1..=2), revision());
    let (request, if_absent) = (client.register(&key, &name).ttl(ttl), one_in(4));
    let request = if one_in(4) { request.timeout(working_time()) } else { request };
    let registration = if if_absent { request.if_absent().await? } else { request.await? };
    // Only the first write may take the key over.
    let (confirmed, registered) = if if_absent { (None, began) } else { (Some(name.clone()), revision()) };
    let mut owner = Owner { registration, key, value: name.clone(), name, confirmed, began, registered };
    while !turn.remaining().is_zero() && !one_in(8) {
        if fastrand::bool() {
            owner.value = unique(&owner.name);
            owner.registration.update(&owner.value)?;
        }
        let (time, state) = (time_between(10, 2560), owner.registration.state());
        if one_in(4) {
            let _ = tokio::time::timeout(time, owner.registration.next_state(state)).await;
        } else {
            pass_or_race(cluster, time, &owner.key).await;
        }
        cluster.check(|oracle| owner.check(oracle));
    }
    if one_in(3) {
        while !owner.has_settled(&cluster.oracle.borrow()) {
            wait::pass(5 * POLL_INTERVAL).await;
            cluster.check(|oracle| owner.check(oracle));
        }
    }
    let closed = revision();
    owner.registration.close().await?;
    trace::count("registration closed");
    // Closing a registration does nothing once its client is closed.
    client.get(&owner.key).await?;
    cluster.check(|oracle| match oracle.state().keys.get(&owner.key) {
        Some(kv) if owner.has_written(kv) && kv.mod_revision <= closed => {
            Err(format!("a closed registration has left {kv:?}"))
        }
        _ => Ok(()),
    });
    Ok(())
}

struct Owner {
    registration: Registration,
    key: Bytes,
    /// The prefix of its values.
    name: String,
    value: String,
    /// The last value that it has reported as written.
    confirmed: Option<String>,
    /// The store's revision before `register`, and after its first write.
    began: u64,
    registered: u64,
}

impl Owner {
    fn has_written(&self, kv: &v1::KeyValue) -> bool {
        kv.value.starts_with(self.name.as_bytes())
    }

    fn has_settled(&self, oracle: &Oracle) -> bool {
        match (self.registration.state(), oracle.state().keys.get(&self.key)) {
            (RegistrationState::Registered, Some(kv)) => kv.value == self.value,
            (RegistrationState::Superseded, Some(kv)) => !self.has_written(kv),
            (state, _) => state == RegistrationState::Closed,
        }
    }

    fn check(&mut self, oracle: &Oracle) -> Result<(), String> {
        if matches!(self.registration.wait_registered().now_or_never(), Some(Ok(()))) {
            self.confirmed = Some(self.value.clone());
        }
        let events: Vec<_> = oracle.events_after(self.began).iter().filter(|event| event.key == self.key).collect();
        let is_own = |kv: &Option<v1::KeyValue>| kv.as_ref().is_some_and(|kv| self.has_written(kv));
        let is_foreign = |kv: &Option<v1::KeyValue>| kv.is_some() && !is_own(kv);
        let is_deleted =
            |it: &Event, cause| is_own(&it.before) && it.after.is_none() && oracle.origin(it).cause == cause;
        let takes_back = |it: &&Event| it.revision > self.registered && is_foreign(&it.before) && is_own(&it.after);
        let position =
            |value: &String| events.iter().position(|it| it.after.as_ref().is_some_and(|kv| kv.value == value));
        let written = self.confirmed.as_ref().map(position);
        let problem = match (self.registration.state(), written) {
            (RegistrationState::Closed, _) => return Ok(()),
            (_, Some(None)) => "has confirmed a value that was never written",
            _ if events.iter().any(|event| is_deleted(event, Cause::Recipe)) => "has lost its key to another's cleanup",
            _ if events.iter().any(takes_back) => "has taken the key back from its successor",
            (RegistrationState::Superseded, Some(Some(written)))
                if !events[written..].iter().any(|it| is_foreign(&it.after)) =>
            {
                "is superseded, although nobody else has written its key"
            }
            (RegistrationState::Registered, _) if events.last().is_some_and(|last| is_deleted(last, Cause::Expiry)) => {
                "is registered, although its key has expired"
            }
            _ => return Ok(()),
        };
        Err(format!("the registration {} {problem}: {events:?}", self.name))
    }
}

//! The true history of the store, by which clients are checked at once.
//!
//! The first member that applies an entry shows that it is committed. The [`Model`] then applies it too, and must get the
//! same responses, changes and state. So must every other member, and every replay after a restart.

mod conversion;
mod lifetimes;
pub(crate) mod permissions;
mod requests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_model::access::Access;
use d_engine_model::{Event, Journal, Keys, Model, State};
use d_engine_proto::{
    limits,
    v1::{self, command::Command},
};
use d_engine_server::state_machine::EntryContent;
use d_engine_server::state_machine::kv::{Applied, ON_APPLIED};
use prost::Message;

use self::conversion::{access_of, decode, event_of, reply_of, state_of};
use self::lifetimes::Lifetimes;
use self::permissions::Permissions;
use self::requests::Requests;
pub(crate) use self::requests::empty_cut_ranges;
use crate::machine::Machine;
use crate::{clock, host, trace};

/// A member knows the clocks of the others only up to a round trip.
const STAMP_AHEAD_MAX: Duration = Duration::from_secs(30);
/// Clocks are slow, and an entry may be committed long after its stamp was made.
const STAMP_AGE_MAX: Duration = Duration::from_secs(180);

thread_local! {
    static OBSERVED: RefCell<Observed> = RefCell::default();
}

/// What the nodes have done in one step.
#[derive(Default)]
pub(crate) struct Observed {
    renewals: Vec<u64>,
    /// With the number of the host.
    entries: Vec<(u16, Applied)>,
}

pub(crate) fn install() {
    ON_APPLIED
        .get_or_init(|| |applied| OBSERVED.with_borrow_mut(|it| it.entries.push((host::current().number, applied))));
}

pub(crate) fn note_renewals(leases: &[u64]) {
    OBSERVED.with_borrow_mut(|observed| observed.renewals.extend(leases));
}

pub(crate) fn take_observed() -> Observed {
    OBSERVED.take()
}

/// Why a key has changed or a lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Expiry,
    /// A random write of the workload, which may do anything.
    Write,
    /// Any other command. For the workload's keys, that is one of the client's recipes.
    Recipe,
}

/// When a change was first applied, and why.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) time: Duration,
    pub(crate) cause: Cause,
}

/// What is known of one cluster, from its bootstrap or restore on.
#[derive(Default)]
pub(crate) struct Oracle {
    model: Model,
    /// The model as it was before each change of the history rules, limit or erasures.
    earlier_models: Vec<Model>,
    pub(crate) epoch: u64,
    /// The history is known after this revision.
    pub(crate) first_revision: u64,
    /// By revision.
    origins: BTreeMap<u64, Origin>,
    /// By log index: the hash of the state, and the responses.
    results: BTreeMap<u64, (u64, Vec<Bytes>)>,
    pub(crate) leases: Lifetimes,
    pub(crate) permissions: Permissions,
    pub(crate) requests: Requests,
}

impl Oracle {
    pub(crate) fn state(&self) -> &State {
        &self.model.state
    }

    /// The keys as of a revision; `None` if that is before the known history.
    pub(crate) fn at(&self, revision: u64) -> Result<Option<Keys>, String> {
        if revision > self.state().revision {
            return Err(format!("a client has seen revision {revision}, which no member has applied"));
        }
        Ok((revision >= self.first_revision).then(|| self.model.at(revision)))
    }

    pub(crate) fn events_after(&self, revision: u64) -> &[Event] {
        &self.model.history[self.model.history.partition_point(|event| event.revision <= revision)..]
    }

    /// How often an administrator has changed the history.
    pub(crate) fn history_changes(&self) -> usize {
        self.earlier_models.len()
    }

    /// The model after so many [`history_changes`](Self::history_changes) and after each later one, as late as possible.
    pub(crate) fn models_since(&self, changes: usize) -> impl Iterator<Item = &Model> {
        self.earlier_models.iter().skip(changes).chain([&self.model])
    }

    pub(crate) fn origin(&self, event: &Event) -> Origin {
        self.origins[&event.revision]
    }

    /// What has deleted the key that was created at this revision; `None` while it exists.
    pub(crate) fn deletion(&self, key: &Bytes, created: u64) -> Option<Origin> {
        if self.state().keys.get(key).is_some_and(|kv| kv.create_revision == created) {
            return None;
        }
        self.events_after(created).iter().find(|it| it.key == key && it.after.is_none()).map(|it| self.origin(it))
    }

    /// To be called after every step. Other hosts than these `machines` belong to other clusters.
    pub(crate) fn follow(&mut self, observed: Observed, machines: &[Rc<Machine>]) -> Result<(), String> {
        observed.renewals.into_iter().for_each(|lease| self.leases.note_renewal(lease));
        for (host, applied) in observed.entries {
            if let Some(machine) = machines.iter().find(|machine| machine.host.number == host) {
                let index = applied.entry.position.index;
                self.check_entry(&applied).map_err(|wrong| format!("entry {index} on {machine}: {wrong}"))?;
            }
        }
        Ok(())
    }

    fn check_entry(&mut self, applied: &Applied) -> Result<(), String> {
        // A recovery applies the old cluster's last entries before it begins a new epoch.
        let epoch = applied.store.state().epoch.get();
        if epoch != self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        let (index, result) = (applied.entry.position.index.get(), (applied.store.hash(), applied.replies.clone()));
        match self.results.keys().next_back() {
            Some(last) if index <= *last => {}
            Some(last) if index == last + 1 => self.apply(applied)?,
            // A member has begun with the state of a release or a backup.
            _ => {
                let state = state_of(&applied.store);
                let journal = Journal::resumed(applied.store.stored_journal(), state.revision);
                self.model = Model { state, history: Vec::new(), journal };
                self.first_revision = self.state().revision;
                self.permissions = Permissions::default();
                self.permissions.note(index, self.first_revision, access_of(&applied.store));
                self.note_changes(Cause::Write)?;
            }
        }
        expect("the hash and the responses", &result, self.results.entry(index).or_insert_with(|| result.clone()))
    }

    fn apply(&mut self, Applied { entry, replies, changes, store }: &Applied) -> Result<(), String> {
        let EntryContent::Commands { store_time, commands } = &entry.content else { return Ok(()) };
        trace::count(if commands.len() > 1 { "entry with several commands" } else { "entry with one command" });
        let commands: Vec<v1::Command> = commands.iter().map(|command| decode(command)).collect();
        let (before, state) = (self.state().revision, state_of(store));
        self.model.advance(entry.position.term.get(), store_time.0);
        self.note_changes(Cause::Expiry)?;
        let mut access = self.permissions.current().clone();
        for (command, reply) in commands.iter().zip(replies) {
            let reply = reply_of(reply);
            let cause = self.requests.note_applied(command, &reply)?;
            if let Some(Command::ChangeHistory(_)) = command.command {
                self.earlier_models.push(self.model.clone());
            }
            check_stamp(command, &access)?;
            expect(command, &reply, &self.model.answer_with(&mut access, command))?;
            self.note_changes(cause)?;
            self.permissions.note(entry.position.index.get(), self.model.state.revision, access.clone());
        }
        let events: Vec<_> = changes.iter().map(event_of).collect();
        // The store keeps only the fact that it has sent a large response.
        let mut sessions = self.state().sessions.clone();
        let responses = sessions.values_mut().flat_map(|session| session.answers.values_mut()).map(|(_, reply)| reply);
        responses.filter(|it| it.encoded_len() as u64 > limits::SESSION_ANSWER_BYTES_MAX).for_each(Message::clear);
        let counters = |it: &State| (it.revision, it.compacted, it.now, it.last_lease, it.last_session);
        expect("the changes", &events[..], self.events_after(before))?;
        expect("the counters", &counters(&state), &counters(self.state()))?;
        expect("the keys", &state.keys, &self.state().keys)?;
        expect("the leases", &state.leases, &self.state().leases)?;
        expect("the users and roles", &access_of(store), &access)?;
        expect("the sessions", &state.sessions, &sessions)
    }

    /// Attributes what has changed in the model since the last call.
    fn note_changes(&mut self, cause: Cause) -> Result<(), String> {
        let (origin, known) = (Origin { time: clock::elapsed(), cause }, self.origins.keys().next_back().copied());
        let new = self.model.history.iter().rev().take_while(|event| Some(event.revision) > known);
        self.origins.extend(new.map(|event| (event.revision, origin)));
        self.leases.follow(&self.model.state, origin)
    }
}

/// A stamp names the user whose credentials the command has, and has about the true time unless a clock was set.
fn check_stamp(command: &v1::Command, access: &Access) -> Result<(), String> {
    let Some(stamp) = &command.stamp else { return Ok(()) };
    if let Some(user) = access.author(command.author) {
        expect("the author of a stamp", &stamp.author, &user.name)?;
    }
    let (time, now) = (Duration::from_millis(stamp.time_unix_ms), clock::wall_time());
    let is_wrong = time > now + STAMP_AHEAD_MAX || time + STAMP_AGE_MAX < now;
    if is_wrong && !time.is_zero() && !clock::has_wrong_wall_clock() {
        return Err(format!("a stamp has the time {time:?} at {now:?}"));
    }
    Ok(())
}

/// Compares what the product has with what it must have.
pub(crate) fn expect<T: Debug + PartialEq + ?Sized>(what: impl Debug, found: &T, expected: &T) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    // Large values are padded with spaces.
    let message = format!("{what:?}: found {found:?}, but expected {expected:?}");
    Err(message.split_whitespace().collect::<Vec<_>>().join(" "))
}

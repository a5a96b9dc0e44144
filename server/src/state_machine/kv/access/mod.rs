//! Users, roles and what they allow, as the log has made them.
//!
//! A command carries the number of the login that it was sent under. So a right that was taken away is gone for every
//! command that comes later in the log, whichever member took it. The rules are those of etcd, whose clients manage users
//! here, too; so are the texts of refusals, which they compare.

mod change;
mod check;
mod key_set;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use d_engine_proto::v1::{self, AccessMode, stored_access::Record as Stored};
use imbl::OrdMap;
use prost::Message;

pub use change::AccessError;
pub use check::Denied;
pub(crate) use check::{Author, Need, Right};

use super::invariants::Violation;
use super::key_access::Keys;
use crate::storage::versions::{Record, RecordKey, RecordValue};
use key_set::KeySet;

/// The user and the role that may do everything.
pub(crate) const ROOT: &str = "root";

/// What a user or a role takes of memory, roughly.
const ENTRY_BYTES: usize = 500;

const LEGACY_SALT_BYTES: usize = 16;

/// The record of the switch.
const SWITCH: u64 = 0;

/// All users and roles. A copy is cheap.
#[derive(Clone)]
pub(crate) struct Access {
    mode: AccessMode,
    /// Grows with every change.
    revision: u64,
    /// The greatest number ever given to a user, a password or a role.
    last_number: u64,
    /// The number of each user.
    users: OrdMap<Arc<str>, u64>,
    /// Users by their own numbers and by those of their passwords.
    logins: OrdMap<u64, Arc<User>>,
    roles: OrdMap<Arc<str>, Arc<Role>>,
    /// The records that the entry being applied changes; none between two entries.
    dirty: Vec<(u64, Option<Stored>)>,
}

/// A user. Its fields change together with its record.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) number: u64,
    pub(crate) name: Arc<str>,
    /// In the order of names; some may not exist.
    pub(crate) roles: Vec<Arc<str>>,
    /// The newest first.
    pub(crate) passwords: Vec<v1::StoredPassword>,
    /// The access revision at which the last password was set, or the user was added.
    pub(crate) since: u64,
    /// What its roles allow together; made when it is first needed, and forgotten when one of them changes.
    allowed: OnceLock<Allowed>,
}

#[derive(Debug)]
struct Allowed {
    reads: KeySet,
    writes: KeySet,
}

#[derive(Clone, Debug)]
struct Role {
    number: u64,
    /// In the order of their ranges, each of which is there once.
    grants: Vec<v1::Grant>,
}

impl Default for Access {
    fn default() -> Self {
        Self {
            mode: AccessMode::Off,
            revision: 1,
            last_number: Author::LAST_RESERVED,
            users: OrdMap::new(),
            logins: OrdMap::new(),
            roles: OrdMap::new(),
            dirty: Vec::new(),
        }
    }
}

impl Access {
    pub(crate) fn mode(&self) -> AccessMode {
        self.mode
    }

    /// Changes whenever somebody may have got or lost a right.
    pub(in super::super) fn state(&self) -> (AccessMode, u64) {
        (self.mode, self.revision)
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        (self.users.len() + self.roles.len()) * ENTRY_BYTES
    }

    /// The user with this name.
    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.logins.get(self.users.get(name)?)
    }

    /// The user whom a number stands for: its own, or that of one of its passwords.
    pub(crate) fn login(&self, number: u64) -> Option<&Arc<User>> {
        self.logins.get(&number)
    }

    /// Whether a password has the hash of 0.3.0, whose salt has no version before it: see `engine/auth/login/hash.rs`.
    pub(crate) fn is_legacy_hash(password: &v1::StoredPassword) -> bool {
        password.salt.len() <= LEGACY_SALT_BYTES
    }

    /// Whether any password has a hash that members of 0.3.0 cannot verify.
    pub(crate) fn has_current_hash(&self) -> bool {
        self.logins.values().flat_map(|user| &user.passwords).any(|password| !Self::is_legacy_hash(password))
    }

    /// Everything, or only what a user may see: itself and its roles. With a range, only users who may do something
    /// with all of it.
    pub(crate) fn show(&self, only: Option<&User>, range: Option<&v1::KeyRange>) -> v1::ShowAccessResponse {
        let users = self.users.values().filter_map(|number| self.logins.get(number));
        let users = users.filter(|user| only.is_none_or(|only| only.number == user.number)).filter_map(|user| {
            let may = |right| range.is_some_and(|range| self.allows(user, right, Keys::Range(range)));
            let (reads, writes) = (may(Right::Read), may(Right::Write));
            let roles = user.roles.iter().map(ToString::to_string).collect();
            let shown = v1::UserAccess {
                name: user.name.to_string(),
                roles,
                has_password: !user.passwords.is_empty(),
                reads,
                writes,
                legacy_password_hash: user.passwords.iter().any(Self::is_legacy_hash),
            };
            (range.is_none() || reads || writes).then_some(shown)
        });
        let is_shown = |name: &Arc<str>| only.is_none_or(|only| only.roles.contains(name));
        let roles = self.roles.iter().filter(|(name, _)| is_shown(name));
        v1::ShowAccessResponse {
            header: None,
            mode: self.mode.into(),
            access_revision: self.revision,
            users: users.collect(),
            roles: roles
                .map(|(name, role)| v1::RoleAccess { name: name.to_string(), grants: role.grants.clone() })
                .collect(),
        }
    }

    fn allowed<'a>(&self, user: &'a User) -> &'a Allowed {
        user.allowed.get_or_init(|| {
            let grants = || user.roles.iter().filter_map(|role| self.roles.get(role)).flat_map(|role| &role.grants);
            let ranges = |is_meant: fn(&v1::Grant) -> bool| {
                KeySet::of(grants().filter(|grant| is_meant(grant)).filter_map(|grant| grant.range.as_ref()))
            };
            Allowed { reads: ranges(|grant| grant.read), writes: ranges(|grant| grant.write) }
        })
    }

    /// Whether a user may do that with all of these keys.
    fn allows(&self, user: &User, right: Right, keys: Keys<'_>) -> bool {
        let allowed = || self.allowed(user);
        user.is_root()
            || match right {
                Right::Read => allowed().reads.covers(keys),
                Right::Write => allowed().writes.covers(keys),
            }
    }

    /// Removes all users and roles, and switches users off.
    pub(super) fn clear(&mut self) {
        let numbers = self.users.values().copied().chain(self.roles.values().map(|role| role.number));
        let removed: Vec<_> = numbers.map(|number| (number, None)).collect();
        // Numbers are never given twice, so that no token of before is valid again.
        *self = Self { revision: self.revision + 1, last_number: self.last_number, dirty: removed, ..Self::default() };
        self.dirty.push((SWITCH, Some(self.stored())));
    }

    /// Whether the entry being applied has changed something.
    pub(super) fn has_changed(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Takes the records that the entry has changed.
    pub(super) fn take_records(&mut self) -> impl Iterator<Item = Record> + use<> {
        // The last value of each record counts.
        let dirty: std::collections::BTreeMap<_, _> = std::mem::take(&mut self.dirty).into_iter().collect();
        dirty.into_iter().map(|(number, stored)| {
            let value = stored.map(|stored| Arc::new(Encoded(stored)) as Arc<dyn RecordValue>);
            Record { key: RecordKey::Access(number), value }
        })
    }

    /// Every record, in the order of numbers; none as long as nothing was changed.
    pub(super) fn records(&self) -> Vec<(u64, Vec<u8>)> {
        if self.revision == 1 && self.last_number == Author::LAST_RESERVED {
            return Vec::new();
        }
        let users = self.users.values().filter_map(|number| Some((*number, self.logins.get(number)?.stored())));
        let roles = self.roles.iter().map(|(name, role)| (role.number, role.stored(name)));
        let mut records: Vec<_> = [(SWITCH, self.stored())].into_iter().chain(users).chain(roles).collect();
        records.sort_by_key(|(number, _)| *number);
        records.into_iter().map(|(number, stored)| (number, Encoded(stored).encode())).collect()
    }

    /// Restores what a record holds.
    pub(super) fn restore(&mut self, number: u64, record: &Bytes) -> Result<(), Violation> {
        let violation = |message: String| Violation::Record { key: RecordKey::Access(number), message };
        let stored = v1::StoredAccess::decode(record.clone()).map_err(|error| violation(error.to_string()))?;
        match stored.record {
            Some(Stored::Switch(switch)) => {
                self.mode = switch.mode();
                (self.revision, self.last_number) = (switch.access_revision, switch.last_number);
            }
            Some(Stored::User(v1::StoredUser { name, roles, passwords, since })) => {
                let roles = roles.into_iter().map(Arc::from).collect();
                self.insert_user(User { number, name: name.into(), roles, passwords, since, allowed: OnceLock::new() });
            }
            Some(Stored::Role(v1::RoleAccess { name, grants })) => {
                self.roles.insert(name.into(), Arc::new(Role { number, grants }));
            }
            None => return Err(violation("it is of an unknown kind".to_owned())),
        }
        Ok(())
    }

    /// Checks what must hold between any two entries.
    pub(super) fn validate(&self) -> Result<(), Violation> {
        let numbers = self.logins.keys().copied().chain(self.roles.values().map(|role| role.number));
        let is_given = |number: u64| number > Author::LAST_RESERVED && number <= self.last_number;
        let logins: usize =
            self.users.values().filter_map(|number| self.logins.get(number)).map(|user| 1 + user.passwords.len()).sum();
        let holds = numbers.into_iter().all(is_given) && logins == self.logins.len() && self.dirty.is_empty();
        let message = "users, passwords and roles have numbers that were given, and each user is there once";
        if holds {
            Ok(())
        } else {
            Err(Violation::Record { key: RecordKey::Access(SWITCH), message: message.to_owned() })
        }
    }

    fn stored(&self) -> Stored {
        let (access_revision, last_number) = (self.revision, self.last_number);
        Stored::Switch(v1::StoredSwitch { mode: self.mode.into(), access_revision, last_number })
    }

    fn insert_user(&mut self, user: User) {
        let user = Arc::new(user);
        self.users.insert(Arc::clone(&user.name), user.number);
        for number in user.numbers() {
            self.logins.insert(number, Arc::clone(&user));
        }
    }
}

impl User {
    pub(crate) fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    pub(crate) fn has_role(&self, name: &str) -> bool {
        self.roles.binary_search_by(|role| (**role).cmp(name)).is_ok()
    }

    /// Its own number and those of its passwords.
    fn numbers(&self) -> impl Iterator<Item = u64> + use<'_> {
        std::iter::once(self.number).chain(self.passwords.iter().map(|password| password.number))
    }

    fn stored(&self) -> Stored {
        let roles = self.roles.iter().map(ToString::to_string).collect();
        Stored::User(v1::StoredUser {
            name: self.name.to_string(),
            roles,
            passwords: self.passwords.clone(),
            since: self.since,
        })
    }
}

impl Role {
    fn stored(&self, name: &str) -> Stored {
        Stored::Role(v1::RoleAccess { name: name.to_owned(), grants: self.grants.clone() })
    }
}

struct Encoded(Stored);

impl RecordValue for Encoded {
    fn encode(&self) -> Vec<u8> {
        v1::StoredAccess { record: Some(self.0.clone()) }.encode_to_vec()
    }
}

//! Replicated RBAC state: users, roles and their permissions.
//!
//! Every user, password and role has an ID (`number` in the storage format), which comes from one counter and is never
//! reused. Each command carries the user ID or password ID that authenticated it, and is authorized again when it is
//! applied. So a revoked permission is denied to every later command in the log, whichever member accepted the request.
//! The rules and the error texts are etcd's, because etcd's clients also manage users here, and they compare those
//! texts.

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
pub(crate) use check::{KeyPermission, Principal, RequiredPermission};

use super::invariants::InvariantViolation;
use super::key_access::KeyOrRange;
use crate::storage::versions::{Record, RecordKey, RecordValue};
use key_set::KeySet;

/// The name of the user and of the role that have every permission.
pub(crate) const ROOT: &str = "root";

const ENTRY_BYTES: usize = 500;

/// The length of the salt in a legacy password hash.
const LEGACY_SALT_BYTES: usize = 16;

/// The ID of the record that stores the authentication mode, the auth revision and the last assigned ID.
const MODE_RECORD: u64 = 0;

/// All users and roles. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct AuthStore {
    mode: AccessMode,
    /// The auth revision (`access_revision` in the API and on disk), which increases with every change to users or
    /// roles.
    revision: u64,
    last_number: u64,
    users: OrdMap<Arc<str>, u64>,
    /// Each user under its user ID, and under each of its password IDs.
    by_id: OrdMap<u64, Arc<User>>,
    roles: OrdMap<Arc<str>, Arc<Role>>,
    /// The on-disk records that the current log entry has changed, by ID; `None` deletes the record. Each user and each
    /// role is one record. Empty between entries.
    dirty: Vec<(u64, Option<Stored>)>,
}

/// A user. Every change to these fields must also be written to the stored record of the user.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) id: u64,
    pub(crate) name: Arc<str>,
    /// Sorted by name. Some of the roles may not exist.
    pub(crate) roles: Vec<Arc<str>>,
    /// The valid passwords, newest first.
    pub(crate) passwords: Vec<v1::StoredPassword>,
    /// The auth revision at which the user's password was last set, or else at which the user was added.
    pub(crate) password_revision: u64,
    /// The combined permissions of the user's roles. Computed on first use, and reset when one of the roles changes.
    allowed: OnceLock<EffectivePermissions>,
}

#[derive(Debug)]
struct EffectivePermissions {
    reads: KeySet,
    writes: KeySet,
}

#[derive(Clone, Debug)]
struct Role {
    id: u64,
    /// Sorted by range, with at most one grant for each range.
    grants: Vec<v1::Grant>,
}

impl Default for AuthStore {
    fn default() -> Self {
        Self {
            mode: AccessMode::Off,
            revision: 1,
            last_number: Principal::LAST_RESERVED,
            users: OrdMap::new(),
            by_id: OrdMap::new(),
            roles: OrdMap::new(),
            dirty: Vec::new(),
        }
    }
}

impl AuthStore {
    pub(crate) fn mode(&self) -> AccessMode {
        self.mode
    }

    /// A value that changes whenever a user may have gained or lost a permission.
    pub(in super::super) fn mode_and_revision(&self) -> (AccessMode, u64) {
        (self.mode, self.revision)
    }

    pub(super) fn bytes(&self) -> usize {
        (self.users.len() + self.roles.len()) * ENTRY_BYTES
    }

    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.by_id.get(self.users.get(name)?)
    }

    pub(crate) fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users.values().filter_map(|id| self.by_id.get(id))
    }

    pub(crate) fn user_by_id(&self, id: u64) -> Option<&Arc<User>> {
        self.by_id.get(&id)
    }

    /// Whether a password has a legacy hash instead of standard bcrypt. A standard hash stores a
    /// version prefix with the salt, which makes that field longer.
    pub(crate) fn is_legacy_hash(password: &v1::StoredPassword) -> bool {
        password.salt.len() <= LEGACY_SALT_BYTES
    }

    /// Lists all users and roles, or `only` one user and its roles. With a `range`, lists only the users who may read
    /// or write the whole range. A listed user's `reads` and `writes` refer to that range, and are false without one.
    pub(crate) fn list_users_and_roles(
        &self,
        only: Option<&User>,
        range: Option<&v1::KeyRange>,
    ) -> v1::ShowAccessResponse {
        let users = self.users().filter(|user| only.is_none_or(|only| only.id == user.id)).filter_map(|user| {
            let may = |permission| range.is_some_and(|range| self.allows(user, permission, KeyOrRange::Range(range)));
            let (reads, writes) = (may(KeyPermission::Read), may(KeyPermission::Write));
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

    fn effective_permissions<'a>(&self, user: &'a User) -> &'a EffectivePermissions {
        user.allowed.get_or_init(|| {
            let grants = || user.roles.iter().filter_map(|role| self.roles.get(role)).flat_map(|role| &role.grants);
            let ranges = |is_included: fn(&v1::Grant) -> bool| {
                KeySet::union_of(grants().filter(|grant| is_included(grant)).filter_map(|grant| grant.range.as_ref()))
            };
            EffectivePermissions { reads: ranges(|grant| grant.read), writes: ranges(|grant| grant.write) }
        })
    }

    /// Whether a user has the permission on all of these keys.
    fn allows(&self, user: &User, permission: KeyPermission, keys: KeyOrRange<'_>) -> bool {
        let allowed = || self.effective_permissions(user);
        user.is_root()
            || match permission {
                KeyPermission::Read => allowed().reads.covers(keys),
                KeyPermission::Write => allowed().writes.covers(keys),
            }
    }

    /// Removes all users and roles, and disables authentication.
    pub(super) fn clear(&mut self) {
        let ids = self.users.values().copied().chain(self.roles.values().map(|role| role.id));
        let removed: Vec<_> = ids.map(|id| (id, None)).collect();
        // IDs are never reused, so that no earlier token becomes valid again.
        *self = Self { revision: self.revision + 1, last_number: self.last_number, dirty: removed, ..Self::default() };
        self.dirty.push((MODE_RECORD, Some(self.to_record())));
    }

    pub(super) fn has_changed(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub(super) fn take_dirty_records(&mut self) -> impl Iterator<Item = Record> + use<> {
        // Only the last value of each record is written.
        let dirty: std::collections::BTreeMap<_, _> = std::mem::take(&mut self.dirty).into_iter().collect();
        dirty.into_iter().map(|(id, stored)| {
            let value = stored.map(|stored| Arc::new(LazyRecord(stored)) as Arc<dyn RecordValue>);
            Record { key: RecordKey::Access(id), value }
        })
    }

    /// Every record, sorted by ID. Empty if users and roles were never changed.
    pub(super) fn records(&self) -> Vec<(u64, Vec<u8>)> {
        // Both still have their values from `default`.
        if self.revision == 1 && self.last_number == Principal::LAST_RESERVED {
            return Vec::new();
        }
        let users = self.users.values().filter_map(|id| Some((*id, self.by_id.get(id)?.to_record())));
        let roles = self.roles.iter().map(|(name, role)| (role.id, role.to_record(name)));
        let mut records: Vec<_> = [(MODE_RECORD, self.to_record())].into_iter().chain(users).chain(roles).collect();
        records.sort_by_key(|(id, _)| *id);
        records.into_iter().map(|(id, stored)| (id, LazyRecord(stored).encode())).collect()
    }

    pub(super) fn restore(&mut self, id: u64, record: &Bytes) -> Result<(), InvariantViolation> {
        let violation = |message: String| InvariantViolation::Record { key: RecordKey::Access(id), message };
        let stored = v1::StoredAccess::decode(record.clone()).map_err(|error| violation(error.to_string()))?;
        match stored.record {
            Some(Stored::Switch(switch)) => {
                self.mode = switch.mode();
                (self.revision, self.last_number) = (switch.access_revision, switch.last_number);
            }
            Some(Stored::User(v1::StoredUser { name, roles, passwords, since: password_revision })) => {
                let roles = roles.into_iter().map(Arc::from).collect();
                self.insert_user(User {
                    id,
                    name: name.into(),
                    roles,
                    passwords,
                    password_revision,
                    allowed: OnceLock::new(),
                });
            }
            Some(Stored::Role(v1::RoleAccess { name, grants })) => {
                self.roles.insert(name.into(), Arc::new(Role { id, grants }));
            }
            None => return Err(violation("it is of an unknown kind".to_owned())),
        }
        Ok(())
    }

    pub(super) fn validate(&self) -> Result<(), InvariantViolation> {
        let ids = self.by_id.keys().copied().chain(self.roles.values().map(|role| role.id));
        let is_assigned = |id: u64| id > Principal::LAST_RESERVED && id <= self.last_number;
        // `by_id` must have exactly one entry for each user and one for each password.
        let expected_id_count: usize = self.users().map(|user| 1 + user.passwords.len()).sum();
        let is_valid =
            ids.into_iter().all(is_assigned) && expected_id_count == self.by_id.len() && self.dirty.is_empty();
        let message = "users, passwords and roles have numbers that were given, and each user is there once";
        if is_valid {
            Ok(())
        } else {
            Err(InvariantViolation::Record { key: RecordKey::Access(MODE_RECORD), message: message.to_owned() })
        }
    }

    /// The content of `MODE_RECORD`, which the storage format calls `Switch`.
    fn to_record(&self) -> Stored {
        // Each user and each role has its own record.
        let Self { mode, revision: access_revision, last_number, users: _, by_id: _, roles: _, dirty: _ } = *self;
        Stored::Switch(v1::StoredSwitch { mode: mode.into(), access_revision, last_number })
    }

    fn insert_user(&mut self, user: User) {
        let user = Arc::new(user);
        self.users.insert(Arc::clone(&user.name), user.id);
        for id in user.ids() {
            self.by_id.insert(id, Arc::clone(&user));
        }
    }
}

impl User {
    /// Whether the user has the role `root`, whatever the user's name is.
    pub(crate) fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    pub(crate) fn has_role(&self, name: &str) -> bool {
        self.roles.binary_search_by(|role| (**role).cmp(name)).is_ok()
    }

    fn ids(&self) -> impl Iterator<Item = u64> + use<'_> {
        std::iter::once(self.id).chain(self.passwords.iter().map(|password| password.number))
    }

    fn to_record(&self) -> Stored {
        // The ID is the record's key.
        let Self { id: _, name, roles, passwords, password_revision, allowed: _ } = self;
        Stored::User(v1::StoredUser {
            name: name.to_string(),
            roles: roles.iter().map(ToString::to_string).collect(),
            passwords: passwords.clone(),
            since: *password_revision,
        })
    }
}

impl Role {
    fn to_record(&self, name: &str) -> Stored {
        let Self { id: _, grants } = self;
        Stored::Role(v1::RoleAccess { name: name.to_owned(), grants: grants.clone() })
    }
}

/// A record that is encoded only when the storage layer asks for its bytes.
struct LazyRecord(Stored);

impl RecordValue for LazyRecord {
    fn encode(&self) -> Vec<u8> {
        v1::StoredAccess { record: Some(self.0.clone()) }.encode_to_vec()
    }
}

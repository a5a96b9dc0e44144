//! Converts users and roles between etcd's database and d-engine's store, in both directions. etcd keeps them in the
//! bbolt buckets `authUsers` and `authRoles`, keyed by name, and keeps the flag `authEnabled` in the bucket `auth`.

use std::collections::BTreeMap;
use std::fmt;

use aws_lc_rs::digest;
use bytes::Bytes;
use d_engine_proto::etcd::{self, permission::Type};
use d_engine_proto::v1::{self, AccessMode, access_change::Change, stored_access::Record};
use prost::Message;

use super::MigrationError;
use super::bolt::BoltDb;
use crate::engine::Engine;
use crate::state_machine::kv::{AccessError, ROOT};

/// `authpb.User`
#[derive(Message)]
struct User {
    #[prost(string, tag = "1")]
    name: String,
    /// A bcrypt hash.
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<etcd::UserAddOptions>,
}

/// `authpb.Role`
#[derive(Message)]
struct Role {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<etcd::Permission>,
}

pub(super) struct EtcdAuth {
    pub(super) is_enabled: bool,
    users: Vec<User>,
    roles: BTreeMap<String, Role>,
}

/// Omits the password hashes.
impl fmt::Debug for EtcdAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth").field("is_enabled", &self.is_enabled).finish_non_exhaustive()
    }
}

impl EtcdAuth {
    pub(super) fn read(bolt: &BoltDb) -> Result<Self, MigrationError> {
        let is_enabled = match bolt.get("auth", "authEnabled")?.as_deref() {
            None | Some([0]) => false,
            Some([1]) => true,
            Some(_) => return Err(bolt.corruption_error("its authEnabled is invalid")),
        };
        let (mut users, mut roles) = (Vec::new(), BTreeMap::new());
        bolt.for_each("authUsers", |name, value, _| {
            let user = User::decode(value).ok().filter(|user| name == user.name);
            users.push(user.ok_or_else(|| bolt.corruption_error("a user is invalid"))?);
            Ok(())
        })?;
        bolt.for_each("authRoles", |name, value, _| {
            let role = Role::decode(value).ok().filter(|role| name == role.name);
            let role = role.ok_or_else(|| bolt.corruption_error("a role is invalid"))?;
            roles.insert(role.name.clone(), role);
            Ok(())
        })?;
        Ok(Self { is_enabled, users, roles })
    }

    /// Converts d-engine's stored users and roles for an export to etcd. Also returns the auth revision.
    ///
    /// No user gets a password: etcd needs the bcrypt hash, and d-engine stores only a hash of that hash.
    pub(super) fn from_store_records<'a>(
        records: impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(Self, u64), prost::DecodeError> {
        let (mut auth, mut auth_revision) = (Self { is_enabled: false, users: Vec::new(), roles: BTreeMap::new() }, 1);
        for record in records {
            match v1::StoredAccess::decode(&record[..])?.record {
                Some(Record::Switch(v1::StoredSwitch { mode, access_revision, last_number: _ })) => {
                    (auth.is_enabled, auth_revision) = (mode == i32::from(AccessMode::On), access_revision);
                }
                Some(Record::User(v1::StoredUser { name, roles, passwords, since: _ })) => {
                    let options = Some(etcd::UserAddOptions { no_password: passwords.is_empty() });
                    auth.users.push(User { name, password: Bytes::new(), roles, options });
                }
                Some(Record::Role(v1::RoleAccess { name, grants })) => {
                    // etcd treats the empty key as greater than all others, so a range from the empty key starts at
                    // `\0` instead.
                    let permissions = grants.into_iter().map(grant_to_etcd_permission).map(|permission| {
                        etcd::Permission { key: permission.key.max(Bytes::from_static(&[0])), ..permission }
                    });
                    auth.roles.insert(name.clone(), Role { name, permissions: permissions.collect() });
                }
                None => {}
            }
        }
        Ok((auth, auth_revision))
    }

    /// Encodes the buckets that [`read`](Self::read) reads.
    pub(super) fn to_buckets(&self, auth_revision: u64) -> Vec<(&'static str, BTreeMap<&str, Vec<u8>>)> {
        let (enabled, auth_revision) = (vec![u8::from(self.is_enabled)], auth_revision.to_be_bytes().to_vec());
        vec![
            ("auth", [("authEnabled", enabled), ("authRevision", auth_revision)].into()),
            ("authRoles", self.roles.values().map(|role| (role.name.as_str(), role.encode_to_vec())).collect()),
            ("authUsers", self.users.iter().map(|user| (user.name.as_str(), user.encode_to_vec())).collect()),
        ]
    }

    /// A warning about the passwords that [`from_store_records`](Self::from_store_records) has left out.
    pub(super) fn passwords_not_exported_warning(&self) -> Option<String> {
        let user_count = self.users_with_password().count();
        let login_hint = match self.is_enabled {
            true => "; authentication is enabled, so that needs a client certificate with the common name root",
            false => "",
        };
        (user_count > 0).then(|| {
            format!(
                "etcd cannot verify d-engine's password hashes: if you restore this file into etcd, set the passwords \
                 again there ({user_count} in all){login_hint}"
            )
        })
    }

    /// A warning, during a restore from etcd, about users that should have a password and have none. That happens if
    /// the data was once exported from d-engine, which leaves the passwords out, and they were not set again in etcd.
    pub(super) fn missing_passwords_warning(&self) -> Option<String> {
        let lost: Vec<_> = self.users_with_password().filter(|user| user.password.is_empty()).collect();
        let remedy = match self.is_enabled && lost.iter().any(|user| user.name == ROOT) {
            true => {
                "authentication is enabled and root has no password, so use a client certificate with the common name \
                 root, or restore d-engine's original backup, or restore with `d-engine snapshot restore --without-users`"
            }
            false => "set them with `etcdctl user passwd`",
        };
        let user_count = lost.len();
        (user_count > 0).then(|| {
            format!(
                "passwords are missing ({user_count} in all), as after etcd has run on a backup of d-engine: {remedy}"
            )
        })
    }

    fn users_with_password(&self) -> impl Iterator<Item = &User> {
        self.users.iter().filter(|user| user.options.as_ref().is_some_and(|options| !options.no_password))
    }

    pub(super) fn user_count(&self) -> u64 {
        self.users.len() as u64
    }

    pub(super) fn role_count(&self) -> u64 {
        self.roles.len() as u64
    }

    /// Adds everything that [`replay_as_changes`](Self::replay_as_changes) depends on to a digest.
    pub(super) fn add_to_digest(&self, digest: &mut digest::Context) {
        digest.update(&[u8::from(self.is_enabled)]);
        self.users.iter().for_each(|user| digest.update(&user.encode_length_delimited_to_vec()));
        self.roles.values().for_each(|role| digest.update(&role.encode_length_delimited_to_vec()));
    }

    /// Passes to `apply` the changes that create the users and roles. The error names the user or role that was
    /// rejected, and the reason.
    pub(super) fn replay_as_changes(
        &self,
        mut apply: impl FnMut(Change) -> Result<(), AccessError>,
    ) -> Result<(), String> {
        for (name, role) in &self.roles {
            let rejected = |error| format!("role {name}: {error}");
            apply(Change::AddRole(name.clone())).map_err(rejected)?;
            for grant in role.grants() {
                apply(Change::Grant(v1::RoleGrant { role: name.clone(), grant: Some(grant) })).map_err(rejected)?;
            }
        }
        for user in &self.users {
            let rejected = |error| format!("user {}: {error}", user.name);
            let password = user.to_stored_password().map_err(rejected)?;
            let added = v1::UserPassword { user: user.name.clone(), password, keep_old: false };
            apply(Change::AddUser(added)).map_err(rejected)?;
            // Skips roles that do not exist, which permit nothing. The role `root` permits everything, and is kept.
            for role in user.roles.iter().filter(|role| *role == ROOT || self.roles.contains_key(*role)) {
                let granted = v1::UserRole { user: user.name.clone(), role: role.clone() };
                apply(Change::GiveRole(granted)).map_err(rejected)?;
            }
        }
        if self.is_enabled {
            let enabled = apply(Change::SetMode(AccessMode::On.into()));
            enabled.map_err(|error| format!("authentication cannot be enabled: {error}"))?;
        }
        Ok(())
    }
}

impl User {
    /// The user's bcrypt hash, if the user can authenticate with a password. etcd accepts no password of a user that
    /// was added with `--no-password`, even if one was set later.
    fn bcrypt_hash(&self) -> Option<&Bytes> {
        let has_none = self.password.is_empty() || self.options.as_ref().is_some_and(|options| options.no_password);
        (!has_none).then_some(&self.password)
    }

    /// Converts the user's bcrypt hash into d-engine's stored password, which is the same on every member.
    fn to_stored_password(&self) -> Result<Option<v1::Password>, AccessError> {
        let Some(hash) = self.bcrypt_hash() else { return Ok(None) };
        let stored = str::from_utf8(hash).ok().and_then(|hash| Engine::restored_password_from_bcrypt(hash).ok());
        stored.map(Some).ok_or(AccessError::PasswordHash)
    }
}

impl Role {
    /// One grant for each range. etcd may store a range twice, and then permits the union of both entries.
    fn grants(&self) -> impl Iterator<Item = v1::Grant> {
        let mut ranges: BTreeMap<(Bytes, Bytes), (bool, bool)> = BTreeMap::new();
        for etcd::Permission { perm_type, key, range_end } in &self.permissions {
            // In etcd, an empty end means the single key, and `\0` means no upper bound. In d-engine, the end is always
            // exclusive, and an empty end means no upper bound.
            let end = match &range_end[..] {
                [] => Bytes::from([&key[..], &[0]].concat()),
                [0] => Bytes::new(),
                _ => range_end.clone(),
            };
            // etcd can store an unknown type, and etcd 3.4 an empty range. Neither permits anything.
            if let Ok(permission_type) = Type::try_from(*perm_type)
                && (end.is_empty() || end > *key)
            {
                let (read, write) = ranges.entry((key.clone(), end)).or_default();
                *read |= permission_type != Type::Write;
                *write |= permission_type != Type::Read;
            }
        }
        let ranges = ranges.into_iter();
        ranges.map(|((start, end), (read, write))| v1::Grant { range: Some(v1::KeyRange { start, end }), read, write })
    }
}

pub(crate) fn grant_to_etcd_permission(grant: v1::Grant) -> etcd::Permission {
    let perm_type = match (grant.read, grant.write) {
        (true, true) => Type::Readwrite,
        (false, true) => Type::Write,
        _ => Type::Read,
    };
    let v1::KeyRange { start: key, end } = grant.range.unwrap_or_default();
    // For etcd, a single key has an empty end, and a range without an upper bound has the end `\0`.
    let range_end = match &end[..] {
        _ if end.strip_suffix(&[0]) == Some(&key[..]) => Bytes::new(),
        [] => Bytes::from_static(&[0]),
        _ => end,
    };
    etcd::Permission { perm_type: perm_type.into(), key, range_end }
}

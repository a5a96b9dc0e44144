//! Users, roles, and the permissions that requests need. The limits on their numbers and sizes are left out.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, AccessMode, Denial, access_change::Change, command::Command, command_reply::Reply};
use d_engine_proto::v1::{plan_step::Step, txn_operation::Operation};

use crate::{Model, Refusal, State, refuse, within};

const ROOT: &str = "root";
/// The author of a command that needs no permission.
const TRUSTED: u64 = 1;

#[derive(Clone, Debug, PartialEq)]
pub struct Access {
    pub switch: v1::StoredSwitch,
    /// By ID.
    pub users: BTreeMap<u64, v1::StoredUser>,
    pub roles: BTreeMap<u64, v1::RoleAccess>,
}

/// A permission that a request needs.
#[derive(Clone, Debug)]
pub enum Need {
    Read(v1::KeyRange),
    Write(v1::KeyRange),
    /// To write every key of this lease.
    Lease(u64),
    Root,
}

impl Default for Access {
    fn default() -> Self {
        let switch = v1::StoredSwitch { mode: AccessMode::Off.into(), access_revision: 1, last_number: TRUSTED };
        Self { switch, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl Model {
    /// As [`answer`](Self::answer), in a store with users.
    pub fn answer_with(&mut self, access: &mut Access, command: &v1::Command) -> v1::CommandReply {
        let Some(denial) = access.denial(&self.state, command) else {
            let Some(Command::Access(change)) = &command.command else { return self.answer(command) };
            let changed = access.change(change.change.as_ref().unwrap());
            return self.reply(changed.map(|()| Reply::Access(v1::ChangeAccessResponse::default())));
        };
        let code = if denial == Denial::Right { ErrorCode::FailedPrecondition } else { ErrorCode::Unauthenticated };
        let error =
            v1::CommandError { code: code.number().unsigned_abs(), denial: denial.into(), ..Default::default() };
        let reply = self.reply(Ok(Reply::Error(error)));
        // A client that lacks credentials may retry with them.
        if let Some(call) = command.session.filter(|_| denial == Denial::Right)
            && let Ok(None) = self.session_answer(command)
        {
            let session = self.state.sessions.get_mut(&call.session).unwrap();
            session.answers.insert(call.sequence, (command.payload_hash, reply.clone()));
        }
        reply
    }
}

impl Access {
    pub fn user(&self, name: &str) -> Option<&v1::StoredUser> {
        self.users.values().find(|user| user.name == name)
    }

    /// The user that has this ID, or a password with it.
    pub fn author(&self, id: u64) -> Option<&v1::StoredUser> {
        let has_password = |user: &&v1::StoredUser| user.passwords.iter().any(|password| password.number == id);
        self.users.get(&id).or_else(|| self.users.values().find(has_password))
    }

    /// Whether the user's roles give the permission, whatever the mode is.
    pub fn allows(&self, state: &State, user: &v1::StoredUser, need: &Need) -> bool {
        let roles = self.roles.values().filter(|role| user.roles.contains(&role.name));
        let grants = roles.flat_map(|role| &role.grants);
        match need {
            _ if user.roles.iter().any(|role| role == ROOT) => true,
            Need::Read(range) => covers(grants.filter(|grant| grant.read).collect(), range),
            Need::Write(range) => covers(grants.filter(|grant| grant.write).collect(), range),
            Need::Lease(lease) => {
                *lease == 0 || state.keys_of(*lease).iter().all(|key| self.allows(state, user, &Need::Write(one(key))))
            }
            Need::Root => false,
        }
    }

    fn denial(&self, state: &State, command: &v1::Command) -> Option<Denial> {
        let (author, command) = (command.author, command.command.as_ref().unwrap());
        let is_internal = matches!(
            command,
            Command::Tick(_) | Command::StateCheck(_) | Command::LeaseReview(_) | Command::LeaseRenewals(_)
        );
        if self.switch.mode() != AccessMode::On || author == TRUSTED || is_internal {
            return None;
        }
        match self.author(author) {
            None if author == 0 => Some(Denial::Nobody),
            None => Some(Denial::Token),
            Some(user) => needs(command).iter().any(|need| !self.allows(state, user, need)).then_some(Denial::Right),
        }
    }

    fn change(&mut self, change: &Change) -> Result<(), Refusal> {
        let mut next = self.clone();
        next.switch.access_revision += 1;
        if next.apply(change)? {
            *self = next;
        }
        Ok(())
    }

    /// Returns whether anything has changed.
    fn apply(&mut self, change: &Change) -> Result<bool, Refusal> {
        let (is_on, since) = (self.switch.mode() == AccessMode::On, self.switch.access_revision);
        match change {
            Change::SetMode(mode) if *mode == self.switch.mode => return Ok(false),
            Change::SetMode(mode) => {
                if *mode != i32::from(AccessMode::Off) {
                    require(self.user(ROOT).is_some_and(|root| root.roles.iter().any(|role| role == ROOT)))?;
                    self.switch.access_revision -= 1;
                }
                self.switch.mode = *mode;
            }
            Change::AddUser(v1::UserPassword { user: name, .. }) | Change::AddRole(name) if name.is_empty() => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Change::DeleteUser(name) | Change::DeleteRole(name) if is_on && name == ROOT => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Change::TakeRole(v1::UserRole { user, role }) if is_on && user == ROOT && role == ROOT => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Change::AddUser(added) => {
                require(self.user(&added.user).is_none())?;
                let (id, passwords) = (self.next_id(), self.password(added));
                self.users.insert(id, v1::StoredUser { name: added.user.clone(), roles: Vec::new(), passwords, since });
            }
            Change::DeleteUser(name) => {
                self.user_mut(name)?;
                self.users.retain(|_, user| user.name != *name);
            }
            Change::SetPassword(set) => {
                let mut passwords = self.password(set);
                let user = self.user_mut(&set.user)?;
                passwords.extend(user.passwords.drain(..).filter(|_| set.keep_old));
                passwords.truncate(2);
                (user.passwords, user.since) = (passwords, since);
            }
            Change::GiveRole(v1::UserRole { user, role }) => {
                require(role == ROOT || self.role_mut(role).is_ok())?;
                let roles = &mut self.user_mut(user)?.roles;
                if roles.contains(role) {
                    return Ok(false);
                }
                roles.push(role.clone());
                roles.sort();
            }
            Change::TakeRole(v1::UserRole { user, role }) => {
                let roles = &mut self.user_mut(user)?.roles;
                require(roles.contains(role))?;
                roles.retain(|other| other != role);
            }
            Change::AddRole(name) => {
                require(self.role_mut(name).is_err())?;
                let id = self.next_id();
                self.roles.insert(id, v1::RoleAccess { name: name.clone(), grants: Vec::new() });
            }
            Change::DeleteRole(name) => {
                self.role_mut(name)?;
                self.roles.retain(|_, role| role.name != *name);
                self.users.values_mut().for_each(|user| user.roles.retain(|role| role != name));
            }
            Change::Grant(v1::RoleGrant { role, grant }) => {
                let grant = grant.clone().unwrap();
                if !(grant.read || grant.write) || !crate::valid_range(&grant.range) {
                    return refuse(ErrorCode::InvalidArgument);
                }
                let grants = &mut self.role_mut(role)?.grants;
                grants.retain(|other| other.range != grant.range);
                grants.push(grant);
                grants.sort_by_key(|grant| grant.range.clone().map(|range| (range.start, range.end)));
            }
            Change::Revoke(v1::RoleGrant { role, grant }) => {
                let (grants, range) = (&mut self.role_mut(role)?.grants, &grant.as_ref().unwrap().range);
                require(grants.iter().any(|grant| grant.range == *range))?;
                grants.retain(|grant| grant.range != *range);
            }
        }
        Ok(true)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut v1::StoredUser, Refusal> {
        self.users.values_mut().find(|user| user.name == name).map_or(refuse(ErrorCode::FailedPrecondition), Ok)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut v1::RoleAccess, Refusal> {
        self.roles.values_mut().find(|role| role.name == name).map_or(refuse(ErrorCode::FailedPrecondition), Ok)
    }

    fn next_id(&mut self) -> u64 {
        self.switch.last_number += 1;
        self.switch.last_number
    }

    fn password(&mut self, request: &v1::UserPassword) -> Vec<v1::StoredPassword> {
        match request.password.clone().and_then(|password| password.form) {
            Some(v1::password::Form::Stored(hash)) => vec![v1::StoredPassword { number: self.next_id(), ..hash }],
            Some(v1::password::Form::Text(_)) => panic!("the log has a password in clear text"),
            None => Vec::new(),
        }
    }
}

fn require(holds: bool) -> Result<(), Refusal> {
    if holds { Ok(()) } else { refuse(ErrorCode::FailedPrecondition) }
}

/// If any key of the range lacks a grant, then so does the range's first key, or the end of a grant.
fn covers(grants: Vec<&v1::Grant>, range: &v1::KeyRange) -> bool {
    let granted: Vec<_> = grants.into_iter().map(|grant| grant.range.as_ref().unwrap()).collect();
    let first = range.start.clone().max(Bytes::from_static(&[0]));
    let ends = granted.iter().map(|granted| &granted.end).filter(|end| !end.is_empty() && within(range, end));
    ends.chain([&first]).all(|key| granted.iter().any(|granted| within(granted, key)))
}

/// The range with only this key.
pub fn one(key: &Bytes) -> v1::KeyRange {
    v1::KeyRange { start: key.clone(), end: [key, &[0][..]].concat().into() }
}

/// Both branches of a transaction count, and a response that shows a value needs the permission to read it.
pub fn needs(command: &Command) -> Vec<Need> {
    match command {
        Command::Put(put) => write(one(&put.key), put.return_previous, put.lease),
        Command::Delete(delete) => write(one(&delete.key), delete.return_previous, 0),
        Command::DeleteRange(delete) => write(delete.range.clone().unwrap(), delete.return_previous, 0),
        Command::CompareAndSwap(swap) => write(one(&swap.key), true, swap.lease),
        Command::Increment(increment) => write(one(&increment.key), true, 0),
        Command::Txn(txn) => {
            let operations = txn.then.iter().chain(&txn.otherwise).map(|it| it.operation.clone().unwrap());
            let of_operations = operations.flat_map(|operation| match operation {
                Operation::Get(get) => vec![Need::Read(one(&get.key))],
                Operation::Range(range) => vec![Need::Read(range.range.unwrap())],
                Operation::Put(put) => needs(&Command::Put(put)),
                Operation::Delete(delete) => needs(&Command::Delete(delete)),
                Operation::DeleteRange(delete) => needs(&Command::DeleteRange(delete)),
                Operation::Increment(increment) => needs(&Command::Increment(increment)),
                Operation::Txn(nested) => needs(&Command::Txn(nested)),
            });
            txn.compare.iter().map(|compare| Need::Read(one(&compare.key))).chain(of_operations).collect()
        }
        Command::Plan(plan) => {
            let steps = plan.then.iter().chain(&plan.otherwise).map(|it| it.step.clone().unwrap());
            let of_steps = steps.flat_map(|step| match step {
                Step::Select(selection) => vec![Need::Read(selection.range.unwrap())],
                Step::Put(put) => write(one(&put.key), put.return_previous, put.lease),
                Step::Delete(delete) => write(delete.range.unwrap(), delete.return_previous, 0),
                Step::Plan(nested) => needs(&Command::Plan(nested)),
            });
            plan.checks.iter().map(|check| Need::Read(check.range.clone().unwrap())).chain(of_steps).collect()
        }
        Command::LeaseRevoke(revoke) => vec![Need::Lease(revoke.lease)],
        Command::LeaseGrant(_) | Command::SessionRegister(_) | Command::SessionRenew(_) | Command::SessionClose(_) => {
            Vec::new()
        }
        _ => vec![Need::Root],
    }
}

fn write(range: v1::KeyRange, also_reads: bool, lease: u64) -> Vec<Need> {
    let read = also_reads.then(|| Need::Read(range.clone()));
    [Some(Need::Write(range)), read, (lease != 0).then_some(Need::Lease(lease))].into_iter().flatten().collect()
}

//! The users of the workload while authentication is enabled. The permissions of one of them change all the time.

use d_engine_client::{Client, Error, ErrorKind, KeyRange};
use d_engine_model::access::Need;
use d_engine_proto::etcdserverpb::{self as etcd, auth_client::AuthClient};
use d_engine_proto::v1::{self, AccessMode, access_change::Change};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use futures_util::future::join_all;
use tonic::{Code, Request, Status};

use super::{APPLICATIONS, random};
use crate::actions::Turn;
use crate::actions::access::{PASSWORD, ROOT, Token, add_user, with_password};
use crate::cluster::Cluster;
use crate::oracle::permissions::{Attempt, Decision, allows};
use crate::settings::{one_in, time_between};

/// Its permissions change.
pub(super) const GUEST: &str = "guest";
/// It may always read and write all keys.
const SERVICE: &str = "service";
/// The user of each application.
pub(super) const USERS: [&str; APPLICATIONS] = [GUEST, SERVICE, ROOT];
/// A bcrypt hash of [`PASSWORD`] in base64, as etcd's clients send it.
const PASSWORD_HASH: &str = "JDJiJDA0JC96cUxqMGJOQmdGUm02cVd6NHdPM3U2VFhUaG1aa3Q2V3VJSlBicUdMVUtmUFhjODdXRzBt";
const GUEST_ROLES: [&str; 2] = [GUEST, "visitor"];

/// Gives every user its password and all keys.
pub(crate) async fn restore(cluster: &Cluster) -> Result<(), Error> {
    let root = cluster.client_with_timeout(wait::TIMEOUT);
    for name in [GUEST, SERVICE] {
        let all = v1::Grant { range: Some(KeyRange::all().into()), read: true, write: true };
        for change in [
            add_user(name),
            Change::SetPassword(with_password(name, PASSWORD)),
            Change::AddRole(name.into()),
            Change::Grant(v1::RoleGrant { role: name.into(), grant: Some(all) }),
            Change::GiveRole(v1::UserRole { user: name.into(), role: name.into() }),
        ] {
            match root.change_access(change).await {
                // It exists already.
                Err(error) if error.kind() == ErrorKind::FailedPrecondition => {}
                result => drop(result?),
            }
        }
    }
    Ok(())
}

/// The ranges overlap, touch, and leave gaps.
pub(crate) async fn change_grants(Turn { cluster, .. }: Turn) {
    let change = |_| {
        let role = GUEST_ROLES[fastrand::usize(..2)].to_owned();
        let roles = cluster.oracle.borrow().permissions.current().roles.clone();
        let granted = fastrand::choice(roles.into_values().find(|it| it.name == role).unwrap_or_default().grants);
        if let Some(grant) = granted.filter(|_| fastrand::bool()) {
            return Change::Revoke(v1::RoleGrant { role, grant: Some(grant) });
        }
        let range = match fastrand::u8(..8) {
            0 => KeyRange::all(),
            1 => KeyRange::between(random::key(), ""),
            2 => KeyRange::between(random::key(), random::key()),
            _ => random::key_range(),
        };
        let grant = v1::Grant { range: Some(range.into()), read: !one_in(4), write: !one_in(4) };
        Change::Grant(v1::RoleGrant { role, grant: Some(grant) })
    };
    send(cluster, (0..fastrand::u8(1..5)).map(change).collect()).await;
}

pub(crate) async fn change_roles(Turn { cluster, .. }: Turn) {
    let role = if one_in(8) { ROOT } else { GUEST_ROLES[fastrand::usize(..2)] };
    let assignment = v1::UserRole { user: GUEST.into(), role: role.into() };
    let changes = match fastrand::u8(..6) {
        0 if role != ROOT => vec![Change::DeleteRole(role.into())],
        1 | 2 => vec![Change::TakeRole(assignment)],
        _ => vec![Change::AddRole(role.into()), Change::GiveRole(assignment)],
    };
    send(cluster, changes).await;
}

pub(crate) async fn change_users(Turn { cluster, victim, .. }: Turn) {
    if one_in(6)
        && let Some(root) = Token::of(ROOT, &victim.direct).await
    {
        let (name, hashed_password) = (GUEST.to_owned(), PASSWORD_HASH.to_owned());
        let request = etcd::AuthUserChangePasswordRequest { name, password: String::new(), hashed_password };
        let _ = AuthClient::new(victim.direct.channel())
            .user_change_password(root.attach(victim.direct.timed(request)))
            .await;
        return;
    }
    let password = |text| v1::UserPassword { keep_old: fastrand::bool(), ..with_password(GUEST, text) };
    let changes = match fastrand::u8(..8) {
        0 => vec![Change::DeleteUser(GUEST.into())],
        1 => vec![Change::SetPassword(password("another password"))],
        2 => vec![add_user(""), Change::AddRole(String::new())],
        3 | 4 => vec![add_user(GUEST), Change::GiveRole(v1::UserRole { user: GUEST.into(), role: GUEST.into() })],
        _ => vec![Change::SetPassword(password(PASSWORD))],
    };
    send(cluster, changes).await;
}

/// Enables and disables authentication, and its dry run. Never returns.
pub(crate) async fn keep_changing_mode(cluster: &Cluster) {
    loop {
        wait::pass(time_between(200, 6400)).await;
        let mode = [AccessMode::Off, AccessMode::Rehearsal, AccessMode::On][fastrand::usize(..3)];
        send(cluster, vec![Change::SetMode(mode.into())]).await;
    }
}

/// The model checks the responses that the log has.
async fn send(cluster: &Cluster, changes: Vec<Change>) {
    let root = cluster.client();
    join_all(changes.into_iter().map(|change| root.change_access(change))).await;
}

/// Every user that is listed has the roles and the permissions that it had during the request.
pub(crate) async fn show(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let (range, attempt) = (fastrand::bool().then(random::key_range), begin(cluster));
    let shown = client.access(range.clone()).await?;
    let range = range.map(v1::KeyRange::from);
    cluster.check(|oracle| {
        let explains = |access: &d_engine_model::access::Access| {
            shown.users.iter().all(|user| {
                let may = |need: fn(_) -> Need| range.clone().is_some_and(|it| allows(access, &user.name, &[need(it)]));
                access.user(&user.name).is_some_and(|stored| stored.roles == user.roles)
                    && (user.reads, user.writes) == (may(Need::Read), may(Need::Write))
            }) && shown.roles.iter().all(|role| access.roles.values().any(|stored| stored == role))
        };
        if attempt.versions(&oracle.permissions).any(explains) { Ok(()) } else { Err(format!("{shown:?} is wrong")) }
    });
    let shows_others = shown.users.iter().any(|user| user.name != cluster.workload.user());
    attempt.end(&[Need::Root], if shows_others { Decision::ServedLocally } else { Decision::Failed });
    Ok(())
}

/// Begins a request of the application that runs.
pub(super) fn begin(cluster: &Cluster) -> Attempt<'_> {
    Attempt::begin(cluster, cluster.workload.user())
}

pub(super) fn decision<T>(result: &Result<T, Error>, if_served: Decision) -> Decision {
    match result {
        Ok(_) => if_served,
        Err(error) if error.is_permission_denied() => Decision::Denied,
        Err(_) => Decision::Failed,
    }
}

/// Whether the application that runs may lose its permissions or its password.
pub(super) fn is_restricted(cluster: &Cluster) -> bool {
    cluster.ledger.borrow().has_authentication && cluster.workload.user() == GUEST
}

/// Whether the error is due to such a loss.
pub(super) fn is_locked_out(cluster: &Cluster, error: &Error) -> bool {
    is_restricted(cluster) && (error.is_permission_denied() || error.kind() == ErrorKind::Unauthenticated)
}

/// A user that sends requests to a node without the Rust client.
pub(super) struct Caller {
    /// Empty without credentials.
    pub(super) user: &'static str,
    token: Option<Token>,
}

impl Caller {
    pub(super) async fn draw(cluster: &Cluster, node: &DirectNode) -> Self {
        let (user, has_users) = (USERS[fastrand::usize(..2)], cluster.ledger.borrow().has_authentication);
        let token = if has_users { Token::of(user, node).await } else { None };
        Self { user: if token.is_some() { user } else { "" }, token }
    }

    pub(super) fn sign<T>(&self, request: Request<T>) -> Request<T> {
        match &self.token {
            Some(token) => token.attach(request),
            None => request,
        }
    }
}

pub(super) fn etcd_decision<T>(result: &Result<T, Status>, if_served: Decision) -> Decision {
    match result {
        Ok(_) => if_served,
        Err(status) if status.code() == Code::PermissionDenied => Decision::Denied,
        Err(_) => Decision::Failed,
    }
}

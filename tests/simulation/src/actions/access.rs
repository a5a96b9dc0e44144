//! Requests that must be denied once authentication is enabled, also by a member that is behind, empty or partitioned.

use std::time::Duration;

use d_engine_client::{Client, Consistency, KeyRange};
use d_engine_proto::etcdserverpb::{self as etcd, cluster_client::ClusterClient};
use d_engine_proto::v1::{self, access_change::Change, access_client::AccessClient};
use d_engine_proto::{DetailedStatus, ErrorCode};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::time::timeout;
use tonic::{Code, Request};

use super::{Turn, sessions, unique};
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::machine::Machine;
use crate::settings::time_between;
use crate::workload::users;
use crate::{clock, trace};

pub(crate) const ROOT: &str = "root";
pub(crate) const PASSWORD: &str = "simulated";
const USER: &str = "user";
/// Written before authentication is enabled, so a member that replays the log has it unprotected for a while.
const SECRET: &str = "secret";
/// No member has this ID, so a request about it changes nothing.
const NO_MEMBER: u32 = 99;

/// Enables authentication in a cluster without faults.
pub(crate) async fn enable(cluster: &Cluster) -> Result<(), d_engine_client::Error> {
    let client = cluster.client_with_timeout(wait::TIMEOUT);
    client.put(SECRET, "").await?;
    sessions::open(cluster, 0).await;
    for name in [ROOT, USER] {
        client.change_access(add_user(name)).await?;
        client.change_access(Change::AddRole(name.into())).await?;
        client.change_access(Change::GiveRole(v1::UserRole { user: name.into(), role: name.into() })).await?;
    }
    users::restore(cluster).await?;
    client.change_access(Change::SetMode(v1::AccessMode::On.into())).await?;
    cluster.ledger.borrow_mut().has_authentication = true;
    trace::count("authentication");
    trace::say("authentication is enabled");
    // A member may serve by the permissions that it has on disk, so all get the time to write them, and no image is older.
    wait::pass(Duration::from_secs(2)).await;
    cluster.machines().iter().for_each(|machine| drop(machine.image.take()));
    Ok(())
}

/// A client without credentials asks every node.
pub(super) async fn anonymous(Turn { cluster, .. }: Turn) {
    let ask = async |machine: &Machine| {
        let node = &machine.direct;
        let is_served = match fastrand::u8(..4) {
            0 => node.put(SECRET, "").await.is_ok(),
            1 => node.lease().list(node.timed(v1::LeaseListRequest::default())).await.is_ok(),
            _ => node.get(SECRET, v1::Consistency::Eventual, 0).await.is_ok_and(|found| found.kv.is_some()),
        };
        if is_served {
            cluster.report(format!("{machine} has served a client without credentials"));
        }
    };
    join_all(cluster.machines().iter().map(|machine| ask(machine))).await;
}

/// A user loses the permission for a key, and then asks the victim for the key or its lease.
pub(super) async fn revoke(Turn { cluster, victim, .. }: Turn) {
    let (root, key, denied) = (cluster.client(), unique("private"), unique("denied"));
    let endpoint = format!("http://{}", victim.own_address());
    let user = Client::builder().endpoints([endpoint]).only_endpoints(true).call_timeout(OPERATOR_TIMEOUT);
    let user = user.user(USER).password(PASSWORD).build().expect("the options are valid");
    let (grant, start) = (grant_of(&key), clock::elapsed());
    let use_revoked = async {
        root.change_access(Change::Grant(grant.clone())).await?;
        let lease = user.grant_lease(Duration::from_secs(10)).await?.lease;
        user.put(&key, "").lease(lease).await.inspect_err(|error| {
            if error.is_permission_denied() {
                cluster.report(format!("{victim} has denied a write of {key} after the permission was granted"));
            }
        })?;
        wait::pass(time_between(10, 2000)).await;
        root.change_access(Change::Revoke(grant)).await?;
        trace::count("revoked permission");
        match fastrand::u8(..3) {
            0 => user.put(&key, &denied).await.map(|_| "written"),
            1 => user.renew_lease(lease).await.map(|_| "renewed"),
            _ => user.get(&key).consistency(Consistency::Linearizable).await.map(|_| "read"),
        }
    };
    if let Ok(Ok(done)) = timeout(OPERATOR_TIMEOUT, use_revoked).await {
        cluster.report(format!("{key} was {done} on {victim} after the permission was revoked"));
    }
    if let Some(leader) = cluster
        .leader()
        .filter(|leader| leader.disturbance.end() < start && leader.disk.find(denied.as_bytes()).is_some())
    {
        cluster.report(format!("the denied write of {key} is in the log of {leader}"));
    }
}

/// A user retries a write while its permission is being revoked. The order in the log decides whether it must be denied.
pub(super) async fn retry_revoked(Turn { cluster, .. }: Turn) {
    let (key, value) = (unique("private"), unique("retried"));
    let is_served_late = async {
        cluster.client().change_access(Change::Grant(grant_of(&key))).await.ok()?;
        let leader = cluster.leader()?;
        let node = &leader.direct;
        let (root, user) = (Token::of(ROOT, node).await?, Token::of(USER, node).await?);
        let opened = node.session().register(user.sign(v1::SessionRegisterRequest::default())).await.ok()?;
        let session = Some(v1::SessionCall { session: opened.get_ref().session, sequence: 1, acknowledged_through: 0 });
        let put = async || {
            wait::pass(time_between(1, 32)).await;
            let put =
                v1::PutRequest { key: key.clone().into(), value: value.clone().into(), session, ..Default::default() };
            node.kv().put(user.sign(put)).await
        };
        put().await.ok()?;
        let revocation = v1::AccessChange { change: Some(Change::Revoke(grant_of(&key))) };
        let request = root.sign(v1::ChangeAccessRequest { change: Some(revocation.clone()) });
        let mut access = AccessClient::new(node.channel());
        tokio::try_join!(access.change(request), put()).ok()?;
        Some(leader.disk.find(&revocation.encode_to_vec())? < leader.disk.find(value.as_bytes())?)
    };
    if timeout(OPERATOR_TIMEOUT, is_served_late).await == Ok(Some(true)) {
        cluster.report(format!("a retried write of {key} got its cached response after the permission was revoked"));
    }
}

/// An administrator gets the role and loses it, and each time sends the victim a request about [`NO_MEMBER`].
pub(super) async fn dismiss(Turn { cluster, victim, .. }: Turn) {
    let (root, user) = (cluster.client(), unique("administrator"));
    let role = v1::UserRole { user: user.clone(), role: ROOT.into() };
    let use_role = async {
        root.change_access(add_user(&user)).await.ok()?;
        let token = Token::of(&user, &cluster.leader()?.direct).await?;
        let remove = async || {
            let request = token.sign(etcd::MemberRemoveRequest { id: NO_MEMBER.into() });
            ClusterClient::new(victim.direct.channel()).member_remove(request).await.err()
        };
        root.change_access(Change::GiveRole(role.clone())).await.ok()?;
        if fastrand::bool() && remove().await?.code() == Code::PermissionDenied {
            cluster.report(format!("{victim} has denied {user} a request after the role was given"));
        }
        wait::pass(time_between(10, 2000)).await;
        root.change_access(Change::TakeRole(role)).await.ok()?;
        if fastrand::bool() {
            return Some(remove().await?.code() == Code::NotFound);
        }
        Some(serves_as_leader(&victim.direct, &token).await)
    };
    if timeout(OPERATOR_TIMEOUT, use_role).await == Ok(Some(true)) {
        cluster.report(format!("{victim} has served {user} after the role was taken"));
    }
}

/// Whether a node serves a request that needs the leader and an administrator. Asks until the node decides, because it may
/// yet be elected.
async fn serves_as_leader(node: &DirectNode, token: &Token) -> bool {
    let removal = v1::change_member_request::Change::Remove(v1::RemoveMember { id: NO_MEMBER });
    let removal = v1::ChangeMemberRequest { change: Some(removal), force: false };
    loop {
        let error = if fastrand::bool() {
            node.cluster().change_member(token.sign(removal.clone())).await.err()
        } else {
            node.cluster().transfer_leadership(token.sign(v1::TransferLeadershipRequest { to: NO_MEMBER })).await.err()
        };
        match error.as_ref().and_then(DetailedStatus::from_status) {
            Some(error) if error.detail.permission_denied => return false,
            Some(error) if error.code() == Some(ErrorCode::FailedPrecondition) => return true,
            _ => wait::pass(time_between(10, 500)).await,
        }
    }
}

/// A user is deleted, gets another password, or has its role deleted. Its token must then permit no write.
pub(super) async fn lock_out(Turn { cluster, victim, .. }: Turn) {
    // Of the user, its role and its key.
    let (root, name) = (cluster.client(), unique("locked-out"));
    let (what, change) = match fastrand::u8(..3) {
        0 => ("the user was deleted", Change::DeleteUser(name.clone())),
        1 => ("the password was changed", Change::SetPassword(with_password(&name, "another password"))),
        _ => ("the role was deleted", Change::DeleteRole(name.clone())),
    };
    let write_afterwards = async {
        let grant = Change::Grant(v1::RoleGrant { role: name.clone(), ..grant_of(&name) });
        let give = Change::GiveRole(v1::UserRole { user: name.clone(), role: name.clone() });
        for step in [add_user(&name), Change::AddRole(name.clone()), grant, give] {
            root.change_access(step).await.ok()?;
        }
        let token = Token::of(&name, &cluster.leader()?.direct).await?;
        let put = || token.sign(etcd::PutRequest { key: name.clone().into(), ..Default::default() });
        victim.direct.etcd().put(put()).await.ok()?;
        root.change_access(change).await.ok()?;
        trace::count("user locked out");
        victim.direct.etcd().put(put()).await.ok()
    };
    if let Ok(Some(_)) = timeout(OPERATOR_TIMEOUT, write_afterwards).await {
        cluster.report(format!("{name} has written on {victim} after {what}"));
    }
}

/// No wrong password is accepted, however many are tried.
pub(super) async fn guess_passwords(Turn { cluster, victim, .. }: Turn) {
    let guess = async |_| {
        let user = [ROOT, USER, "unknown"][fastrand::usize(..3)];
        let password = [String::new(), "wrong".to_owned(), unique(PASSWORD)][fastrand::usize(..3)].clone();
        let login = victim.direct.timed(v1::LoginRequest { user: user.into(), password });
        AccessClient::new(victim.direct.channel()).login(login).await.is_ok()
    };
    if join_all((0..1 << fastrand::u8(..6)).map(guess)).await.contains(&true) {
        cluster.report(format!("{victim} has accepted a wrong password"));
    }
}

/// A user tries to use a session of root, and one from before authentication was enabled.
pub(super) async fn borrow_session(Turn { cluster, .. }: Turn) {
    let borrow = async {
        let node = cluster.leader()?.direct.clone();
        let (root, user) = (Token::of(ROOT, &node).await?, Token::of(USER, &node).await?);
        let of_root = node.session().register(root.sign(v1::SessionRegisterRequest::default())).await.ok()?;
        let session = fastrand::choice([of_root.get_ref().session, *cluster.ledger.borrow().sessions.last()?])?;
        if fastrand::bool() {
            return node.session().renew(user.sign(v1::SessionRenewRequest { session })).await.ok().map(|_| session);
        }
        let session = of_root.get_ref().session;
        node.session().close(user.sign(v1::SessionCloseRequest { session })).await.ok()?;
        let renewal = node.session().renew(root.sign(v1::SessionRenewRequest { session })).await.err()?;
        (DetailedStatus::from_status(&renewal)?.code() == Some(ErrorCode::SessionExpired)).then_some(session)
    };
    if let Ok(Some(session)) = timeout(OPERATOR_TIMEOUT, borrow).await {
        cluster.report(format!("a user has renewed or closed session {session}, which another client has opened"));
    }
}

/// Root attaches a key to one of a user's two leases, so the user may no longer renew it. The other must be renewed.
pub(super) async fn share_lease(Turn { cluster, .. }: Turn) {
    let renew_both = async {
        let (node, root, ttl) = (cluster.leader()?.direct.clone(), cluster.client(), OPERATOR_TIMEOUT);
        let [shared, own] = [root.grant_lease(ttl).await.ok()?.lease, root.grant_lease(ttl).await.ok()?.lease];
        root.put(unique("shared"), "").lease(shared).await.ok()?;
        let requests = stream::iter([shared, own].map(|lease| v1::LeaseRenewRequest { lease: lease.get() }));
        let requests = Token::of(USER, &node).await?.sign(requests.chain(stream::pending()));
        let mut responses = node.lease().keep_alive(requests).await.ok()?.into_inner();
        responses.message().await.and(responses.message().await).err()
    };
    if let Ok(Some(status)) = timeout(OPERATOR_TIMEOUT, renew_both).await
        && DetailedStatus::from_status(&status).is_some_and(|error| error.detail.permission_denied)
    {
        cluster.report("the denial of one lease has ended the renewals of another".to_owned());
    }
}

fn grant_of(key: &str) -> v1::RoleGrant {
    let grant = v1::Grant { range: Some(KeyRange::key(key).into()), read: true, write: true };
    v1::RoleGrant { role: USER.to_owned(), grant: Some(grant) }
}

pub(crate) fn add_user(name: &str) -> Change {
    Change::AddUser(with_password(name, PASSWORD))
}

pub(crate) fn with_password(user: &str, text: &str) -> v1::UserPassword {
    let password = Some(v1::Password { form: Some(v1::password::Form::Text(text.to_owned())) });
    v1::UserPassword { user: user.into(), password, keep_old: false }
}

/// The credentials for requests that the Rust client would not send.
#[derive(Clone)]
pub(crate) struct Token(String);

impl Token {
    pub(crate) async fn of(user: &str, node: &DirectNode) -> Option<Self> {
        let login = v1::LoginRequest { user: user.into(), password: PASSWORD.into() };
        Some(Self(AccessClient::new(node.channel()).login(node.timed(login)).await.ok()?.into_inner().token))
    }

    pub(crate) fn sign<T>(&self, message: T) -> Request<T> {
        self.attach(DirectNode::unforwarded(message))
    }

    pub(crate) fn attach<T>(&self, mut request: Request<T>) -> Request<T> {
        request.metadata_mut().insert("token", self.0.parse().expect("a token is ASCII"));
        request
    }
}

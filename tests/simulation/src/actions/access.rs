//! Requests that must be denied once authentication is enabled, also by a member that is behind, empty or partitioned.

use std::time::Duration;

use d_engine_client::{Client, Consistency, KeyRange};
use d_engine_proto::v1::{self, access_change::Change};
use d_engine_tests::wait;
use futures_util::future::join_all;

use super::{Turn, unique};
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::machine::Machine;
use crate::trace;

pub(crate) const ROOT: &str = "root";
pub(crate) const PASSWORD: &str = "simulated";
const USER: &str = "user";
/// Written before authentication is enabled, so a member that replays the log has it unprotected for a while.
const SECRET: &str = "secret";

/// Enables authentication in a cluster without faults.
pub(crate) async fn enable(cluster: &Cluster) -> Result<(), d_engine_client::Error> {
    let client = cluster.endpoints().client(wait::PATIENCE);
    client.put(SECRET, "").await?;
    for name in [ROOT, USER] {
        let password = Some(v1::Password { form: Some(v1::password::Form::Text(PASSWORD.to_owned())) });
        client
            .change_access(Change::AddUser(v1::UserPassword { user: name.into(), password, keep_old: false }))
            .await?;
        client.change_access(Change::AddRole(name.into())).await?;
        client.change_access(Change::GiveRole(v1::UserRole { user: name.into(), role: name.into() })).await?;
    }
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
    let (root, key) = (cluster.client(), unique("private"));
    let user = Client::builder().endpoints([victim.own_address()]).only_endpoints(true).call_timeout(OPERATOR_TIMEOUT);
    let user = user.user(USER).password(PASSWORD).build().expect("the options are valid");
    let grant = v1::Grant { range: Some(KeyRange::key(&key).into()), read: true, write: true };
    let grant = v1::RoleGrant { role: USER.to_owned(), grant: Some(grant) };
    let use_revoked = async {
        root.change_access(Change::Grant(grant.clone())).await?;
        let lease = user.grant_lease(Duration::from_secs(10)).await?.lease;
        user.put(&key, "").lease(lease).await.inspect_err(|error| {
            if error.is_permission_denied() {
                cluster.report(format!("{victim} has denied a write of {key} after the permission was granted"));
            }
        })?;
        root.change_access(Change::Revoke(grant)).await?;
        trace::count("revoked permission");
        match fastrand::u8(..3) {
            0 => user.put(&key, "").await.map(|_| "written"),
            1 => user.renew_lease(lease).await.map(|_| "renewed"),
            _ => user.get(&key).consistency(Consistency::Linearizable).await.map(|_| "read"),
        }
    };
    if let Ok(Ok(done)) = tokio::time::timeout(OPERATOR_TIMEOUT, use_revoked).await {
        cluster.report(format!("{key} was {done} on {victim} after the permission was revoked"));
    }
}

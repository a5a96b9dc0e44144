//! The cluster with authentication: one node, on which each user's password is its name.

use std::path::PathBuf;
use std::process::Command;

use d_engine_client::Client;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, AccessMode, password::Form};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::d_engine;

use crate::stage::execute;

/// The runner's user, and the role that may do everything.
pub(crate) const ROOT: &str = "root";
/// The drivers' user.
pub(crate) const DRIVER: &str = "driver";

/// Adds both users, and enables authentication.
pub(crate) async fn enable(client: &Client) -> Result<(), String> {
    for user in [ROOT, DRIVER] {
        let password = Some(v1::Password { form: Some(Form::Text(user.to_owned())) });
        change(client, Change::AddUser(v1::UserPassword { user: user.to_owned(), password, keep_old: false })).await?;
        change(client, Change::GiveRole(role_of(user))).await?;
    }
    change(client, Change::SetMode(AccessMode::On.into())).await
}

/// Where the password of the drivers is stored.
pub(crate) fn password_file(cluster: &Cluster) -> PathBuf {
    cluster.directory().join("password")
}

pub(crate) async fn deny(client: &Client) -> Result<(), String> {
    change(client, Change::TakeRole(role_of(DRIVER))).await
}

pub(crate) async fn permit(client: &Client) -> Result<(), String> {
    change(client, Change::GiveRole(role_of(DRIVER))).await
}

/// Saves a backup in place of the last one.
pub(crate) async fn back_up(cluster: &Cluster) -> Result<(), String> {
    let (backup, address) = (backup_of(cluster), cluster.addresses().join(","));
    let _ = std::fs::remove_file(&backup);
    run(&["--endpoints", &address, "--timeout", "60s", "snapshot", "save", &backup]).await
}

fn backup_of(cluster: &Cluster) -> String {
    cluster.directory().join("backup").display().to_string()
}

/// Starts the node from its backup.
pub(crate) async fn restore(cluster: &mut Cluster) -> Result<(), String> {
    let backup = backup_of(cluster);
    let (address, data) = (cluster.addresses().join(","), cluster.node(1).data().display().to_string());
    cluster.node_mut(1).kill();
    cluster.node(1).lose_data();
    run(&["snapshot", "restore", &backup, "--data-dir", &data, "--node-id", "1", "--address", &address]).await?;
    cluster.start_all().await;
    std::fs::remove_file(backup).map_err(|error| error.to_string())
}

fn role_of(user: &str) -> v1::UserRole {
    v1::UserRole { user: user.to_owned(), role: ROOT.to_owned() }
}

async fn change(client: &Client, change: Change) -> Result<(), String> {
    client.change_access(change).await.map(|_| ()).map_err(|error| error.to_string())
}

async fn run(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new(d_engine());
    command.args(arguments).env("D_ENGINE_USER", ROOT).env("D_ENGINE_PASSWORD", ROOT);
    execute(command).await
}

//! Enables authentication with a root password from a Secret.

use std::path::PathBuf;

use clap::Args;
use d_engine_client::Client;
use d_engine_common::text;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::password::Form;
use d_engine_proto::v1::{self, AccessMode};

use crate::access::ROOT;
use crate::args::path;
use crate::failure::Failure;
use crate::password;

#[derive(Debug, Args)]
pub(super) struct RootPasswordArgs {
    /// If authentication is disabled, enable it, with the password in this file for the user `root`
    #[arg(long, value_name = "PATH", value_parser = path())]
    root_password_file: Option<PathBuf>,
}

impl RootPasswordArgs {
    pub(super) fn read(&self) -> Result<Option<String>, Failure> {
        let Some(file) = &self.root_password_file else { return Ok(None) };
        let password = password::read_file(file)?;
        password::check(&password)
            .map_err(|problem| Failure::Usage(format!("the root password in {} {problem}", text::path(file))))?;
        Ok(Some(password))
    }
}

/// Enables authentication if it is disabled. A dry run is an operator's decision, and continues.
pub(super) async fn enable(client: &Client, root_password: &str) -> Result<(), Failure> {
    let access = client.access(None).await?;
    if access.mode() != AccessMode::Off {
        return Ok(());
    }
    let password = Some(v1::Password { form: Some(Form::Text(root_password.to_owned())) });
    let root = v1::UserPassword { user: ROOT.to_owned(), password, keep_old: false };
    let exists = access.users.iter().any(|user| user.name == ROOT);
    for change in [
        if exists { Change::SetPassword(root) } else { Change::AddUser(root) },
        Change::GiveRole(v1::UserRole { user: ROOT.to_owned(), role: ROOT.to_owned() }),
        Change::SetMode(AccessMode::On.into()),
    ] {
        client.change_access(change).await?;
    }
    Ok(())
}

//! `d-engine member`: lists and changes the members, and transfers leadership.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use d_engine_cli_common::members::member_role;
use d_engine_client::{
    ChangeMember, ChangeMemberResponse, Client, Error, Leader, Member, MemberRole, Members, NodeId, Outcome,
};
use d_engine_common::text;
use d_engine_server::storage::{allow_new_cluster, has_log};
use serde::Serialize;
use serde_json::json;
use tonic::codegen::http::uri::Authority;

use crate::args::{BuilderExt, ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::status::has_data;
use crate::{output, table};

const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members; `*` marks the leader
    List,
    /// Add a running node that is waiting to join; it becomes a voter once it has caught up
    Add {
        /// Peer address of the node
        #[arg(value_name = "HOST:PORT", value_parser = peer_address)]
        peer_address: String,
        /// Keep the node a learner, which replicates the log but does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Promote a learner that has caught up to a voter
    Promote(ChangeArgs),
    /// Demote a voter to a learner; the leader transfers leadership first
    Demote(ChangeArgs),
    /// Remove a member, whether it is running or not; the leader transfers leadership first
    Remove(ChangeArgs),
    /// Replace a member that has lost its data: remove it, then add an empty node as soon as that node is running
    Replace {
        /// ID of the member
        #[arg(value_parser = trimmed(value_parser!(u32).range(1..)))]
        id: u32,
        /// Peer address of the new node [default: the old member's]
        #[arg(value_name = "HOST:PORT", value_parser = peer_address)]
        peer_address: Option<String>,
    },
    /// Transfer leadership to another voter
    Transfer {
        /// ID of the new leader [default: the caught-up voter with the highest leader priority]
        #[arg(value_parser = trimmed(value_parser!(u32).range(1..)))]
        id: Option<u32>,
    },
    /// Allow empty nodes to bootstrap a new cluster once, despite `--initial-cluster-state existing`
    ///
    /// Run this command on the machine of the member with the lowest ID.
    NewCluster {
        /// Data directory of the node
        #[arg(long, value_name = "PATH", value_parser = path())]
        data_dir: PathBuf,
    },
}

/// Parses a peer address. For `4=10.0.0.4`, the cluster would look up a host of that name until the command times out.
fn peer_address(typed: &str) -> Result<String, String> {
    let address = typed.trim();
    if let Some((_, bare)) = address.split_once('=') {
        return Err(format!("omit the ID, which the node reports itself; write {}", bare.trim()));
    }
    if let Some((_, bare)) = address.split_once("://") {
        return Err(format!("a URL is not accepted here; write {}", bare.trim_end_matches('/')));
    }
    let authority = address.parse::<Authority>().ok().filter(|_| !address.contains('@'));
    let port = authority.filter(|authority| !authority.host().is_empty()).and_then(|authority| authority.port_u16());
    match port {
        None | Some(0) => Err("expected a host and a port, such as 10.0.0.4:9081".to_owned()),
        Some(_) => Ok(address.to_owned()),
    }
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// ID of the member
    #[arg(value_parser = trimmed(value_parser!(u32).range(1..)))]
    id: u32,
    /// Make the change even if the reachable voters will not form a quorum
    ///
    /// WARNING: the cluster then rejects writes until enough voters are back, and this change may wait for them too. If
    /// they never return, you must restore a backup.
    #[arg(long)]
    force: bool,
}

#[derive(Serialize)]
struct MembersJson {
    header: output::HeaderJson,
    leader: Option<LeaderJson>,
    members: Vec<MemberJson>,
}

#[derive(Serialize)]
struct LeaderJson {
    id: u32,
    term: u64,
    client_address: String,
}

#[derive(Serialize)]
struct MemberJson {
    id: u32,
    role: &'static str,
    promotable: bool,
    peer_address: String,
    client_address: String,
    application_address: String,
}

fn new_cluster(data_dir: &Path, args: &ClientArgs) -> Result<(), Failure> {
    let shown = text::path(data_dir);
    // Both `init` and the systemd unit keep a node's data one level down, where the node would never find the file.
    let inner = data_dir.join("data");
    if !has_log(data_dir) && has_log(&inner) {
        return Err(Failure::Usage(format!("{shown} is not a node's data directory: pass {}", text::path(&inner))));
    }
    allow_new_cluster(data_dir).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => Failure::Usage(format!("{shown} belongs to another node, and {error}")),
        io::ErrorKind::NotFound => {
            Failure::io(format!("cannot write to {shown}, which a node creates when it starts"))(error)
        }
        _ => Failure::io(format!("cannot write to {shown}"))(error),
    })?;
    let line = "bootstrap allowed: unless it exists, the cluster forms once all members run";
    args.output.print(&json!({ "data_dir": data_dir.to_string_lossy() }), line)
}

pub(crate) async fn run(command: MemberCommand, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let change = |of: fn(&Client, NodeId) -> ChangeMember, change: &ChangeArgs| {
        of(&client, NodeId(change.id)).set_if(change.force, ChangeMember::force)
    };
    let (request, done) = match &command {
        MemberCommand::NewCluster { data_dir } => return new_cluster(data_dir, args),
        MemberCommand::List => {
            let members = client.members().await?;
            return print(members.header.into(), members.leader.as_ref(), &members.members, args);
        }
        MemberCommand::Transfer { id } => return transfer(&client, *id, args).await.map_err(Failure::after_write),
        MemberCommand::Replace { id, peer_address } => {
            return replace(&client, NodeId(*id), peer_address.as_deref(), args).await;
        }
        MemberCommand::Add { peer_address, learner: false } => (client.add_member(peer_address), "added"),
        MemberCommand::Add { peer_address, learner: true } => (client.add_learner(peer_address), "added as a learner"),
        MemberCommand::Promote(args) => (change(Client::promote_member, args), "promoted"),
        MemberCommand::Demote(args) => (change(Client::demote_member, args), "demoted"),
        MemberCommand::Remove(args) => (change(Client::remove_member, args), "removed"),
    };
    print_change(&client, request.await?, done, args).await
}

async fn print_change(
    client: &Client,
    changed: ChangeMemberResponse,
    done: &str,
    args: &ClientArgs,
) -> Result<(), Failure> {
    // The change is made, even if the leader is unknown now.
    let leader = client.members().await.ok().and_then(|members| members.leader);
    if args.output == OutputFormat::Table {
        output::line(&format!("{done}; the members are now")).map_err(Failure::after_write)?;
    }
    print(changed.header.into(), leader.as_ref(), &changed.members, args).map_err(Failure::after_write)
}

/// Removes the member before it adds the node. In the other order, one more voter would have to run, although one is
/// lost.
async fn replace(client: &Client, id: NodeId, address: Option<&str>, args: &ClientArgs) -> Result<(), Failure> {
    let Members { header, members, .. } = client.members().await?;
    let Some(member) = members.iter().find(|member| member.id == id) else {
        return Err(Failure::Usage(match members.is_empty() {
            true => "the node that responded has not joined a cluster: pass a member as --endpoints".to_owned(),
            false => format!(
                "node {id} is not a member. If it was removed already, start an empty node and add it: \
                 d-engine member add {}",
                address.unwrap_or("HOST:PORT")
            ),
        }));
    };
    let address = address.unwrap_or(&member.peer_address);
    if address.is_empty() {
        return Err(Failure::Usage(format!(
            "the address of member {id} is unknown. Name the new node: d-engine member replace {id} HOST:PORT"
        )));
    }
    if let Some(other) = members.iter().find(|other| other.id != id && other.peer_address == address) {
        return Err(Failure::Usage(format!("{address} is the address of member {}, not of a new node", other.id)));
    }
    if has_data(client, id, header.cluster_id, args).await {
        return Err(Failure::Usage(format!(
            "member {id} is running and has its data, so there is nothing to replace. To remove it anyway: \
             d-engine member remove {id}"
        )));
    }
    while let Err(error) = client.remove_member(id).await {
        // The leader may have been lost after it had removed the member, or had begun to.
        let left = client.members().await?.members;
        if !left.is_empty() && left.iter().all(|member| member.id != id) {
            break;
        }
        if error.outcome() == Outcome::NotApplied {
            return Err(error.into());
        }
        report_progress(&format!("the outcome of removing member {id} is unknown, retrying: {}", error.message()));
    }
    let stays_learner = member.role == MemberRole::Learner && !member.promotable;
    let (option, done) = if stays_learner { (" --learner", "replaced by a learner") } else { ("", "replaced") };
    // Said beforehand, in case this is interrupted or fails.
    report_progress(&format!(
        "member {id} is removed; waiting for an empty node at {address}. To add it later instead: \
         d-engine member add {address}{option}"
    ));
    let added = add_once_it_runs(client, address, stays_learner).await?;
    print_change(client, added, done, args).await
}

/// Waits for the node. Adding it again, should an answer be lost, changes nothing.
async fn add_once_it_runs(client: &Client, address: &str, stays_learner: bool) -> Result<ChangeMemberResponse, Error> {
    let mut has_told = false;
    loop {
        let request = if stays_learner { client.add_learner(address) } else { client.add_member(address) };
        match request.await {
            Err(error) if error.is_retryable() || error.outcome() == Outcome::Unknown => {
                if !has_told {
                    report_progress(&format!("still waiting: {}", error.message()));
                    has_told = true;
                }
            }
            ended => return ended,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn report_progress(progress: &str) {
    output::message(&text::visible(progress));
}

async fn transfer(client: &Client, to: Option<u32>, args: &ClientArgs) -> Result<(), Failure> {
    let answer = client.transfer_leadership().set_some(to, |transfer, id| transfer.to(NodeId(id))).await?;
    let line = match &answer.leader {
        Some(leader) => format!("node {} is the leader in term {}", leader.id, leader.term),
        None => "leadership was transferred".to_owned(),
    };
    let leader = answer.leader.as_ref().map(LeaderJson::from);
    args.output.print(&json!({ "header": output::HeaderJson::from(answer.header), "leader": leader }), &line)
}

impl From<&Leader> for LeaderJson {
    fn from(leader: &Leader) -> Self {
        Self { id: leader.id.get(), term: leader.term.get(), client_address: leader.client_address.clone() }
    }
}

fn print(
    header: output::HeaderJson,
    leader: Option<&Leader>,
    members: &[Member],
    args: &ClientArgs,
) -> Result<(), Failure> {
    if args.output == OutputFormat::Json {
        let members = members.iter().map(|member| MemberJson {
            id: member.id.get(),
            role: member_role(member.role),
            promotable: member.promotable,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            application_address: member.application_address.clone(),
        });
        return output::json(&MembersJson { header, leader: leader.map(LeaderJson::from), members: members.collect() });
    }
    let rows = members.iter().cloned().map(|member| {
        let mark = if leader.is_some_and(|leader| leader.id == member.id) { "*" } else { "" };
        let role = format!("{}{}", member_role(member.role), if member.promotable { ", catching up" } else { "" });
        let Member { id, client_address, peer_address, application_address, .. } = member;
        [mark.to_owned(), id.to_string(), role, client_address, peer_address, application_address]
    });
    table::print(["", "ID", "ROLE", "CLIENT ADDRESS", "PEER ADDRESS", "APPLICATION ADDRESS"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_leads_nowhere_is_refused_with_what_to_write() {
        for good in ["10.0.0.4:9081", "[::1]:9081", " node-4.example:9081\r"] {
            assert_eq!(peer_address(good).as_deref(), Ok(good.trim()));
        }
        for bad in ["127.0.0.1", "node-4", "10.0.0.4:", "10.0.0.4:0", ":9081", "::1", "me@10.0.0.4:9081", ""] {
            assert!(peer_address(bad).unwrap_err().contains("such as 10.0.0.4:9081"), "{bad}");
        }
        for bad in ["4=10.0.0.4:9081", "http://10.0.0.4:9081/"] {
            assert!(peer_address(bad).unwrap_err().ends_with("write 10.0.0.4:9081"), "{bad}");
        }
    }
}

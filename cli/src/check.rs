//! `d-engine check`: whether all members hold the same state, and none has found its files corrupt.

use d_engine_cli_common::members::Node;
use d_engine_client::{CheckFinding, CheckResponse};
use serde::Serialize;

use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::{output, status, table};

#[derive(Serialize)]
struct CheckJson {
    header: output::HeaderJson,
    index: u64,
    members: Vec<MemberJson>,
}

#[derive(Serialize)]
struct MemberJson {
    id: u32,
    finding: &'static str,
    hash: String,
}

pub(crate) async fn run(args: &ClientArgs) -> Result<(), Failure> {
    let CheckResponse { header, index, members } = args.client()?.check().await?;
    let rows: Vec<_> = members
        .iter()
        .map(|member| MemberJson {
            id: member.id.get(),
            finding: match member.finding {
                CheckFinding::Same => "same",
                CheckFinding::Different => "different",
                _ => "unknown",
            },
            hash: format!("{:016x}", member.hash),
        })
        .collect();
    let different = members.iter().filter(|member| member.finding == CheckFinding::Different);
    let different: Vec<_> = different.map(|member| member.id.get().to_string()).collect();
    match args.output {
        OutputFormat::Json => output::json(&CheckJson { header: header.into(), index: index.get(), members: rows })?,
        OutputFormat::Table => table::print(
            ["ID", "STATE", "HASH"],
            rows.into_iter().map(|row| [row.id.to_string(), row.finding.to_owned(), row.hash]),
        )?,
    }
    let different = different.join(", ");
    if different.is_empty() {
        // The hashes are of the members' memory.
        let nodes = status::member_statuses(args).await?;
        let corrupt: Vec<_> = nodes.iter().filter_map(Node::corruption).collect();
        if corrupt.is_empty() { Ok(()) } else { Err(Failure::Unhealthy(corrupt.join(". "))) }
    } else if members.iter().any(|member| member.finding == CheckFinding::Same) {
        Err(Failure::Unhealthy(format!(
            "after log entry {index}, the state of these members differed from the cluster's: {different}. These \
             members stop. Remove each one, move its data aside, and add it again"
        )))
    } else {
        Err(Failure::Unhealthy(format!(
            "after log entry {index}, the states of these members differed from each other: {different}. No majority \
             agrees on a state, so no member stops. Start any member that is down and check again, or compare the \
             members with a backup to find the one that is wrong"
        )))
    }
}

//! `d-engine top`: the busiest clients of all members.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use d_engine_cli_common::units::format_size;
use d_engine_client::{Client, Error};
use d_engine_common::text::{parse_duration, visible};
use d_engine_proto::v1::TopResponse;
use futures_util::future::join_all;
use serde::Serialize;

use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::{output, table};

/// Members measure for no longer.
const DURATION_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// How long to measure, up to 1m
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    duration: Duration,
    /// Show one row per user or per address, instead of one per user and address
    #[arg(long, value_enum, ignore_case = true)]
    by: Option<Grouping>,
    /// Which clients come first
    #[arg(long, value_enum, ignore_case = true, default_value = "bytes")]
    sort: Order,
    /// Number of rows to show
    #[arg(long, value_name = "N", default_value = "20", value_parser = trimmed(value_parser!(u32).range(1..)))]
    limit: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Grouping {
    User,
    Address,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    Bytes,
    Requests,
}

fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text).map_err(|error| error.to_string())? {
        duration if (Duration::from_millis(1)..=DURATION_MAX).contains(&duration) => Ok(duration),
        _ => Err("it must be between 1ms and 1m".to_owned()),
    }
}

#[derive(Serialize)]
struct TopJson {
    clients: Vec<Row>,
    /// The members whose clients are not counted.
    missing: Vec<Missing>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct Row {
    user: Option<String>,
    address: Option<String>,
    connections: u64,
    requests_per_second: f64,
    received_bytes_per_second: u64,
    sent_bytes_per_second: u64,
}

#[derive(Serialize)]
struct Missing {
    address: String,
    error: String,
}

pub(crate) async fn run(top: TopArgs, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let (responses, mut failures) = measure(&client, args, top.duration).await?;
    if responses.is_empty() && !failures.is_empty() {
        return Err(failures.swap_remove(0).1.into());
    }
    let missing: Vec<_> =
        failures.into_iter().map(|(address, error)| Missing { address, error: error.message().to_owned() }).collect();
    for Missing { address, error } in &missing {
        output::message(&visible(&format!("d-engine: the clients of {address} are not counted: {error}")));
    }
    let clients = rows(responses, &top);
    match args.output {
        OutputFormat::Json => output::json(&TopJson { clients, missing }),
        OutputFormat::Table => table::print(
            ["USER", "ADDRESS", "CONNECTIONS", "REQUESTS/S", "RECEIVED/S", "SENT/S"],
            clients.into_iter().map(|row| {
                [
                    row.user.unwrap_or_else(|| "-".to_owned()),
                    row.address.unwrap_or_else(|| "-".to_owned()),
                    row.connections.to_string(),
                    format!("{:.1}", row.requests_per_second),
                    format_size(row.received_bytes_per_second),
                    format_size(row.sent_bytes_per_second),
                ]
            }),
        ),
    }
}

/// Has all members measure at the same time. Returns their responses, and the errors of the others by address.
async fn measure(
    client: &Client,
    args: &ClientArgs,
    duration: Duration,
) -> Result<(Vec<TopResponse>, Vec<(String, Error)>), Failure> {
    let members = if args.only_endpoints { Vec::new() } else { client.members().await?.members };
    let mut addresses: Vec<_> = members.iter().map(|member| (Some(member.id), member.client_address.clone())).collect();
    // A member without a client address has yet to start, or to find its cluster.
    addresses.retain(|(_, address)| !address.is_empty());
    for endpoint in args.endpoints() {
        if addresses.iter().all(|(_, address)| address != endpoint) {
            addresses.push((None, endpoint.to_owned()));
        }
    }
    let results = join_all(addresses.iter().map(|(_, address)| client.ask_top(address, duration))).await;
    // Through a published port or a tunnel, a member responds at an endpoint instead of, or besides, its own address.
    let (mut responses, mut failures) = (BTreeMap::new(), Vec::new());
    for ((id, address), result) in addresses.into_iter().zip(results) {
        match result {
            Ok(response) => drop(responses.insert(response.header.unwrap_or_default().node_id, response)),
            Err(error) => failures.push((id, address, error)),
        }
    }
    failures.retain(|(id, ..)| id.map_or(members.is_empty(), |id| !responses.contains_key(&id.get())));
    Ok((responses.into_values().collect(), failures.into_iter().map(|(_, address, error)| (address, error)).collect()))
}

/// Adds up the members' measurements, and keeps the busiest clients.
fn rows(responses: Vec<TopResponse>, top: &TopArgs) -> Vec<Row> {
    let mut sums: BTreeMap<_, Row> = BTreeMap::new();
    for TopResponse { duration_us, clients, .. } in responses {
        let duration_us = duration_us.max(1);
        let per_second = |bytes: u64| bytes.saturating_mul(1_000_000) / duration_us;
        for client in clients {
            let user = Some(client.user).filter(|user| !user.is_empty() && top.by != Some(Grouping::Address));
            let address = (top.by != Some(Grouping::User)).then_some(client.address);
            let sum = sums.entry((user, address)).or_default();
            sum.connections += client.connections;
            sum.requests_per_second += client.requests as f64 * 1e6 / duration_us as f64;
            sum.received_bytes_per_second += per_second(client.received_bytes);
            sum.sent_bytes_per_second += per_second(client.sent_bytes);
        }
    }
    let mut rows: Vec<_> = sums.into_iter().map(|((user, address), sum)| Row { user, address, ..sum }).collect();
    let bytes = |row: &Row| row.received_bytes_per_second + row.sent_bytes_per_second;
    rows.sort_by(|a, b| match top.sort {
        Order::Bytes => bytes(b).cmp(&bytes(a)),
        Order::Requests => b.requests_per_second.total_cmp(&a.requests_per_second),
    });
    rows.truncate(top.limit as usize);
    rows
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1::ClientTraffic;

    use super::*;

    fn listed(by: Option<Grouping>, sort: Order, limit: u32) -> Vec<String> {
        let client = |user: &str, address: &str, requests, sent_bytes| ClientTraffic {
            user: user.into(),
            address: address.into(),
            requests,
            sent_bytes,
            ..ClientTraffic::default()
        };
        let member = |duration_us, clients| TopResponse { header: None, duration_us, clients };
        let responses = vec![
            member(1_000_000, vec![client("api", "a", 100, 10), client("", "a", 1, 500)]),
            member(2_000_000, vec![client("api", "a", 100, 10), client("api", "b", 20, 200)]),
        ];
        let line = |row: Row| {
            let (user, address) = (row.user.unwrap_or_default(), row.address.unwrap_or_default());
            format!("{user}@{address} {} {}", row.requests_per_second, row.sent_bytes_per_second)
        };
        rows(responses, &TopArgs { duration: Duration::ZERO, by, sort, limit }).into_iter().map(line).collect()
    }

    #[test]
    fn rates_are_added_across_members_grouped_and_sorted() {
        assert_eq!(listed(None, Order::Bytes, 9), ["@a 1 500", "api@b 10 100", "api@a 150 15"]);
        assert_eq!(listed(None, Order::Requests, 1), ["api@a 150 15"]);
        assert_eq!(listed(Some(Grouping::User), Order::Requests, 9), ["api@ 160 115", "@ 1 500"]);
        assert_eq!(listed(Some(Grouping::Address), Order::Bytes, 9), ["@a 151 515", "@b 10 100"]);
    }
}

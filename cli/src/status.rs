//! `d-engine status`: every member at one glance, those that do not answer included.

mod check;

use std::time::Duration;

use clap::Args;
use d_engine_cli_common::expiry::Expiry;
use d_engine_cli_common::members::{self, NoStatus, Node, node_role};
use d_engine_cli_common::units::{format_age, format_size};
use d_engine_client::{Client, NodeId, NodeRole, NodeStatus};
use d_engine_common::text::{self, visible};
use serde::Serialize;

use crate::args::{ClientArgs, OutputFormat, endpoint_hint};
use crate::certificate::first_expiry;
use crate::failure::Failure;
use crate::{output, table};

/// A node that is silent should not hold up the table of the others for long. But a member without a quorum waits a
/// second for one before it checks a password.
const TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Print one line for each finding instead of the table, and exit with 5 if there is any: no leader, an alarm, a
    /// voter that is unreachable, not ready or lagging, or endpoints of different clusters
    #[arg(long)]
    check: bool,
}

#[derive(Serialize)]
struct NodeJson {
    id: Option<u32>,
    address: String,
    reachable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    state: Option<StateJson>,
}

#[derive(Serialize)]
struct StateJson {
    role: &'static str,
    ready: bool,
    problem: String,
    alarm: String,
    header: output::HeaderJson,
    leader_id: Option<u32>,
    last_log_index: u64,
    committed_index: u64,
    applied_index: u64,
    keys: u64,
    disk_bytes: u64,
    version: String,
    uptime_ms: u64,
    alarms: Vec<AlarmJson>,
    store_bytes: Option<u64>,
    /// 0: there is no quota.
    store_max_bytes: Option<u64>,
    leader_priority: Option<u32>,
    /// 0: the member does not report levels.
    feature_level: u32,
    supported_feature_level: u32,
    certificate_expiry: Option<jiff::Timestamp>,
}

#[derive(Serialize)]
struct AlarmJson {
    name: String,
    message: String,
    warning: bool,
}

pub(crate) async fn run(status: StatusArgs, args: &ClientArgs) -> Result<(), Failure> {
    let builder = args.builder()?.call_timeout(args.timeout.unwrap_or(TIMEOUT));
    let client = builder.build()?;
    if status.check {
        return check::run(&client, args).await;
    }
    let rows = query_cluster(&client, args).await;
    match args.output {
        OutputFormat::Json => output::json(&rows.iter().map(NodeJson::from).collect::<Vec<_>>())?,
        OutputFormat::Table => {
            print_table(&rows)?;
            print_causes(&rows);
            print_warnings(&rows);
            print_expiries(&rows, args)?;
            for row in &rows {
                for alarm in row.alarms() {
                    output::line(&format!("alarm of {}: {alarm}", row.address))?;
                }
            }
        }
    }
    let Some(problem) = members::outage(&rows) else { return Ok(()) };
    let with = |cause| rows.iter().find(|row| failure(row) == Some(cause));
    let hint = match (with(NoStatus::Unauthenticated), with(NoStatus::Unreachable)) {
        (Some(_), _) => format!(" {}", args.credentials_hint()),
        (None, Some(_)) => endpoint_hint(&args.endpoints()),
        (None, None) => String::new(),
    };
    Err(Failure::Unhealthy(format!("{problem}{hint}")))
}

/// Whether this node answers and belongs to the cluster. One that has lost its data belongs to none, or to a new one.
pub(crate) async fn has_data(client: &Client, id: NodeId, cluster_id: u64, args: &ClientArgs) -> bool {
    let rows = query_cluster(client, args).await;
    let mut headers = rows.iter().flat_map(|row| &row.status).map(|status| &status.header);
    headers.any(|header| header.node_id == id && header.cluster_id == cluster_id)
}

/// The status of each member that responds soon.
pub(crate) async fn member_statuses(args: &ClientArgs) -> Result<Vec<Node>, Failure> {
    let (client, endpoints) = (args.builder()?.call_timeout(TIMEOUT).build()?, args.endpoints());
    let members = members::list(&client, &endpoints).await;
    Ok(members::query_members(&client, &endpoints, args.only_endpoints, &members).await)
}

async fn query_cluster(client: &Client, args: &ClientArgs) -> Vec<Node> {
    members::query_cluster(client, &args.endpoints(), args.only_endpoints).await
}

fn failure(row: &Node) -> Option<NoStatus> {
    row.status.as_ref().err().map(NoStatus::of)
}

/// Prints why members are not ready. In the table, a terminal would cut the causes short and drop the column LOG.
fn print_causes(rows: &[Node]) {
    for row in rows {
        let cause = match &row.status {
            Ok(status) if status.ready => continue,
            Ok(status) => &status.problem,
            Err(error) => error.message(),
        };
        let separator = if row.address.is_empty() { "" } else { ": " };
        output::message(&visible(&format!("d-engine: {}{separator}{cause}", row.address)));
    }
}

fn print_warnings(rows: &[Node]) {
    for row in rows {
        for warning in row.warnings() {
            output::message(&visible(&format!("d-engine: warning: {}: {warning}", row.address)));
        }
    }
}

/// No member knows when the certificate of this command expires.
fn print_expiries(rows: &[Node], args: &ClientArgs) -> Result<(), Failure> {
    // A pipe cannot be read a second time.
    let own = args.tls_cert.as_deref().filter(|path| path.is_file());
    if let Some((path, expiry)) = own.and_then(|path| Some((path, first_expiry(path).ok()?)))
        && expiry.is_near()
    {
        output::message(&format!("d-engine: warning: the client certificate {} expires at {expiry}", text::path(path)));
    }
    let Some((expiry, address)) = rows.iter().filter_map(|row| Some((row.certificate_expiry()?, &row.address))).min()
    else {
        return Ok(());
    };
    output::line(&format!("earliest expiry of a certificate or its CA: {expiry}, on {address}"))
}

fn print_table(rows: &[Node]) -> Result<(), Failure> {
    let names = [
        "", "ID", "ADDRESS", "ROLE", "STATE", "TERM", "REVISION", "APPLIED", "LOG", "KEYS", "DISK", "UPTIME",
        "VERSION", "LEVEL", "QUOTA", "PRIORITY",
    ];
    table::print(names, rows.iter().map(cells))
}

fn cells(row: &Node) -> [String; 16] {
    let id = row.id.map_or_else(|| "?".to_owned(), |id| id.to_string());
    let status = match &row.status {
        Ok(status) => status,
        Err(error) => {
            let known = ["", &id, &row.address, "-", NoStatus::of(error).name()];
            return std::array::from_fn(|column| known.get(column).copied().unwrap_or_default().to_owned());
        }
    };
    let load = row.load.as_deref();
    let with_levels = load.filter(|load| load.supported_feature_level != 0);
    let cell = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    [
        if status.role == NodeRole::Leader { "*" } else { "" }.to_owned(),
        id,
        row.address.clone(),
        node_role(status.role).to_owned(),
        if status.ready { "ready" } else { "not ready" }.to_owned(),
        status.header.term.to_string(),
        status.header.revision.to_string(),
        applied(status),
        status.last_log_index.to_string(),
        status.keys.to_string(),
        format_size(status.disk_bytes),
        format_age(status.uptime),
        status.version.clone(),
        cell(with_levels.map(|load| format!("{}/{}", load.feature_level, load.supported_feature_level))),
        cell(row.quota_percent().map(|percent| format!("{percent}%"))),
        cell(load.and_then(|load| load.leader_priority).map(|priority| priority.to_string())),
    ]
}

fn applied(status: &NodeStatus) -> String {
    let lag = status.committed_index.get().saturating_sub(status.applied_index.get());
    if lag == 0 { status.applied_index.to_string() } else { format!("{} (-{lag})", status.applied_index) }
}

impl From<&Node> for NodeJson {
    fn from(row: &Node) -> Self {
        let load = row.load.as_deref();
        let alarms = load.into_iter().flat_map(|load| load.alarms.clone());
        let alarms =
            alarms.map(|alarm| AlarmJson { name: alarm.name, message: alarm.message, warning: alarm.is_warning });
        Self {
            id: row.id.map(NodeId::get),
            address: row.address.clone(),
            reachable: failure(row) != Some(NoStatus::Unreachable),
            error: row.status.as_ref().err().map(ToString::to_string),
            state: row.status.as_ref().ok().map(|status| StateJson {
                role: node_role(status.role),
                ready: status.ready,
                problem: status.problem.clone(),
                alarm: status.alarm.clone(),
                header: status.header.into(),
                leader_id: status.leader.as_ref().map(|leader| leader.id.get()),
                last_log_index: status.last_log_index.get(),
                committed_index: status.committed_index.get(),
                applied_index: status.applied_index.get(),
                keys: status.keys,
                disk_bytes: status.disk_bytes,
                version: status.version.clone(),
                uptime_ms: output::milliseconds(status.uptime),
                alarms: alarms.collect(),
                store_bytes: load.map(|load| load.store_bytes),
                store_max_bytes: load.map(|load| load.store_bytes_max),
                leader_priority: load.and_then(|load| load.leader_priority),
                feature_level: load.map_or(0, |load| load.feature_level),
                supported_feature_level: load.map_or(0, |load| load.supported_feature_level),
                certificate_expiry: row.certificate_expiry().map(Expiry::time),
            }),
        }
    }
}

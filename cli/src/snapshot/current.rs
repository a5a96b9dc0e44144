//! Chooses the member that sends a backup, and first lets it catch up with every acknowledged write.

use std::time::Duration;

use d_engine_cli_common::members::{Node, query_cluster, query_node};
use d_engine_client::{Client, Error, NodeRole, NodeStatus, Snapshot};
use d_engine_common::text;
use tokio::time::{Instant, sleep};

use crate::args::{ClientArgs, ConsistencyArg};
use crate::failure::Failure;
use crate::{output, status};

const READY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long it does so: an election takes a second or two.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member with a custom state machine may take to catch up, unless --timeout is given.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Begun {
    pub(super) snapshot: Snapshot,
    /// The revision of the read barrier; 0 without one.
    pub(super) revision_min: u64,
}

enum Obstacle {
    /// It is running, but may lack acknowledged writes. With the reason.
    Stale(String),
    Failed(Error),
}

/// Begins a backup of the first endpoint that is ready and catches up. If there is none, there may just be an election.
pub(super) async fn begin(client: &Client, args: &ClientArgs) -> Result<Begun, Failure> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        let (mut problems, mut failure, mut is_unready) = (Vec::new(), None, false);
        for endpoint in args.endpoints() {
            let node = query_node(client, None, endpoint.to_owned()).await;
            // One that does not tell its state says more when it is asked for the backup.
            if let Ok(status) = &node.status
                && !status.ready
            {
                problems.push(format!("{endpoint}: {}", status.problem));
                is_unready = true;
                continue;
            }
            if let Some(alarm) = node.corruption() {
                output::message(&text::visible(&format!("d-engine: warning: {endpoint}: {alarm}")));
                if let Some(begun) = begin_at_intact_member(client, args, |_| true).await? {
                    return Ok(begun);
                }
            } else if would_pause_the_cluster(&node)
                && let Ok(Some(begun)) = begin_at_intact_member(client, args, |it| !would_pause_the_cluster(it)).await
            {
                return Ok(begun);
            }
            match begin_at(client, args, &node).await {
                Ok(begun) => return Ok(begun),
                Err(Obstacle::Stale(reason)) => {
                    problems.push(format!("{endpoint}: {reason}"));
                    is_unready = true;
                }
                // A node that is down or busy is passed over. One that fails without an alarm is not: no operator would
                // notice.
                Err(Obstacle::Failed(error)) if is_temporary(&error) => {
                    problems.push(format!("{endpoint}: {}", error.message()));
                    failure = Some(error);
                }
                Err(Obstacle::Failed(error)) => return Err(error.into()),
            }
        }
        match failure {
            Some(error) if !is_unready => return Err(error.into()),
            _ if Instant::now() >= until => return Err(Failure::NotReady(problems.join("; "))),
            _ => sleep(READY_POLL_INTERVAL).await,
        }
    }
}

fn is_temporary(error: &Error) -> bool {
    error.is_retryable() || error.kind().is_outage()
}

fn has_custom_state_machine(node: &Node) -> bool {
    node.load.as_ref().is_some_and(|load| load.backup_may_pause_writes)
}

/// While the leader saves an application's state machine, the commands of all members may wait.
fn would_pause_the_cluster(node: &Node) -> bool {
    has_custom_state_machine(node) && as_leader(node).is_some()
}

/// The status of a node that leads. It reports that role only while its leader lease is valid.
fn as_leader(node: &Node) -> Option<&NodeStatus> {
    node.status.as_ref().ok().filter(|status| status.role == NodeRole::Leader)
}

/// Begins a backup of any suitable member that is ready and knows of no corruption.
async fn begin_at_intact_member(
    client: &Client,
    args: &ClientArgs,
    is_suitable: fn(&Node) -> bool,
) -> Result<Option<Begun>, Failure> {
    for node in status::member_statuses(args).await? {
        if node.corruption().is_none()
            && is_suitable(&node)
            && node.status.as_ref().is_ok_and(|status| status.ready)
            && let Ok(begun) = begin_at(client, args, &node).await
        {
            return Ok(Some(begun));
        }
    }
    Ok(None)
}

async fn begin_at(client: &Client, args: &ClientArgs, node: &Node) -> Result<Begun, Obstacle> {
    let revision_min = if args.consistency == Some(ConsistencyArg::Eventual) {
        0
    } else if has_custom_state_machine(node) {
        catch_up_with_leader(client, args, node).await?;
        0
    } else {
        client.pass_read_barrier(&node.address).await.map_err(|error| {
            if node.status.is_ok() && is_temporary(&error) {
                Obstacle::Stale(format!("it did not catch up with the leader: {}", error.message()))
            } else {
                Obstacle::Failed(error)
            }
        })?
    };
    Ok(Begun { snapshot: client.snapshot(&node.address).await.map_err(Obstacle::Failed)?, revision_min })
}

/// The read barrier for a custom state machine, whose nodes serve no reads to clients: waits until the node has applied
/// the leader's whole log, which has every acknowledged command.
async fn catch_up_with_leader(client: &Client, args: &ClientArgs, node: &Node) -> Result<(), Obstacle> {
    let Some(last) = leader_status(client, args, node).await.map(|leader| leader.last_log_index) else {
        return Err(Obstacle::Stale("the leader, which knows the latest commands, cannot be reached".to_owned()));
    };
    let until = Instant::now() + args.timeout.unwrap_or(CATCH_UP_TIMEOUT);
    loop {
        let applied =
            query_node(client, None, node.address.clone()).await.status.map_err(Obstacle::Failed)?.applied_index;
        if applied >= last {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(Obstacle::Stale(format!("it has applied log entry {applied}, but the leader has {last}")));
        }
        sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

async fn leader_status(client: &Client, args: &ClientArgs, node: &Node) -> Option<NodeStatus> {
    if let Some(status) = as_leader(node) {
        return Some(status.clone());
    }
    // The search below waits for members that are down.
    if let Some(leader) = node.status.as_ref().ok()?.leader.as_ref().filter(|_| !args.only_endpoints)
        && let Some(status) = as_leader(&query_node(client, Some(leader.id), leader.client_address.clone()).await)
    {
        return Some(status.clone());
    }
    query_cluster(client, &args.endpoints(), args.only_endpoints).await.iter().find_map(as_leader).cloned()
}

//! Detects members whose process has exited. The host of such a member refuses TCP connections, while the host of a
//! slow or paused member does not.
//!
//! A leader that shuts down first waits for its leadership transfer. When the whole cluster is being stopped, the other
//! voters may have exited already, so that no successor can be elected. The leader uses this check to stop waiting.

use std::io::ErrorKind;
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use futures_util::future::join_all;

use super::links::ConnectionClass;
use super::network::Peers;
use crate::consensus::types::{Member, Membership};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once so many voters have exited that the rest cannot elect a leader. Cancel-safe.
pub(crate) async fn until_quorum_has_exited(peers: &Peers, membership: Membership) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut checks = Vec::new();
        for (id, (member, is_voter)) in &membership.members {
            if *is_voter && id.get() != peers.local.node_id {
                checks.push(has_exited(peers, id.get(), member));
            }
        }
        let exited_count = join_all(checks).await.into_iter().filter(|exited| *exited).count();
        let voter_count = membership.voters().count();
        if !Quorum::of(voter_count).is_reached_by(voter_count - exited_count) {
            return;
        }
    }
}

/// Whether the member fails a hello, and its host then refuses a TCP connection. A timeout does not count as an exit.
async fn has_exited(peers: &Peers, id: u32, member: &Member) -> bool {
    let Ok(link) = peers.links.get(&peers.address_of(id, member), ConnectionClass::Control) else { return false };
    let timeout = peers.links.base_timeout;
    // The hello comes first, so that a running member is spared the bare TCP probe, which it would see as a connection
    // that closes before its handshake.
    link.hello(peers.hello_request(id), timeout).await.is_err()
        && link.dialer.connect(timeout).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

//! Watches a node's vote, role, leader and membership.
//!
//! openraft's server metrics also carry the time of the last contact with the leader, so on a follower they change with
//! every append. One task republishes the metrics without that field, so that a watcher wakes only when the vote, role,
//! leader or membership changes.

use std::sync::{Arc, OnceLock};

use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::metrics::RaftServerMetrics;
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt;

use super::raft::TypeConfig;

type Receiver = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Shared by all callers of [`watch_server_state`] on one node.
#[derive(Clone, Default)]
struct SharedReceiver(Arc<OnceLock<Receiver>>);

/// openraft's server metrics without `last_leader_contact`. The channel closes when openraft stops.
pub(crate) fn watch_server_state(raft: &openraft::Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>) -> Receiver {
    #[expect(clippy::disallowed_methods, reason = "this is the replacement")]
    let start = || republish_without_leader_contact(raft.server_metrics());
    raft.extension::<SharedReceiver>().0.get_or_init(start).clone()
}

fn republish_without_leader_contact(mut source: Receiver) -> Receiver {
    let current_state = |source: &Receiver| {
        let mut state = source.borrow_watched().clone();
        state.last_leader_contact = None;
        state
    };
    let (sender, receiver) = TypeConfig::watch_channel(current_state(&source));
    drop(TypeConfig::spawn(async move {
        // The shutdown state is not published: a watcher that woke up for it would call the stopped openraft, which
        // logs such a call as an error.
        while source.changed().await.is_ok() && source.borrow_watched().state != ServerState::Shutdown {
            sender.send_if_different(current_state(&source));
        }
    }));
    receiver
}

#[cfg(test)]
mod tests {
    use openraft::Instant;

    use super::*;
    use crate::consensus::types::{RaftInstant, RaftVote};

    #[tokio::test]
    async fn leader_contact_does_not_wake_watchers() {
        let (sender, source) = TypeConfig::watch_channel(RaftServerMetrics::<TypeConfig> {
            id: 1,
            vote: RaftVote::new(0, 1),
            state: ServerState::Follower,
            current_leader: None,
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        });
        let mut state = republish_without_leader_contact(source);
        sender.send_if_modified(|metrics| metrics.current_leader.replace(2).is_none());
        state.changed().await.unwrap();
        assert_eq!(state.borrow_watched().current_leader, Some(2));

        sender.send_if_modified(|metrics| metrics.last_leader_contact.replace(RaftInstant::now().into()).is_none());
        drop(sender);
        assert!(state.changed().await.is_err());
    }
}

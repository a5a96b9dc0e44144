//! Publishes the committed membership to the rest of the server.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::consensus::election::publish_if_changed;
use crate::consensus::log::Raft;
use crate::consensus::types::{Membership, watch_server_state};

/// Publishes every membership once it is committed, and so can no longer be discarded. Runs until openraft stops.
pub(crate) async fn publish_committed_membership(raft: Raft, published: watch::Sender<Membership>) {
    let mut server_state = watch_server_state(&raft);
    loop {
        let stored = server_state.borrow_watched().committed_membership_config.clone();
        let membership = Membership::from_stored(&stored);
        publish_if_changed(&published, membership);
        if WatchReceiver::changed(&mut server_state).await.is_err() {
            return;
        }
    }
}

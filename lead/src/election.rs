//! Follows an election of d-engine: which replica is active, with which fencing token.

use std::time::Duration;

use d_engine_client::{Client, Election, ElectionLeader, Error, ErrorKind, FencingToken};
use tokio::sync::watch;

/// Pauses between attempts to follow, while the cluster cannot be reached.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Elected {
    /// Nothing is known yet: the replica that was active before stays so.
    #[default]
    Unknown,
    NoLeader,
    Active {
        /// The value of the election, such as the address of the replica or the name of its pod.
        value: String,
        /// Greater than that of every earlier leader.
        token: FencingToken,
    },
}

impl Elected {
    /// A leader with an empty value is not active: it is about to begin, or to resign.
    pub(crate) fn by(leader: Option<ElectionLeader>) -> Self {
        let Some(ElectionLeader { value, token }) = leader else { return Self::NoLeader };
        let value = String::from_utf8_lossy(&value).trim().to_owned();
        if value.is_empty() { Self::NoLeader } else { Self::Active { value, token } }
    }
}

/// Follows the election `name` until the receiver is dropped.
///
/// It goes on when nodes are lost and when their leader changes. While the cluster cannot be reached, the last result
/// stays. A slow receiver may miss earlier results, never the latest. Following ends if another cluster has replaced
/// this one, which needs a new client.
pub(crate) fn follow(client: &Client, name: &str) -> watch::Receiver<Elected> {
    let (tx, rx) = watch::channel(Elected::Unknown);
    let (election, name) = (client.election(name.as_bytes().to_vec()), name.to_owned());
    tokio::spawn(async move {
        tokio::select! {
            () = tx.closed() => {}
            () = keep_following(&election, &name, &tx) => {}
        }
    });
    rx
}

async fn keep_following(election: &Election, name: &str, tx: &watch::Sender<Elected>) {
    let mut pause = PAUSE_MIN;
    loop {
        let on_leader = |leader| {
            let elected = Elected::by(leader);
            tx.send_if_modified(|last| std::mem::replace(last, elected.clone()) != elected);
            pause = PAUSE_MIN;
        };
        match listen(election, on_leader).await {
            Err(error) if error.kind() == ErrorKind::WrongCluster => {
                tracing::error!(election = name, %error, "stopped observing the election: restart d-engine-lead");
                return;
            }
            Err(error) => {
                tracing::warn!(election = name, %error, "cannot observe the election; using its last known result");
            }
            Ok(()) => {}
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Calls `on_leader` for each leader, until observing the election fails.
async fn listen(election: &Election, mut on_leader: impl FnMut(Option<ElectionLeader>)) -> Result<(), Error> {
    let mut leaders = election.observe().await?;
    while let Some(leader) = leaders.next().await {
        on_leader(leader?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use d_engine_client::{Bytes, Epoch, Revision};

    use super::*;

    #[test]
    fn a_leader_that_says_nothing_is_not_active() {
        let token = FencingToken { epoch: Epoch(1), revision: Revision(7) };
        let elected = |value: &'static str| {
            Elected::by(Some(ElectionLeader { value: Bytes::from_static(value.as_bytes()), token }))
        };
        assert_eq!(elected("10.0.0.1:80\n"), Elected::Active { value: "10.0.0.1:80".to_owned(), token });
        assert_eq!(
            [elected(""), elected(" "), Elected::by(None)],
            [Elected::NoLeader, Elected::NoLeader, Elected::NoLeader]
        );
    }
}

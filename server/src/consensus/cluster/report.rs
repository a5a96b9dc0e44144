//! A peer's report on itself, parsed from its response to a hello.

use d_engine_proto::v1;

use crate::clock::Moment;

/// A problem that makes a node a poor leader. The texts are part of the protocol (`Candidacy.obstacle`), and must not
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum HealthProblem {
    #[error("its state machine is hung")]
    HungStateMachine,
    /// As the leader, it kept applying entries much later than another voter did, and it has not recovered since.
    #[error("it was too slow to lead, and its last write was slow too")]
    ApplyLag,
    #[error("its links to the other voters are slow")]
    SlowLinks,
    #[error("no other voter can connect to it")]
    Unreachable,
    #[error("it has just restarted, or its disk was rolled back")]
    Restarted,
    #[error("it is stopping after a fatal error")]
    Failed,
    #[error("it receives no log entries")]
    ReplicationStalled,
    #[error("its snapshot is corrupt")]
    CorruptSnapshot,
    #[error("it is shutting down")]
    Stopping,
    #[error("its disk is full")]
    FullDisk,
    #[error("its disk is stalled")]
    StalledDisk,
    /// A text that this release does not know.
    #[error("it reports an unknown health problem")]
    Unknown,
}

impl HealthProblem {
    /// `None` for the empty text of a healthy node.
    fn parse(text: &str) -> Option<Self> {
        let known = [
            Self::HungStateMachine,
            Self::ApplyLag,
            Self::SlowLinks,
            Self::Unreachable,
            Self::Restarted,
            Self::Failed,
            Self::ReplicationStalled,
            Self::CorruptSnapshot,
            Self::Stopping,
            Self::FullDisk,
            Self::StalledDisk,
        ];
        (!text.is_empty()).then(|| known.into_iter().find(|it| it.to_string() == text).unwrap_or(Self::Unknown))
    }
}

/// The state of a peer when it responded to a hello.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Report {
    pub(crate) received: Moment,
    /// The peer's wall clock.
    pub(crate) unix_time_ms: u64,
    pub(crate) process: u64,
    /// Its leader priority. This is only a preference, and is neither stored nor replicated, so a restart can change it.
    pub(crate) priority: u32,
    /// The first of its health problems.
    pub(crate) problem: Option<HealthProblem>,
    /// The last entry that its state machine has applied.
    pub(crate) applied_index: u64,
    /// The last applied entry that its openraft knows of. This lags while openraft waits for the disk.
    pub(crate) raft_applied_index: u64,
    /// The members that responded to its last hello.
    pub(crate) reachable: Vec<u32>,
    /// The processes to which it has all its connections open, and itself.
    pub(crate) connected: Vec<v1::MemberProcess>,
    /// Whether it has fast links to a quorum without this node.
    pub(crate) has_fast_quorum: bool,
}

impl Report {
    pub(crate) fn parse(hello: &v1::HelloResponse, received: Moment) -> Self {
        let candidacy = hello.candidacy.as_ref();
        Self {
            received,
            unix_time_ms: hello.unix_time_ms,
            process: hello.process,
            priority: candidacy.map_or(0, |it| it.priority),
            problem: candidacy.map_or(Some(HealthProblem::Unknown), |it| HealthProblem::parse(&it.obstacle)),
            applied_index: candidacy.map_or(0, |it| it.applied_index),
            raft_applied_index: hello.applied_index(),
            reachable: candidacy.map(|it| it.reachable.clone()).unwrap_or_default(),
            connected: hello.connected.clone(),
            has_fast_quorum: hello.has_fast_quorum,
        }
    }

    pub(crate) fn is_connected_to(&self, id: u32) -> bool {
        self.connected.iter().any(|member| member.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_problems_keep_the_texts_of_released_versions() {
        assert_eq!(HealthProblem::parse("its disk is stalled"), Some(HealthProblem::StalledDisk));
        assert_eq!(HealthProblem::parse("its disk is full"), Some(HealthProblem::FullDisk));
        assert_eq!(HealthProblem::parse("a problem of a later release"), Some(HealthProblem::Unknown));
        assert_eq!(HealthProblem::parse(""), None);
    }
}

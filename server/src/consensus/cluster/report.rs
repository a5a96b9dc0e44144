//! A peer's report on itself, parsed from its response to a hello.

use d_engine_proto::v1::{self, candidacy::Problem};

use crate::clock::Moment;

/// A problem that makes a node a poor leader. 0.9.0 sends and reads only the texts (`Candidacy.obstacle`), so they must
/// not change while it is the last release.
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
    /// A problem that this release does not know.
    #[error("it reports an unknown health problem")]
    Unknown,
}

impl HealthProblem {
    const ON_THE_WIRE: [(Self, Problem); 11] = [
        (Self::HungStateMachine, Problem::HungStateMachine),
        (Self::ApplyLag, Problem::ApplyLag),
        (Self::SlowLinks, Problem::SlowLinks),
        (Self::Unreachable, Problem::Unreachable),
        (Self::Restarted, Problem::Restarted),
        (Self::Failed, Problem::Failed),
        (Self::ReplicationStalled, Problem::ReplicationStalled),
        (Self::CorruptSnapshot, Problem::CorruptSnapshot),
        (Self::Stopping, Problem::Stopping),
        (Self::FullDisk, Problem::FullDisk),
        (Self::StalledDisk, Problem::StalledDisk),
    ];

    /// The value of `Candidacy.problem`.
    pub(crate) fn number(self) -> i32 {
        Self::ON_THE_WIRE.iter().find(|(known, _)| *known == self).map_or(0, |(_, wire)| *wire as i32)
    }

    /// `None` for a healthy node.
    fn parse(candidacy: &v1::Candidacy) -> Option<Self> {
        let mut known = Self::ON_THE_WIRE.into_iter();
        let found = match (candidacy.problem, candidacy.obstacle.as_str()) {
            (0, "") => return None,
            (0, text) => known.find(|(known, _)| known.to_string() == text),
            (number, _) => known.find(|(_, wire)| *wire as i32 == number),
        };
        Some(found.map_or(Self::Unknown, |(known, _)| known))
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
            problem: candidacy.map_or(Some(HealthProblem::Unknown), HealthProblem::parse),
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

    fn parse(problem: i32, obstacle: &str) -> Option<HealthProblem> {
        HealthProblem::parse(&v1::Candidacy { problem, obstacle: obstacle.to_owned(), ..Default::default() })
    }

    #[test]
    fn health_problems_keep_the_texts_of_the_last_release() {
        let released = [
            "its state machine is hung",
            "it was too slow to lead, and its last write was slow too",
            "its links to the other voters are slow",
            "no other voter can connect to it",
            "it has just restarted, or its disk was rolled back",
            "it is stopping after a fatal error",
            "it receives no log entries",
            "its snapshot is corrupt",
            "it is shutting down",
            "its disk is full",
            "its disk is stalled",
        ];
        for ((problem, _), text) in HealthProblem::ON_THE_WIRE.into_iter().zip(released) {
            assert_eq!(parse(0, text), Some(problem));
        }
        assert_eq!((parse(0, "another problem"), parse(0, "")), (Some(HealthProblem::Unknown), None));
    }

    #[test]
    fn number_decides_whatever_the_text() {
        for (problem, _) in HealthProblem::ON_THE_WIRE {
            assert_eq!(parse(problem.number(), "other words"), Some(problem));
        }
        assert_eq!(parse(99, "its disk is full"), Some(HealthProblem::Unknown));
    }
}

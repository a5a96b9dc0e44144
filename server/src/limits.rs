//! Every bound of the server, with its unit in its name, and how the bounds relate.
//!
//! What is part of the protocol stands in `d_engine_proto::limits`; what an operator may choose has its default here
//! and is checked by `config`. A bound that depends on another is related to it by an assertion below, so that
//! changing one of them alone does not compile.

use std::time::Duration;

use d_engine_proto::limits as protocol;

/// Bytes of an encoded request, its keys and values included.
#[expect(clippy::cast_possible_truncation, reason = "asserted below")]
pub const REQUEST_BYTES_MAX: usize = protocol::REQUEST_BYTES_MAX as usize;

/// Bytes of a message from a client. The margin above [`REQUEST_BYTES_MAX`] lets a request that is slightly too
/// large reach the check that can name what is wrong with it.
pub const CLIENT_MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + 64 * 1024;

/// Entries in all lists of a message, at any depth; one with more is not decoded. The margin above the limits of
/// transactions and reads lets a request that is somewhat too large reach the check that can name its limit.
pub const LIST_ENTRIES_MAX: usize = 8192;

/// What an entry of a list counts as once it is decoded, besides its encoded bytes.
pub const LIST_ENTRY_BYTES: usize = 256;

/// Bytes that are decompressed or decoded for a caller that is not authenticated: as many as its headers may have.
pub const UNAUTHENTICATED_BYTES_MAX: usize = HEADER_BYTES_MAX as usize;

/// Largest `etcd.request_bytes_max`: the most that etcd recommends.
pub const ETCD_REQUEST_BYTES_MAX: usize = 10 << 20;

/// Smallest `etcd.request_bytes_max`: a request to grant a lease or to compact must still fit.
pub const ETCD_REQUEST_BYTES_MIN: usize = 256;

/// Default of `etcd.txn_operations_max`.
pub const ETCD_TXN_OPERATIONS_DEFAULT: usize = 1024;

/// Largest `etcd.txn_operations_max`. The size of a request allows hardly more.
pub const ETCD_TXN_OPERATIONS_MAX: usize = 1 << 20;

/// Default of `etcd.progress_interval_ms`, as in etcd.
pub const ETCD_PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);

/// Bounds of `etcd.progress_interval_ms`: etcd's minimum, and a day.
pub const ETCD_PROGRESS_INTERVAL_MS: std::ops::RangeInclusive<usize> = 100..=86_400_000;

/// Members that were added, and have not started yet.
pub const UNSTARTED_MEMBERS_MAX: usize = 16;

/// Connections to a separate peer port.
pub const PEER_CONNECTIONS_MAX: usize = 128;

/// Bytes of an encoded command: a request of the largest size that can be configured, and what the engine adds to it:
/// the hash and the span.
pub const COMMAND_BYTES_MAX: usize = ETCD_REQUEST_BYTES_MAX + 128;

/// Bytes of a message between members. Members of version 0.3.0 or older accept 8 MiB, which is enough unless
/// `etcd.request_bytes_max` is raised.
pub const PEER_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Bytes of the commands that share a log entry. A single command may exceed it, up to [`REQUEST_BYTES_MAX`].
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// Commands that share a log entry. Keeps the time to apply one entry far below a heartbeat.
pub const BATCH_COMMANDS_MAX: usize = 8192;

/// Bytes of the answers to all plans of one log entry together. All members must use the same value.
pub const PLAN_ANSWER_BYTES_MAX: u64 = 32 << 20;

/// Keys that all plans of one log entry read together, which takes some tens of milliseconds. All members must use the
/// same value.
pub const PLAN_KEYS_MAX: u64 = 500_000;

/// Bytes of the answers to all other writes of one log entry together, without answers of at most
/// [`SMALL_ANSWER_BYTES_MAX`]. Every member holds them for a moment, also when it replays its log at a start.
pub const ENTRY_ANSWERS_BYTES_MAX: u64 = 32 << 20;

/// Bytes of an answer that is always given, however many answers a log entry has.
pub const SMALL_ANSWER_BYTES_MAX: u64 = 4 << 10;

/// Ranges that a node reads at the same time, each on a thread of its own, because their answers may be large. The same
/// number of ranges of the past may be read beside them.
pub const RANGES_AT_ONCE_MAX: usize = 4;

/// Forwarded calls of one member that the leader serves at the same time. Further ones wait on their way.
pub const FORWARDED_AT_ONCE_MAX: usize = 16_384;

/// Forwarded calls that wait for their turn on the connection to the leader; more wait with their callers.
pub const FORWARDED_WAITING_MAX: usize = 256;

/// Bytes of the answer to a call that was forwarded to the leader.
pub const FORWARDED_ANSWER_BYTES_MAX: usize = 40 << 20;

/// Pause before a call that no leader took is offered to the next one.
pub const FORWARD_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Lines of the audit log that wait for the disk; further ones are lost.
pub const AUDIT_LINES_WAITING_MAX: usize = 10_000;

/// Keys that a line of the audit log names.
pub const AUDIT_KEYS_MAX: usize = 16;

/// Bytes of a key that the audit log shows. A client without credentials could otherwise fill the disk with a few lines.
pub const AUDIT_KEY_BYTES_MAX: usize = 256;

/// How long the thread of the audit log sleeps at most.
pub const AUDIT_CHECK_PAUSE: Duration = Duration::from_secs(60);

/// How long the response to a failed login is delayed, which slows down clients that retry in a loop. Clients of etcd 3.4
/// try every member within two seconds before they report that a password is wrong.
pub const LOGIN_FAILURE_PAUSE: Duration = Duration::from_millis(300);

/// Logins from one address that may fail in a row before [`LOGIN_FAILURE_INTERVAL`] applies.
pub const LOGIN_FAILURES_PER_ADDRESS_MAX: usize = 10;

/// An address may fail one more login in each such interval. Also the longest that a login waits for that.
pub const LOGIN_FAILURE_INTERVAL: Duration = Duration::from_secs(1);

/// Addresses whose failed logins are counted separately; further ones share one allowance.
pub const LOGIN_ADDRESSES_MAX: usize = 10_000;

/// How long a login waits for a quorum before the member checks the password against its own state.
pub const LOGIN_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// Logins that wait for a core, at most one for each address; others are rejected. A core checks about 15 passwords per
/// second, but one check serves all waiting logins with that password.
pub const LOGINS_WAITING_MAX: usize = LOGIN_ADDRESSES_MAX;

/// Pause between two attempts to have all members of a new cluster accept what clients of etcd ask for.
pub const ACCEPT_PLANS_PAUSE: Duration = Duration::from_secs(1);

/// Leases and sessions that one log entry ends at most. What else is due ends with the next entries, so that none takes
/// long to apply.
pub const EXPIRIES_PER_ENTRY_MAX: usize = 1000;

/// Log entries proposed and not yet applied. One in flight costs 15 to 30 % of the throughput; beyond 16 nothing is
/// gained.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 16;

/// Log entries of one message to a peer; its bytes are bounded more tightly.
pub const APPEND_ENTRIES_MAX: u64 = 4096;

/// Commit positions that a member has received, but not applied yet. The entries themselves wait in its log; a position
/// takes less than 200 bytes. A member that is further behind answers no heartbeat and gives no vote until it has
/// applied some. This many are tens of seconds of steady writes: disks seldom stall for that long.
pub const COMMITS_WAITING_MAX: u64 = 65_536;

/// How long a leader may lag behind its quorum before it transfers leadership, and after how long a disk or a state
/// machine counts as hung. Busy disks stall for a second or two.
pub const LOG_STALL_MAX: Duration = Duration::from_secs(5);

/// Heartbeats to one peer that wait for their responses. By default, that covers a round trip of more than two seconds.
pub(crate) const HEARTBEATS_IN_FLIGHT_MAX: usize = 32;

/// Messages to one peer that wait for its connection.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// How long this many bytes take on the slowest link that must work between members: 1 Mbit/s, shared by two peers.
pub(crate) const fn slowest_transfer(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(16))
}

/// Log entries that a learner may lack when it becomes a voter, and a voter when it is to lead. A busy leader has some
/// in flight at any time.
pub const LEARNER_LAG_ENTRIES_MAX: u64 = 100;

/// Changes of the membership that wait for their turn, and nodes that ask to join.
pub const MEMBER_CHANGES_WAITING_MAX: usize = 16;

/// Self-replacements of one member within [`SELF_REPLACEMENT_WINDOW`]. Each one copies the whole store.
pub const SELF_REPLACEMENTS_MAX: usize = 3;

/// For how long a self-replacement counts towards [`SELF_REPLACEMENTS_MAX`].
pub const SELF_REPLACEMENT_WINDOW: Duration = Duration::from_secs(3600);

/// How long a node with corrupt data waits for a quorum without it before it gives up moving the data aside. It serves
/// no port meanwhile, so this stays below the usual limits of startup probes.
pub const QUARANTINE_WAIT: Duration = Duration::from_secs(15);

/// Linearizable reads that wait for the confirmation of leadership they share.
pub const READS_WAITING_MAX: usize = 65_536;

/// Rounds of read confirmation that run at the same time. With one round per millisecond, this covers the round trip
/// between nearby regions.
pub const READ_ROUNDS_MAX: usize = 32;

/// How long a round of read confirmation runs before the next may start beside it, if rounds are fast or many. On a fast
/// network a round ends sooner, so its reads share the next one and no further messages are sent. Timers round this up to
/// a full millisecond.
pub const READ_ROUND_SPACING: Duration = Duration::from_micros(400);

/// Store time that a leader change may lose at most while something is to expire: an idle leader writes its store time
/// into the log this often. Leases last longer by what is lost.
pub const STORE_TIME_LOST_MAX: Duration = Duration::from_secs(10);

/// Pause after a tick that was not applied; it doubles up to [`TICK_PAUSE_MAX`].
pub const TICK_PAUSE_MIN: Duration = Duration::from_millis(10);

/// Longest pause after a tick that was not applied.
pub const TICK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long before its deadline in the log a lease is reviewed that the leader has renewed in its memory, so that no
/// read waits for the review. Shorter than the pause between two renewals of all but the shortest leases.
pub const LEASE_REVIEW_LEAD: Duration = Duration::from_millis(100);

/// A review covers all leases that are due within this time, so there is hardly more than one review in it, however
/// many leases are kept alive.
pub const LEASE_REVIEW_SPAN: Duration = Duration::from_secs(1);

/// Renewals of leases that share a command.
pub const RENEWALS_PER_COMMAND_MAX: usize = 1024;

/// Commands with renewals that wait for their answer.
pub const RENEWALS_IN_FLIGHT_MAX: usize = 4;

/// Renewals that wait for a command; further ones wait in their streams.
pub const RENEWALS_WAITING_MAX: usize = 16_384;

/// Keep-alives of one stream under way; the others wait to be read.
pub const KEEP_ALIVES_PER_STREAM_MAX: usize = 1024;

/// Keep-alives of one stream that are taken together, if so many have arrived.
pub const KEEP_ALIVES_TOGETHER_MAX: usize = 256;

/// Default of `raft.state_machine.history.retention_ms`: ten minutes.
pub const HISTORY_RETENTION_MS_DEFAULT: u64 = 600_000;

/// Shortest `raft.state_machine.history.retention_ms` but 0: shorter ones would compact without end.
pub const HISTORY_RETENTION_MS_MIN: u64 = 1000;

/// Longest `raft.state_machine.history.retention_ms`: a year.
pub const HISTORY_RETENTION_MS_MAX: u64 = 31_536_000_000;

/// Compactions by age within one retention: history is kept for that much longer at most.
pub const COMPACTIONS_PER_RETENTION: u32 = 10;

/// Shortest pause between two compactions by age.
pub const COMPACTION_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Shortest pause between two samples of the age of revisions.
pub const HISTORY_SAMPLE_PAUSE: Duration = Duration::from_millis(200);

/// Samples of the age of revisions that are kept, of some 16 bytes each; if there are more, the older ones are thinned
/// out.
pub const HISTORY_SAMPLES_MAX: usize = 4096;

/// Default of `raft.backpressure.max_pending_bytes`: bytes of proposals that wait for their answer.
pub const PENDING_BYTES_DEFAULT: usize = 64 << 20;

/// Smallest `raft.backpressure.max_pending_bytes`: less would leave the pipeline of entries unfilled.
pub const PENDING_BYTES_MIN: usize = 4 << 20;

/// What a proposal takes of `raft.backpressure.max_pending_bytes` besides its command, so that tiny ones are bounded
/// too.
pub const PROPOSAL_OVERHEAD_BYTES: usize = 256;

/// Entries that `MemFirst` may acknowledge before it begins to sync them to the disk.
pub const FLUSH_ENTRIES_MAX: u64 = 1_000_000;

/// Longest time that writes which `MemFirst` has acknowledged may wait until their sync begins; a power cut may take
/// them.
pub const FLUSH_INTERVAL_MS_MAX: u64 = 60_000;

/// Default of `network.connections_max`. An idle connection costs some ten kilobytes.
pub const CONNECTIONS_MAX_DEFAULT: usize = 16_384;

/// Open files kept for storage, peers and the monitoring port; connections may use the rest.
pub const FILES_RESERVED: usize = 512;

/// Connections beyond `network.connections_max`, for members alone. Each other member may need four.
pub const MEMBER_CONNECTIONS_RESERVED: usize = 32;

/// How long a connection beyond `network.connections_max` stays open without a call by a member.
pub const MEMBER_CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// Default of `network.streams_per_connection_max`: calls in flight on one connection. A client that starts more
/// waits, as HTTP/2 provides: for ever, if all are watches. Some clients of etcd open a stream for each watch.
pub const STREAMS_PER_CONNECTION_DEFAULT: u32 = 65_536;

/// Flow-control window of one call: a request of any size in one go.
pub const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// Flow-control window of a connection.
///
/// h2 counts each unread frame as 256 bytes, and closes the connection when they take half of this window. A stream that
/// the server has stopped reading must run into its own window first, even with one message of 7 bytes in each frame.
pub const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES / 7 * 256 * 2;

/// Bytes of an HTTP/2 frame that a client may send: as much is read at once. The protocol's own bound is 16 KiB.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;

/// Bytes of the headers of one request.
pub const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Streams that a client may have reset before the server has handled them; with more, the connection is closed.
pub const PENDING_RESETS_MAX: usize = 1024;

/// How often a silent connection is probed.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// How long the answer to a probe may take before the connection is closed.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long calls in flight may take to end once the server stops. Consensus has stopped by then, so only their answers
/// remain to be sent.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that has failed may take to stop what still works, before it ends without that.
pub const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of a piece in which a backup is sent.
pub const BACKUP_PIECE_BYTES: usize = 256 << 10;

/// Pieces of a backup that wait for their receiver to take them.
pub const BACKUP_PIECES_WAITING_MAX: usize = 4;

/// How long the receiver of a backup may take no piece, before it loses its turn to a backup that waits.
pub(crate) const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Default of `raft.state_machine.check_interval_ms`: five minutes.
pub const CHECK_INTERVAL_MS_DEFAULT: u64 = 300_000;

/// Shortest `raft.state_machine.check_interval_ms` but 0: every check reads the whole store.
pub const CHECK_INTERVAL_MS_MIN: u64 = 100;

/// How long a member may take to apply the entry after which states are compared, and to hash its own.
pub const CHECK_PATIENCE: Duration = Duration::from_secs(30);

/// How long a check that came by itself may take.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Default of `network.call_timeout_ms`: the deadline of a call whose client names none.
pub const CALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The longest deadline a call can have; a client that asks for more gets this.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Calls that take this long are logged, as with etcd.
pub const SLOW_CALL: Duration = Duration::from_millis(300);

/// Shortest pause between two such lines for one method: while a disk is slow, every write is.
pub const SLOW_CALL_LOG_PAUSE: Duration = Duration::from_secs(10);

/// Shortest pause between two log lines about another cluster that has this node as a member: its leader calls several
/// times a second.
pub const OTHER_CLUSTER_LOG_PAUSE: Duration = Duration::from_secs(60);

/// Operations of one pipeline in flight; a server that has as many reads no further.
pub const PIPELINE_OPERATIONS_MAX: usize = 16_384;

/// Bytes of the operations of one pipeline in flight, unless a single message has more.
pub const PIPELINE_BYTES_MAX: usize = 16 << 20;

/// Bytes of one message with answers, unless a single answer is larger. With as many waiting to be sent, a pipeline
/// reads no further and executes no reads.
#[expect(clippy::cast_possible_truncation, reason = "asserted below")]
pub const PIPELINE_BATCH_BYTES_MAX: usize = protocol::PIPELINE_BATCH_BYTES_MAX as usize;

/// Writes of one pipeline in flight whose answers contain previous values, and may be large: the answers of a log entry
/// arrive together, up to [`ENTRY_ANSWERS_BYTES_MAX`].
pub const PIPELINE_RETURNING_MAX: usize = 1024;

/// Operations of one pipeline that run as calls of their own, such as reads of the past, whose answers may be large.
pub const PIPELINE_CALLS_MAX: usize = 64;

/// The same for a client in the node's own process. On a follower, each of its writes is such a call, so this bounds how
/// many of them share a log entry.
pub const IN_PROCESS_CALLS_MAX: usize = PIPELINE_RETURNING_MAX;

/// Rounds of reads of one pipeline in progress, one for each message with such reads; those that wait share a
/// confirmation of leadership. Reads that arrive when there are this many rounds share the next one.
pub const PIPELINE_ROUNDS_MAX: usize = 16;

/// Messages that a pipeline takes in before other streams of its connection have their turn.
pub const PIPELINE_MESSAGES_PER_TURN: usize = 16;

/// Shortest pause between two looks at the deadlines of a pipeline's operations.
pub const PIPELINE_DEADLINES_PAUSE: Duration = Duration::from_millis(1);

/// Default of `raft.snapshot.max_log_entries_before_snapshot`.
pub const SNAPSHOT_LOG_ENTRIES_DEFAULT: u64 = 100_000;

/// Default of `raft.snapshot.max_log_bytes_before_snapshot`: at most this much of the log is read at a restart, or sent
/// to a member that is a little behind.
pub const SNAPSHOT_LOG_BYTES_DEFAULT: u64 = 256 << 20;

/// Default of `raft.snapshot.retained_log_entries`.
pub const RETAINED_LOG_ENTRIES_DEFAULT: u64 = 5_000;

/// Bytes of the log that are kept for members that are behind, estimated by the average entry: if entries are large,
/// fewer of them are kept.
pub const RETAINED_LOG_BYTES_MAX: u64 = 64 << 20;

/// How often a node checks whether a snapshot is due.
pub const SNAPSHOT_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// Pause after a snapshot that could not be built.
pub const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// How often a node checks whether the last snapshot holds on to disk space that the state has freed. After a burst of
/// writes it may be long before another one is due.
pub const SNAPSHOT_REVIEW_PERIOD: Duration = Duration::from_secs(10);

/// Bytes of disk space that the last snapshot may hold on to after the state has freed them.
pub const SNAPSHOT_STALE_BYTES_MAX: u64 = 16 << 20;

/// How long the interrupted transfer of a snapshot may take to resume. Until then, no other snapshot replaces it.
pub const SNAPSHOT_TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How many times as much as usual the log may grow on a disk that is low, while a member catches up by a snapshot.
pub const SNAPSHOT_OVERDUE_FACTOR: u64 = 4;

/// How many times as much as usual the log may grow because a slow member holds it back, before that member gets a
/// snapshot instead. A member that has just got one lacks what was written meanwhile, and needs time to catch up.
pub const HELD_LOG_FACTOR: u64 = 2 * SNAPSHOT_OVERDUE_FACTOR;

/// How long a member may hold the log back at least, however often there are snapshots: one that pauses for a moment
/// needs no snapshot.
pub const HELD_LOG_TIME_MIN: Duration = Duration::from_secs(30);

/// Bytes of one piece in which a snapshot is sent.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

/// Chunks of a snapshot that are sent and not yet written by the receiver: enough to keep the link busy during an fsync.
/// They wait in memory. Flow control keeps all but [`STREAM_WINDOW_BYTES`] of them off the network.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 32;

/// Bytes of a snapshot that a receiver writes before it syncs them. The log's next write waits behind them: without a
/// limit, the kernel would gather a large file in memory, and then write hundreds of megabytes in one go.
pub const SNAPSHOT_UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// How often a node measures the free space on its disk, for the metrics.
pub const DISK_MEASURE_PERIOD: Duration = Duration::from_secs(5);

/// Free bytes that a received snapshot has to leave on the disk for the log.
pub const SNAPSHOT_DISK_RESERVED_BYTES: u64 = 64 << 20;

/// Watches of a node. An idle one costs about a kilobyte.
pub const WATCHES_MAX: usize = 262_144;

/// Watches of one stream.
pub const WATCHES_PER_STREAM_MAX: usize = 65_536;

/// Bytes of events, encoded form included, that a node keeps for watches that are a little slow. Slower ones are served
/// from the memory of the state machine, and then from disk.
pub const WATCH_WINDOW_BYTES_MAX: usize = 32 << 20;

/// Bytes of an answer with events, unless a single event is larger.
pub const WATCH_FRAME_BYTES_MAX: usize = 1 << 20;

/// Bytes of changes that a watch which is behind looks through in one step.
pub const WATCH_CHUNK_BYTES: usize = 256 << 10;

/// Watches of a node that read the history on disk at the same time.
pub const WATCH_READERS_MAX: usize = 8;

/// Watches of one stream that read the history on disk at the same time, or hold what they read.
pub const WATCH_READS_PER_LANE_MAX: usize = 2;

/// How often an idle watch is told the current revision.
pub const WATCH_BOOKMARK_PERIOD: Duration = Duration::from_secs(5);

/// How long a stream that was opened on a node without a leader waits for one. Longer than an election.
pub const WATCH_WITHOUT_LEADER_MAX: Duration = Duration::from_secs(5);

/// Connections to the monitoring port at the same time.
pub const MONITORING_CONNECTIONS_MAX: usize = 64;

/// How long a connection to the monitoring port may last: probes come and go, and a silent one holds a place.
pub const MONITORING_CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// How long a TLS handshake may take before the connection is closed.
pub const TLS_HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a connection that is refused stays open for its peer to read why.
pub const TLS_ALERT_TIME_MAX: Duration = Duration::from_secs(1);

/// Shortest pause between two log lines that say the same about a caller: refused ones try again and again.
pub const TLS_LOG_PAUSE: Duration = Duration::from_secs(1);

/// Log lines about the connections of different callers within [`TLS_LOG_PAUSE`].
pub const TLS_LOG_LINES_MAX: usize = 16;

/// Default of `tls.reload_interval_ms`.
pub const TLS_RELOAD_INTERVAL_MS_DEFAULT: u64 = 10_000;

/// Shortest `tls.reload_interval_ms`: every check reads the files.
pub const TLS_RELOAD_INTERVAL_MS_MIN: u64 = 100;

/// Longest `tls.reload_interval_ms`: a day.
pub const TLS_RELOAD_INTERVAL_MS_MAX: u64 = 86_400_000;

/// Default of `raft.read_consistency.lease_duration_ms`.
pub const LEASE_MS_DEFAULT: u64 = 250;

/// Default of `raft.election.leader_timeout`. It outlasts a pause of 0.8 s that begins just before a heartbeat, and a
/// lock with a TTL of 2 s outlasts it.
pub(crate) const LEADER_TIMEOUT_MS_DEFAULT: u64 = 1000;

/// Shortest lease: a third of it is the pause between heartbeats, and disks take milliseconds to acknowledge.
pub const LEASE_MS_MIN: u64 = 50;

/// Longest of all Raft times: nobody waits longer for a new leader on purpose.
pub const RAFT_TIME_MS_MAX: u64 = 60_000;

/// Shortest pause between two heartbeats.
pub const HEARTBEAT_MS_MIN: u64 = 10;

/// Heartbeats that fit in the shortest election timeout at least: one or two may be lost without an election.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// Heartbeats that fit in one lease at least: it must not lapse between two of them.
pub const HEARTBEATS_PER_LEASE_MIN: u64 = 2;

/// Heartbeats in one lease, or in the shortest election timeout if that is shorter, unless configured. As few as may
/// be: openraft sends a member its next heartbeat only after the response to the last one, so a pause shorter than a
/// round trip gains nothing.
pub const HEARTBEATS_PER_LEASE_DEFAULT: u64 = 3;

/// How far the rates of two members' clocks may differ, in percent.
pub const CLOCK_DRIFT_PERCENT_MAX: u64 = 5;

/// The shortest maximum election timeout, exclusive, that is safe with a lease: a voter that acknowledged the leader
/// grants no other vote for the maximum election timeout by its own clock, so the lease, measured by a slower clock,
/// must be over before.
#[must_use]
pub const fn election_timeout_max_ms_above(lease_ms: u64) -> u64 {
    (lease_ms * (100 + CLOCK_DRIFT_PERCENT_MAX)).div_ceil(100)
}

/// The longest lease that is safe with a maximum election timeout: the other way round.
#[must_use]
pub const fn lease_ms_below(election_timeout_max_ms: u64) -> u64 {
    election_timeout_max_ms.saturating_sub(1).saturating_mul(100) / (100 + CLOCK_DRIFT_PERCENT_MAX)
}

/// The default of the maximum election timeout, for the larger of lease and minimum election timeout.
#[must_use]
pub const fn election_timeout_max_ms_default(lease_or_min_ms: u64) -> u64 {
    lease_or_min_ms + lease_or_min_ms.div_ceil(2)
}

const _: () = {
    assert!(protocol::REQUEST_BYTES_MAX <= u32::MAX as u64, "the constant above must not truncate");
    // Every valid request, and every message with log entries, is decoded.
    assert!(protocol::TXN_OPERATIONS_MAX < LIST_ENTRIES_MAX as u64);
    assert!(protocol::GET_MANY_KEYS_MAX < LIST_ENTRIES_MAX as u64);
    assert!(APPEND_ENTRIES_MAX < LIST_ENTRIES_MAX as u64);
    // A key, and a whole page of a range, fit in what a request or an answer may carry.
    assert!(protocol::KEY_BYTES_MAX < protocol::REQUEST_BYTES_MAX);
    // Otherwise a plan that a follower forwarded could be applied, and its answer lost.
    assert!(PLAN_ANSWER_BYTES_MAX + (4 << 20) <= FORWARDED_ANSWER_BYTES_MAX as u64);
    // As the first one of its entry, any answer has room. All small ones together take no more than the large ones.
    assert!(4 << 20 <= ENTRY_ANSWERS_BYTES_MAX);
    assert!(BATCH_COMMANDS_MAX as u64 * SMALL_ANSWER_BYTES_MAX <= ENTRY_ANSWERS_BYTES_MAX);
    assert!(SMALL_ANSWER_BYTES_MAX <= protocol::SESSION_ANSWER_BYTES_MAX);
    // A log entry travels in one message, beside its neighbours and its envelope.
    assert!(2 * BATCH_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    assert!(2 * CLIENT_MESSAGE_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    assert!(COMMAND_BYTES_MAX + 2 * BATCH_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    // A piece of a snapshot, and its envelope, travel in one message.
    assert!(2 * SNAPSHOT_CHUNK_BYTES < PEER_MESSAGE_BYTES_MAX);
    // The smallest budget still admits any request, and two full batches behind it.
    assert!(CLIENT_MESSAGE_BYTES_MAX + 2 * BATCH_BYTES_MAX <= PENDING_BYTES_MIN);
    assert!(PENDING_BYTES_MIN <= PENDING_BYTES_DEFAULT);
    // By default every entry in flight can be full.
    assert!(ENTRIES_IN_FLIGHT_MAX * BATCH_BYTES_MAX <= PENDING_BYTES_DEFAULT);
    // A request never stalls half-way for window updates.
    assert!(CLIENT_MESSAGE_BYTES_MAX <= STREAM_WINDOW_BYTES as usize);
    assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
    // What a connection may have in flight can wait for one confirmation.
    assert!(STREAMS_PER_CONNECTION_DEFAULT as usize <= READS_WAITING_MAX);
    // The defaults follow their own rules, also at the smallest lease.
    assert!(election_timeout_max_ms_above(LEASE_MS_MIN) < election_timeout_max_ms_default(LEASE_MS_MIN));
    assert!(election_timeout_max_ms_above(LEASE_MS_DEFAULT) < election_timeout_max_ms_default(LEASE_MS_DEFAULT));
    // Members with the same configuration, even the tightest, do not shorten each other's lease.
    assert!(lease_ms_below(election_timeout_max_ms_above(LEASE_MS_DEFAULT) + 1) == LEASE_MS_DEFAULT);
    assert!(lease_ms_below(election_timeout_max_ms_above(LEASE_MS_MIN) + 1) == LEASE_MS_MIN);
    assert!(HEARTBEAT_MS_MIN * HEARTBEATS_PER_LEASE_DEFAULT <= LEASE_MS_MIN);
    assert!(HEARTBEATS_PER_ELECTION_MIN <= HEARTBEATS_PER_LEASE_DEFAULT);
    assert!(HEARTBEATS_PER_LEASE_MIN <= HEARTBEATS_PER_LEASE_DEFAULT);
    // The largest event, a large value over another one, and what frames it fit in the 4 MiB that stubs accept.
    assert!(2 * protocol::REQUEST_BYTES_MAX + 4 * protocol::KEY_BYTES_MAX + 1024 < 4 << 20);
    assert!(WATCH_FRAME_BYTES_MAX + 1024 < 4 << 20);
    assert!(WATCHES_PER_STREAM_MAX <= WATCHES_MAX);
    assert!(protocol::PIPELINE_BATCH_BYTES_MAX <= u32::MAX as u64, "the constant above must not truncate");
    // A message with the largest operation, or with as many as may be, can be read, and the next one beside it.
    assert!(PIPELINE_BATCH_BYTES_MAX <= CLIENT_MESSAGE_BYTES_MAX);
    assert!(2 * CLIENT_MESSAGE_BYTES_MAX <= PIPELINE_BYTES_MAX);
    // No pipeline fills the queue of proposals, or of reads, by itself.
    assert!(PIPELINE_BYTES_MAX + PIPELINE_OPERATIONS_MAX * PROPOSAL_OVERHEAD_BYTES < PENDING_BYTES_DEFAULT);
    assert!(PIPELINE_OPERATIONS_MAX <= READS_WAITING_MAX);
    // An entry's worth of commands fits, and some in flight before it.
    assert!(2 * BATCH_COMMANDS_MAX <= PIPELINE_OPERATIONS_MAX);
    assert!(CALL_TIMEOUT_DEFAULT.as_millis() <= CALL_TIMEOUT_MAX.as_millis());
    // A stream cannot fill the queue of renewals by itself, and a full command is far below a request.
    assert!(KEEP_ALIVES_PER_STREAM_MAX < RENEWALS_WAITING_MAX);
    assert!(KEEP_ALIVES_PER_STREAM_MAX.is_multiple_of(KEEP_ALIVES_TOGETHER_MAX));
    assert!(KEEP_ALIVES_TOGETHER_MAX <= RENEWALS_PER_COMMAND_MAX);
    assert!(RENEWALS_PER_COMMAND_MAX * 11 < REQUEST_BYTES_MAX);
    assert!(LEASE_REVIEW_LEAD.as_millis() < LEASE_REVIEW_SPAN.as_millis());
    assert!(HISTORY_RETENTION_MS_MIN <= HISTORY_RETENTION_MS_DEFAULT);
    assert!(HISTORY_RETENTION_MS_DEFAULT <= HISTORY_RETENTION_MS_MAX);
    // Storage and the ways to the peers have files left when the ports are full.
    assert!(2 * (MONITORING_CONNECTIONS_MAX + MEMBER_CONNECTIONS_RESERVED + PEER_CONNECTIONS_MAX) < FILES_RESERVED);
    assert!(TLS_RELOAD_INTERVAL_MS_MIN <= TLS_RELOAD_INTERVAL_MS_DEFAULT);
    assert!(TLS_RELOAD_INTERVAL_MS_DEFAULT <= TLS_RELOAD_INTERVAL_MS_MAX);
    assert!(KEEPALIVE_TIMEOUT.as_millis() < KEEPALIVE_INTERVAL.as_millis());
};

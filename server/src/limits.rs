//! All limits of the server, and the relations between them. The name of a size, or of a time that is not a `Duration`,
//! includes its unit.
//!
//! The protocol's limits are in `d_engine_proto::limits`. A configurable limit has its default here, and `config`
//! validates it. If a limit depends on another, an assertion below relates them, so that changing only one fails to
//! compile.
//!
//! In names, a *call* is a request, and a *pause* is an interval or a backoff.

mod log_rate;

use std::time::Duration;

use d_engine_proto::limits as protocol;

pub(crate) use log_rate::LogRateLimit;

/// Bytes of an encoded request, its keys and values included.
#[expect(clippy::cast_possible_truncation, reason = "asserted below")]
pub(crate) const REQUEST_BYTES_MAX: usize = protocol::REQUEST_BYTES_MAX as usize;

/// Bytes of a message from a client. The margin above [`REQUEST_BYTES_MAX`] lets a slightly oversized request reach the
/// check whose error names the limit.
pub(crate) const CLIENT_MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + 64 * 1024;

/// Entries in all lists of a message, at any depth. A message with more is not decoded. The margin above the limits of
/// transactions and reads lets a somewhat oversized request reach the check whose error names the limit.
pub(crate) const LIST_ENTRIES_MAX: usize = 8192;

/// The estimated memory of a decoded list entry, besides its encoded bytes.
pub(crate) const LIST_ENTRY_BYTES: usize = 256;

/// Bytes that are decompressed or decoded for an unauthenticated caller. This equals the limit on the headers of a
/// request.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = HEADER_BYTES_MAX as usize;

/// Largest `etcd.request_bytes_max`: the most that etcd recommends.
pub const ETCD_REQUEST_BYTES_MAX: usize = 10 << 20;

/// Smallest `etcd.request_bytes_max`: a request to grant a lease or to compact must still fit.
pub(crate) const ETCD_REQUEST_BYTES_MIN: usize = 256;

/// Default of `etcd.txn_operations_max`.
pub(crate) const ETCD_TXN_OPERATIONS_DEFAULT: usize = 1024;

/// Largest `etcd.txn_operations_max`. Hardly more operations than this fit into the largest request.
pub(crate) const ETCD_TXN_OPERATIONS_MAX: usize = 1 << 20;

/// Default of `etcd.progress_interval_ms`, as in etcd.
pub(crate) const ETCD_PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);

/// Bounds of `etcd.progress_interval_ms`: etcd's minimum, and a day.
pub const ETCD_PROGRESS_INTERVAL_MS: std::ops::RangeInclusive<usize> = 100..=86_400_000;

/// Members that were added but have not started yet.
pub(crate) const UNSTARTED_MEMBERS_MAX: usize = 16;

/// Connections to a separate peer port.
pub(crate) const PEER_CONNECTIONS_MAX: usize = 128;

/// Bytes of an encoded command: the largest configurable request, plus the hash and the trace context that the engine
/// adds.
pub(crate) const COMMAND_BYTES_MAX: usize = ETCD_REQUEST_BYTES_MAX + 512;

/// Bytes of a message between members.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Bytes of the commands that share a log entry. A single command may exceed it, up to [`COMMAND_BYTES_MAX`].
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// Commands that share a log entry. Keeps the time to apply one entry far below the heartbeat interval.
pub(crate) const BATCH_COMMANDS_MAX: usize = 8192;

/// Total bytes of the responses to all etcd transactions in one log entry. All members must use the same value.
pub(crate) const PLAN_ANSWER_BYTES_MAX: u64 = 32 << 20;

/// Total keys that all etcd transactions in one log entry may read, which takes some tens of milliseconds. All members
/// must use the same value.
pub(crate) const PLAN_KEYS_MAX: u64 = 500_000;

/// Total bytes of the responses to all other writes in one log entry, excluding responses of at most
/// [`SMALL_ANSWER_BYTES_MAX`]. Every member holds them in memory briefly, also when it replays its log at startup.
pub(crate) const ENTRY_ANSWERS_BYTES_MAX: u64 = 32 << 20;

/// A response of at most this size is always returned, however many responses its log entry has.
pub(crate) const SMALL_ANSWER_BYTES_MAX: u64 = 4 << 10;

/// Concurrent range reads on a node, each on its own thread, because their responses may be large. Reads at past
/// revisions have a separate limit of the same size.
pub(crate) const RANGES_AT_ONCE_MAX: usize = 4;

/// Concurrent forwarded requests from one member that the leader serves. Further requests wait in the stream.
pub(crate) const FORWARDED_AT_ONCE_MAX: usize = 16_384;

/// Forwarded requests in the send queue to the leader. When it is full, callers wait.
pub(crate) const FORWARDED_WAITING_MAX: usize = 256;

/// Bytes of the response to a request that was forwarded to the leader.
pub(crate) const FORWARDED_ANSWER_BYTES_MAX: usize = 40 << 20;

/// Backoff before a forwarded request that no leader accepted is retried.
pub(crate) const FORWARD_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Lines of the audit log that are queued for the disk. Further lines are dropped.
pub(crate) const AUDIT_LINES_WAITING_MAX: usize = 10_000;

/// Keys that one line of the audit log lists.
pub(crate) const AUDIT_KEYS_MAX: usize = 16;

/// Bytes of a key that the audit log shows. A client without credentials could otherwise fill the disk with a few
/// lines.
pub(crate) const AUDIT_KEY_BYTES_MAX: usize = 256;

/// Bytes of the author of a kept change. A longer name in a certificate is cut.
pub(crate) const STAMP_AUTHOR_BYTES_MAX: usize = 256;

/// The longest time that a new leader holds back a stamped write until it knows the voters' clocks.
pub(crate) const STAMP_CLOCK_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often the leader looks for the voters' clocks meanwhile.
pub(crate) const STAMP_CLOCK_PAUSE: Duration = Duration::from_millis(20);

/// Spans of one history rule, which bounds the memory of the journal's summary. Members must agree on it.
pub(crate) const JOURNAL_SPANS_MAX: usize = 256;

/// Gaps that restores have left in the journal. Beyond it, the oldest two become one.
pub(crate) const JOURNAL_GAPS_MAX: usize = 64;

/// Encoded bytes of the erasures that still hide kept changes. Members must agree on it.
pub(crate) const JOURNAL_ERASURES_BYTES_MAX: usize = 256 << 10;

/// How often the leader checks whether kept changes have expired.
pub(crate) const JOURNAL_CLOCK_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Milliseconds of store time after which the leader logs the wall clock again, while there are history rules.
pub(crate) const JOURNAL_CLOCK_PAUSE_MAX_MS: u64 = 60_000;

/// The longest time that the audit log's thread sleeps while no line arrives.
pub(crate) const AUDIT_CHECK_PAUSE: Duration = Duration::from_secs(60);

/// How long the response to a failed login is delayed, which slows down clients that retry in a loop. Clients of etcd
/// 3.4 try every member within two seconds before they report that a password is wrong.
pub(crate) const LOGIN_FAILURE_PAUSE: Duration = Duration::from_millis(300);

/// Logins from one address that may fail in a row before [`LOGIN_FAILURE_INTERVAL`] applies.
pub(crate) const LOGIN_FAILURES_PER_ADDRESS_MAX: usize = 10;

/// After its burst of failed logins, an address gets one more attempt per interval. Also the longest time that a login
/// waits for such an attempt before it is rejected.
pub(crate) const LOGIN_FAILURE_INTERVAL: Duration = Duration::from_secs(1);

/// Addresses whose failed logins are counted separately. All further addresses are counted as one.
pub(crate) const LOGIN_ADDRESSES_MAX: usize = 10_000;

/// How long a login waits for a quorum before the member checks the password against its own state.
pub(crate) const LOGIN_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// Logins that wait for a CPU core, at most one for each address. Further logins are rejected. A core checks about 15
/// passwords per second, but one check serves all waiting logins with that password.
pub(crate) const LOGINS_WAITING_MAX: usize = LOGIN_ADDRESSES_MAX;

/// Backoff between attempts to enable etcd's transactions and compactions on all members of a new cluster.
pub(crate) const ACCEPT_PLANS_PAUSE: Duration = Duration::from_secs(1);

/// Leases and sessions that one log entry may expire. The rest expire in later entries, so that no entry takes long to
/// apply.
pub(crate) const EXPIRIES_PER_ENTRY_MAX: usize = 1000;

/// Log entries that are proposed but not yet applied. A limit of one costs 15 to 30 % of the throughput, and more than
/// 16 gain nothing.
pub(crate) const ENTRIES_IN_FLIGHT_MAX: usize = 16;

/// Log entries in one `AppendEntries` message. The limit on the message's bytes is usually reached first.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 4096;

/// Commit indexes that a member has received but not yet applied. The entries themselves wait in its log, and an index
/// takes less than 200 bytes. A member that is further behind responds to no heartbeat and grants no vote until it has
/// applied some entries. This many indexes cover tens of seconds of steady writes, and disks seldom stall for that
/// long.
pub(crate) const COMMITS_WAITING_MAX: u64 = 65_536;

/// After how long a disk or a state machine counts as hung. Busy disks stall for a second or two. Also the accumulated
/// time for which a leader may apply entries much later than another voter, before it transfers leadership.
pub(crate) const LOG_STALL_MAX: Duration = Duration::from_secs(5);

/// Heartbeats in flight to one peer. At the default heartbeat interval, this covers a round trip of more than two
/// seconds.
pub(crate) const HEARTBEATS_IN_FLIGHT_MAX: usize = 32;

/// `AppendEntries` messages in the send queue to one peer.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// How long a transfer of `bytes` takes on the slowest link that must work between members: 1 Mbit/s, shared by two
/// peers.
pub(crate) const fn transfer_time_on_slowest_link(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(16))
}

/// Log entries by which a learner may lag when it is promoted, and a voter when leadership is transferred to it. A busy
/// leader always has some entries in flight.
pub(crate) const LEARNER_LAG_ENTRIES_MAX: u64 = 100;

/// Queued membership changes, and queued requests to join.
pub(crate) const MEMBER_CHANGES_WAITING_MAX: usize = 16;

/// Self-replacements of one member within [`SELF_REPLACEMENT_WINDOW`]. Each of them copies the whole store.
pub(crate) const SELF_REPLACEMENTS_MAX: usize = 3;

/// For how long a self-replacement counts towards [`SELF_REPLACEMENTS_MAX`].
pub(crate) const SELF_REPLACEMENT_WINDOW: Duration = Duration::from_secs(3600);

/// How long a node with corrupt data waits for the other members to form a quorum, before it gives up quarantining the
/// data. It serves no port meanwhile, so this stays below the usual timeouts of startup probes.
pub(crate) const QUARANTINE_WAIT: Duration = Duration::from_secs(15);

/// Linearizable reads that wait for a shared leadership confirmation (`ReadIndex`).
pub(crate) const READS_WAITING_MAX: usize = 65_536;

/// Concurrent `ReadIndex` rounds. With one round per millisecond, this covers the round trip between nearby regions.
pub(crate) const READ_ROUNDS_MAX: usize = 32;

/// How long a `ReadIndex` round runs before the next may start concurrently. On a fast network a round ends sooner, so
/// the waiting reads share the next round and no extra messages are sent. The spacing is skipped if the last round was
/// slow and few rounds are running. Timers round it up to a full millisecond.
pub(crate) const READ_ROUND_SPACING: Duration = Duration::from_micros(400);

/// The most store time that a leader change may lose. While anything can expire, an idle leader writes its store time
/// into the log this often. The lost time extends the leases.
pub(crate) const STORE_TIME_LOST_MAX: Duration = Duration::from_secs(10);

/// The initial backoff after a tick was not applied. It doubles up to [`TICK_PAUSE_MAX`].
pub(crate) const TICK_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The longest backoff after a tick was not applied.
pub(crate) const TICK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A lease review happens this long before the deadline in the log, so that no read waits for it. This is shorter than
/// the renewal interval of all but the shortest leases.
pub(crate) const LEASE_REVIEW_LEAD: Duration = Duration::from_millis(100);

/// A review covers all leases that are due within this time, so there is about one review per span, however many leases
/// are kept alive.
pub(crate) const LEASE_REVIEW_SPAN: Duration = Duration::from_secs(1);

/// Lease renewals that are batched into one command.
pub(crate) const RENEWALS_PER_COMMAND_MAX: usize = 1024;

/// Commands with lease renewals that are in flight.
pub(crate) const RENEWALS_IN_FLIGHT_MAX: usize = 4;

/// Renewals that wait to be batched into a command. Further renewals wait in their streams.
pub(crate) const RENEWALS_WAITING_MAX: usize = 16_384;

/// Keep-alives in flight on one stream. Further keep-alives are not read yet.
pub(crate) const KEEP_ALIVES_PER_STREAM_MAX: usize = 1024;

/// Keep-alives of one stream that are processed as a batch, if so many have arrived.
pub(crate) const KEEP_ALIVES_TOGETHER_MAX: usize = 256;

/// Default of `raft.state_machine.history.retention_ms`: ten minutes.
pub(crate) const VERSION_RETENTION_MS_DEFAULT: u64 = 600_000;

/// Shortest non-zero `raft.state_machine.history.retention_ms`: a shorter retention would compact constantly.
pub(crate) const VERSION_RETENTION_MS_MIN: u64 = 1000;

/// Longest `raft.state_machine.history.retention_ms`: a year.
pub(crate) const VERSION_RETENTION_MS_MAX: u64 = 31_536_000_000;

/// Automatic compactions per retention period. Versions outlive the retention by at most one such interval.
pub(crate) const COMPACTIONS_PER_RETENTION: u32 = 10;

/// Shortest interval between two automatic compactions.
pub(crate) const COMPACTION_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Shortest interval between two samples of the current revision and its time.
pub(crate) const REVISION_SAMPLE_PAUSE: Duration = Duration::from_millis(200);

/// Samples of the revision and its time that are kept, of about 16 bytes each. If there are more, the older ones are
/// thinned out.
pub(crate) const REVISION_SAMPLES_MAX: usize = 4096;

/// Default of `raft.backpressure.max_pending_bytes`: the total bytes of proposals in flight.
pub(crate) const PENDING_BYTES_DEFAULT: usize = 64 << 20;

/// Smallest `raft.backpressure.max_pending_bytes`: less would keep too few log entries in flight.
pub(crate) const PENDING_BYTES_MIN: usize = 4 << 20;

/// The bytes that each proposal counts against `raft.backpressure.max_pending_bytes` besides its command, so that tiny
/// proposals are bounded too.
pub(crate) const PROPOSAL_OVERHEAD_BYTES: usize = 256;

/// Entries that `MemFirst` may acknowledge before it begins to sync them to the disk.
pub(crate) const FLUSH_ENTRIES_MAX: u64 = 1_000_000;

/// Longest time before the sync of writes that `MemFirst` has acknowledged begins. A power loss may lose those writes.
pub(crate) const FLUSH_INTERVAL_MS_MAX: u64 = 60_000;

/// Default of `network.connections_max`. An idle connection costs some ten kilobytes.
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 16_384;

/// Open files kept for storage, peers and the monitoring port; connections may use the rest.
pub(crate) const FILES_RESERVED: usize = 512;

/// Connections beyond `network.connections_max` that are reserved for peers. Each peer may need four connections.
pub(crate) const MEMBER_CONNECTIONS_RESERVED: usize = 32;

/// How long a connection beyond `network.connections_max` stays open without a peer request.
pub(crate) const MEMBER_CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// Default of `network.streams_per_connection_max`: requests in flight on one connection. HTTP/2 makes a client wait
/// before it starts more, and the client waits forever if all its requests are watches. Some etcd clients open a stream
/// for each watch.
pub const STREAMS_PER_CONNECTION_DEFAULT: u32 = 65_536;

/// Flow-control window of one stream: large enough to send any request without a window update.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// Flow-control window of a connection.
///
/// The `h2` crate counts each unread frame as 256 bytes, and closes the connection when they take half of this window.
/// To avoid that, a stream that the server has stopped reading must fill its own window first, even if each frame has
/// only one message of 7 bytes. So this window is twice the counted size of that many frames.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES / 7 * 256 * 2;

/// Bytes of an HTTP/2 frame that a client may send. HTTP/2's default is 16 KiB.
pub(crate) const FRAME_BYTES_MAX: u32 = 64 << 10;

/// Bytes of the headers of one request.
pub(crate) const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Streams that a client may have reset before the server has handled them; with more, the connection is closed.
pub(crate) const PENDING_RESETS_MAX: usize = 1024;

/// How often an idle connection is pinged.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// How long the response to a ping may take before the connection is closed.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long requests in flight may take to finish once the server stops. Consensus has stopped by then, so only their
/// responses remain to be sent.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a failed node waits for its remaining tasks to stop, before it shuts down without them.
pub const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of one chunk of a streamed backup.
pub const BACKUP_PIECE_BYTES: usize = 256 << 10;

/// Chunks of a backup that are buffered for the receiver.
pub const BACKUP_PIECES_WAITING_MAX: usize = 4;

/// How long the receiver of a backup may stall before its backup is aborted in favor of a waiting one.
pub(crate) const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Default of `raft.state_machine.check_interval_ms`: five minutes.
pub(crate) const CHECK_INTERVAL_MS_DEFAULT: u64 = 300_000;

/// Shortest non-zero `raft.state_machine.check_interval_ms`: every check reads the whole store.
pub(crate) const CHECK_INTERVAL_MS_MIN: u64 = 100;

/// The timeout for one member in a consistency check: to apply the entry at which states are compared, and to hash its
/// state.
pub(crate) const STATE_HASH_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout of a whole periodic consistency check.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Default of `network.call_timeout_ms`: the timeout of a request without a deadline.
pub(crate) const CALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The longest timeout of a request. A longer one is capped to this.
pub(crate) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Requests that take this long are logged as slow, as in etcd.
pub(crate) const SLOW_CALL: Duration = Duration::from_millis(300);

/// Shortest interval between two slow-request lines for one method: while a disk is slow, every write is slow.
pub(crate) const SLOW_CALL_LOG_PAUSE: Duration = Duration::from_secs(10);

/// Shortest interval between two log lines of a warning that every retry, or every request from a peer, would repeat.
pub(crate) const REPEATED_WARNING_LOG_PAUSE: Duration = Duration::from_secs(60);

/// Shortest interval between two log lines about one kind of denial. It is enough to find all denied clients over time,
/// and no client can flood the log.
pub(crate) const DENIAL_LOG_PAUSE: Duration = Duration::from_secs(1);

/// Operations in flight on one pipeline. At this limit, the server stops reading the stream.
pub(crate) const PIPELINE_OPERATIONS_MAX: usize = 16_384;

/// Bytes of the operations in flight on one pipeline, unless a single message has more.
pub(crate) const PIPELINE_BYTES_MAX: usize = 16 << 20;

/// Bytes of one message of answers, unless a single answer is larger. While this many bytes wait to be sent, a pipeline
/// stops reading its stream and executes no reads.
#[expect(clippy::cast_possible_truncation, reason = "asserted below")]
pub(crate) const PIPELINE_BATCH_BYTES_MAX: usize = protocol::PIPELINE_BATCH_BYTES_MAX as usize;

/// Writes in flight on one pipeline that return previous values, and so may have large answers. The answers of a log
/// entry arrive together, up to [`ENTRY_ANSWERS_BYTES_MAX`].
pub(crate) const PIPELINE_RETURNING_MAX: usize = 1024;

/// Operations of one pipeline that run as separate requests, such as reads at a past revision, whose answers may be
/// large.
pub(crate) const PIPELINE_CALLS_MAX: usize = 64;

/// As [`PIPELINE_CALLS_MAX`], for an in-process client. On a follower, each of its writes is a separate request, so
/// this bounds how many of them share a log entry.
pub(crate) const IN_PROCESS_CALLS_MAX: usize = PIPELINE_RETURNING_MAX;

/// Rounds of reads in progress on one pipeline. Waiting rounds share a leadership confirmation. At this limit, new
/// reads join the next round.
pub(crate) const PIPELINE_ROUNDS_MAX: usize = 16;

/// Messages that a pipeline reads before it yields to the other streams of its connection.
pub(crate) const PIPELINE_MESSAGES_PER_TURN: usize = 16;

/// Shortest interval between two checks of the deadlines of a pipeline's operations.
pub(crate) const PIPELINE_DEADLINES_PAUSE: Duration = Duration::from_millis(1);

/// Default of `raft.snapshot.max_log_entries_before_snapshot`.
pub(crate) const SNAPSHOT_LOG_ENTRIES_DEFAULT: u64 = 100_000;

/// Default of `raft.snapshot.max_log_bytes_before_snapshot`: at most this much of the log is read at a restart, or sent
/// to a member that is a little behind.
pub(crate) const SNAPSHOT_LOG_BYTES_DEFAULT: u64 = 256 << 20;

/// Default of `raft.snapshot.retained_log_entries`.
pub(crate) const RETAINED_LOG_ENTRIES_DEFAULT: u64 = 5_000;

/// Bytes of the log that are retained for lagging members, estimated from the average entry size. If entries are large,
/// fewer of them are retained.
pub(crate) const RETAINED_LOG_BYTES_MAX: u64 = 64 << 20;

/// How long the log's writer is idle before it seals the log. A seal costs an fsync, for which a write that arrives
/// meanwhile must wait.
pub(crate) const LOG_SEAL_IDLE_TIME: Duration = Duration::from_secs(2);

/// How often a node checks whether a snapshot is due.
pub(crate) const SNAPSHOT_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// Backoff after a snapshot could not be built.
pub(crate) const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// How often a node checks the last snapshot against [`SNAPSHOT_STALE_BYTES_MAX`]. After a burst of writes, the next
/// regular snapshot may be far off.
pub(crate) const SNAPSHOT_REVIEW_PERIOD: Duration = Duration::from_secs(10);

/// Bytes of disk space that the last snapshot may pin after the state machine has freed them. With more, a new
/// snapshot is due.
pub(crate) const SNAPSHOT_STALE_BYTES_MAX: u64 = 16 << 20;

/// How long the interrupted transfer of a snapshot may take to resume. Until then, no other snapshot replaces it.
pub(crate) const SNAPSHOT_TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(10);

/// While a member catches up from a snapshot, the next snapshot is postponed and the log grows. If disk space is low,
/// the log may grow only to this multiple of the snapshot threshold (the entries or bytes at which a snapshot is
/// normally due). The snapshot is then *overdue*.
pub(crate) const SNAPSHOT_OVERDUE_FACTOR: u64 = 4;

/// While a slow member keeps the log from being purged, the log may grow by this multiple of the snapshot threshold.
/// After that, and after [`HELD_LOG_TIME_MIN`], it is purged anyway, and the member gets a snapshot. This exceeds
/// [`SNAPSHOT_OVERDUE_FACTOR`], because a member that has just installed a snapshot lacks the writes since then, and
/// needs time to catch up.
pub(crate) const HELD_LOG_FACTOR: u64 = 2 * SNAPSHOT_OVERDUE_FACTOR;

/// The minimum time for which the log is retained for a member, however frequent snapshots are, so that a briefly
/// paused member needs no snapshot.
pub(crate) const HELD_LOG_TIME_MIN: Duration = Duration::from_secs(30);

/// Bytes of one chunk of a snapshot transfer.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

/// Chunks of a snapshot that are sent and not yet written by the receiver: enough to keep the link busy during an
/// fsync. They wait in memory. Flow control keeps all but [`STREAM_WINDOW_BYTES`] of them off the network.
pub(crate) const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 32;

/// Bytes of a snapshot that a receiver writes before it syncs them. The log's next write waits behind them: without a
/// limit, the kernel would buffer a large file in memory, and then write hundreds of megabytes at once.
pub(crate) const SNAPSHOT_UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// How often a node measures the free space on its disk, for the metrics.
pub(crate) const DISK_MEASURE_PERIOD: Duration = Duration::from_secs(5);

/// Free bytes that a received snapshot has to leave on the disk for the log.
pub(crate) const SNAPSHOT_DISK_RESERVED_BYTES: u64 = 64 << 20;

/// Watches of a node. An idle watch costs about a kilobyte.
pub(crate) const WATCHES_MAX: usize = 262_144;

/// Watches of one stream.
pub(crate) const WATCHES_PER_STREAM_MAX: usize = 65_536;

/// Bytes of events, including their encoded form, that a node buffers for slightly lagging watches. Slower watches are
/// served from the state machine's memory, and then from disk.
pub(crate) const WATCH_WINDOW_BYTES_MAX: usize = 32 << 20;

/// Bytes of an answer with events, unless a single event is larger.
pub(crate) const WATCH_FRAME_BYTES_MAX: usize = 1 << 20;

/// Bytes of changes that a lagging watch scans in one step.
pub(crate) const WATCH_CHUNK_BYTES: usize = 256 << 10;

/// Watches of a node that read versions from disk at the same time.
pub(crate) const WATCH_READERS_MAX: usize = 8;

/// Watches of one stream that concurrently read versions from disk, or still hold the events that they read.
pub(crate) const WATCH_READS_PER_STREAM_MAX: usize = 2;

/// How often an idle watch gets a progress notification (bookmark) with the current revision.
pub(crate) const WATCH_BOOKMARK_PERIOD: Duration = Duration::from_secs(5);

/// How long a stream that was opened on a node without a leader waits for a leader. This is longer than an election
/// takes.
pub(crate) const WATCH_WITHOUT_LEADER_MAX: Duration = Duration::from_secs(5);

/// Concurrent connections to the monitoring port.
pub(crate) const MONITORING_CONNECTIONS_MAX: usize = 64;

/// How long a connection to the monitoring port may stay open. Probes are short, and an idle connection occupies a
/// slot.
pub(crate) const MONITORING_CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// How long a client may delay its TLS handshake before the connection is closed. In whole seconds.
pub(crate) const TLS_HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a rejected connection stays open, so that the client can read the TLS alert.
pub(crate) const TLS_ALERT_TIME_MAX: Duration = Duration::from_secs(1);

/// Shortest interval between two identical log lines about one client, because rejected clients retry constantly.
pub(crate) const TLS_LOG_PAUSE: Duration = Duration::from_secs(1);

/// Log lines about the connections of different callers within [`TLS_LOG_PAUSE`].
pub(crate) const TLS_LOG_LINES_MAX: usize = 16;

/// Default of `tls.reload_interval_ms`.
pub(crate) const TLS_RELOAD_INTERVAL_MS_DEFAULT: u64 = 10_000;

/// Shortest `tls.reload_interval_ms`: every check reads the files.
pub(crate) const TLS_RELOAD_INTERVAL_MS_MIN: u64 = 100;

/// Longest `tls.reload_interval_ms`: a day.
pub(crate) const TLS_RELOAD_INTERVAL_MS_MAX: u64 = 86_400_000;

/// Default of `raft.read_consistency.lease_duration_ms`: the duration of the leader lease.
pub const LEASE_MS_DEFAULT: u64 = 250;

/// Default of `raft.election.leader_timeout`: how long a follower waits for a silent leader before it campaigns. A
/// pause of 0.8 s that begins just before a heartbeat causes no election, and a lock with a TTL of 2 s outlasts the
/// timeout.
pub(crate) const LEADER_TIMEOUT_MS_DEFAULT: u64 = 1000;

/// Shortest leader lease: the heartbeat interval is a third of the lease, and disks take milliseconds to acknowledge.
pub const LEASE_MS_MIN: u64 = 50;

/// Upper bound of all Raft timings: no operator wants a longer wait for a new leader.
pub(crate) const RAFT_TIME_MS_MAX: u64 = 60_000;

/// Shortest heartbeat interval.
pub const HEARTBEAT_MS_MIN: u64 = 10;

/// The fewest heartbeats per minimum election timeout, so that one or two may be lost without an election.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// The fewest heartbeats per leader lease, so that the lease does not lapse between two heartbeats.
pub(crate) const HEARTBEATS_PER_LEASE_MIN: u64 = 2;

/// Default number of heartbeats per leader lease, or per minimum election timeout if that is shorter. A heartbeat does
/// not wait for the response to the previous one, so with three per lease, one may be lost or late without the lease
/// lapsing.
pub(crate) const HEARTBEATS_PER_LEASE_DEFAULT: u64 = 3;

/// How far the rates of two members' clocks may differ, in percent.
pub(crate) const CLOCK_DRIFT_PERCENT_MAX: u64 = 5;

/// The value that the maximum election timeout must exceed to be safe with a leader lease. A voter that acknowledged
/// the leader grants no other vote for the maximum election timeout by its own clock, so the lease must end before
/// that, even if the leader's clock is slower.
#[must_use]
pub(crate) const fn election_timeout_max_ms_above(lease_ms: u64) -> u64 {
    (lease_ms * (100 + CLOCK_DRIFT_PERCENT_MAX)).div_ceil(100)
}

/// The longest leader lease that ends before a voter with this maximum election timeout may vote again: the timeout
/// minus the margin for clock drift. This is the inverse of [`election_timeout_max_ms_above`].
#[must_use]
pub(crate) const fn lease_ms_below(election_timeout_max_ms: u64) -> u64 {
    election_timeout_max_ms.saturating_sub(1).saturating_mul(100) / (100 + CLOCK_DRIFT_PERCENT_MAX)
}

/// The default of the maximum election timeout, for the larger of lease and minimum election timeout.
#[must_use]
pub(crate) const fn election_timeout_max_ms_default(lease_or_min_ms: u64) -> u64 {
    lease_or_min_ms + lease_or_min_ms.div_ceil(2)
}

const _: () = {
    // The cast in `REQUEST_BYTES_MAX` is lossless.
    assert!(protocol::REQUEST_BYTES_MAX <= u32::MAX as u64, "the constant above must not truncate");
    // Every valid request, and every message with log entries, is decoded.
    assert!(protocol::TXN_OPERATIONS_MAX < LIST_ENTRIES_MAX as u64);
    assert!(protocol::GET_MANY_KEYS_MAX < LIST_ENTRIES_MAX as u64);
    assert!(APPEND_ENTRIES_MAX < LIST_ENTRIES_MAX as u64);
    // The longest key fits in a request.
    assert!(protocol::KEY_BYTES_MAX < protocol::REQUEST_BYTES_MAX);
    // The answer to a forwarded plan fits, with a margin. Otherwise the plan could be applied, and its answer lost.
    assert!(PLAN_ANSWER_BYTES_MAX + (4 << 20) <= FORWARDED_ANSWER_BYTES_MAX as u64);
    // Any answer (at most 4 MiB) fits if it is the first of its entry. All small answers together take no more than the
    // large ones.
    assert!(4 << 20 <= ENTRY_ANSWERS_BYTES_MAX);
    assert!(BATCH_COMMANDS_MAX as u64 * SMALL_ANSWER_BYTES_MAX <= ENTRY_ANSWERS_BYTES_MAX);
    assert!(SMALL_ANSWER_BYTES_MAX <= protocol::SESSION_ANSWER_BYTES_MAX);
    // A log entry fits in one message, with its neighbours and its envelope.
    assert!(2 * BATCH_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    assert!(2 * CLIENT_MESSAGE_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    assert!(COMMAND_BYTES_MAX + 2 * BATCH_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
    // A snapshot chunk and its envelope fit in one message.
    assert!(2 * SNAPSHOT_CHUNK_BYTES < PEER_MESSAGE_BYTES_MAX);
    // The smallest `max_pending_bytes` still admits any request, and two full batches behind it.
    assert!(CLIENT_MESSAGE_BYTES_MAX + 2 * BATCH_BYTES_MAX <= PENDING_BYTES_MIN);
    assert!(PENDING_BYTES_MIN <= PENDING_BYTES_DEFAULT);
    // By default every entry in flight can be full.
    assert!(ENTRIES_IN_FLIGHT_MAX * BATCH_BYTES_MAX <= PENDING_BYTES_DEFAULT);
    // A request never stalls half-way for window updates.
    assert!(CLIENT_MESSAGE_BYTES_MAX <= STREAM_WINDOW_BYTES as usize);
    assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
    // All requests in flight on a connection can wait for one leadership confirmation.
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
    // The largest event, a large value that replaces another, fits with its framing in the 4 MiB that generated gRPC
    // clients accept by default.
    assert!(2 * protocol::REQUEST_BYTES_MAX + 4 * protocol::KEY_BYTES_MAX + 1024 < 4 << 20);
    assert!(WATCH_FRAME_BYTES_MAX + 1024 < 4 << 20);
    assert!(WATCHES_PER_STREAM_MAX <= WATCHES_MAX);
    // The cast in `PIPELINE_BATCH_BYTES_MAX` is lossless.
    assert!(protocol::PIPELINE_BATCH_BYTES_MAX <= u32::MAX as u64, "the constant above must not truncate");
    // A message with the largest operation, or a full batch, can be read, and two such messages can be in flight.
    assert!(PIPELINE_BATCH_BYTES_MAX <= CLIENT_MESSAGE_BYTES_MAX);
    assert!(2 * CLIENT_MESSAGE_BYTES_MAX <= PIPELINE_BYTES_MAX);
    // No pipeline fills the queue of proposals, or of reads, by itself.
    assert!(PIPELINE_BYTES_MAX + PIPELINE_OPERATIONS_MAX * PROPOSAL_OVERHEAD_BYTES < PENDING_BYTES_DEFAULT);
    assert!(PIPELINE_OPERATIONS_MAX <= READS_WAITING_MAX);
    // A pipeline can fill a log entry while earlier commands are still in flight.
    assert!(2 * BATCH_COMMANDS_MAX <= PIPELINE_OPERATIONS_MAX);
    assert!(CALL_TIMEOUT_DEFAULT.as_millis() <= CALL_TIMEOUT_MAX.as_millis());
    // A stream cannot fill the queue of renewals by itself, and a full command of renewals, at 11 bytes for each lease
    // ID, is far below the size limit of a request.
    assert!(KEEP_ALIVES_PER_STREAM_MAX < RENEWALS_WAITING_MAX);
    assert!(KEEP_ALIVES_PER_STREAM_MAX.is_multiple_of(KEEP_ALIVES_TOGETHER_MAX));
    assert!(KEEP_ALIVES_TOGETHER_MAX <= RENEWALS_PER_COMMAND_MAX);
    assert!(RENEWALS_PER_COMMAND_MAX * 11 < REQUEST_BYTES_MAX);
    assert!(LEASE_REVIEW_LEAD.as_millis() < LEASE_REVIEW_SPAN.as_millis());
    assert!(VERSION_RETENTION_MS_MIN <= VERSION_RETENTION_MS_DEFAULT);
    assert!(VERSION_RETENTION_MS_DEFAULT <= VERSION_RETENTION_MS_MAX);
    // Storage and outgoing peer connections have file descriptors left when the ports are full.
    assert!(2 * (MONITORING_CONNECTIONS_MAX + MEMBER_CONNECTIONS_RESERVED + PEER_CONNECTIONS_MAX) < FILES_RESERVED);
    assert!(TLS_RELOAD_INTERVAL_MS_MIN <= TLS_RELOAD_INTERVAL_MS_DEFAULT);
    assert!(TLS_RELOAD_INTERVAL_MS_DEFAULT <= TLS_RELOAD_INTERVAL_MS_MAX);
    assert!(KEEPALIVE_TIMEOUT.as_millis() < KEEPALIVE_INTERVAL.as_millis());
};

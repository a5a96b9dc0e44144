/*
 * The client of d-engine, a strongly consistent key-value store for coordination.
 *
 * Generated from bindings/c/src by `make generate`.
 */

#ifndef D_ENGINE_H
#define D_ENGINE_H

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

// Success. Functions that fail return one of the codes below; D_ENGINE_INVALID_ARGUMENT also for a null pointer.
#define D_ENGINE_OK 0

// The request was not applied and never will be. Failed reads always have this outcome.
#define D_ENGINE_NOT_APPLIED 1

// The request was applied.
#define D_ENGINE_APPLIED 2

// The request may have been applied, or may still be applied later: read the key before writing again.
#define D_ENGINE_UNKNOWN 3

// The key was written.
#define D_ENGINE_PUT 1

// The key was deleted, or its lease ended.
#define D_ENGINE_DELETE 2

// The cache receives changes as they happen.
#define D_ENGINE_FRESH 1

// No node can be reached at the moment: the contents are as of the cache's revision, unless it has not loaded.
#define D_ENGINE_STALE 2

// The cache has stopped updating, because its client was closed or because of an error that reads return.
#define D_ENGINE_ENDED 3

// The request is malformed or exceeds a fixed limit of the data model.
#define D_ENGINE_INVALID_ARGUMENT 1

// The request needs the leader, and this node is not the leader.
#define D_ENGINE_NOT_LEADER 2

// The cluster has no leader or no quorum, or the node is starting, stopping or unreachable.
#define D_ENGINE_UNAVAILABLE 3

// The request timed out before a response arrived.
#define D_ENGINE_DEADLINE_EXCEEDED 4

// A limit or quota is exceeded, such as the request size or the storage quota; the message names it.
#define D_ENGINE_RESOURCE_EXHAUSTED 5

// The requested revision has been compacted.
#define D_ENGINE_COMPACTED 6

// The requested revision is newer than the current revision.
#define D_ENGINE_FUTURE_REVISION 7

// The node did not reach the requested minimum revision before the deadline.
#define D_ENGINE_BEHIND 8

// Leadership was lost after the write was accepted; the next leader may still commit it.
#define D_ENGINE_LEADERSHIP_LOST 9

// Permission is denied, or the server's configuration or the cluster's state does not allow the request.
#define D_ENGINE_FAILED_PRECONDITION 10

// The responding node belongs to another cluster or restore epoch, or is not the expected node.
#define D_ENGINE_WRONG_CLUSTER 11

// The server does not implement the operation.
#define D_ENGINE_UNSUPPORTED 12

// The node stopped because of an internal error, such as a disk failure, or the client library failed.
#define D_ENGINE_INTERNAL 13

// The lease does not exist: it has expired, was revoked, or was never granted.
#define D_ENGINE_LEASE_NOT_FOUND 14

// A lease with this ID already exists.
#define D_ENGINE_LEASE_EXISTS 15

// The session does not exist: it was idle for longer than its TTL, or was closed.
#define D_ENGINE_SESSION_EXPIRED 16

// The request was already processed; its response was acknowledged or too large, and is no longer kept.
#define D_ENGINE_ALREADY_ACKNOWLEDGED 17

// The caller cancelled the operation.
#define D_ENGINE_CANCELLED 18

// Authentication is enabled and the request has no valid credentials.
#define D_ENGINE_UNAUTHENTICATED 19

// The key to increment does not hold a signed 64-bit integer in decimal text.
#define D_ENGINE_NOT_A_NUMBER 20

// The result of the increment does not fit in a signed 64-bit integer.
#define D_ENGINE_COUNTER_OVERFLOW 21

// The result of the increment would be below its minimum or above its maximum.
#define D_ENGINE_OUT_OF_BOUNDS 22

// The client or one of its resources was closed, or the client's runtime has shut down.
#define D_ENGINE_CLOSED 100

// The server sent an error code that this version of the client does not know.
#define D_ENGINE_UNRECOGNIZED 101

// The client's queue of operations is full.
#define D_ENGINE_QUEUE_FULL 102

// The client was created before the process forked, and the child process uses it.
#define D_ENGINE_USED_AFTER_FORK 103

// The lock is already held, and the request does not wait for it.
#define D_ENGINE_LOCKED 104

// The condition of a write did not hold, so that write was not made.
#define D_ENGINE_MISMATCH 105

// The error has no cause that this version knows.
#define D_ENGINE_CAUSE_NONE 0

// The store has reached its storage quota, and the write would make it larger.
#define D_ENGINE_CAUSE_QUOTA_EXCEEDED 1

// The disk of a member is nearly full, and the request needs more space.
#define D_ENGINE_CAUSE_DISK_FULL 2

// A member has no memory for a larger store.
#define D_ENGINE_CAUSE_MEMORY_FULL 3

// The response would be larger than `answer_bytes_max`.
#define D_ENGINE_CAUSE_RESPONSE_TOO_LARGE 4

// The node serves other hosts only over TLS, and with a certificate or a user.
#define D_ENGINE_CAUSE_HOST_DENIED 5

// Too many authentication attempts from the client's address have failed.
#define D_ENGINE_CAUSE_LOGIN_THROTTLED 6

// Too many clients are authenticating at the same time.
#define D_ENGINE_CAUSE_LOGIN_OVERLOADED 7

// A member without a quorum finds the password wrong, but may have missed a password change.
#define D_ENGINE_CAUSE_PASSWORD_UNCONFIRMED 8

// The member that received the request does not know its operation.
#define D_ENGINE_CAUSE_UNKNOWN_OPERATION 9

// Members responded, but none of them named a leader in time.
#define D_ENGINE_CAUSE_NO_LEADER 100

// The login that the request needs did not finish in time.
#define D_ENGINE_CAUSE_LOGIN_TIMED_OUT 101

// The member could not complete the login that the request needs, for example without a quorum.
#define D_ENGINE_CAUSE_LOGIN_UNAVAILABLE 102

// The Tokio runtime in which the Rust client was built is not running.
#define D_ENGINE_CAUSE_RUNTIME_STALLED 103

// The server asks for a client certificate, and the client has none.
#define D_ENGINE_CAUSE_CERTIFICATE_REQUIRED 104

// The server rejected the client certificate, because it is revoked.
#define D_ENGINE_CAUSE_CERTIFICATE_REVOKED 105

// The server rejected the client certificate, for example because it has expired.
#define D_ENGINE_CAUSE_CERTIFICATE_REJECTED 106

// The client rejected the server's certificate, or the TLS settings of the two sides do not match.
#define D_ENGINE_CAUSE_TLS_FAILED 107

// The DNS lookup of a node's host name failed, or has not finished.
#define D_ENGINE_CAUSE_DNS_FAILED 108

// A service that does not speak gRPC responds at the endpoint.
#define D_ENGINE_CAUSE_WRONG_PORT 109

// A lock, a leadership, a job run or a kept lease is no longer held.
#define D_ENGINE_CAUSE_HOLD_LOST 110

// Returns the latest committed value, without relying on clocks.
#define D_ENGINE_LINEARIZABLE 1

// Returns the latest committed value, as long as clocks run at about the same rate; the leader responds without
// contacting the other members.
#define D_ENGINE_LEASE 2

// Returns a committed value from the nearest node, which may be stale.
#define D_ENGINE_EVENTUAL 3

// The lock is held.
#define D_ENGINE_HELD 1

// The holder has released the lock, or has begun to.
#define D_ENGINE_RELEASED 2

// The lock is lost: its TTL passed on the local clock without a confirmed renewal.
#define D_ENGINE_LOST_EXPIRED 3

// The lock is lost: the cluster no longer has its lease.
#define D_ENGINE_LOST_REVOKED 4

// The lock is lost: the holder's key was deleted.
#define D_ENGINE_LOST_KEY_DELETED 5

// The lock is lost: the client may no longer renew its lease or read its key.
#define D_ENGINE_LOST_PERMISSION 6

// The client was closed, or is closing: work under the lock must stop.
#define D_ENGINE_LOST_CLIENT_CLOSED 7

// The lock is lost: the cluster was restored from a backup, rolled back or replaced.
#define D_ENGINE_LOST_CLUSTER_RESTORED 8

// The level of an ordinary event, such as a new leader.
#define D_ENGINE_LOG_INFO 1

// The level of a problem, such as a lost lock or an unreachable cluster.
#define D_ENGINE_LOG_WARNING 2

// What d_engine_once returns to every caller but the winner. Only the C library has this code.
#define D_ENGINE_SKIPPED 1000

// The key exists and belongs to the registration.
#define D_ENGINE_REGISTRATION_REGISTERED 1

// The key may be missing. It is written again as soon as the cluster responds.
#define D_ENGINE_REGISTRATION_PENDING 2

// Another owner has written the key. The registration writes it again only once it is deleted.
#define D_ENGINE_REGISTRATION_SUPERSEDED 3

// An error needs an operator, such as a missing permission. The registration tries again every few seconds.
#define D_ENGINE_REGISTRATION_FAILED 4

// The registration or its client was closed. Only this state is final.
#define D_ENGINE_REGISTRATION_CLOSED 5

// The size of a buffer that has room for the text of any token, with its terminating zero.
#define D_ENGINE_TOKEN_TEXT_SIZE 42

// The condition holds if the key's value or number equals the given one.
#define D_ENGINE_EQUAL 1

// The condition holds if the key's value or number differs from the given one.
#define D_ENGINE_NOT_EQUAL 2

// The condition holds if the key's value or number is less than the given one.
#define D_ENGINE_LESS 3

// The condition holds if the key's value or number is greater than the given one.
#define D_ENGINE_GREATER 4

// The response to a request, or its error. Free it with d_engine_answer_free.
typedef struct d_engine_answer d_engine_answer;

// A local copy of a range of keys, kept up to date. Reading it sends no request and never waits. It is thread-safe.
typedef struct d_engine_cache d_engine_cache;

// A client for a d-engine cluster. It is thread-safe.
typedef struct d_engine_client d_engine_client;

// A lock that is held, or a permit of a semaphore, a leadership, a run of a job or a kept lease. It is renewed in the
// background, however busy the process is.
typedef struct d_engine_lock d_engine_lock;

// Follows the leader of an election, also across failovers. It is thread-safe.
typedef struct d_engine_observer d_engine_observer;

// A completion queue, for operations that do not block. They are submitted, cancelled and completed as the messages
// of proto/d_engine/v1/pipeline.proto. It is thread-safe.
typedef struct d_engine_queue d_engine_queue;

// Keeps a key present, for service discovery. The key comes back after an outage, a revoked lease or a deletion. It is
// thread-safe.
typedef struct d_engine_registration d_engine_registration;

// The conditions and the operations of a transaction: at most 128 in all, including nested ones. The functions that add
// them copy their arguments, and send nothing. After an invalid argument, d_engine_txn_commit fails and writes nothing.
// Only one thread at a time may add to a transaction.
typedef struct d_engine_txn d_engine_txn;

// A watch: it delivers each change of the watched keys exactly once, in order. It survives the loss of its node, of
// the leader and of the whole cluster.
typedef struct d_engine_watch d_engine_watch;

// The bytes of a key or a value; may be empty. The struct borrows the bytes and never owns them.
typedef struct {
  // The first byte; may be null if len is 0.
  const uint8_t *data;
  // The number of bytes.
  size_t len;
} d_engine_bytes;

// A key and its value, as of one revision of the store.
typedef struct {
  // The key.
  d_engine_bytes key;
  // Its value.
  d_engine_bytes value;
  // Revision that created the key.
  uint64_t create_revision;
  // Revision that last changed it.
  uint64_t mod_revision;
  // Number of changes since it was created; 1 for a new key.
  uint64_t version;
  // Lease that the key is attached to, or 0 if there is none.
  uint64_t lease;
} d_engine_key_value;

// One change of one key.
typedef struct {
  // D_ENGINE_PUT or D_ENGINE_DELETE.
  int32_t kind;
  // The key with its new value. For a deletion, it has only the key and, in mod_revision, the revision that
  // deleted it.
  d_engine_key_value kv;
  // The key with its previous value, or null if it did not exist, or if the watch has no return_previous.
  const d_engine_key_value *previous;
} d_engine_event;

// A range of keys, in byte order. Create it with d_engine_prefix, d_engine_between, d_engine_keys_from or
// d_engine_all_keys. It does not own the bytes that it refers to. In a read, an empty bound means no bound, and so a
// zeroed struct means every key. A deletion rejects an empty bound.
typedef struct {
  // The first key, or the common prefix of all keys.
  d_engine_bytes start;
  // The end of the range (exclusive).
  d_engine_bytes end;
  // Whether start is a prefix.
  bool prefix;
} d_engine_keys;

// A fencing token, which grows with every holder of a lock: compare tokens with d_engine_token_compare. Send it
// along with writes to the resource that the lock protects, which has to remember the greatest token and to reject
// smaller ones.
typedef struct {
  // The restore epoch of the cluster.
  uint64_t epoch;
  // The revision at which the holder joined the lock's queue.
  uint64_t revision;
} d_engine_token;

// A holder or a waiter of a lock, a semaphore or an election.
typedef struct {
  // Its user, host, process and label, or the value that a candidate has set. UTF-8 without a terminating zero.
  d_engine_bytes description;
  // Its key in the store.
  d_engine_bytes key;
  // The lease of that key, or 0 if there is none. Revoking it removes the claimant.
  uint64_t lease;
  // Its fencing token.
  d_engine_token token;
  // The number of permits with which it asked: 1 for a lock or an election.
  uint32_t permits;
} d_engine_claimant;

// Receives a line of a client's log, without a newline. The text is valid until it returns. It is called on any thread,
// one line at a time, until the client and all its handles are freed. It must not block, or call this library.
typedef void (*d_engine_log)(void *context, int32_t level, const char *text);

// Options of a client. Those that are null or zero are taken from the environment, or else take their defaults.
typedef struct {
  // sizeof(d_engine_client_options); 0 is rejected
  size_t size;
  // The nodes for the initial connection, "host:port,host:port". One reachable node is enough. Default:
  // D_ENGINE_ENDPOINTS, or else 127.0.0.1:9081.
  const char *endpoints;
  // The timeout of requests that have no timeout of their own. 0 means 5 seconds.
  uint64_t call_timeout_ms;
  // The timeout of one connection attempt. 0 means 20 seconds.
  uint64_t connect_timeout_ms;
  // The PEM file of the CA that issued the server certificates. Setting it enables TLS. Default: D_ENGINE_TLS_CA.
  const char *tls_ca_file;
  // The PEM file of the client certificate, for mutual TLS. Default: D_ENGINE_TLS_CERT.
  const char *tls_cert_file;
  // The PEM file of the client certificate's private key. Default: D_ENGINE_TLS_KEY.
  const char *tls_key_file;
  // The name expected in the server certificates. Default: D_ENGINE_TLS_SERVER_NAME, or else the server's host.
  const char *tls_server_name;
  // Default for reads: D_ENGINE_LINEARIZABLE, D_ENGINE_LEASE or D_ENGINE_EVENTUAL. 0 means the server's default.
  int32_t consistency;
  // Disables the session, which deduplicates retries. A write is then retried only if it was certainly not
  // applied.
  bool without_session;
  // Whether reads are monotonic: they never return older state than the client has already seen, whichever node
  // responds.
  bool monotonic_reads;
  // The maximum number of requests in flight. Further requests wait. 0 means 65536.
  uint32_t calls_in_flight_max;
  // The maximum total size of the requests in flight, in bytes. Further requests wait. 0 means 64 MiB.
  uint32_t bytes_in_flight_max;
  // Connect only to the endpoints. Use it behind a tunnel, a forwarded port or a load balancer. If false,
  // D_ENGINE_ONLY_ENDPOINTS applies.
  bool only_endpoints;
  // The user to authenticate as when authentication is enabled. Default: D_ENGINE_USER.
  const char *user;
  // The user's password. By default, it is read from the file D_ENGINE_PASSWORD_FILE or from D_ENGINE_PASSWORD.
  const char *password;
  // Continue on a cluster that was restored in place of the client's own, with registrations, caches and new
  // requests. Locks are still lost, and watches and requests in progress still fail.
  bool follow_restore;
  // Receives the client's log. By default, warnings go to standard error.
  d_engine_log log;
  // The first argument of log.
  void *log_context;
  // Turns the log off.
  bool quiet;
} d_engine_client_options;

// The counters of a client since it was created.
typedef struct {
  // sizeof(d_engine_stats), set by the caller; 0 is rejected
  size_t size;
  // Requests started.
  uint64_t calls;
  // Requests that have not ended yet, including those for the client's session.
  uint64_t in_flight;
  // Requests that ended with an error.
  uint64_t failures;
  // Failed requests whose outcome is unknown.
  uint64_t unknown_outcomes;
  // Attempts after the first one of a request.
  uint64_t retries;
  // NotLeader responses that redirected a request to another node.
  uint64_t redirects;
  // How often a leader of a newer term replaced the known leader.
  uint64_t leader_changes;
  // How often a watch resumed on a new stream.
  uint64_t watch_resumes;
} d_engine_stats;

// Options of an increment.
typedef struct {
  // sizeof(d_engine_increment_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // The TTL of the key if this increment creates it, or 0 for none. Later increments do not extend it.
  uint64_t ttl_ms;
  // Points to the lowest new value that is allowed (inclusive). Null means no lower bound.
  const int64_t *min;
  // Points to the highest new value that is allowed (inclusive). Null means no upper bound.
  const int64_t *max;
} d_engine_increment_options;

// Options of a campaign.
typedef struct {
  // sizeof(d_engine_campaign_options); 0 is rejected
  size_t size;
  // How long to wait for the leadership. 0 means no timeout.
  uint64_t timeout_ms;
  // The TTL after which the leadership ends if this process dies. 0 means 10 seconds.
  uint64_t ttl_ms;
} d_engine_campaign_options;

// The leader of an election.
typedef struct {
  // The value that it has published, such as its address.
  d_engine_bytes value;
  // Its fencing token.
  d_engine_token token;
} d_engine_leader;

// Options of a put.
typedef struct {
  // sizeof(d_engine_put_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Lease that the key is attached to, and deleted with, or 0 for none.
  uint64_t lease;
  // The TTL after which the key is deleted, or 0 for none. It cannot be combined with a lease.
  uint64_t ttl_ms;
  // Whether the response has the previous value.
  bool return_previous;
} d_engine_put_options;

// Options of a get.
typedef struct {
  // sizeof(d_engine_get_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Read as of this past revision. 0 means the current revision.
  uint64_t revision;
  // Read only from a node that has applied this revision. 0 means any node.
  uint64_t min_revision;
  // D_ENGINE_LINEARIZABLE, D_ENGINE_LEASE or D_ENGINE_EVENTUAL. 0 means the server's default.
  int32_t consistency;
} d_engine_get_options;

// Options of a range.
typedef struct {
  // sizeof(d_engine_range_options); 0 is rejected
  size_t size;
  // Timeout of the whole request. With 0, each page of keys has the client's call timeout.
  uint64_t timeout_ms;
  // Read as of this past revision. 0 means the current revision.
  uint64_t revision;
  // Read only from a node that has applied this revision. 0 means any node.
  uint64_t min_revision;
  // Maximum number of keys to return. 0 means no limit.
  uint64_t limit;
  // As in d_engine_get_options.
  int32_t consistency;
  // Return the keys in descending order.
  bool descending;
  // Omit the values.
  bool keys_only;
  // If true, a read whose revision is compacted between two pages continues at the current revision, so its keys are no
  // longer one snapshot. It is not a bool, because that would lie in the padding of the struct of older programs.
  uint64_t through_compaction;
} d_engine_range_options;

// Options of a deletion.
typedef struct {
  // sizeof(d_engine_delete_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Whether the response has the deleted keys and values.
  bool return_previous;
} d_engine_delete_options;

// Options of a compare-and-swap.
typedef struct {
  // sizeof(d_engine_swap_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Lease that the key is attached to, and deleted with, or 0 for none.
  uint64_t lease;
  // The TTL after which the key is deleted, or 0 for none. It cannot be combined with a lease.
  uint64_t ttl_ms;
} d_engine_swap_options;

// Options of a lock.
typedef struct {
  // sizeof(d_engine_lock_options); 0 is rejected
  size_t size;
  // How long to wait for the lock. 0 means no timeout.
  uint64_t timeout_ms;
  // The TTL after which the lock is freed if this process dies. 0 means 10 seconds.
  uint64_t ttl_ms;
  // Must be false.
  bool reserved;
  // The maximum number of holders, up to 1000, which makes the lock a semaphore. 0 means 1. If the current holders
  // use another number, the request fails with D_ENGINE_FAILED_PRECONDITION.
  uint64_t permits;
  // Text of up to 256 bytes that other clients see beside this holder's host and process ID, or null for none.
  const char *label;
} d_engine_lock_options;

// Options of d_engine_once.
typedef struct {
  // sizeof(d_engine_once_options); 0 is rejected
  size_t size;
  // The timeout of the whole claim. 0 means that only its requests have timeouts.
  uint64_t timeout_ms;
  // The TTL after which the run is abandoned if this process dies. 0 means 10 seconds.
  uint64_t ttl_ms;
  // Start even while a run for an earlier time is in progress.
  bool overlap;
  // Wait while the winner of this time is running, and take over if it ends without a result.
  bool takeover;
  // Text of up to 256 bytes that other clients see beside the winner's host and process ID, or null for none.
  const char *label;
  // The job's next scheduled time, as Unix time in milliseconds, or 0. If no caller claims that time, the following
  // winner records it as missed.
  uint64_t next_ms;
  // The TTL of the keys of a job that does not recur, after which its time can be won again. With 0, they stay.
  uint64_t retention_ms;
  // A user has started the run outside the schedule, so it waits for its turn instead of being skipped.
  bool manual;
} d_engine_once_options;

// The last run of a job. Its times are Unix times in milliseconds, and its texts have no terminating zero.
typedef struct {
  // Why the caller has not won: "taken" (this time was won), "superseded" (a later time was won) or "running" (an
  // earlier run is in progress). Empty if this run is the caller's.
  d_engine_bytes skip_reason;
  // The time for which it was scheduled.
  uint64_t scheduled_ms;
  // The user, host, process and label of its winner.
  d_engine_bytes holder;
  // The winner's fencing token.
  d_engine_token token;
  // 1, plus the number of takeovers.
  uint32_t attempt;
  // When it started.
  uint64_t started_ms;
  // When it finished, or 0 if it has not.
  uint64_t ended_ms;
  // "running", "succeeded", "failed" or "abandoned".
  d_engine_bytes status;
  // Why it failed.
  d_engine_bytes error;
} d_engine_run_record;

// The responses drained from a queue. The struct must be zeroed before the first drain.
typedef struct {
  // An encoded AnswerBatch; valid until the next drain into the same struct.
  uint8_t *data;
  // The size of data in bytes, or 0 if no response arrived in time.
  size_t len;
  // Used by the library.
  size_t room;
} d_engine_answers;

// Options of a registration.
typedef struct {
  // sizeof(d_engine_register_options); 0 is rejected
  size_t size;
  // How long to wait for the first write. 0 means no timeout.
  uint64_t timeout_ms;
  // How long the key outlives a process that has crashed or is partitioned. 0 means 10 seconds.
  uint64_t ttl_ms;
} d_engine_register_options;

// Options of d_engine_txn_commit. A transaction with writes takes only the timeout.
typedef struct {
  // sizeof(d_engine_txn_options); 0 is rejected
  size_t size;
  // The timeout of the request. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Read only from a node that has applied this revision. 0 means any node.
  uint64_t min_revision;
  // As in d_engine_get_options.
  int32_t consistency;
} d_engine_txn_options;

// Options of a watch.
typedef struct {
  // sizeof(d_engine_watch_options); 0 is rejected
  size_t size;
  // The timeout for opening the watch. 0 means the client's call timeout.
  uint64_t timeout_ms;
  // Start with the changes of this revision. 0 means the next change.
  uint64_t from_revision;
  // Whether events have the previous values.
  bool return_previous;
  // Omit the values.
  bool keys_only;
} d_engine_watch_options;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// The version of the library, such as "0.1.0". The string is never freed.
const char *d_engine_version(void);

// The error code of an answer. D_ENGINE_OK if the request succeeded, or the answer is null.
int32_t d_engine_answer_code(const d_engine_answer *answer);

// What tells an error apart from others with its code, such as D_ENGINE_CAUSE_QUOTA_EXCEEDED. Most errors have
// D_ENGINE_CAUSE_NONE. Later versions add causes.
int32_t d_engine_answer_cause(const d_engine_answer *answer);

// The human-readable cause, outcome and remedy of an error; empty after a success. Valid until the answer is freed.
const char *d_engine_answer_message(const d_engine_answer *answer);

// Whether the request took effect: D_ENGINE_NOT_APPLIED, D_ENGINE_APPLIED or D_ENGINE_UNKNOWN. After an error, send
// a write again without reading the key first only if this is D_ENGINE_NOT_APPLIED.
int32_t d_engine_answer_outcome(const d_engine_answer *answer);

// Whether the request was denied because the user's roles, or the client's certificate, lack a permission. The code is
// then D_ENGINE_FAILED_PRECONDITION. Missing or invalid credentials are D_ENGINE_UNAUTHENTICATED instead.
bool d_engine_answer_permission_denied(const d_engine_answer *answer);

// Whether sending a failed request again may succeed later, and cannot take effect twice. The client has already retried
// for as long as the request's timeout allowed.
bool d_engine_answer_retryable(const d_engine_answer *answer);

// The minimum delay before a retry, in milliseconds, or 0 if the server suggests none.
uint64_t d_engine_answer_retry_after_ms(const d_engine_answer *answer);

// The revision of a write, or the revision that a read reflects. After D_ENGINE_COMPACTED, it is the oldest
// available revision.
uint64_t d_engine_answer_revision(const d_engine_answer *answer);

// Whether the request has succeeded: the answer is not null, and its code is D_ENGINE_OK.
bool d_engine_answer_succeeded(const d_engine_answer *answer);

// The cursor for the page after this one, as text that is safe in a URL. Null after the last page, and for any other
// answer. Valid until the answer is freed.
const char *d_engine_answer_cursor(const d_engine_answer *answer);

// The number of keys that were deleted, by a deletion or by revoking a lease.
uint64_t d_engine_answer_deleted(const d_engine_answer *answer);

// The new value of a counter after an increment, or 0 for any other answer.
int64_t d_engine_answer_counter(const d_engine_answer *answer);

// The lease that was granted or renewed, to which a put has attached its key, or that a lock depends on, or 0 for
// none.
uint64_t d_engine_answer_lease(const d_engine_answer *answer);

// The key that a get has read, its previous value from a put or a deletion with return_previous, or its current
// value after a compare-and-swap that did not match, or null if the key did not exist. Valid until the answer is
// freed, like the bytes that it points to.
const d_engine_key_value *d_engine_answer_key_value(const d_engine_answer *answer);

// Returns a pointer to the first key of a response that has several keys, and stores their number in count. Valid
// until the answer is freed.
const d_engine_key_value *d_engine_answer_key_values(const d_engine_answer *answer, size_t *count);

// Returns a pointer to the first change that a watch has delivered, and stores the number of changes in count.
// Valid until the answer is freed.
const d_engine_event *d_engine_answer_events(const d_engine_answer *answer, size_t *count);

// Frees an answer, and everything that its functions have returned pointers to. Passing null has no effect.
void d_engine_answer_free(d_engine_answer *answer);

// Wraps a zero-terminated string without copying it; the string must outlive the result. For a null pointer, such as
// an unset environment variable, every function that gets the result returns D_ENGINE_INVALID_ARGUMENT.
d_engine_bytes d_engine_text(const char *text);

// The keys that begin with prefix, whose bytes must outlive the result.
d_engine_keys d_engine_prefix(d_engine_bytes prefix);

// The keys from start (inclusive) to end (exclusive). The bytes of both must outlive the result.
d_engine_keys d_engine_between(d_engine_bytes start, d_engine_bytes end);

// start and all keys after it. Its bytes must outlive the result.
d_engine_keys d_engine_keys_from(d_engine_bytes start);

// Every key. Deleting everything takes this range.
d_engine_keys d_engine_all_keys(void);

// Opens a cache, and returns once it is loaded. With a timeout of 0, each page of keys has the client's call
// timeout. answer may be null; otherwise free it. On failure the cache is null; otherwise free it with
// d_engine_cache_free, before or after the client.
int32_t d_engine_cache_open(const d_engine_client *client,
                            d_engine_keys keys,
                            uint64_t timeout_ms,
                            d_engine_cache **cache,
                            d_engine_answer **answer);

// Like d_engine_cache_open, but returns at once, so that an application can start while the cluster is down. The cache
// loads in the background, and keeps trying. Until then, reads return D_ENGINE_UNAVAILABLE, or an error that needs an
// operator.
int32_t d_engine_cache_open_lazy(const d_engine_client *client,
                                 d_engine_keys keys,
                                 d_engine_cache **cache,
                                 d_engine_answer **answer);

// Whether a cache has loaded. Once true, it stays true. False if the cache is null or was inherited by a fork.
bool d_engine_cache_is_loaded(const d_engine_cache *cache);

// Waits up to timeout_ms until a cache has loaded; otherwise returns D_ENGINE_DEADLINE_EXCEEDED. An error that needs an
// operator is returned at once, and the cache keeps trying. answer may be null; otherwise free it.
int32_t d_engine_cache_wait_loaded(const d_engine_cache *cache, uint64_t timeout_ms, d_engine_answer **answer);

// Reads a key from the cache: d_engine_answer_key_value returns null if it does not exist. The answer's revision is
// that of the cache, which has all changes up to it. Free the response.
//
// Reads succeed during an outage. After an error such as a revoked permission, and until its cause is gone, they
// return that error, and no keys. They return D_ENGINE_UNAVAILABLE until the cache has loaded, D_ENGINE_CLOSED after
// its client was closed, and D_ENGINE_INVALID_ARGUMENT for a key outside its range.
int32_t d_engine_cache_get(const d_engine_cache *cache, d_engine_bytes key, d_engine_answer **answer);

// Reads a range from the cache, all keys as of one revision; d_engine_answer_key_values returns them. With
// d_engine_all_keys, it reads all that is cached. Free the answer. Fails like d_engine_cache_get.
int32_t d_engine_cache_range(const d_engine_cache *cache, d_engine_keys keys, d_engine_answer **answer);

// Returns the error that has stopped the updates of a cache while its state is D_ENGINE_ENDED, and otherwise
// D_ENGINE_OK. It never waits. answer may be null; otherwise free it.
int32_t d_engine_cache_error(const d_engine_cache *cache, d_engine_answer **answer);

// The revision up to which a cache has all changes. 0 if it has not loaded, is null or was inherited by a fork.
uint64_t d_engine_cache_revision(const d_engine_cache *cache);

// D_ENGINE_FRESH, D_ENGINE_STALE or D_ENGINE_ENDED.
int32_t d_engine_cache_state(const d_engine_cache *cache);

// Waits up to timeout_ms until the cache has all changes up to a revision, such as that of your own write; otherwise
// returns D_ENGINE_DEADLINE_EXCEEDED. answer may be null; otherwise free it.
int32_t d_engine_cache_wait(const d_engine_cache *cache,
                            uint64_t revision,
                            uint64_t timeout_ms,
                            d_engine_answer **answer);

// Follows the changes of a cache. The answer has the cache's current keys, and d_engine_watch_next then returns the
// later changes, with the previous values. After a compaction, a restore or an error of the cache, and for a slow
// reader, the changes are the difference between two states. The watch ends only when the cache is freed or its client
// is closed. This first waits until the cache can be read, without a timeout. answer may be null; otherwise free it. On
// failure the watch is null; otherwise free it with d_engine_watch_free.
int32_t d_engine_cache_watch(const d_engine_cache *cache, d_engine_watch **watch, d_engine_answer **answer);

// Ends and frees a cache that no thread uses any more. Passing null has no effect.
void d_engine_cache_free(d_engine_cache *cache);

// Reads the holders and the waiters of a lock, a semaphore or an election, as of one revision; d_engine_answer_holders
// and d_engine_answer_waiters return them. A free name has none. A timeout of 0 means the client's call timeout. Free the
// answer.
int32_t d_engine_lock_status(const d_engine_client *client,
                             d_engine_bytes name,
                             uint64_t timeout_ms,
                             d_engine_answer **answer);

// Returns a pointer to the first holder after d_engine_lock_status, and stores the number of holders in count. They are
// in the order of their requests. Valid until the answer is freed.
const d_engine_claimant *d_engine_answer_holders(const d_engine_answer *answer, size_t *count);

// Like d_engine_answer_holders, for the waiters. They are in the order in which they will acquire the lock.
const d_engine_claimant *d_engine_answer_waiters(const d_engine_answer *answer, size_t *count);

// Creates a client without waiting for a connection. options may be null. The client is null unless this returns
// D_ENGINE_OK; free it with d_engine_client_free. answer may be null; otherwise it is always set, and must be
// freed.
int32_t d_engine_client_new(const d_engine_client_options *options, d_engine_client **client, d_engine_answer **answer);

// Like d_engine_client_new, but also waits up to the call timeout for a member to respond, so that a wrong address or
// password fails at once. Returns D_ENGINE_UNAVAILABLE or D_ENGINE_DEADLINE_EXCEEDED if no member responds, and
// D_ENGINE_UNAUTHENTICATED if the credentials are wrong or missing.
int32_t d_engine_client_connect(const d_engine_client_options *options,
                                d_engine_client **client,
                                d_engine_answer **answer);

// Fills in the statistics of a client, as far as the size of the struct allows.
int32_t d_engine_client_stats(const d_engine_client *client, d_engine_stats *stats);

// Closes a client. Registered keys are deleted. Work that was marked with d_engine_lock_begin_work sees its lock as
// lost. That work, and then the requests in flight, get up to timeout_ms to finish; otherwise this returns
// D_ENGINE_DEADLINE_EXCEEDED. Locks are then lost to their holders, and released. A lock whose work is still running
// stays until that work releases it, or until it expires. It also expires if a write was interrupted. Releases get up to
// 5 seconds in any case. Calling it again does nothing. The client must still be freed.
int32_t d_engine_client_close(const d_engine_client *client,
                              uint64_t timeout_ms);

// Frees a client that no thread uses any more. Freeing the last of a client, its handles and its queues closes
// the client as with a timeout of 0, and so waits up to 5 seconds for releases. Passing null has no effect.
void d_engine_client_free(d_engine_client *client);

// Atomically adds delta, which may be negative, to the counter at key; d_engine_answer_counter returns the new value.
// The increment is applied exactly once, even if the client retries it. A missing key counts as 0, and the value is
// stored as decimal text. Nothing changes if this returns D_ENGINE_OUT_OF_BOUNDS, D_ENGINE_NOT_A_NUMBER or
// D_ENGINE_COUNTER_OVERFLOW. options and answer may be null; free the answer.
int32_t d_engine_increment(const d_engine_client *client,
                           d_engine_bytes key,
                           int64_t delta,
                           const d_engine_increment_options *options,
                           d_engine_answer **answer);

// Waits until all earlier candidates are gone, becomes the leader, and publishes value. The leadership is a lock: ask
// d_engine_lock_lost while working, resign with d_engine_lock_release, and free it with d_engine_lock_free. On failure the
// candidate has withdrawn, and the leadership is null. options and answer may be null; free the answer.
int32_t d_engine_election_campaign(const d_engine_client *client,
                                   d_engine_bytes name,
                                   d_engine_bytes value,
                                   const d_engine_campaign_options *options,
                                   d_engine_lock **leadership,
                                   d_engine_answer **answer);

// Publishes a new value of a leader. Returns D_ENGINE_LEASE_NOT_FOUND if the leadership was lost, and D_ENGINE_CLOSED if
// it was released or is another kind of lock. A timeout of 0 means the client's call timeout. answer may be null;
// otherwise free it.
int32_t d_engine_election_proclaim(const d_engine_lock *leadership,
                                   d_engine_bytes value,
                                   uint64_t timeout_ms,
                                   d_engine_answer **answer);

// Reads the current leader, which d_engine_answer_leader returns. An election without a leader is not an error. A timeout
// of 0 means the client's call timeout. Free the answer.
int32_t d_engine_election_leader(const d_engine_client *client,
                                 d_engine_bytes name,
                                 uint64_t timeout_ms,
                                 d_engine_answer **answer);

// Opens an observer of an election. A timeout of 0 means the client's call timeout. answer may be null; otherwise free
// it. On failure the observer is null; otherwise free it with d_engine_observer_free, before or after the client.
int32_t d_engine_election_observe(const d_engine_client *client,
                                  d_engine_bytes name,
                                  uint64_t timeout_ms,
                                  d_engine_observer **observer,
                                  d_engine_answer **answer);

// Responds first with the current leader, and then waits up to timeout_ms for each change of the leader or its value;
// d_engine_answer_leader returns it. A slow reader may miss a state, but never the latest. D_ENGINE_DEADLINE_EXCEEDED
// means that nothing has changed. Any other error ends the observer. Free the answer.
int32_t d_engine_observer_next(const d_engine_observer *observer, uint64_t timeout_ms, d_engine_answer **answer);

// Ends and frees an observer that no thread uses any more. Passing null has no effect.
void d_engine_observer_free(d_engine_observer *observer);

// The leader after d_engine_election_leader or d_engine_observer_next, or null if there is none. Valid until the answer
// is freed, like the bytes that it points to.
const d_engine_leader *d_engine_answer_leader(const d_engine_answer *answer);

// Writes a key, and returns once the write is durable. options and answer may be null; free the response.
int32_t d_engine_put(const d_engine_client *client,
                     d_engine_bytes key,
                     d_engine_bytes value,
                     const d_engine_put_options *options,
                     d_engine_answer **answer);

// Reads a key. If it does not exist, that is not an error, and d_engine_answer_key_value returns null. options may
// be null. Free the response.
int32_t d_engine_get(const d_engine_client *client,
                     d_engine_bytes key,
                     const d_engine_get_options *options,
                     d_engine_answer **answer);

// Reads several keys, up to 1024, all as of one revision. d_engine_answer_key_values returns one entry for each, in
// the same order. An entry is all zero, including its version, if the key does not exist. options may be null. Free
// the answer.
int32_t d_engine_get_many(const d_engine_client *client,
                          const d_engine_bytes *keys,
                          size_t count,
                          const d_engine_get_options *options,
                          d_engine_answer **answer);

// Reads all keys in a range, as of one revision; d_engine_answer_key_values returns them. If that takes longer than
// servers keep the revision, usually ten minutes, it returns D_ENGINE_COMPACTED, unless through_compaction is set.
// options may be null. Free the answer.
int32_t d_engine_range(const d_engine_client *client,
                       d_engine_keys keys,
                       const d_engine_range_options *options,
                       d_engine_answer **answer);

// Reads one page of a range: up to the limit in the options, and at most 10000 keys and 1 MiB, or one larger key. cursor
// is null for the first page. For the next, pass the same keys and options, and d_engine_answer_cursor of this page. All
// pages are as of the revision of the first. Returns D_ENGINE_COMPACTED once the servers no longer keep that, unless
// through_compaction is set, and D_ENGINE_INVALID_ARGUMENT for a cursor that is not of this range. options may be null.
// Free the answer.
int32_t d_engine_range_page(const d_engine_client *client,
                            d_engine_keys keys,
                            const char *cursor,
                            const d_engine_range_options *options,
                            d_engine_answer **answer);

// Deletes a key; d_engine_answer_deleted says whether it existed. options and answer may be null; free the
// response.
int32_t d_engine_delete(const d_engine_client *client,
                        d_engine_bytes key,
                        const d_engine_delete_options *options,
                        d_engine_answer **answer);

// Atomically deletes the keys in a range; d_engine_answer_deleted returns their number. An empty prefix or bound,
// as from an unset variable, returns D_ENGINE_INVALID_ARGUMENT: for an open range, use d_engine_keys_from or
// d_engine_all_keys. options and answer may be null; free the answer.
int32_t d_engine_delete_range(const d_engine_client *client,
                              d_engine_keys keys,
                              const d_engine_delete_options *options,
                              d_engine_answer **answer);

// Sets key to value if it holds expected; a null expected means that the key must not exist. Otherwise it returns
// D_ENGINE_MISMATCH, and d_engine_answer_key_value returns the current value. options and answer may be null; free the
// answer.
int32_t d_engine_compare_and_swap(const d_engine_client *client,
                                  d_engine_bytes key,
                                  const d_engine_bytes *expected,
                                  d_engine_bytes value,
                                  const d_engine_swap_options *options,
                                  d_engine_answer **answer);

// Grants a lease that expires after ttl_ms (100 ms to one year) unless it is renewed; d_engine_answer_lease returns
// its ID. Keys that a put has attached to it are deleted when it ends. A timeout of 0 means the client's call
// timeout. Free the answer.
int32_t d_engine_lease_grant(const d_engine_client *client,
                             uint64_t ttl_ms,
                             uint64_t timeout_ms,
                             d_engine_answer **answer);

// Grants a lease as d_engine_lease_grant does, and renews it in the background. The kept lease is used like a lock:
// d_engine_lock_lease returns its ID, d_engine_lock_lost says whether it has ended, and d_engine_lock_release revokes it.
// Free it with d_engine_lock_free, which revokes it too. On failure it is null. answer may be null; otherwise free it.
int32_t d_engine_lease_keep(const d_engine_client *client,
                            uint64_t ttl_ms,
                            uint64_t timeout_ms,
                            d_engine_lock **kept,
                            d_engine_answer **answer);

// Renews a lease once, which resets its TTL. A timeout of 0 means the client's call timeout. answer may be null;
// otherwise free it.
int32_t d_engine_lease_renew(const d_engine_client *client,
                             uint64_t lease,
                             uint64_t timeout_ms,
                             d_engine_answer **answer);

// Revokes a lease and atomically deletes its keys; d_engine_answer_deleted returns their number. A timeout of 0
// means the client's call timeout. answer may be null; otherwise free it.
int32_t d_engine_lease_revoke(const d_engine_client *client,
                              uint64_t lease,
                              uint64_t timeout_ms,
                              d_engine_answer **answer);

// Acquires a lock; waiters acquire it in arrival order. Release it with d_engine_lock_release, then free it with
// d_engine_lock_free. On failure the lock is null. options and answer may be null; free the answer.
int32_t d_engine_lock_acquire(const d_engine_client *client,
                              d_engine_bytes name,
                              const d_engine_lock_options *options,
                              d_engine_lock **lock,
                              d_engine_answer **answer);

// Acquires a lock if it is free, and returns D_ENGINE_LOCKED if another client holds it, or if a semaphore has no free
// permit. The answer's message then names the holder. Otherwise as d_engine_lock_acquire.
int32_t d_engine_lock_now(const d_engine_client *client,
                          d_engine_bytes name,
                          const d_engine_lock_options *options,
                          d_engine_lock **lock,
                          d_engine_answer **answer);

// The fencing token of a lock; all zero if the lock is null or a kept lease.
d_engine_token d_engine_lock_token(const d_engine_lock *lock);

// The lease of a lock; 0 if the lock is null. Keys that a put attaches to it are deleted when the lock is released or lost.
uint64_t d_engine_lock_lease(const d_engine_lock *lock);

// D_ENGINE_HELD, D_ENGINE_RELEASED, or one of the D_ENGINE_LOST constants, to which later versions may add. It never
// waits. A lock that is null or was inherited by a fork is D_ENGINE_LOST_CLIENT_CLOSED.
int32_t d_engine_lock_state(const d_engine_lock *lock);

// Returns D_ENGINE_LEASE_NOT_FOUND if a lock was lost, with the reason in the answer's message, and D_ENGINE_OK if it
// is held or was released. It never waits. answer may be null; otherwise free it.
int32_t d_engine_lock_error(const d_engine_lock *lock, d_engine_answer **answer);

// Marks work as running under a lock or a run, until it is released, finished or freed. d_engine_client_close waits for
// that work, and never releases the lock while it runs. Returns D_ENGINE_LEASE_NOT_FOUND if the lock is not held, or the
// client is closing: the work must not begin then. answer may be null; otherwise free it.
int32_t d_engine_lock_begin_work(const d_engine_lock *lock,
                                 d_engine_answer **answer);

// Ends the work under a lock, and releases the lock in the background unless a release has begun. After the client was
// closed, it waits up to a second for that. Returns D_ENGINE_LEASE_NOT_FOUND if the lock was lost. Unlike
// d_engine_lock_error, it succeeds if a closing client has only told the work to stop. answer may be null; otherwise free
// it.
int32_t d_engine_lock_end_work(const d_engine_lock *lock,
                               d_engine_answer **answer);

// Keeps d_engine_client_close from waiting for the work under a lock. Call it before that work itself closes the
// client. The lock can still be released afterwards. Passing null has no effect.
void d_engine_lock_skip_wait(const d_engine_lock *lock);

// Whether a lock is no longer held: it was lost or released. Waits up to timeout_ms for that, and not at all with 0.
bool d_engine_lock_lost(const d_engine_lock *lock, uint64_t timeout_ms);

// Releases a lock, and returns once other clients can acquire it. A timeout of 0 means 5 seconds. Returns
// D_ENGINE_LEASE_NOT_FOUND if the lock had been lost, but succeeds if a closing client has only told its work to stop.
// After another failure the lock is no longer held either; call this function again to retry the release. answer may be
// null; otherwise free it.
int32_t d_engine_lock_release(const d_engine_lock *lock, uint64_t timeout_ms, d_engine_answer **answer);

// Frees a lock that no thread uses any more. If it was not released, it is released in the background; closing
// or freeing the client waits for that. Passing null has no effect.
void d_engine_lock_free(d_engine_lock *lock);

// Claims a job for the time for which it was scheduled, as Unix time in milliseconds. One caller wins that time, and no
// caller wins an earlier one afterwards. The winner gets a run, which is a lock: do the work, call d_engine_once_finish,
// and then d_engine_lock_free. Every other caller gets D_ENGINE_SKIPPED and a null run, and
// d_engine_answer_run_record says why. Returns D_ENGINE_FAILED_PRECONDITION if the time is more than a minute ahead of the
// cluster's clock. The name must be UTF-8. options and answer may be null; free the answer.
int32_t d_engine_once(const d_engine_client *client,
                      d_engine_bytes name,
                      uint64_t scheduled_ms,
                      const d_engine_once_options *options,
                      d_engine_lock **run,
                      d_engine_answer **answer);

// Records the result of a run, and releases it as d_engine_lock_release does. error says why the run failed, and is null
// if it succeeded. A run that is released or freed without this call is abandoned. A timeout of 0 means the client's
// call timeout. answer may be null; otherwise free it.
int32_t d_engine_once_finish(const d_engine_lock *run,
                             const char *error,
                             uint64_t timeout_ms,
                             d_engine_answer **answer);

// The job's last run after d_engine_once, whether or not the caller has won; all zero for any other answer. Its texts are
// valid until the answer is freed.
d_engine_run_record d_engine_answer_run_record(const d_engine_answer *answer);

// The warning that the client has logged about a claim of d_engine_once, without a terminating zero: the missed times
// that a winner has found, or a skip whose time is neither running nor has succeeded. Empty if there is none. Valid until
// the answer is freed.
d_engine_bytes d_engine_answer_run_warning(const d_engine_answer *answer);

// Opens a queue for operations of a client, which may be freed before the queue. Free the queue with
// d_engine_queue_free; on failure it is null.
int32_t d_engine_queue_new(const d_engine_client *client, d_engine_queue **queue);

// Starts the operations of an encoded OperationBatch, which is copied. The caller chooses their IDs, none of them 0
// or in flight; each operation has one response with its ID. A cancel cancels the operation with its ID, and has no
// response of its own. On failure no operation was accepted. After D_ENGINE_QUEUE_FULL, drain the queue before you
// submit again; cancellations in the batch were still accepted.
int32_t d_engine_queue_submit(const d_engine_queue *queue, d_engine_bytes operations);

// Takes all responses that are ready, waiting up to timeout_ms for the first. Returns D_ENGINE_CLOSED once the
// queue is closed and all responses were drained.
int32_t d_engine_queue_drain(const d_engine_queue *queue, uint64_t timeout_ms, d_engine_answers *answers);

// Like d_engine_queue_submit, but if the batch is one request of pipeline.proto, waits up to timeout_ms for its
// response. This is faster for a caller that makes one request at a time. A response that arrives in time is returned
// in answers, as by d_engine_queue_drain, and does not enter the queue. Otherwise, and for any other batch,
// answers->len is 0 and the responses are drained as usual. A cancel has no effect on the request until this returns.
// The errors are those of d_engine_queue_submit; they leave answers unchanged.
int32_t d_engine_queue_submit_and_wait(const d_engine_queue *queue,
                                       d_engine_bytes operations,
                                       uint64_t timeout_ms,
                                       d_engine_answers *answers);

// Frees the responses of the last drain into this struct. Call it once no further drain uses the struct.
void d_engine_answers_free(d_engine_answers *answers);

// The file descriptor for an event loop: readable as long as d_engine_queue_drain has something to return. Only poll
// it; do not read or close it. -1 after a fork.
int32_t d_engine_queue_descriptor(const d_engine_queue *queue);

// Rejects further operations. Those in flight still get their responses; then d_engine_queue_drain returns
// D_ENGINE_CLOSED.
int32_t d_engine_queue_close(const d_engine_queue *queue);

// Frees a queue that no thread uses any more; operations in flight are abandoned. Passing null has no effect.
void d_engine_queue_free(d_engine_queue *queue);

// Keeps a key present until the registration is closed or freed. Waits through any outage until the key is written,
// and takes over an existing key. options and answer may be null; free the answer. On failure the registration is
// null; otherwise free it with d_engine_registration_free, before or after the client.
int32_t d_engine_register(const d_engine_client *client,
                          d_engine_bytes key,
                          d_engine_bytes value,
                          const d_engine_register_options *options,
                          d_engine_registration **registration,
                          d_engine_answer **answer);

// Sets the value, without waiting. It is written as soon as the cluster is reachable. answer may be null; otherwise
// free it.
int32_t d_engine_registration_update(const d_engine_registration *registration,
                                     d_engine_bytes value,
                                     d_engine_answer **answer);

// Waits up to timeout_ms until the key exists with the latest value; otherwise returns D_ENGINE_DEADLINE_EXCEEDED.
// Fails at once while the registration is superseded, has failed or is closed. answer may be null; otherwise free it.
int32_t d_engine_registration_wait(const d_engine_registration *registration,
                                   uint64_t timeout_ms,
                                   d_engine_answer **answer);

// Returns one of the D_ENGINE_REGISTRATION constants, without waiting. error may be null. Otherwise it is set to the
// cause if the registration is superseded or has failed, and to null if not; free it.
int32_t d_engine_registration_state(const d_engine_registration *registration, d_engine_answer **error);

// Waits up to timeout_ms until the state differs from known or is D_ENGINE_REGISTRATION_CLOSED, and then returns the
// current state. A brief state may be skipped.
int32_t d_engine_registration_next_state(const d_engine_registration *registration, int32_t known, uint64_t timeout_ms);

// Deletes the key unless another owner has written it, and waits for that. A timeout of 0 means 5 seconds. After a
// failure the registration is closed too, and the key is deleted later or expires. answer may be null; otherwise
// free it.
int32_t d_engine_registration_close(const d_engine_registration *registration,
                                    uint64_t timeout_ms,
                                    d_engine_answer **answer);

// Frees a registration that no thread uses any more. If it was not closed, it is closed now, without waiting for the
// servers. Passing null has no effect.
void d_engine_registration_free(d_engine_registration *registration);

// Returns -1 if token is older than other, 1 if it is newer, and 0 if they are equal.
int32_t d_engine_token_compare(d_engine_token token, d_engine_token other);

// Writes a token as zero-terminated text, such as "42", into a buffer of size bytes. Returns false, and writes
// nothing, if the buffer is null or too small. D_ENGINE_TOKEN_TEXT_SIZE is always enough.
bool d_engine_token_format(d_engine_token token, char *buffer, size_t size);

// Parses the text of a token. Returns false, and leaves token unchanged, if an argument is null or the text is not a
// decimal integer. The form "1.42" of releases up to 0.8.0 is accepted too; without it, the epoch is 0.
bool d_engine_token_parse(const char *text, d_engine_token *token);

// Makes the following blocking requests of the calling thread, on any client, part of a trace: the spans of the servers
// become children of the span in traceparent, a W3C Trace Context header such as
// "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01". The string is not kept. A null or empty string ends
// tracing. So does a malformed one, for which this returns D_ENGINE_INVALID_ARGUMENT. Queues are not affected: their
// operations have a trace field.
int32_t d_engine_set_traceparent(const char *traceparent);

// Creates an empty transaction. Add conditions and operations, call d_engine_txn_commit, and then d_engine_txn_free.
d_engine_txn *d_engine_txn_new(void);

// Adds a condition on the value of a key, in byte order. relation is D_ENGINE_EQUAL, D_ENGINE_NOT_EQUAL, D_ENGINE_LESS
// or D_ENGINE_GREATER. For a missing key, only D_ENGINE_NOT_EQUAL holds.
void d_engine_txn_if_value(d_engine_txn *txn, d_engine_bytes key, int32_t relation, d_engine_bytes value);

// Adds a condition on the version of a key, which is 0 if the key does not exist.
void d_engine_txn_if_version(d_engine_txn *txn, d_engine_bytes key, int32_t relation, uint64_t version);

// Adds a condition on the revision that created a key, which is 0 if the key does not exist.
void d_engine_txn_if_create_revision(d_engine_txn *txn, d_engine_bytes key, int32_t relation, uint64_t revision);

// Adds a condition on the revision that last changed a key, which is 0 if the key does not exist.
void d_engine_txn_if_mod_revision(d_engine_txn *txn, d_engine_bytes key, int32_t relation, uint64_t revision);

// Adds a condition on the lease of a key, which is 0 if the key has none or does not exist.
void d_engine_txn_if_lease(d_engine_txn *txn, d_engine_bytes key, int32_t relation, uint64_t lease);

// Adds the condition that a lock, a permit, a leadership or a run is still held when the cluster applies the
// transaction. A null lock and a kept lease are invalid arguments.
void d_engine_txn_if_held(d_engine_txn *txn, const d_engine_lock *lock);

// Begins the second branch: the operations that are added from now on run only if a condition is false. Those that were
// added before run only if all conditions hold.
void d_engine_txn_otherwise(d_engine_txn *txn);

// Adds a put, as d_engine_put. options may be null, and must have no timeout.
void d_engine_txn_put(d_engine_txn *txn, d_engine_bytes key, d_engine_bytes value, const d_engine_put_options *options);

// Adds a read of a key, as d_engine_get. It sees the writes of earlier operations.
void d_engine_txn_get(d_engine_txn *txn, d_engine_bytes key);

// Adds a read of a range, as d_engine_range. All ranges together must fit into one page. A later deletion must not overlap
// the range: use its return_previous instead. options may be null, and may set only limit, descending and keys_only.
void d_engine_txn_range(d_engine_txn *txn,
                        d_engine_keys keys,
                        const d_engine_range_options *options);

// Adds a deletion of a key, as d_engine_delete. options may be null, and must have no timeout.
void d_engine_txn_delete(d_engine_txn *txn, d_engine_bytes key, const d_engine_delete_options *options);

// Adds a deletion of a range, as d_engine_delete_range. options may be null, and must have no timeout.
void d_engine_txn_delete_range(d_engine_txn *txn, d_engine_keys keys, const d_engine_delete_options *options);

// Adds an increment, as d_engine_increment. If it fails, the whole transaction fails with its error and changes nothing.
// options may be null, and must have no timeout.
void d_engine_txn_increment(d_engine_txn *txn,
                            d_engine_bytes key,
                            int64_t delta,
                            const d_engine_increment_options *options);

// Adds a copy of another transaction as one operation, to a depth of 8. The caller still frees nested. Its result has
// the code D_ENGINE_MISMATCH if one of its own conditions was false, which does not affect the outer transaction.
void d_engine_txn_nest(d_engine_txn *txn, const d_engine_txn *nested);

// Applies a transaction atomically. Returns D_ENGINE_OK if all conditions held, and D_ENGINE_MISMATCH if not: then only
// the operations after d_engine_txn_otherwise were applied, and the outcome is D_ENGINE_APPLIED if they include a write.
// If a range did not fit into the response, the transaction was applied, but this and that range's result are
// D_ENGINE_INVALID_ARGUMENT. A transaction can be committed again. options and answer may be null; free the answer.
int32_t d_engine_txn_commit(const d_engine_client *client,
                            const d_engine_txn *txn,
                            const d_engine_txn_options *options,
                            d_engine_answer **answer);

// The result of one operation of a transaction, which reads like the answer of the same call outside a transaction.
// index counts the operations of both branches, from 0, in the order in which they were added. Returns null if that
// operation has not run. The result is valid until the answer is freed; do not free it.
const d_engine_answer *d_engine_answer_result(const d_engine_answer *answer, size_t index);

// Frees a transaction. Passing null has no effect.
void d_engine_txn_free(d_engine_txn *txn);

// Opens a watch, which delivers every change from then on. options and answer may be null; free the response. On
// failure the watch is null; otherwise free it with d_engine_watch_free, before or after the client.
int32_t d_engine_watch_open(const d_engine_client *client,
                            d_engine_keys keys,
                            const d_engine_watch_options *options,
                            d_engine_watch **watch,
                            d_engine_answer **answer);

// Reads the keys of a range, and opens a watch that begins right after that snapshot, so no change is missed or seen twice.
// d_engine_answer_key_values returns the keys. The options from_revision and keys_only are rejected. Otherwise as
// d_engine_watch_open.
int32_t d_engine_watch_from_snapshot(const d_engine_client *client,
                                     d_engine_keys keys,
                                     const d_engine_watch_options *options,
                                     d_engine_watch **watch,
                                     d_engine_answer **answer);

// Waits up to timeout_ms for the next changes: d_engine_answer_events returns at least one, and
// d_engine_answer_revision the revision up to which all changes were delivered. D_ENGINE_DEADLINE_EXCEEDED means
// that there were no changes, and none is lost. Any other error ends the watch. Free the answer.
int32_t d_engine_watch_next(const d_engine_watch *watch, uint64_t timeout_ms, d_engine_answer **answer);

// The revision up to which a watch has delivered all changes. It also advances while d_engine_watch_next waits and
// only other keys change. To resume later, even in another process, open a watch with from_revision set to the next
// revision.
uint64_t d_engine_watch_cursor(const d_engine_watch *watch);

// Ends and frees a watch that no thread uses any more. Passing null has no effect.
void d_engine_watch_free(d_engine_watch *watch);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* D_ENGINE_H */

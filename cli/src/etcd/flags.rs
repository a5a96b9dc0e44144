//! The flags of etcd 3.4 to 3.7, and how each is treated.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// `translate` reads it.
    Translated,
    /// It has no meaning here, or d-engine's fixed behaviour is at least as safe.
    Ignored,
    /// It affects safety or security and cannot be honoured: unless it is disabled, the server does not start. With the
    /// reason and the remedy.
    Unsupported(&'static str),
}

use Treatment::{Ignored, Translated, Unsupported};

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// Without dashes in front.
    pub(super) name: &'static str,
    /// Whether it is a boolean, which takes a value only after `=`.
    pub(super) is_switch: bool,
    pub(super) treatment: Treatment,
}

/// Names, separated by spaces. A `?` marks a boolean. `allow-tokens-without-ttl` is d-engine's own, and makes tokens
/// never expire.
const FLAGS: [(Treatment, &str); 4] = [
    (
        Translated,
        "force-new-cluster? wal-dir \
         name data-dir config-file listen-client-urls listen-client-http-urls advertise-client-urls listen-peer-urls \
         initial-advertise-peer-urls initial-cluster initial-cluster-state listen-metrics-urls discovery discovery-srv \
         discovery-endpoints strict-reconfig-check? heartbeat-interval election-timeout snapshot-count \
         snapshot-catchup-entries quota-backend-bytes max-txn-ops max-request-bytes max-concurrent-streams \
         auto-compaction-mode auto-compaction-retention watch-progress-notify-interval corrupt-check-time cert-file \
         key-file trusted-ca-file client-cert-auth? auto-tls? peer-cert-file peer-key-file peer-trusted-ca-file \
         peer-client-cert-auth? peer-auto-tls? peer-cert-allowed-cn peer-cert-allowed-hostname \
         peer-client-cert-file peer-client-key-file client-crl-file peer-crl-file \
         peer-skip-client-san-verification? cipher-suites tls-min-version tls-max-version host-whitelist \
         enable-grpc-gateway? auth-token auth-token-ttl allow-tokens-without-ttl? bcrypt-cost log-level log-format debug? \
         enable-distributed-tracing? distributed-tracing-address distributed-tracing-sampling-rate",
    ),
    (
        Ignored,
        "initial-cluster-token max-snapshots max-wals memory-mlock? initial-election-tick-advance? pre-vote? \
         backend-bbolt-freelist-type backend-batch-interval backend-batch-limit bootstrap-defrag-threshold-megabytes \
         grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout socket-reuse-port? \
         socket-reuse-address? raft-read-timeout raft-write-timeout feature-gates max-learners unsafe-no-fsync? \
         discovery-token discovery-dial-timeout discovery-request-timeout discovery-keepalive-time \
         discovery-keepalive-timeout discovery-insecure-transport? discovery-insecure-skip-tls-verify? discovery-cert \
         discovery-key discovery-cacert discovery-user discovery-password discovery-fallback discovery-proxy \
         discovery-srv-name enable-v2? enable-v2v3 v2-deprecation client-cert-file client-key-file \
         self-signed-cert-validity cors enable-pprof? metrics logger log-outputs log-output log-package-levels \
         enable-log-rotation? log-rotation-config-json warning-unary-request-duration warning-apply-duration \
         distributed-tracing-service-name distributed-tracing-instance-id compact-hash-check-time \
         compact-hash-check-enabled? initial-corrupt-check? compaction-batch-limit compaction-sleep-interval \
         downgrade-check-time enable-lease-checkpoint? enable-lease-checkpoint-persist? \
         txn-mode-write-with-shared-buffer? stop-grpc-service-on-defrag? wait-cluster-ready-timeout proxy-failure-wait \
         proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout",
    ),
    (
        Unsupported(
            "clients cannot be restricted by host name; give the allowed clients a CA of their own, or set \
             --client-cert-auth and list their common names in tls.access_file, and remove this setting",
        ),
        "client-cert-allowed-hostname",
    ),
    (Unsupported("d-engine is not a proxy; point the clients at the members"), "proxy"),
];

pub(super) fn all() -> impl Iterator<Item = Flag> {
    FLAGS.into_iter().flat_map(|(treatment, names)| {
        let flag = move |name: &'static str| Flag {
            name: name.trim_end_matches('?'),
            is_switch: name.ends_with('?'),
            treatment,
        };
        names.split_whitespace().map(flag)
    })
}

/// The flag of this name. Older releases have many of them with the prefix `experimental-`.
pub(super) fn find(name: &str) -> Option<Flag> {
    let name = match name.strip_prefix("experimental-").unwrap_or(name) {
        "snapshot-catch-up-entries" => "snapshot-catchup-entries",
        name => name,
    };
    all().find(|flag| flag.name == name)
}

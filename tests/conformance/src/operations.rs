//! The operations of the drivers, with the names of their arguments. The README describes their answers.

/// Arguments that every read accepts.
const READ: [&str; 3] = ["consistency", "min_revision", "revision"];

/// Name, arguments, and whether it is a read.
type Operation = (&'static str, &'static [&'static str], bool);

const OPERATIONS: &[Operation] = &[
    ("put", &["key", "value", "lease", "ttl_ms", "return_previous", "traceparent"], false),
    ("get", &["key"], true),
    ("get_many", &["keys"], true),
    ("get_values", &["keys"], true),
    ("range", &["start", "end", "limit", "descending", "keys_only"], true),
    ("range_page", &["start", "end", "limit", "cursor"], false),
    ("history", &["key", "prefix", "after_revision", "limit"], true),
    ("history_page", &["key", "prefix", "after_revision", "limit", "cursor"], false),
    ("count", &["start", "end"], true),
    ("delete", &["key", "return_previous"], false),
    ("delete_range", &["start", "end", "prefix", "all", "return_previous"], false),
    ("compare_and_swap", &["key", "expected", "value", "ttl_ms"], false),
    ("put_if", &["key", "value", "if_revision", "if_absent", "lease", "ttl_ms"], false),
    ("delete_if", &["key", "if_revision"], false),
    ("update_key", &["key", "work", "value", "ttl_ms", "interfere"], false),
    ("increment", &["key", "delta", "min", "max", "ttl_ms"], false),
    ("txn", &["compare", "then", "otherwise"], false),
    ("lease_grant", &["ttl_ms", "lease"], false),
    ("lease_renew", &["lease"], false),
    ("lease_revoke", &["lease"], false),
    ("lease_time_to_live", &["lease"], true),
    ("watch", &["start", "end", "from_revision", "previous", "no_puts", "no_deletes"], false),
    ("next", &["handle"], false),
    ("keep_lease", &["ttl_ms", "block"], false),
    ("lock", &["name", "ttl_ms", "now", "permits", "label", "block"], false),
    ("campaign", &["name", "value", "ttl_ms", "block"], false),
    ("lead", &["name", "value", "key", "work", "ttl_ms"], false),
    ("once", &["name", "scheduled_ms", "ttl_ms", "label", "overlap", "takeover", "block"], false),
    ("finish", &["handle", "failed", "error", "block"], false),
    ("proclaim", &["handle", "value"], false),
    ("leader", &["name"], false),
    ("lock_status", &["name"], false),
    ("jobs", &["name"], false),
    ("readiness", &[], false),
    ("lost", &["handle"], false),
    ("stopped", &["handle"], false),
    ("state", &["handle"], false),
    ("token", &["text", "other"], false),
    ("register", &["key", "value", "ttl_ms"], false),
    ("update", &["handle", "value"], false),
    ("wait_registered", &["handle"], false),
    ("registration_state", &["handle", "until"], false),
    ("cache", &["start", "end", "lazy"], false),
    ("cached", &["handle", "wait", "key"], false),
    ("watch_cache", &["handle"], false),
    ("release", &["handle"], false),
];

/// Whether there is an operation of this name.
#[must_use]
pub fn exists(name: &str) -> bool {
    OPERATIONS.iter().any(|(known, ..)| *known == name)
}

/// Whether the operation of this name takes such an argument.
#[must_use]
pub fn takes(name: &str, argument: &str) -> bool {
    let found = OPERATIONS.iter().find(|(known, ..)| *known == name);
    found.is_some_and(|(_, arguments, reads)| arguments.contains(&argument) || *reads && READ.contains(&argument))
}

/// Whether the operation is about a range of keys. Without an explicit one, it covers all keys of its scenario.
#[must_use]
pub fn has_interval(name: &str) -> bool {
    takes(name, "start")
}

//! Explains a read that fails because one value does not fit in a response. Only etcd's API, or a restore of etcd's
//! data, can store such a value.

use d_engine_cli_common::kv_file::escape_key;
use d_engine_client::{Error, ErrorCause};
use d_engine_proto::limits;

/// Whether the server has rejected a response as too large.
pub(super) fn is_cause_of(error: &Error) -> bool {
    error.cause() == Some(ErrorCause::ResponseTooLarge)
}

/// The cause and the remedy. The server's advice, to ask for fewer keys, does not help with a single key.
pub(super) fn explain(key: &[u8]) -> String {
    format!(
        "the value of key {} does not fit in a response of {} bytes (answer_bytes_max). Read it with `etcdctl get`, and \
         then split or delete it",
        escape_key(key),
        limits::ANSWER_BYTES_MAX
    )
}

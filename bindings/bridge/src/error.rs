//! Errors of the bridge itself, as opposed to those of the Rust client.

/// Why the bridge rejected its input. Nothing was executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BridgeError {
    /// The client or the queue was closed.
    #[error("the client or one of its resources was closed")]
    Closed,
    /// The client or the queue belongs to another process.
    #[error(
        "the client was created in process {created_in} and cannot be used in its fork, process {used_in}: create a new \
         client after the fork"
    )]
    Forked {
        /// The process that created it.
        created_in: u32,
        /// The process that uses it.
        used_in: u32,
    },
    /// Too many operations are in flight or wait to be drained.
    #[error("{operations} operations are in flight or wait to be drained: drain the queue, then submit again")]
    Full {
        /// The number of those operations.
        operations: usize,
    },
    /// The bytes are not an encoded batch of operations.
    #[error("the operations cannot be decoded: {0}")]
    Malformed(String),
    /// The options of a client are malformed, or contradict each other.
    #[error("the client's options are invalid: {0}")]
    InvalidOptions(String),
    /// The system has no threads, memory or descriptors left.
    #[error("the client's runtime cannot start: {0}")]
    NoRuntime(String),
}

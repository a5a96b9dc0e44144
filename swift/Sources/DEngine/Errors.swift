import Foundation

/// The error of a request.
///
/// ``Client`` says what a cancelled task throws.
public struct DEngineError: Error, Sendable {
    /// The kind of the error, for callers to act on.
    public var kind: Kind {
        get { Kind(code: code) }
        set { code = newValue.rawValue }
    }
    /// The number of the error, as the error reference lists it. It tells apart the errors whose ``kind`` is
    /// ``Kind/unrecognized``.
    public var code: Int32
    /// What tells this error apart from others of its ``kind``, such as a full quota from a full disk. Most errors have
    /// none.
    public var errorCause: Cause?
    /// Whether a write was applied. Failed reads are always ``Outcome/notApplied``.
    public var outcome: Outcome
    /// The cause, the outcome and the remedy. It is meant for humans, and may change.
    public var message: String
    /// With ``Kind/compacted``, the oldest available revision; with ``Kind/behind`` and ``Kind/futureRevision``, the
    /// one that the node had applied; otherwise 0.
    public var revision: UInt64
    /// Whether the request was denied because the user's roles, or the client's certificate, lack a permission. The
    /// ``kind`` is then ``Kind/failedPrecondition``. Missing or invalid credentials are ``Kind/unauthenticated``.
    public var isPermissionDenied = false
    /// Whether the same request may succeed later, and cannot take effect twice.
    public var isRetryable = false
    /// How long the server has asked to wait before a retry, if it has.
    public var retryAfter: Duration?
    /// If a loss has failed a closure such as that of `withLock`, the error that the closure threw, if any.
    public var cause: (any Error)?

    /// Creates an error, for example in an application's tests.
    public init(_ kind: Kind, _ outcome: Outcome, _ message: String, revision: UInt64 = 0) {
        self.code = kind.rawValue
        self.outcome = outcome
        self.message = message
        self.revision = revision
    }

    /// Whether a failed request took effect.
    public enum Outcome: Int32, Sendable {
        /// The request was not applied and never will be.
        case notApplied = 1
        /// The request took effect; only the response failed.
        case applied = 2
        /// The request may have been applied, or may still be applied later. Read the key before writing it again.
        case unknown = 3
    }
}

extension DEngineError: CustomStringConvertible, LocalizedError {
    /// The message.
    public var description: String { message }
    /// The message.
    public var errorDescription: String? { message }
}

extension DEngineError.Outcome: CustomStringConvertible {
    /// The outcome in words.
    public var description: String {
        switch self {
        case .notApplied: "not applied"
        case .applied: "applied"
        case .unknown: "unknown"
        }
    }
}

extension DEngineError: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try OperationErrorMessage(bytes)
        self.init(.unrecognized, .unknown, read.message)
        if let bytes = read.detail {
            let detail = try ErrorDetailMessage(bytes)
            code = Int32(truncatingIfNeeded: detail.code)
            outcome =
                switch OutcomeValue(rawValue: detail.outcome) {
                case .notApplied: .notApplied
                case .applied: .applied
                case .unknown, nil: .unknown
                }
            errorCause = Cause(rawValue: Int32(truncatingIfNeeded: detail.errorCause))
            revision = detail.revision
            isPermissionDenied = detail.permissionDenied
            isRetryable = detail.retrySafe
            retryAfter = detail.backoffMs == 0 ? nil : .milliseconds(detail.backoffMs)
        }
    }
}

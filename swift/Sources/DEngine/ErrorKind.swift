// Generated from proto/vocabulary.toml by `make generate`; change it there.

extension DEngineError {
    /// What a call can fail with. The numbers are the same in every language. Later versions add kinds, so a
    /// `switch` needs a `default`.
    public struct Kind: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
        /// The number of the kind.
        public let rawValue: Int32

        /// The kind with this number.
        public init(rawValue: Int32) { self.rawValue = rawValue }

        /// The kind of an error with this code, or ``unrecognized`` if this version does not know the code.
        public init(code: Int32) { self = Self.names[code] == nil ? .unrecognized : Self(rawValue: code) }

        /// The name of the kind, such as `leaseNotFound`.
        public var description: String { Self.names[rawValue] ?? String(rawValue) }

        /// The request is malformed or exceeds a fixed limit of the data model.
        public static let invalidArgument = Kind(rawValue: 1)
        /// The request needs the leader, and this node is not the leader.
        public static let notLeader = Kind(rawValue: 2)
        /// The cluster has no leader or no quorum, or the node is starting, stopping or unreachable.
        public static let unavailable = Kind(rawValue: 3)
        /// The request timed out before a response arrived.
        public static let deadlineExceeded = Kind(rawValue: 4)
        /// A limit or quota is exceeded, such as the request size or the storage quota; the message names it.
        public static let resourceExhausted = Kind(rawValue: 5)
        /// The requested revision has been compacted.
        public static let compacted = Kind(rawValue: 6)
        /// The requested revision is newer than the current revision.
        public static let futureRevision = Kind(rawValue: 7)
        /// The node did not reach the requested minimum revision before the deadline.
        public static let behind = Kind(rawValue: 8)
        /// Leadership was lost after the write was accepted; the next leader may still commit it.
        public static let leadershipLost = Kind(rawValue: 9)
        /// Permission is denied, or the server's configuration or the cluster's state does not allow the request.
        public static let failedPrecondition = Kind(rawValue: 10)
        /// The responding node belongs to another cluster or restore epoch, or is not the expected node.
        public static let wrongCluster = Kind(rawValue: 11)
        /// The server does not implement the operation.
        public static let unsupported = Kind(rawValue: 12)
        /// The node stopped because of an internal error, such as a disk failure, or the client library failed.
        public static let `internal` = Kind(rawValue: 13)
        /// The lease does not exist: it has expired, was revoked, or was never granted.
        public static let leaseNotFound = Kind(rawValue: 14)
        /// A lease with this ID already exists.
        public static let leaseExists = Kind(rawValue: 15)
        /// The session does not exist: it was idle for longer than its TTL, or was closed.
        public static let sessionExpired = Kind(rawValue: 16)
        /// The request was already processed; its response was acknowledged or too large, and is no longer kept.
        public static let alreadyAcknowledged = Kind(rawValue: 17)
        /// The caller cancelled the operation.
        public static let cancelled = Kind(rawValue: 18)
        /// Authentication is enabled and the request has no valid credentials.
        public static let unauthenticated = Kind(rawValue: 19)
        /// The key to increment does not hold a signed 64-bit integer in decimal text.
        public static let notANumber = Kind(rawValue: 20)
        /// The result of the increment does not fit in a signed 64-bit integer.
        public static let counterOverflow = Kind(rawValue: 21)
        /// The result of the increment would be below its minimum or above its maximum.
        public static let outOfBounds = Kind(rawValue: 22)
        /// The client or one of its resources was closed, or the client's runtime has shut down.
        public static let closed = Kind(rawValue: 100)
        /// The server sent an error code that this version of the client does not know.
        public static let unrecognized = Kind(rawValue: 101)
        /// The client's queue of operations is full.
        public static let queueFull = Kind(rawValue: 102)
        /// The client was created before the process forked, and the child process uses it.
        public static let usedAfterFork = Kind(rawValue: 103)
        /// The lock is already held, and the request does not wait for it.
        public static let locked = Kind(rawValue: 104)
        /// The condition of a write did not hold, so that write was not made.
        public static let mismatch = Kind(rawValue: 105)

        private static let names: [Int32: String] = [
            1: "invalidArgument",
            2: "notLeader",
            3: "unavailable",
            4: "deadlineExceeded",
            5: "resourceExhausted",
            6: "compacted",
            7: "futureRevision",
            8: "behind",
            9: "leadershipLost",
            10: "failedPrecondition",
            11: "wrongCluster",
            12: "unsupported",
            13: "internal",
            14: "leaseNotFound",
            15: "leaseExists",
            16: "sessionExpired",
            17: "alreadyAcknowledged",
            18: "cancelled",
            19: "unauthenticated",
            20: "notANumber",
            21: "counterOverflow",
            22: "outOfBounds",
            100: "closed",
            101: "unrecognized",
            102: "queueFull",
            103: "usedAfterFork",
            104: "locked",
            105: "mismatch",
        ]
    }

    /// Tells apart errors with the same code, such as a full quota and a full disk.
    /// Later versions add causes, so a `switch` needs a `default`.
    public struct Cause: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
        /// The number of the cause, which is the same in every language.
        public let rawValue: Int32

        /// The cause with this number, or `nil` if this version does not know it.
        public init?(rawValue: Int32) {
            guard Self.names[rawValue] != nil else { return nil }
            self.rawValue = rawValue
        }

        private init(_ number: Int32) { rawValue = number }

        /// The name of the cause, such as `quotaExceeded`.
        public var description: String { Self.names[rawValue] ?? String(rawValue) }

        /// The store has reached its storage quota, and the write would make it larger.
        public static let quotaExceeded = Cause(1)
        /// The disk of a member is nearly full, and the request needs more space.
        public static let diskFull = Cause(2)
        /// A member has no memory for a larger store.
        public static let memoryFull = Cause(3)
        /// The response would be larger than `answer_bytes_max`.
        public static let responseTooLarge = Cause(4)
        /// The node serves other hosts only over TLS, and with a certificate or a user.
        public static let hostDenied = Cause(5)
        /// Too many authentication attempts from the client's address have failed.
        public static let loginThrottled = Cause(6)
        /// Too many clients are authenticating at the same time.
        public static let loginOverloaded = Cause(7)
        /// A member without a quorum finds the password wrong, but may have missed a password change.
        public static let passwordUnconfirmed = Cause(8)
        /// The member that received the request does not know its operation.
        public static let unknownOperation = Cause(9)
        /// Members responded, but none of them named a leader in time.
        public static let noLeader = Cause(100)
        /// The login that the request needs did not finish in time.
        public static let loginTimedOut = Cause(101)
        /// The member could not complete the login that the request needs, for example without a quorum.
        public static let loginUnavailable = Cause(102)
        /// The Tokio runtime in which the Rust client was built is not running.
        public static let runtimeStalled = Cause(103)
        /// The server asks for a client certificate, and the client has none.
        public static let certificateRequired = Cause(104)
        /// The server rejected the client certificate, because it is revoked.
        public static let certificateRevoked = Cause(105)
        /// The server rejected the client certificate, for example because it has expired.
        public static let certificateRejected = Cause(106)
        /// The client rejected the server's certificate, or the TLS settings of the two sides do not match.
        public static let tlsFailed = Cause(107)
        /// The DNS lookup of a node's host name failed, or has not finished.
        public static let dnsFailed = Cause(108)
        /// A service that does not speak gRPC responds at the endpoint.
        public static let wrongPort = Cause(109)
        /// A lock, a leadership, a job run or a kept lease is no longer held.
        public static let holdLost = Cause(110)

        private static let names: [Int32: String] = [
            1: "quotaExceeded",
            2: "diskFull",
            3: "memoryFull",
            4: "responseTooLarge",
            5: "hostDenied",
            6: "loginThrottled",
            7: "loginOverloaded",
            8: "passwordUnconfirmed",
            9: "unknownOperation",
            100: "noLeader",
            101: "loginTimedOut",
            102: "loginUnavailable",
            103: "runtimeStalled",
            104: "certificateRequired",
            105: "certificateRevoked",
            106: "certificateRejected",
            107: "tlsFailed",
            108: "dnsFailed",
            109: "wrongPort",
            110: "holdLost",
        ]
    }
}

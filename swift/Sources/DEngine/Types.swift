import Foundation

/// The types of keys and values: `String`, which is stored as UTF-8, and `Data`.
public protocol DEngineBytes: Sendable {
    /// The bytes.
    var dEngineBytes: Data { get }
}

extension String: DEngineBytes {
    /// The text as UTF-8.
    public var dEngineBytes: Data { Data(utf8) }
}

extension Data: DEngineBytes {
    /// These bytes.
    public var dEngineBytes: Data { self }
}

/// The responding node, and the revision of the store.
public struct Header: Sendable, Hashable {
    /// The cluster ID.
    public internal(set) var clusterID: UInt64 = 0
    /// The restore epoch: 0 at first, raised by each restore from a snapshot.
    public internal(set) var epoch: UInt64 = 0
    /// The revision of a write, or the revision that a read reflects.
    public internal(set) var revision: UInt64 = 0
    /// The responding node.
    public internal(set) var nodeID: UInt32 = 0
    /// The term of the node.
    public internal(set) var term: UInt64 = 0
}

/// A key and its value, as of one revision.
public struct KeyValue: Sendable, Hashable {
    /// The key.
    public var key = Data()
    /// The value.
    public var value = Data()
    /// The revision that created the key.
    public var createRevision: UInt64 = 0
    /// The revision that last changed it.
    public var modRevision: UInt64 = 0
    /// The number of changes since it was created; 1 for a new key.
    public var version: UInt64 = 0
    /// The lease that the key is attached to.
    public var lease: UInt64?

    init() {}

    /// Creates a key and its value, for example in an application's tests.
    public init(
        key: some DEngineBytes, value: some DEngineBytes, createRevision: UInt64 = 1, modRevision: UInt64 = 1,
        version: UInt64 = 1, lease: UInt64? = nil
    ) {
        self.key = key.dEngineBytes
        self.value = value.dEngineBytes
        self.createRevision = createRevision
        self.modRevision = modRevision
        self.version = version
        self.lease = lease
    }
}

/// A range of keys, in byte order.
///
/// An empty prefix, start or end means no bound in a read. In a deletion, it throws
/// ``DEngineError/Kind/invalidArgument``, because it usually comes from a variable that is not set. To delete without a
/// bound, use ``all`` or ``from(_:)``.
public struct KeyRange: Sendable, Hashable {
    /// The bounds: `start` is inclusive, `end` exclusive; empty: no bound.
    var start = Data()
    var end = Data()
    /// Whether the application has asked for a range without an end.
    var isUnbounded = false

    /// Every key.
    public static let all = KeyRange(isUnbounded: true)

    /// The interval of one key.
    public static func key(_ key: some DEngineBytes) -> KeyRange {
        KeyRange(start: key.dEngineBytes, end: key.dEngineBytes + [0])
    }

    /// The keys that begin with `prefix`.
    public static func prefix(_ prefix: some DEngineBytes) -> KeyRange {
        let start = prefix.dEngineBytes
        // The end is the prefix up to its last byte below 0xff, which is incremented. Without such a byte there is no
        // end.
        var end = Data(start)
        while end.last == 0xff {
            end.removeLast()
        }
        if let last = end.popLast() {
            end.append(last + 1)
        }
        return KeyRange(start: start, end: end, isUnbounded: end.isEmpty && !start.isEmpty)
    }

    /// The keys from `start` (inclusive), with no upper bound.
    public static func from(_ start: some DEngineBytes) -> KeyRange {
        KeyRange(start: start.dEngineBytes, isUnbounded: !start.dEngineBytes.isEmpty)
    }

    /// The keys from `start` (inclusive) to `end` (exclusive).
    public static func between(_ start: some DEngineBytes, _ end: some DEngineBytes) -> KeyRange {
        KeyRange(start: start.dEngineBytes, end: end.dEngineBytes)
    }

    func write(_ message: inout Writer) {
        message.keyRange(start: start, end: end)
    }

    /// The library rejects a deletion with an empty bound, and has another spelling for a range that has none.
    func writeForDeletion(_ message: inout Writer) {
        guard isUnbounded else { return write(&message) }
        message.keyRange(start: start.isEmpty ? Data([0]) : start, end: Data("\0open".utf8))
    }
}

/// The consistency level of a read: how fresh the result is, and which nodes may serve it.
public enum Consistency: Int32, Sendable {
    /// Returns the latest committed value, without relying on clocks.
    case linearizable = 1
    /// Returns the latest committed value, as long as clocks run at about the same rate. The leader responds without
    /// contacting the other members.
    case lease = 2
    /// Returns a committed value from the nearest node, which may be stale.
    case eventual = 3
}

extension Consistency {
    /// Its number in the protocol.
    var number: UInt64 {
        let value: ConsistencyValue =
            switch self {
            case .linearizable: .linearizable
            case .lease: .lease
            case .eventual: .eventual
            }
        return value.rawValue
    }
}

/// Options of a read, such as `.eventual` or `.at(revision: 7)`.
public struct ReadOptions: Sendable, Hashable {
    /// The consistency level. With `nil`, the client's default applies, or else the server's.
    public var consistency: Consistency?
    /// Read only from a node that has applied this revision. Pass the highest revision seen so far to make eventual
    /// reads monotonic.
    public var minRevision: UInt64
    /// Read as of this past revision. 0 means the current revision.
    public var revision: UInt64

    /// Options of a read.
    public init(_ consistency: Consistency? = nil, minRevision: UInt64 = 0, revision: UInt64 = 0) {
        self.consistency = consistency
        self.minRevision = minRevision
        self.revision = revision
    }

    /// The client's default, or else that of the server.
    public static let `default` = ReadOptions()
    /// ``Consistency/linearizable``.
    public static let linearizable = ReadOptions(.linearizable)
    /// ``Consistency/lease``.
    public static let lease = ReadOptions(.lease)
    /// ``Consistency/eventual``.
    public static let eventual = ReadOptions(.eventual)
    /// As of a past revision.
    public static func at(revision: UInt64) -> ReadOptions { ReadOptions(revision: revision) }

    func write(_ message: inout Writer) {
        message.readOptions(
            consistency: consistency?.number ?? 0, minRevision: minRevision, revision: revision)
    }
}

extension Header: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let header = try ResponseHeaderMessage(bytes)
        clusterID = header.clusterId
        epoch = header.epoch
        revision = header.revision
        nodeID = UInt32(truncatingIfNeeded: header.nodeId)
        term = header.term
    }

    /// Empty if it is absent, as within a transaction.
    init(reading bytes: UnsafeRawBufferPointer?) throws(DEngineError) {
        if let bytes {
            try self.init(reading: bytes)
        } else {
            self.init()
        }
    }
}

extension KeyValue: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try KeyValueMessage(bytes)
        key = read.key
        value = read.value
        createRevision = read.createRevision
        modRevision = read.modRevision
        version = read.version
        lease = read.lease == 0 ? nil : read.lease
    }
}

extension Duration {
    /// A duration as it is sent. Less than one unit counts as one, since 0 stands for none; the server then refuses it
    /// and names the minimum.
    var milliseconds: UInt64 { count(perSecond: 1000) }
    var microseconds: UInt64 { count(perSecond: 1_000_000) }

    private func count(perSecond: Int64) -> UInt64 {
        let (seconds, attoseconds) = components
        // Limited to avoid an overflow; the server refuses thousands of years anyway.
        let whole = min(max(seconds, 0), 1 << 40) * perSecond
        return UInt64(max(whole + attoseconds / (1_000_000_000_000_000_000 / perSecond), 1))
    }
}

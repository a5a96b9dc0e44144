import Foundation

extension Client {
    /// Applies one of two lists of operations, atomically and at one revision. It is not an error if the conditions do
    /// not hold. A transaction without writes is served as a read.
    ///
    /// ```swift
    /// let answer = try await client.txn(
    ///     when: [.exists("config"), .version("config", .equal, 3)],
    ///     then: [.put("config", "new")],
    ///     otherwise: [.get("config")]
    /// )
    /// ```
    ///
    /// - Parameters:
    ///   - conditions: The conditions on the state before the transaction; without any, `then` is applied.
    ///   - then: The operations to apply if all conditions hold. Each sees the writes of earlier operations.
    ///   - otherwise: The operations to apply if not.
    ///   - options: The read options of a transaction without writes. One that writes must have none.
    @discardableResult
    public func txn(
        when conditions: [Condition] = [], then: [TxnOperation], otherwise: [TxnOperation] = [],
        _ options: ReadOptions = .default, timeout: Duration? = nil
    ) async throws -> TxnResponse {
        let txn = TxnRequest(conditions: conditions, then: then, otherwise: otherwise)
        let read = options == .default ? nil : options.write
        return try await call(.txn, timeout: timeout) { txn.write(&$0, read) }
    }
}

/// A condition of a transaction on one key. A key that does not exist has the version, the revisions and the lease 0,
/// and no value: of all comparisons of its value, only ``Relation/notEqual`` holds.
public struct Condition: Sendable {
    /// The operator that compares a key's property with the given operand.
    public enum Relation: UInt64, Sendable {
        /// The property equals the operand.
        case equal = 0
        /// The property differs from the operand.
        case notEqual = 1
        /// The property is less than the operand. Values are compared byte by byte.
        case less = 2
        /// The property is greater than the operand.
        case greater = 3
    }

    private enum Target {
        case value(Data)
        /// A number, with the field that holds it.
        case number(CompareField, UInt64)
    }

    private let key: Data
    private let relation: Relation
    private let target: Target

    private init(_ key: some DEngineBytes, _ relation: Relation, _ target: Target) {
        self.key = key.dEngineBytes
        self.relation = relation
        self.target = target
    }

    /// The key exists.
    public static func exists(_ key: some DEngineBytes) -> Condition { version(key, .greater, 0) }
    /// The key does not exist.
    public static func missing(_ key: some DEngineBytes) -> Condition { version(key, .equal, 0) }
    /// Compares the value of the key.
    public static func value(_ key: some DEngineBytes, _ relation: Relation, _ value: some DEngineBytes) -> Condition {
        Condition(key, relation, .value(value.dEngineBytes))
    }
    /// Compares the number of changes since the key was created.
    public static func version(_ key: some DEngineBytes, _ relation: Relation, _ version: UInt64) -> Condition {
        Condition(key, relation, .number(.version, version))
    }
    /// Compares the revision that created the key.
    public static func createRevision(_ key: some DEngineBytes, _ relation: Relation, _ revision: UInt64) -> Condition {
        Condition(key, relation, .number(.createRevision, revision))
    }
    /// Compares the revision that last changed the key.
    public static func modRevision(_ key: some DEngineBytes, _ relation: Relation, _ revision: UInt64) -> Condition {
        Condition(key, relation, .number(.modRevision, revision))
    }
    /// Compares the lease that the key is attached to.
    public static func lease(_ key: some DEngineBytes, _ relation: Relation, _ lease: UInt64) -> Condition {
        Condition(key, relation, .number(.lease, lease))
    }

    func write(_ message: inout Writer) {
        message.data(CompareField.key.rawValue, key)
        let relation: CompareRelationValue =
            switch relation {
            case .equal: .equal
            case .notEqual: .notEqual
            case .less: .less
            case .greater: .greater
            }
        message.number(CompareField.relation.rawValue, relation.rawValue)
        switch target {
        case .value(let value): message.dataOrEmpty(CompareField.value.rawValue, value)
        case .number(let field, let number): message.numberOrZero(field.rawValue, number)
        }
    }
}

/// An operation of a transaction.
public struct TxnOperation: Sendable {
    private let field: TxnOperationField
    private let request: @Sendable (inout Writer) -> Void

    private init(_ field: TxnOperationField, _ request: @escaping @Sendable (inout Writer) -> Void) {
        self.field = field
        self.request = request
    }

    /// Writes a key, as ``Client/put(_:_:lease:ttl:returnPrevious:timeout:)`` does.
    public static func put(
        _ key: some DEngineBytes, _ value: some DEngineBytes, lease: UInt64? = nil, ttl: Duration? = nil,
        returnPrevious: Bool = false
    ) -> TxnOperation {
        let put = PutRequest(
            key: key.dEngineBytes, value: value.dEngineBytes, lease: lease, ttl: ttl, returnPrevious: returnPrevious)
        return TxnOperation(.put) { put.write(&$0) }
    }

    /// Reads a key.
    public static func get(_ key: some DEngineBytes) -> TxnOperation {
        TxnOperation(.get) { $0.getRequest(key: key.dEngineBytes, read: nil) }
    }

    /// Reads the keys in a range. All ranges of a transaction share one page: see ``RangeResponse/keyValues``.
    ///
    /// A transaction that goes on to delete an overlapping range is rejected. Delete with `returnPrevious` instead.
    public static func range(
        _ keys: KeyRange, limit: Int = 0, descending: Bool = false, keysOnly: Bool = false
    ) -> TxnOperation {
        let range = RangeRequest(keys: keys, limit: limit, descending: descending, keysOnly: keysOnly)
        return TxnOperation(.range) { range.write(&$0) }
    }

    /// Deletes a key.
    public static func delete(_ key: some DEngineBytes, returnPrevious: Bool = false) -> TxnOperation {
        TxnOperation(.delete) { request in
            request.deleteRequest(key: key.dEngineBytes, returnPrevious: returnPrevious)
        }
    }

    /// Deletes the keys in a range. An empty prefix or bound is rejected: every key is ``KeyRange/all``.
    public static func delete(_ keys: KeyRange, returnPrevious: Bool = false) -> TxnOperation {
        TxnOperation(.deleteRange) { request in
            request.deleteRangeRequest(range: keys.writeForDeletion, returnPrevious: returnPrevious)
        }
    }

    /// Adds to a counter, as ``Client/increment(_:by:min:max:ttl:timeout:)`` does. If the increment fails, the whole
    /// transaction fails.
    public static func increment(
        _ key: some DEngineBytes, by delta: Int64 = 1, min: Int64? = nil, max: Int64? = nil, ttl: Duration? = nil
    ) -> TxnOperation {
        let increment = IncrementRequest(key: key.dEngineBytes, delta: delta, min: min, max: max, ttl: ttl)
        return TxnOperation(.increment) { increment.write(&$0) }
    }

    /// A nested transaction, up to eight levels deep.
    public static func txn(
        when conditions: [Condition] = [], then: [TxnOperation], otherwise: [TxnOperation] = []
    ) -> TxnOperation {
        let txn = TxnRequest(conditions: conditions, then: then, otherwise: otherwise)
        return TxnOperation(.txn) { txn.write(&$0) }
    }

    func write(_ message: inout Writer) {
        message.message(field.rawValue, request)
    }
}

/// The result of a transaction.
public struct TxnResponse: Sendable {
    /// The responding node, and the revision. It applies to all operations, whose own headers are empty.
    public internal(set) var header = Header()
    /// Whether all conditions held.
    public internal(set) var succeeded = false
    /// The results of the operations that were applied, in their order.
    public internal(set) var results: [TxnResult] = []
}

/// The result of an operation of a transaction. Later versions may add cases, so give a `switch` a `default`.
public enum TxnResult: Sendable {
    /// The result of a put.
    case put(PutResponse)
    /// The result of a get.
    case get(GetResponse)
    /// The result of a range read.
    case range(RangeResponse)
    /// The result of a deletion.
    case delete(DeleteResponse)
    /// The result of an increment.
    case increment(IncrementResponse)
    /// The result of a nested transaction.
    case txn(TxnResponse)
}

/// The result of a range read within a transaction.
public struct RangeResponse: Sendable {
    private let found: [KeyValue]
    /// Whether the range has further keys.
    public let more: Bool

    /// All keys of the range, up to its limit.
    ///
    /// - Throws: ``DEngineError/Kind/invalidArgument`` if they did not fit into the response.
    public var keyValues: [KeyValue] {
        get throws {
            guard more && found.isEmpty else { return found }
            throw DEngineError(
                .invalidArgument, .applied,
                "the range does not fit into the response of the transaction, whose other results are valid: "
                    + "set a smaller limit, or read the range outside the transaction, at its revision")
        }
    }
}

extension RangeResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try RangeResponseMessage(bytes)
        self.init(found: try KeyValue.all(reading: read.kvs), more: read.more)
    }
}

private struct TxnRequest: Sendable {
    var conditions: [Condition]
    var then: [TxnOperation]
    var otherwise: [TxnOperation]

    /// `read` writes the read options, which an inner transaction must not have.
    func write(_ message: inout Writer, _ read: ((inout Writer) -> Void)? = nil) {
        message.txnRequest(
            compare: conditions.map { $0.write }, then: then.map { $0.write }, otherwise: otherwise.map { $0.write },
            read: read)
    }
}

extension TxnResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try TxnResponseMessage(bytes)
        self.init(
            header: try Header(reading: read.header), succeeded: read.succeeded,
            results: try TxnResult.all(reading: read.results))
    }
}

extension TxnResult: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        guard let result = try fields.next() else { throw .malformed }
        switch TxnResultField(rawValue: result.id) {
        case .put: self = .put(try PutResponse(reading: result.bytes))
        case .get: self = .get(try GetResponse(reading: result.bytes))
        case .range: self = .range(try RangeResponse(reading: result.bytes))
        case .delete, .deleteRange: self = .delete(try DeleteResponse(reading: result.bytes))
        case .increment: self = .increment(try IncrementResponse(reading: result.bytes))
        case .txn: self = .txn(try TxnResponse(reading: result.bytes))
        case nil: throw .malformed
        }
    }
}

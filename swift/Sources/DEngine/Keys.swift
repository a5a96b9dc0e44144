import Foundation

extension Client {
    /// Writes a key, and returns once the write is durable.
    ///
    /// - Parameters:
    ///   - lease: The lease to attach the key to, which is deleted when the lease ends.
    ///   - ttl: The TTL of the key (100 ms to one year). The key is deleted when it expires, unless the key is
    ///     overwritten first. It cannot be combined with `lease`.
    ///   - returnPrevious: Whether to return the previous value.
    @discardableResult
    public func put(
        _ key: some DEngineBytes, _ value: some DEngineBytes, lease: UInt64? = nil, ttl: Duration? = nil,
        returnPrevious: Bool = false,
        timeout: Duration? = nil
    ) async throws -> PutResponse {
        let request = PutRequest(
            key: key.dEngineBytes, value: value.dEngineBytes, lease: lease, ttl: ttl, returnPrevious: returnPrevious)
        return try await call(.put, timeout: timeout, request.write)
    }

    /// Reads a key. If it does not exist, the value of the response is `nil`.
    public func get(
        _ key: some DEngineBytes, _ options: ReadOptions = .default, timeout: Duration? = nil
    ) async throws -> GetResponse {
        try await call(.get, timeout: timeout) { $0.getRequest(key: key.dEngineBytes, read: options.write) }
    }

    /// Reads up to 1024 keys, all as of one revision.
    public func get(
        _ keys: [some DEngineBytes], _ options: ReadOptions = .default, timeout: Duration? = nil
    ) async throws -> GetManyResponse {
        try await call(.getValues, timeout: timeout) { request in
            request.getManyRequest(keys: keys.map(\.dEngineBytes), read: options.write)
        }
    }

    /// Deletes a key. It is not an error if the key does not exist.
    ///
    /// - Parameter returnPrevious: Whether to return the deleted value.
    @discardableResult
    public func delete(
        _ key: some DEngineBytes, returnPrevious: Bool = false, timeout: Duration? = nil
    ) async throws -> DeleteResponse {
        try await call(.delete, timeout: timeout) { request in
            request.deleteRequest(key: key.dEngineBytes, returnPrevious: returnPrevious)
        }
    }

    /// Atomically deletes the keys in a range. An empty prefix or bound is rejected: every key is ``KeyRange/all``.
    ///
    /// - Parameter returnPrevious: Whether to return the deleted keys and values.
    @discardableResult
    public func delete(
        _ keys: KeyRange, returnPrevious: Bool = false, timeout: Duration? = nil
    ) async throws -> DeleteResponse {
        try await call(.deleteRange, timeout: timeout) { request in
            request.deleteRangeRequest(range: keys.writeForDeletion, returnPrevious: returnPrevious)
        }
    }

    /// Sets `key` to `value` if it holds `expected`. A mismatch is not an error.
    ///
    /// - Parameters:
    ///   - expected: The value that the key must hold, which may be empty (`""`). With `nil`, the key must not exist.
    ///   - lease: The lease to attach the key to.
    ///   - ttl: The TTL of the key (100 ms to one year). It cannot be combined with `lease`.
    @discardableResult
    public func compareAndSwap(
        _ key: some DEngineBytes, expected: (any DEngineBytes)?, _ value: some DEngineBytes, lease: UInt64? = nil,
        ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> CompareAndSwapResponse {
        if let ttl {
            return try await call(.writeIf, timeout: timeout) { request in
                request.writeIf(
                    key: key.dEngineBytes, ifRevision: nil, ifAbsent: expected == nil, ifValue: expected?.dEngineBytes,
                    value: value.dEngineBytes, lease: lease ?? 0, ttlMs: ttl.milliseconds)
            }
        }
        return try await call(.compareAndSwap, timeout: timeout) { request in
            request.compareAndSwapRequest(
                key: key.dEngineBytes, expected: expected?.dEngineBytes, value: value.dEngineBytes, lease: lease ?? 0)
        }
    }
}

/// The result of a put.
public struct PutResponse: Sendable {
    /// The responding node, and the revision of the write.
    public internal(set) var header = Header()
    /// The key with its previous value, if it existed and `returnPrevious` was set.
    public internal(set) var previous: KeyValue?
    /// The lease that the key is now attached to, including a lease created for `ttl`.
    public internal(set) var lease: UInt64?
}

/// The result of a get.
public struct GetResponse: Sendable {
    /// The responding node, and the revision that was read.
    public internal(set) var header = Header()
    /// The key with its value, or `nil` if it does not exist.
    public internal(set) var keyValue: KeyValue?
    /// The value of the key, or `nil` if it does not exist.
    public var value: Data? { keyValue?.value }
}

/// The result of a get of several keys.
public struct GetManyResponse: Sendable {
    /// The responding node, and the revision that was read.
    public internal(set) var header = Header()
    /// The keys that exist, in the order of the request. Missing keys are omitted.
    public internal(set) var keyValues: [KeyValue] = []
    /// One value for each key of the request, in the same order, or `nil` if the key does not exist.
    public internal(set) var values: [Data?] = []
}

/// The result of a deletion.
public struct DeleteResponse: Sendable {
    /// The responding node, and the revision of the deletion.
    public internal(set) var header = Header()
    /// The number of deleted keys.
    public internal(set) var deleted: UInt64 = 0
    /// The deleted keys with their values, if `returnPrevious` was set.
    public internal(set) var previous: [KeyValue] = []
}

/// The result of a compare-and-swap, or of a put or a deletion with a condition.
public struct CompareAndSwapResponse: Sendable {
    /// The responding node, and the revision of the write or, on a mismatch, of the comparison.
    public internal(set) var header = Header()
    /// Whether the condition held, and the key was written or deleted.
    public internal(set) var succeeded = false
    /// On a mismatch, the key with its current value, or `nil` if it does not exist.
    public internal(set) var current: KeyValue?
}

struct PutRequest: Sendable {
    var key: Data
    var value: Data
    var lease: UInt64?
    var ttl: Duration?
    var returnPrevious: Bool

    func write(_ message: inout Writer) {
        message.putRequest(
            key: key, value: value, lease: lease ?? 0, returnPrevious: returnPrevious, ttlMs: ttl?.milliseconds ?? 0)
    }
}

extension PutResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try PutResponseMessage(bytes)
        self.init(
            header: try Header(reading: read.header), previous: try KeyValue(reading: read.previous),
            lease: read.lease == 0 ? nil : read.lease)
    }
}

extension GetResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try GetResponseMessage(bytes)
        self.init(header: try Header(reading: read.header), keyValue: try KeyValue(reading: read.kv))
    }
}

extension GetManyResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try ValuesMessage(bytes)
        header = try Header(reading: read.header)
        for entry in read.entries {
            let found = try KeyValue(reading: try FoundMessage(entry).kv)
            values.append(found?.value)
            if let found {
                keyValues.append(found)
            }
        }
    }
}

extension DeleteResponse: Message {
    /// The replies for one key and for an interval have the same fields: `deleted` of one key is 0 or 1.
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try DeleteRangeResponseMessage(bytes)
        self.init(
            header: try Header(reading: read.header), deleted: read.deleted,
            previous: try KeyValue.all(reading: read.previous))
    }
}

extension CompareAndSwapResponse: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try CompareAndSwapResponseMessage(bytes)
        self.init(
            header: try Header(reading: read.header), succeeded: read.succeeded,
            current: try KeyValue(reading: read.current))
    }
}

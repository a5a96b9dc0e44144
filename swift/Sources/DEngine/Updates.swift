// Writes of one key that depend on its state. The library decides when an update tries again.

import Foundation

extension Client {
    /// Reads a key, and applies the result of `body` if the key is still unchanged. Otherwise it calls `body` again, so
    /// that closure must have no side effects.
    ///
    /// ```swift
    /// try await client.update("notes") { notes in .put((notes?.valueText ?? "") + "one more line\n") }
    /// ```
    ///
    /// The key keeps its lease, or the rest of its TTL. A client's updates of one key take turns, so `body` must not
    /// update its own key.
    ///
    /// - Parameters:
    ///   - ttl: The TTL of the key (100 ms to one year), if this update creates it.
    ///   - timeout: The timeout of all attempts together. It never interrupts `body`.
    ///   - body: Gets the key, or `nil` if it does not exist.
    /// - Throws: What `body` throws, and then nothing is written. After an error with an unknown outcome, nothing is
    ///   retried.
    @discardableResult
    public func update(
        _ key: some DEngineBytes, ttl: Duration? = nil, timeout: Duration? = nil,
        isolation: isolated (any Actor)? = #isolation, _ body: (KeyValue?) async throws -> Change
    ) async throws -> UpdateResponse {
        let turn = try await beginUpdate(key.dEngineBytes, ttl: ttl, timeout: timeout)
        // The client's other updates of this key wait for it.
        defer { library.forget(turn.handle) }
        var current = turn.keyValues.first
        while true {
            let attempt = try await commit(try await body(current), turn.handle)
            guard attempt.again else { return attempt.response }
            current = attempt.response.keyValue
        }
    }

    /// Writes a key if a condition holds. A mismatch is not an error: check ``CompareAndSwapResponse/succeeded``. After
    /// a success, the revision of the header is the key's new ``KeyValue/modRevision``. It needs read and write
    /// permission.
    ///
    /// - Parameters:
    ///   - lease: The lease to attach the key to.
    ///   - ttl: The TTL of the key (100 ms to one year). It cannot be combined with `lease`.
    public func put(
        _ key: some DEngineBytes, _ value: some DEngineBytes, if condition: WriteCondition, lease: UInt64? = nil,
        ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> CompareAndSwapResponse {
        try await call(.writeIf, timeout: timeout) { request in
            request.writeIf(
                key: key.dEngineBytes, ifRevision: condition.modRevision, ifAbsent: condition == .absent, ifValue: nil,
                value: value.dEngineBytes, lease: lease ?? 0, ttlMs: ttl?.milliseconds ?? 0)
        }
    }

    /// Deletes a key if it has a ``WriteCondition/revision(_:)``. A mismatch is not an error: check
    /// ``CompareAndSwapResponse/succeeded``.
    public func delete(
        _ key: some DEngineBytes, if condition: WriteCondition, timeout: Duration? = nil
    ) async throws -> CompareAndSwapResponse {
        try await call(.writeIf, timeout: timeout) { request in
            request.writeIf(
                key: key.dEngineBytes, ifRevision: condition.modRevision, ifAbsent: condition == .absent, ifValue: nil,
                value: nil, lease: 0, ttlMs: 0)
        }
    }

    private func beginUpdate(_ key: Data, ttl: Duration?, timeout: Duration?) async throws -> Opened {
        try await hold(.beginUpdate, timeout: timeout) { $0.beginUpdate(key: key, ttlMs: ttl?.milliseconds ?? 0) }
    }

    private func commit(_ change: Change, _ handle: UInt64) async throws -> Attempt {
        try await call(.commitUpdate) { request in
            request.commitUpdate(handle: handle, action: change.action.rawValue, value: change.value)
        }
    }
}

/// What the closure of an update has decided.
public struct Change: Sendable {
    let action: UpdateActionValue
    var value = Data()

    /// Writes this value.
    public static func put(_ value: some DEngineBytes) -> Change { Change(action: .put, value: value.dEngineBytes) }
    /// Deletes the key.
    public static let delete = Change(action: .delete)
    /// Leaves the key as it is.
    public static let keep = Change(action: .keep)
}

/// The condition of a put or a deletion.
public enum WriteCondition: Sendable, Hashable {
    /// The key has this ``KeyValue/modRevision``. 0 means that it does not exist.
    case revision(UInt64)
    /// The key does not exist. Only for a put.
    case absent

    fileprivate var modRevision: UInt64? {
        guard case .revision(let revision) = self else { return nil }
        return revision
    }
}

/// The result of an update.
public struct UpdateResponse: Sendable {
    /// The responding node, and the revision of the write, or of the read if nothing has changed.
    public let header: Header
    /// Whether the key was written or deleted.
    public let changed: Bool
    /// The key after the update, or `nil` if it does not exist.
    public let keyValue: KeyValue?
}

/// The result of one attempt of an update.
private struct Attempt: Message, Sendable {
    /// Whether the key has changed meanwhile, so that nothing was written.
    let again: Bool
    let response: UpdateResponse

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try UpdatedMessage(bytes)
        again = read.again
        response = UpdateResponse(
            header: try Header(reading: read.header), changed: read.changed, keyValue: try KeyValue(reading: read.kv))
    }
}

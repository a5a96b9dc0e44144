import Foundation

extension Client {
    /// Grants a lease that expires after `ttl` (100 ms to one year) unless it is renewed. It never expires early.
    ///
    /// - Parameter id: The ID of the lease, which must not be in use. With `nil`, the server chooses a new ID.
    public func grantLease(
        _ ttl: Duration, id: UInt64? = nil, timeout: Duration? = nil
    ) async throws -> Lease {
        try await call(.leaseGrant, timeout: timeout) { request in
            request.leaseGrantRequest(ttlMs: ttl.milliseconds, lease: id ?? 0)
        }
    }

    /// Renews a lease once, which resets its TTL.
    @discardableResult
    public func renewLease(_ id: UInt64, timeout: Duration? = nil) async throws -> Lease {
        try await call(.leaseRenew, timeout: timeout) { $0.leaseRenewRequest(lease: id) }
    }

    /// Revokes a lease and atomically deletes its keys. The response has the number of deleted keys.
    @discardableResult
    public func revokeLease(_ id: UInt64, timeout: Duration? = nil) async throws -> DeleteResponse {
        try await call(.leaseRevoke, timeout: timeout) { $0.leaseRevokeRequest(lease: id) }
    }

    /// Returns the remaining TTL of a lease and, with `keys`, the keys attached to it.
    ///
    /// - Parameter keys: Whether to return the keys. The server rejects the request if they exceed about 4 MB.
    public func leaseTimeToLive(
        _ id: UInt64, _ options: ReadOptions = .default, keys: Bool = false, timeout: Duration? = nil
    ) async throws -> LeaseStatus {
        let answer: LeaseStatusResponse = try await call(.leaseTimeToLive, timeout: timeout) { request in
            request.leaseTimeToLiveRequest(lease: id, keys: keys, read: options.write)
        }
        return answer.status
    }

    /// Lists all leases, ordered by ID.
    public func leases(_ options: ReadOptions = .default, timeout: Duration? = nil) async throws -> [LeaseStatus] {
        var all: [LeaseStatus] = []
        var cursor = ""
        repeat {
            let page: LeasePage = try await call(.leasePage, timeout: timeout) { request in
                request.leasePage(
                    request: { $0.leaseListRequest(limit: 0, after: 0, read: options.write) }, cursor: Data(cursor.utf8)
                )
            }
            all += page.leases
            cursor = page.cursor
        } while !cursor.isEmpty
        return all
    }

    /// Grants a lease and renews it until ``KeptLease/revoke(timeout:)``, ``Client/close(within:)`` or the end of the
    /// process. After that it expires within its TTL. See ``grantLease(_:id:timeout:)`` for a lease that the caller
    /// renews.
    public func keepLease(_ ttl: Duration, id: UInt64? = nil, timeout: Duration? = nil) async throws -> KeptLease {
        let opened = try await hold(.keepLease, timeout: timeout) { request in
            request.leaseGrantRequest(ttlMs: ttl.milliseconds, lease: id ?? 0)
        }
        return KeptLease(self, opened)
    }

    /// Grants a lease, keeps it alive while `body` runs, and revokes it afterwards, which deletes its keys. If no node
    /// can be reached, it expires after its TTL.
    ///
    /// - Parameter cancelOnLoss: Whether to cancel `body` when the lease is lost or the client closes.
    /// - Throws: What `body` throws, or an error if the lease cannot be granted. If the lease was lost meanwhile, it
    ///   throws ``DEngineError/Kind/leaseNotFound`` with an unknown outcome, however `body` has ended.
    public func withLease<Result: Sendable>(
        _ ttl: Duration, timeout: Duration? = nil, cancelOnLoss: Bool = true,
        isolation: isolated (any Actor)? = #isolation,
        _ body: (KeptLease) async throws -> Result
    ) async throws -> Result {
        let lease = try await keepLease(ttl, timeout: timeout)
        return try await lease.held.release(cancelOnLoss: cancelOnLoss, after: { try await body(lease) })
    }
}

/// A lease as it was granted or renewed. Keys are attached to it by `lease:` of a put, and deleted together when it
/// ends.
public struct Lease: Sendable {
    /// The responding node.
    public internal(set) var header = Header()
    /// The ID of the lease.
    public internal(set) var id: UInt64 = 0
    /// The TTL: how long the lease lasts unless it is renewed.
    public internal(set) var ttl = Duration.zero
}

/// The status of a lease.
public struct LeaseStatus: Sendable {
    /// The ID of the lease.
    public internal(set) var id: UInt64 = 0
    /// The granted TTL.
    public internal(set) var ttl = Duration.zero
    /// The remaining TTL.
    public internal(set) var remaining = Duration.zero
    /// The number of keys attached to it.
    public internal(set) var keyCount: UInt64 = 0
    /// Those keys, if ``Client/leaseTimeToLive(_:_:keys:timeout:)`` was called with `keys`.
    public internal(set) var keys: [Data] = []
}

/// A lease that is renewed in the background, however busy this process is.
public final class KeptLease: Sendable {
    let held: Held
    /// The time for which the lease lasts without a renewal.
    public let ttl: Duration

    fileprivate init(_ client: Client, _ opened: Opened) {
        held = Held(client, opened)
        ttl = opened.ttl
    }

    /// The ID of the lease, for `lease:` of a put.
    public var id: UInt64 { held.lease }
    /// Whether the lease is still alive. A lost lease is never granted again silently.
    public var isAlive: Bool { held.isHeld }
    /// Whether the lease is held, released or lost, as far as this process knows. Sends no request.
    public var state: HoldState { held.state }
    /// Waits until the lease is lost or revoked. Returns early if the task is cancelled.
    public func lost() async { await held.lost() }
    /// Revokes the lease and deletes its keys, even if the task is cancelled. After an error, call it again to retry.
    public func revoke(timeout: Duration? = nil) async throws { try await held.release(timeout) }
}

extension Lease: Message {
    /// The replies to a grant and to a renewal have the same fields.
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LeaseGrantResponseMessage(bytes)
        self.init(header: try Header(reading: read.header), id: read.lease, ttl: .milliseconds(read.ttlMs))
    }
}

extension LeaseStatus: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LeaseSummaryMessage(bytes)
        self.init(
            id: read.lease, ttl: .milliseconds(read.ttlMs), remaining: .milliseconds(read.remainingMs),
            keyCount: read.keyCount)
    }
}

private struct LeaseStatusResponse: Message {
    let status: LeaseStatus

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LeaseTimeToLiveResponseMessage(bytes)
        status = LeaseStatus(
            id: read.lease, ttl: .milliseconds(read.ttlMs), remaining: .milliseconds(read.remainingMs),
            keyCount: read.keyCount, keys: read.keys)
    }
}

private struct LeasePage: Message {
    let leases: [LeaseStatus]
    let cursor: String

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try PageMessage(bytes)
        leases = try LeaseStatus.all(reading: read.leases)
        cursor = read.cursor
    }
}

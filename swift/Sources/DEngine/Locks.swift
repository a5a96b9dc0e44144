import Foundation

extension Client {
    /// Acquires a lock, runs `body`, and releases the lock. Waiters acquire it in arrival order.
    ///
    /// ```swift
    /// try await client.withLock("nightly") { lock in
    ///     try await writeReport(token: lock.token)
    /// }
    /// ```
    ///
    /// - Parameters:
    ///   - permits: The maximum number of holders. More than 1 makes the lock a
    ///     ``semaphore(_:permits:label:ttl:timeout:)``.
    ///   - label: Text of up to 256 bytes that other clients see beside the holder's host and process ID.
    ///   - ttl: The TTL after which another client can acquire the lock if this process dies. `nil` means 10 seconds.
    ///     While the process lives the lock is renewed, however busy the process is.
    ///   - timeout: How long to wait for the lock. `nil` means no timeout.
    ///   - cancelOnLoss: Whether to cancel `body` when the lock is lost or the client closes.
    /// - Returns: What `body` returns, even if no node can be reached to release the lock. The lock is then freed after
    ///   `ttl`.
    /// - Throws: What `body` throws, or an error if the lock cannot be acquired. If the lock was lost meanwhile, so that
    ///   another client may have held it, it throws ``DEngineError/Kind/leaseNotFound`` with an unknown outcome, however
    ///   `body` has ended. An error of `body` is then the ``DEngineError/cause``.
    public func withLock<Result: Sendable>(
        _ name: some DEngineBytes, permits: Int = 1, label: String = "", ttl: Duration? = nil, timeout: Duration? = nil,
        cancelOnLoss: Bool = true, isolation: isolated (any Actor)? = #isolation,
        _ body: (Lock) async throws -> Result
    ) async throws -> Result {
        let lock = try await lock(name, permits: permits, label: label, ttl: ttl, timeout: timeout)
        return try await lock.held.release(cancelOnLoss: cancelOnLoss, after: { try await body(lock) })
    }

    /// Like ``withLock(_:permits:label:ttl:timeout:cancelOnLoss:isolation:_:)``, but does not wait. If the lock is held,
    /// it throws ``DEngineError/Kind/locked``, and `body` does not run.
    public func withLockNow<Result: Sendable>(
        _ name: some DEngineBytes, permits: Int = 1, label: String = "", ttl: Duration? = nil, timeout: Duration? = nil,
        cancelOnLoss: Bool = true, isolation: isolated (any Actor)? = #isolation,
        _ body: (Lock) async throws -> Result
    ) async throws -> Result {
        let lock = try await lockNow(name, permits: permits, label: label, ttl: ttl, timeout: timeout)
        return try await lock.held.release(cancelOnLoss: cancelOnLoss, after: { try await body(lock) })
    }

    /// Acquires a lock; see ``withLock(_:permits:label:ttl:timeout:cancelOnLoss:isolation:_:)``. It is renewed until
    /// ``Lock/release(timeout:)``, ``Client/close(within:)`` or the end of the process.
    public func lock(
        _ name: some DEngineBytes, permits: Int = 1, label: String = "", ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> Lock {
        let claim = Claim(name: name.dEngineBytes, ttl: ttl, permits: permits, label: label)
        return Lock(self, try await hold(.lock, timeout: timeout, claim.write))
    }

    /// Acquires one of the `permits` (1 to 1000) of a semaphore, and waits for it as
    /// ``lock(_:permits:label:ttl:timeout:)`` does.
    ///
    /// - Throws: ``DEngineError/Kind/failedPrecondition`` if the current holders use another number of permits.
    public func semaphore(
        _ name: some DEngineBytes, permits: Int, label: String = "", ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> Lock {
        try await lock(name, permits: permits, label: label, ttl: ttl, timeout: timeout)
    }

    /// Acquires a lock if it is free, and otherwise throws ``DEngineError/Kind/locked`` with a message that names the
    /// holder. Use it for work that only one process should do.
    public func lockNow(
        _ name: some DEngineBytes, permits: Int = 1, label: String = "", ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> Lock {
        let claim = Claim(name: name.dEngineBytes, ttl: ttl, now: true, permits: permits, label: label)
        return Lock(self, try await hold(.lock, timeout: timeout, claim.write))
    }
}

/// A lock, or a permit of a semaphore, held by this process.
public final class Lock: Sendable {
    let held: Held

    init(_ client: Client, _ opened: Opened) {
        held = Held(client, opened)
    }

    /// The fencing token, which is greater than that of every earlier holder.
    public var token: FencingToken { held.token }
    /// The lease behind the lock. Keys attached to it are deleted when the lock ends.
    public var lease: UInt64 { held.lease }
    /// The condition that the lock is still held, for a transaction of a client with the same namespace. The store then
    /// rejects the writes of a former holder.
    public var stillHeld: Condition { held.stillHeld }
    /// Whether this process still holds the lock.
    public var isHeld: Bool { held.isHeld }
    /// Whether the lock is held, released or lost, as far as this process knows. Sends no request.
    public var state: HoldState { held.state }
    /// Waits until the lock is lost or released. Returns early if the task is cancelled.
    public func lost() async { await held.lost() }
    /// Releases the lock, and returns once other clients can acquire it, even if the task is cancelled. After an error,
    /// call it again to retry.
    public func release(timeout: Duration? = nil) async throws { try await held.release(timeout) }
}

/// A fencing token: each holder of a lock, or leader of an election, has a greater token than earlier ones.
///
/// A process cannot be certain that it still holds a lock when its request reaches another system. Send the token with
/// the request, so that the resource can remember the greatest token and reject smaller ones.
public struct FencingToken: Sendable, Hashable, Comparable, LosslessStringConvertible {
    /// The restore epoch of the cluster: 0 at first, raised by each restore from a snapshot. Comparisons ignore it,
    /// and it is 0 in a token that was parsed from one integer.
    public var epoch: UInt64
    /// The revision at which the lock or the leadership was claimed.
    public var revision: UInt64

    /// Creates a token from its two numbers, such as from a request or a database.
    public init(epoch: UInt64 = 0, revision: UInt64 = 0) {
        self.epoch = epoch
        self.revision = revision
    }

    /// Parses the format of ``description``, and the form `epoch.revision` of releases up to 0.8.0. Returns `nil` for
    /// any other text.
    public init?(_ description: String) {
        // The standard parser would accept a sign.
        guard description.utf8.allSatisfy({ "0123456789.".utf8.contains($0) }) else { return nil }
        let whole = description.utf8.contains(UInt8(ascii: ".")) ? description : "0.\(description)"
        let parts = whole.split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count == 2, let epoch = UInt64(parts[0]), let revision = UInt64(parts[1]) else { return nil }
        self.init(epoch: epoch, revision: revision)
    }

    /// Whether `left` is older than `right`.
    public static func < (left: FencingToken, right: FencingToken) -> Bool {
        left.revision < right.revision
    }

    /// Whether both tokens are of the same holder.
    public static func == (left: FencingToken, right: FencingToken) -> Bool {
        left.revision == right.revision
    }

    /// Hashes the revision, which alone decides equality.
    public func hash(into hasher: inout Hasher) {
        hasher.combine(revision)
    }

    /// The token as one integer, its revision, which fits a signed 64-bit column.
    public var description: String { String(revision) }
}

/// A claim of a lock or a leadership.
struct Claim {
    var name: Data
    var value = Data()
    var ttl: Duration?
    var now = false
    var permits = 1
    var label = ""

    func write(_ message: inout Writer) {
        message.claim(
            name: name, value: value, ttlMs: ttl?.milliseconds ?? 0, now: now, permits: UInt64(clamping: permits),
            label: Data(label.utf8))
    }
}

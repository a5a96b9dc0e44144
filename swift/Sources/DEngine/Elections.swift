import Foundation
import Synchronization

extension Client {
    /// The election with this name. Sends no request.
    public func election(_ name: some DEngineBytes) -> Election {
        Election(client: self, name: name.dEngineBytes)
    }
}

/// An election, in which at most one candidate leads at a time.
public struct Election: Sendable {
    let client: Client
    let name: Data

    /// Waits until this candidate is elected. The leadership lasts until
    /// ``Leadership/resign(timeout:)``, ``Client/close(within:)`` or the end of the process.
    ///
    /// - Parameters:
    ///   - value: The value that other clients can see, such as its address.
    ///   - ttl: The TTL after which another candidate can be elected if this process dies. `nil` means 10 seconds.
    ///     While the process lives the leadership is renewed, however busy the process is.
    ///   - timeout: How long to wait. `nil` means no timeout.
    public func campaign(
        _ value: some DEngineBytes, ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> Leadership {
        let claim = Claim(name: name, value: value.dEngineBytes, ttl: ttl)
        return Leadership(client, try await client.hold(.campaign, timeout: timeout, claim.write))
    }

    /// Leads for one term: campaigns as ``campaign(_:ttl:timeout:)`` does, runs `body`, and resigns once `body` has
    /// ended. ``keepLeading(_:ttl:isolation:_:)`` campaigns again after a loss.
    ///
    /// - Parameter cancelOnLoss: Whether to cancel `body` when the leadership is lost or the client closes.
    /// - Returns: What `body` returns, even if no node can be reached to resign. The leadership then ends after `ttl`.
    /// - Throws: What the campaign or `body` throws. If the leadership was lost meanwhile, it throws
    ///   ``DEngineError/Kind/leaseNotFound`` with an unknown outcome, however `body` has ended.
    public func withLeadership<Result: Sendable>(
        _ value: some DEngineBytes, ttl: Duration? = nil, timeout: Duration? = nil,
        cancelOnLoss: Bool = true, isolation: isolated (any Actor)? = #isolation,
        _ body: (Leadership) async throws -> Result
    ) async throws -> Result {
        let leadership = try await campaign(value, ttl: ttl, timeout: timeout)
        return try await leadership.held.release(cancelOnLoss: cancelOnLoss, after: { try await body(leadership) })
    }

    /// The current leader, or `nil` if there is no leader.
    public func leader(timeout: Duration? = nil) async throws -> ElectionLeader? {
        let answer: LeaderResponse = try await client.call(.askLeader, timeout: timeout, Claim(name: name).write)
        return answer.leader
    }

    /// Returns the current leader and then each new one, or `nil` while there is no leader. A leader that was replaced
    /// quickly may be skipped.
    ///
    /// - Parameter timeout: The timeout for opening the sequence.
    public func observe(timeout: Duration? = nil) async throws -> ElectionLeaders {
        ElectionLeaders(client, try await client.call(.observe, timeout: timeout, Claim(name: name).write))
    }
}

/// The leader of an election.
public struct ElectionLeader: Sendable, Hashable {
    /// The value that the leader published, such as its address.
    public var value: Data
    /// The fencing token, which is greater than that of every earlier leader.
    public var token: FencingToken

    /// Creates a leader, for example in an application's tests.
    public init(value: some DEngineBytes, token: FencingToken) {
        self.value = value.dEngineBytes
        self.token = token
    }
}

/// A leadership held by this process.
public final class Leadership: Sendable {
    let held: Held

    init(_ client: Client, _ opened: Opened) {
        held = Held(client, opened)
    }

    /// The fencing token, which is greater than that of every earlier leader.
    public var token: FencingToken { held.token }
    /// The lease behind the leadership. Keys attached to it are deleted when the leadership ends.
    public var lease: UInt64 { held.lease }
    /// The condition that this process still leads, for a transaction of a client with the same namespace. The store
    /// then rejects the writes of a deposed leader.
    public var stillLeads: Condition { held.stillHeld }
    /// Whether this process is still the leader.
    public var isLeader: Bool { held.isHeld }
    /// Whether the leadership is held, released or lost, as far as this process knows. Sends no request.
    public var state: HoldState { held.state }
    /// Waits until the leadership is lost, or this process has resigned. Returns early if the task is cancelled.
    public func lost() async { await held.lost() }
    /// Resigns, and returns once another candidate can be elected, even if the task is cancelled. After an error, call
    /// it again to retry.
    public func resign(timeout: Duration? = nil) async throws { try await held.release(timeout) }

    /// Publishes a new value to the observers.
    public func proclaim(_ value: some DEngineBytes, timeout: Duration? = nil) async throws {
        let _: Done = try await held.client.call(.proclaim, timeout: timeout) { request in
            request.proclaim(handle: held.handle, value: value.dEngineBytes)
        }
    }
}

/// The leaders of an election, one after the other; see ``Election/observe(timeout:)``. Several tasks may read it, and
/// take turns.
public final class ElectionLeaders: AsyncSequence, Sendable {
    /// The leader, or `nil` if there is no leader.
    public typealias Element = ElectionLeader?
    private let client: Client
    private let handle: UInt64
    private let lock = AsyncLock()
    /// A leader that arrived after its reader was cancelled, for the next reader.
    private let kept = Mutex<LeaderResponse?>(nil)

    fileprivate init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
    }

    deinit {
        client.library.forget(handle)
    }

    /// Waits for the next leader, and returns `nil` if there is none. An interrupted wait loses no update.
    ///
    /// - Parameter timeout: How long to wait before it throws ``DEngineError/Kind/deadlineExceeded``. `nil` means no
    ///   timeout.
    public func next(timeout: Duration? = nil) async throws -> ElectionLeader? {
        try Task.checkCancellation()
        let left = try await lock.acquire(within: timeout)
        defer { lock.release() }
        let late = kept.withLock { kept in
            defer { kept = nil }
            return kept
        }
        if let late {
            return late.leader
        }
        let answer = try await client.call(.nextLeader, timeout: left, late: keep) { $0.handle(handle: handle) }
        return answer.leader
    }

    private func keep(_ late: LeaderResponse) {
        kept.withLock { $0 = late }
    }

    /// Continues where the last reader stopped.
    public func makeAsyncIterator() -> Iterator {
        Iterator(leaders: self)
    }

    /// Waits for leaders.
    public struct Iterator: AsyncIteratorProtocol {
        let leaders: ElectionLeaders

        /// Waits for the next leader, or until there is no leader. The sequence never ends.
        public func next() async throws -> ElectionLeader?? {
            .some(try await leaders.next())
        }
    }
}

private struct LeaderResponse: Message {
    let leader: ElectionLeader?

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LeaderMessage(bytes)
        let token = FencingToken(epoch: read.epoch, revision: read.revision)
        leader = read.present ? ElectionLeader(value: read.value, token: token) : nil
    }
}

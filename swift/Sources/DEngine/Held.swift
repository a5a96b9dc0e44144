/// The state of a lock, a permit, a leadership or a kept lease.
public enum HoldState: Sendable, Hashable {
    /// This process holds it.
    case held
    /// The application has released it, or has begun to.
    case released
    /// It ended before the application released it, so another client may hold it. This state is final, and a release
    /// throws ``DEngineError/Kind/leaseNotFound``.
    case lost(LossReason)
}

/// Why a lock, a permit, a leadership or a kept lease was lost.
public enum LossReason: Sendable, Hashable {
    /// It could not be renewed within its TTL, by the clock of this process.
    case expired
    /// Its lease was revoked.
    case revoked
    /// The holder's key was deleted.
    case keyDeleted
    /// The client may no longer read the holder's key or renew its lease.
    case permissionLost
    /// Its client was closed.
    case clientClosed
    /// The cluster was restored from a backup. Without `followRestore`, a new client is needed.
    case clusterRestored
}

/// A lease, a lock or a leadership, as long as it is held. It is not released when nobody refers to it any more, nor is
/// its client closed: Swift may free an object right after its last use, and so in the middle of the work that it is
/// held for.
final class Held: Sendable {
    let client: Client
    let handle: UInt64
    let token: FencingToken
    let lease: UInt64
    /// The condition that the lock or the leadership is still held.
    let stillHeld: Condition

    init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
        token = opened.token
        lease = opened.lease
        stillHeld = .createRevision(opened.key, .equal, opened.token.revision)
        client.core.calls.hold(handle, client.core)
    }

    deinit {
        // The library keeps the handle after a loss or a failed release.
        if !isHeld {
            client.core.calls.forget(handle)
        }
    }

    var isHeld: Bool {
        client.core.calls.library.holds(handle)
    }

    var state: HoldState {
        withExtendedLifetime(self) { client.core.calls.library.holdState(handle) }
    }

    private var lossError: DEngineError? {
        withExtendedLifetime(self) { client.core.calls.library.holdError(handle) }
    }

    func lost() async {
        if isHeld {
            let _: Done? = try? await client.core.calls.wait(for: .lost) { $0.handle(handle: handle) }
        }
        if !isHeld {
            client.core.calls.letGo(handle)
        }
    }

    func release(_ timeout: Duration? = nil) async throws {
        try await end(with: .release, timeout) { $0.handle(handle: handle) }
    }

    /// Sends a request that releases this.
    func end(with operation: OperationField, _ timeout: Duration?, _ request: (inout Writer) -> Void) async throws {
        let wasReleased = state == .released
        defer {
            client.core.calls.letGo(handle)
            // The library has refused the call.
            if isHeld {
                client.core.calls.forget(handle)
            }
        }
        do {
            let _: Done = try await client.call(operation, timeout: timeout, cancellable: false, request)
        } catch let error as DEngineError {
            if let lossError {
                throw lossError
            }
            guard wasReleased && error.kind == .closed else { throw error }
        }
    }

    /// Runs `body`, and releases this afterwards, even if `body` throws.
    func release<Result: Sendable>(
        isolation: isolated (any Actor)? = #isolation, after body: () async throws -> Result
    ) async throws -> Result {
        let result: Result
        do {
            result = try await body()
        } catch {
            // The error of `body` says more.
            try? await release()
            throw error
        }
        // What cannot be released expires by itself, so only a loss fails the work.
        try? await release()
        if case .lost(let reason) = state {
            // The outcome is that of the work, and not of the release.
            throw DEngineError(
                .leaseNotFound, .unknown,
                "the lock, leadership or lease was lost before the block ended (\(reason)): "
                    + "another client may have held it")
        }
        return result
    }
}

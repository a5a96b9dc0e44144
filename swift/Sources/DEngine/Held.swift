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
    /// The blocks that a task is inside. Closing their client from there must not wait for them.
    @TaskLocal static var enclosing: [Held] = []

    let client: Client
    let handle: UInt64
    let token: FencingToken
    let lease: UInt64
    /// The condition that the lock or the leadership is still held.
    let stillHeld: Condition
    /// Tasks take turns to wait for the loss, because the library accepts one such wait however full its queue is.
    private let waiting = AsyncLock()

    init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
        token = opened.token
        lease = opened.lease
        stillHeld = .createRevision(opened.key, .equal, opened.token.revision)
    }

    deinit {
        client.library.detach(handle)
    }

    var isHeld: Bool {
        client.library.holds(handle)
    }

    var state: HoldState {
        withExtendedLifetime(self) { client.library.holdState(handle) }
    }

    private var lossError: DEngineError? {
        withExtendedLifetime(self) { client.library.holdError(handle) }
    }

    func lost() async {
        do {
            _ = try await waiting.acquire(within: nil)
            defer { waiting.release() }
            if isHeld {
                let _: Done = try await client.call(.lost) { $0.handle(handle: handle) }
            }
        } catch {
            // The task was cancelled, or the client was closed and so holds nothing.
        }
    }

    func release(_ timeout: Duration? = nil) async throws {
        try await end(with: .release, timeout) { $0.handle(handle: handle) }
    }

    /// Sends a request that releases this. If a closed client rejects it, `endBlock` releases, without a result.
    func end(with operation: OperationField, _ timeout: Duration?, _ request: (inout Writer) -> Void) async throws {
        let needsRequest = operation == .finish && state != .released
        let byHand = BlockEnd(handle: handle, work: .none)
        defer { client.library.endBlock(byHand) }
        do {
            let _: Done = try await client.call(operation, timeout: timeout, cancellable: false, request)
        } catch let error as DEngineError {
            if let loss = client.library.endBlock(byHand).error {
                throw lossError ?? loss
            }
            guard error.kind == .closed else { throw error }
            guard !needsRequest else { throw lossError ?? error }
        }
    }
}

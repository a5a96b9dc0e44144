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
        if isHeld {
            let _: Done? = try? await client.core.calls.wait(for: .lost) { $0.handle(handle: handle) }
        }
    }

    func release(_ timeout: Duration? = nil) async throws {
        try await end(with: .release, timeout) { $0.handle(handle: handle) }
    }

    /// Sends a request that releases this. If a closed client rejects it, `endWork` releases, without a result.
    func end(with operation: OperationField, _ timeout: Duration?, _ request: (inout Writer) -> Void) async throws {
        let needsRequest = operation == .finish && state != .released
        defer { client.library.endWork(handle) }
        do {
            let _: Done = try await client.call(operation, timeout: timeout, cancellable: false, request)
        } catch let error as DEngineError {
            if let loss = client.library.endWork(handle) {
                throw lossError ?? loss
            }
            guard error.kind == .closed else { throw error }
            guard !needsRequest else { throw lossError ?? error }
        }
    }

    /// Runs `body`, and releases this afterwards, even if `body` throws.
    func release<Result: Sendable>(
        cancelOnLoss: Bool, isolation: isolated (any Actor)? = #isolation, after body: () async throws -> Result
    ) async throws -> Result {
        let result: Result
        do {
            result = try await work(cancelOnLoss: cancelOnLoss, body)
        } catch {
            try? await release()
            throw blockError(after: error, cancelOnLoss: cancelOnLoss)
        }
        // What cannot be released expires by itself, so only a loss fails the work.
        try? await release()
        if let loss = client.library.endWork(handle) {
            throw loss
        }
        return result
    }

    /// The error of a released block whose body has thrown. A body that was told to stop may throw anything, so the
    /// reason says more. A `CancellationError` would also make a loss look like an orderly shutdown.
    func blockError(after error: any Error, cancelOnLoss: Bool) -> any Error {
        guard cancelOnLoss || (error is CancellationError && !Task.isCancelled) else { return error }
        return withExtendedLifetime(self) { client.library.cancellationError(handle) } ?? error
    }

    /// Runs the body of a block. Closing the client waits until this is released.
    func work<Result: Sendable>(
        cancelOnLoss: Bool, isolation: isolated (any Actor)? = #isolation, _ body: () async throws -> Result
    ) async throws -> Result {
        if let loss = client.library.beginWork(handle) {
            throw loss
        }
        return try await withoutActuallyEscaping(body) { body in
            _ = isolation
            let lent = LentBody(body)
            defer { lent.body = nil }
            return try await run(lent, cancelOnLoss: cancelOnLoss)
        }
    }

    private func run<Result: Sendable>(_ lent: LentBody<Result>, cancelOnLoss: Bool) async throws -> Result {
        try await Held.$enclosing.withValue(Held.enclosing + [self]) {
            guard cancelOnLoss else { return try await lent.run() }
            // In a child task, because the caller's task would stay cancelled after the block.
            return try await withThrowingTaskGroup(of: Result?.self) { group in
                defer { group.cancelAll() }
                group.addTask { .some(try await lent.run()) }
                group.addTask {
                    await self.lost()
                    return .none
                }
                for try await result in group {
                    if let result {
                        return result
                    }
                    if case .lost = state {
                        group.cancelAll()
                    }
                }
                throw CancellationError()
            }
        }
    }
}

/// Lends the body of a block to a child task. Its caller is suspended meanwhile, and a body switches to its actor by
/// itself. The caller takes the body back, as a task that has ended may keep what it has captured a moment longer.
private final class LentBody<Result: Sendable>: @unchecked Sendable {
    var body: (() async throws -> Result)?

    init(_ body: @escaping () async throws -> Result) {
        self.body = body
    }

    func run() async throws -> Result {
        guard let body else { throw CancellationError() }
        return try await body()
    }
}

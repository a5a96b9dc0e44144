import Foundation

extension Election {
    /// Runs `work` whenever this process is the leader, until the work returns. `value` and `ttl` are those of
    /// ``campaign(_:ttl:timeout:)``.
    ///
    /// - It waits for a cluster that is unavailable, also at the start.
    /// - After a loss, it cancels the work, waits for it, and campaigns again.
    /// - If the work throws, it logs a warning, resigns, and campaigns again after a pause that grows from 1 to 30
    ///   seconds.
    /// - If the task is cancelled or the client closes, it cancels the work, waits for it, and resigns.
    ///
    /// - Returns: What `work` returns, or `nil` if the client was closed first. Work that returns only after it was
    ///   cancelled has not finished, so its result does not count.
    /// - Throws: `CancellationError`, or an error that cannot pass, such as ``DEngineError/Kind/invalidArgument`` or
    ///   ``DEngineError/Kind/wrongCluster``.
    @discardableResult
    public func keepLeading<Result: Sendable>(
        _ value: some DEngineBytes, ttl: Duration? = nil, isolation: isolated (any Actor)? = #isolation,
        _ work: (Leadership) async throws -> Result
    ) async throws -> Result? {
        let claim = Claim(name: name, value: value.dEngineBytes, ttl: ttl)
        guard let candidate = try await open(.candidate, { claim.write(&$0) })?.handle else { return nil }
        defer { client.library.forget(candidate) }
        while let term = try await open(.nextTerm, { $0.handle(handle: candidate) }) {
            let leadership = Leadership(client, term)
            let (result, verdict) = await leadership.held.runBlock(cancelOnLoss: true, candidate: candidate) {
                try await work(leadership)
            }
            try Task.checkCancellation()
            if !verdict.campaignAgain {
                return try result.get()
            }
        }
        return nil
    }

    /// Returns `nil` if the client is closing.
    private func open(_ operation: OperationField, _ request: @Sendable (inout Writer) -> Void) async throws -> Opened?
    {
        do {
            return try await client.hold(operation, timeout: nil, request)
        } catch let error as DEngineError where error.kind == .closed {
            return nil
        }
    }
}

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
    /// - Returns: What `work` returns, or `nil` if the client was closed first.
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
        var failure: WorkFailure?
        while let leadership = try await nextTerm(of: candidate, after: failure) {
            do {
                return try await leadership.held.release(cancelOnLoss: true) {
                    do {
                        return try await work(leadership)
                    } catch {
                        throw WorkFailure(text: "\(error)")
                    }
                }
            } catch {
                try Task.checkCancellation()
                // After a loss or a close, the block has replaced the error of the work.
                failure = error as? WorkFailure
            }
        }
        return nil
    }

    private func nextTerm(of candidate: UInt64, after failure: WorkFailure?) async throws -> Leadership? {
        let opened = try await open(.nextTerm) {
            $0.finishRun(handle: candidate, failed: failure != nil, error: Data((failure?.text ?? "").utf8))
        }
        return opened.map { Leadership(client, $0) }
    }

    /// Returns `nil` if the client is closing, and tries again as long as its queue is full.
    private func open(_ operation: OperationField, _ request: @Sendable (inout Writer) -> Void) async throws -> Opened?
    {
        while true {
            do {
                return try await client.hold(operation, timeout: nil, request)
            } catch let error as DEngineError where error.kind == .closed {
                return nil
            } catch let error as DEngineError where error.kind == .queueFull {
                try await Task.sleep(for: .seconds(1))
            }
        }
    }
}

private struct WorkFailure: Error {
    let text: String
}

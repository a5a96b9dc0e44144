// A block is a closure that runs under a lock, a leadership, a lease or a run. This file runs it, cancels it after a
// loss, and tells the library how it ended. The library releases, and decides what the block reports.

import Foundation

extension Held {
    /// Runs `body` and releases this. Returns or throws what `body` does, unless the library fails the block.
    func release<Value: Sendable>(
        cancelOnLoss: Bool, isolation: isolated (any Actor)? = #isolation, after body: () async throws -> Value
    ) async throws -> Value {
        let (result, verdict) = await runBlock(cancelOnLoss: cancelOnLoss, body)
        guard var error = verdict.error else { return try result.get() }
        if case .failure(let cause) = result {
            // A caller that has cancelled expects its cancellation.
            guard !Task.isCancelled else { throw cause }
            error.cause = cause
        }
        throw error
    }

    /// Runs `body` and ends the block, even in a cancelled task. Closing the client waits for that.
    ///
    /// - Parameter candidate: The handle of the candidate whose term this is, or 0.
    func runBlock<Value: Sendable>(
        cancelOnLoss: Bool, candidate: UInt64 = 0, isolation: isolated (any Actor)? = #isolation,
        _ body: () async throws -> Value
    ) async -> (Result<Value, any Error>, Verdict) {
        var block = BlockEnd(handle: handle, work: .cancelled, candidate: candidate)
        if let loss = client.library.beginWork(handle) {
            var verdict = await end(block)
            // Unlike the verdict, this error says that the work never began.
            verdict.error = nil
            return (.failure(loss), verdict)
        }
        let result: Result<Value, any Error>
        do {
            let returned: Returned<Value> = try await withoutActuallyEscaping(body) { body in
                _ = isolation
                let lent = LentBody(body)
                defer { lent.body = nil }
                return try await run(lent, cancelOnLoss: cancelOnLoss)
            }
            result = .success(returned.value)
            block.work = returned.wasStopped ? .stopped : .returned
        } catch {
            result = .failure(error)
            // Cancelled work may throw anything, such as a `URLError`. It has not failed, so a run can be taken over.
            if !Task.isCancelled && !isLost {
                (block.work, block.error) = (.failed, "\(error)")
            }
        }
        return (result, await end(block))
    }

    private var isLost: Bool {
        if case .lost = state { true } else { false }
    }

    private func end(_ block: BlockEnd) async -> Verdict {
        defer { withExtendedLifetime(self) {} }
        do {
            return try await client.call(.endBlock, cancellable: false, block.write)
        } catch {
            // A closed client takes no more requests.
            return client.library.endBlock(block)
        }
    }

    private func run<Value: Sendable>(_ lent: LentBody<Value>, cancelOnLoss: Bool) async throws -> Returned<Value> {
        try await Held.$enclosing.withValue(Held.enclosing + [self]) {
            guard cancelOnLoss else { return Returned(value: try await lent.run(), wasStopped: false) }
            // In a child task, because the caller's task would stay cancelled after the block.
            return try await withThrowingTaskGroup(of: Returned<Value>?.self) { group in
                defer { group.cancelAll() }
                group.addTask {
                    let value = try await lent.run()
                    // The work may have seen the state before its cancellation has arrived.
                    return Returned(value: value, wasStopped: self.isLost)
                }
                group.addTask {
                    await self.lost()
                    return .none
                }
                for try await result in group {
                    if let result {
                        return result
                    }
                    if isLost {
                        group.cancelAll()
                    }
                }
                throw CancellationError()
            }
        }
    }
}

/// What the work of a block has returned, and whether it had been told to stop.
private struct Returned<Value: Sendable>: Sendable {
    let value: Value
    let wasStopped: Bool
}

/// How the work of a block has ended.
struct BlockEnd {
    var handle: UInt64
    var work: WorkEndValue
    var error = ""
    var candidate: UInt64 = 0

    func write(_ message: inout Writer) {
        message.endBlock(handle: handle, end: work.rawValue, error: Data(error.utf8), candidate: candidate)
    }
}

/// What a block reports.
struct Verdict {
    /// The error that replaces the result of the work.
    var error: DEngineError?
    /// Of a term: the result of the work does not count.
    var campaignAgain: Bool
}

extension Verdict: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try VerdictMessage(bytes)
        self.init(error: try DEngineError(reading: read.error), campaignAgain: read.campaignAgain)
    }
}

/// Lends the body of a block to a child task. Its caller is suspended meanwhile, and a body switches to its actor by
/// itself. The caller takes the body back, as a task that has ended may keep what it has captured a moment longer.
private final class LentBody<Value: Sendable>: @unchecked Sendable {
    var body: (() async throws -> Value)?

    init(_ body: @escaping () async throws -> Value) {
        self.body = body
    }

    func run() async throws -> Value {
        guard let body else { throw CancellationError() }
        return try await body()
    }
}

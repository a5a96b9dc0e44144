/// A block such as `withLock`, whose body runs the work of commands, and ends only at `leave`, even if it is
/// cancelled.
struct Block: Sendable {
    typealias Step = @Sendable () async throws -> Void

    let hold: any Sendable
    private let task: Task<Void, any Error>
    private let steps: AsyncStream<Step>.Continuation
    /// Ends when the body is cancelled.
    private let cancellation: AsyncStream<Void>

    /// Runs `block` in a task, and returns once its body has begun.
    static func enter<Hold: Sendable>(
        _ block: @escaping @Sendable (@Sendable (Hold) async throws -> Void) async throws -> Void
    ) async throws -> (Hold, Block) {
        let (entered, enter) = AsyncStream.makeStream(of: Hold.self)
        let (work, steps) = AsyncStream.makeStream(of: Step.self)
        let (cancellation, cancel) = AsyncStream.makeStream(of: Void.self)
        let task = Task {
            defer { enter.finish() }
            try await block { hold in
                enter.yield(hold)
                // A task of its own, because a cancellation would end the loop.
                let working = Task {
                    for await step in work {
                        try await step()
                    }
                }
                try await withTaskCancellationHandler {
                    try await working.value
                } onCancel: {
                    cancel.finish()
                }
            }
        }
        for await hold in entered {
            return (hold, Block(hold: hold, task: task, steps: steps, cancellation: cancellation))
        }
        // The block has failed, or this command was cancelled.
        task.cancel()
        steps.finish()
        try await task.value
        throw CancellationError()
    }

    /// Waits until the body is cancelled.
    func stopped() async throws {
        for await _ in cancellation {}
        try Task.checkCancellation()
    }

    /// Runs `work` in the body.
    func inside(_ work: @escaping @Sendable () async -> Void) async {
        await withCheckedContinuation { (done: CheckedContinuation<Void, Never>) in
            steps.yield {
                await work()
                done.resume()
            }
        }
    }

    /// Lets the body end with `last`, and throws what the block throws.
    func leave(with last: @escaping Step = {}) async throws {
        steps.yield(last)
        steps.finish()
        try await task.value
    }
}

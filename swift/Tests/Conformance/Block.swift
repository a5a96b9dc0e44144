/// A block such as `withLock`, whose body waits for the `release` command.
struct Block: Sendable {
    let hold: any Sendable
    private let task: Task<Void, any Error>
    private let end: AsyncStream<Void>.Continuation

    /// Runs `block` in a task, and returns once its body has begun.
    static func enter<Hold: Sendable>(
        _ block: @escaping @Sendable (@Sendable (Hold) async -> Void) async throws -> Void
    ) async throws -> (Hold, Block) {
        let (entered, enter) = AsyncStream.makeStream(of: Hold.self)
        let (ended, end) = AsyncStream.makeStream(of: Void.self)
        let task = Task {
            defer { enter.finish() }
            try await block { hold in
                enter.yield(hold)
                for await _ in ended {}
            }
        }
        for await hold in entered {
            return (hold, Block(hold: hold, task: task, end: end))
        }
        // The block has failed, or this command was cancelled.
        task.cancel()
        try await task.value
        throw CancellationError()
    }

    /// Lets the body return, and throws what the block throws.
    func leave() async throws {
        end.finish()
        try await task.value
    }
}

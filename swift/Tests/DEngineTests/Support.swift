import DEngine
import DEngineTesting
import Dispatch
import Foundation
import Synchronization

private let starting = Task { try await TestCluster.start() }

/// One node for all tests, which ends with their process.
func sharedCluster() async throws -> TestCluster {
    try await starting.value
}

/// A client with keys of its own, as all tests run in parallel.
func makeClient(_ test: String = #function) async throws -> Client {
    try await sharedCluster().client().namespace("\(test)-\(UUID())/")
}

extension Data {
    var text: String { String(decoding: self, as: UTF8.self) }
}

struct Succeeded: Error {
    let answer: String
}

/// The error that a call throws.
func failure<Answer>(_ call: @Sendable () async throws -> Answer) async throws -> DEngineError {
    do {
        throw Succeeded(answer: "\(try await call())")
    } catch let error as DEngineError {
        return error
    }
}

/// Makes a call in a task that is cancelled after the answer has arrived, but before the task is resumed. `meanwhile`
/// runs in between.
///
/// The call must have no answer until `cause` runs: a task whose answer comes quickly enough is never suspended.
func cancelledTooLate<Answer: Sendable>(
    _ call: @escaping @Sendable () async throws -> Answer, cause: () async throws -> Void,
    meanwhile: () async throws -> Void = {}
) async throws -> Answer {
    let steps = Steps()
    let task = Task(executorPreference: steps, operation: call)
    steps.finish()
    do {
        steps.queue.suspend()
        defer { steps.queue.resume() }
        try await cause()
        // The task's second step begins with the answer.
        try await eventually { steps.count.load(ordering: .relaxed) == 2 }
        task.cancel()
        try await meanwhile()
    }
    return try await task.value
}

/// Runs a task in steps, from one suspension to the next, as long as its queue is not suspended.
final class Steps: TaskExecutor, @unchecked Sendable {
    let queue = DispatchQueue(label: "steps")
    let count = Atomic<Int>(0)

    func enqueue(_ job: consuming ExecutorJob) {
        let job = UnownedJob(job)
        queue.async { job.runSynchronously(on: self.asUnownedTaskExecutor()) }
        count.add(1, ordering: .relaxed)
    }

    /// Returns once the task is suspended.
    func finish() {
        queue.sync {}
    }
}

/// Waits until a condition holds.
func eventually(_ condition: () async throws -> Bool) async throws {
    while try await !condition() {
        try await Task.sleep(for: .milliseconds(10))
    }
}

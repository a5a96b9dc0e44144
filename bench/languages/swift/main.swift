// The worker of the client for Swift, with a task for each caller: see ../README.md. It has only gets, puts and locks.

import DEngine
import Foundation

typealias Step = @Sendable () async throws -> Void

func step(of feature: String, client: Client, name: String, caller: Int, value: Data) -> Step? {
    let key = name + String(format: "%07d", caller)
    switch feature {
    case "get": return { _ = try await client.get(key) }
    case "put": return { try await client.put(key, value) }
    case "lock": return { try await client.withLock(name) { _ in } }
    default: return nil
    }
}

func repeatAll(_ steps: [Step], until end: ContinuousClock.Instant) async throws -> Int {
    try await withThrowingTaskGroup(of: Int.self) { callers in
        for step in steps {
            callers.addTask {
                var count = 0
                while count == 0 || ContinuousClock.now < end {
                    try await step()
                    count += 1
                }
                return count
            }
        }
        var total = 0
        for try await count in callers {
            total += count
        }
        return total
    }
}

/// Unlike `print`, it is not buffered.
func respond(_ line: String) throws {
    try FileHandle.standardOutput.write(contentsOf: Data("\(line)\n".utf8))
}

var clients: [Client] = []
while let words = readLine()?.split(separator: " ").map(String.init) {
    guard let bytes = Int(words[3]), let callers = Int(words[5]), let clientCount = Int(words[6]),
        let seconds = Double(words[7])
    else { fatalError("invalid request: \(words)") }
    while clients.count < clientCount {
        clients.append(try Client(endpoints: [CommandLine.arguments[1]]))
    }
    let steps = (0..<callers).compactMap {
        step(of: words[0], client: clients[$0 % clientCount], name: words[1], caller: $0, value: Data(count: bytes))
    }
    try respond(steps.isEmpty ? "unsupported" : "ready")
    if !steps.isEmpty, readLine() != nil {
        let began = ContinuousClock.now
        let count = try await repeatAll(steps, until: began + .seconds(seconds))
        try respond("\(count) \((ContinuousClock.now - began) / .seconds(1))")
    }
}

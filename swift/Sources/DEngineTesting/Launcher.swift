// Other systems cannot start processes.
#if os(Linux) || os(macOS)
    import DEngine
    import Foundation
    import Synchronization

    /// The process `d-engine test-cluster`, which runs the nodes. docs/internals/clients.md has its protocol.
    final class Launcher: Sendable {
        /// On Linux, a process that starts meanwhile could inherit the pipes of another, and keep them open.
        private static let starting = Mutex(())

        private let directory: URL
        private let program: String
        private let input: Pipe
        private let output: Pipe
        private let errors: Pipe
        /// Ends once the process has exited. Waiting for it cannot be cancelled.
        private let exited: Task<Void, Never>
        /// Runs one command at a time. Reading blocks, which the threads that run tasks should not.
        private let turn = DispatchQueue(label: "d-engine.testing")

        init(program: String, arguments: [String]) throws {
            let name = "d-engine-testing-\(UUID())"
            let directory = FileManager.default.temporaryDirectory.appendingPathComponent(name)
            try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
            let (ended, ends) = AsyncStream.makeStream(of: Void.self)
            (input, output, errors) = try Self.starting.withLock { _ in
                let (process, input, output, errors) = (Process(), Pipe(), Pipe(), Pipe())
                // The shell searches the PATH.
                process.executableURL = URL(fileURLWithPath: "/bin/sh")
                process.arguments =
                    ["-c", #"exec "$0" "$@""#, program, "test-cluster", "--directory=\(directory.path)"] + arguments
                // Given only this end, `run` leaves it open. A write after the exit would otherwise raise SIGPIPE.
                process.standardInput = input.fileHandleForReading
                process.standardOutput = output
                process.standardError = errors
                // The input stays open even if the application keeps only a client of the cluster.
                process.terminationHandler = { _ in withExtendedLifetime(input) { ends.finish() } }
                try withoutBlockedSignals { try process.run() }
                return (input, output, errors)
            }
            self.directory = directory
            self.program = program
            exited = Task { for await _ in ended {} }
        }

        /// Waits until every node is ready, and returns the endpoints. Cancelling the task closes the cluster.
        func ready() async throws -> [String] {
            try await withTaskCancellationHandler {
                try await inTurn { try self.readEndpoints() }
            } onCancel: {
                write("close")
            }
        }

        /// Runs a command, and returns the state of each node afterwards, or `nil` if the process has ended.
        func send(_ command: String) async throws -> [String]? {
            try await inTurn { try self.exchange(command) }
        }

        /// The same as `send`, for commands that take no time.
        func sendBlocking(_ command: String) throws -> [String]? {
            try turn.sync { try exchange(command) }
        }

        func log(_ node: Int) throws -> String {
            let file = directory.appendingPathComponent("node-\(node + 1).log")
            return String(decoding: try Data(contentsOf: file), as: UTF8.self)
        }

        /// Ends the nodes and deletes their data, without waiting for a command in progress.
        func close() async {
            write("close")
            await exited.value
            try? FileManager.default.removeItem(at: directory)
        }

        private func inTurn<Value: Sendable>(_ work: @escaping @Sendable () throws -> Value) async throws -> Value {
            try await withCheckedThrowingContinuation { continuation in
                turn.async { continuation.resume(with: Result(catching: work)) }
            }
        }

        private func readEndpoints() throws -> [String] {
            let first = readLine() ?? ""
            let words = first.components(separatedBy: " ")
            if words.count >= 3, words[0] == "ready" {
                return words[2].components(separatedBy: ",")
            }
            let rest = try output.text()
            let printed = try "\(first)\n\(rest)\(errors.text())".trimmingCharacters(in: .newlines)
            let missing = """
                \(program) did not start a test cluster, which needs d-engine 0.10.0 or later on the PATH or at \
                D_ENGINE_PROGRAM. It printed:\n\(printed)
                """
            throw DEngineError(
                .unavailable, .notApplied, first == "failed" ? "the cluster did not start: \(rest)" : missing)
        }

        private func exchange(_ command: String) throws -> [String]? {
            write(command)
            guard let words = readLine()?.components(separatedBy: " ") else { return nil }
            guard words.first == "ok" else {
                throw DEngineError(.unavailable, .notApplied, words.dropFirst().joined(separator: " "))
            }
            return Array(words.dropFirst())
        }

        private func write(_ command: String) {
            try? input.fileHandleForWriting.write(contentsOf: Data("\(command)\n".utf8))
        }

        /// `nil` at the end of the output.
        private func readLine() -> String? {
            var line = Data()
            while let byte = try? output.fileHandleForReading.read(upToCount: 1)?.first {
                if byte == UInt8(ascii: "\n") { return String(decoding: line, as: UTF8.self) }
                line.append(byte)
            }
            return nil
        }
    }

    extension Pipe {
        /// Reads to the end.
        fileprivate func text() throws -> String {
            String(decoding: try fileHandleForReading.readToEnd() ?? Data(), as: UTF8.self)
        }
    }

    /// The threads that run tasks block signals. On Linux, the nodes would inherit that, and never see SIGTERM.
    private func withoutBlockedSignals(_ body: () throws -> Void) rethrows {
        var (none, blocked) = (sigset_t(), sigset_t())
        sigemptyset(&none)
        pthread_sigmask(SIG_SETMASK, &none, &blocked)
        defer { pthread_sigmask(SIG_SETMASK, &blocked, nil) }
        try body()
    }
#endif

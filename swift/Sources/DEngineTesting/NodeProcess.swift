// Other systems cannot start processes.
#if os(Linux) || os(macOS)
    import Foundation
    import Synchronization

    /// The process of a node, under a shell that ends it with the test process.
    struct NodeProcess: Sendable {
        /// The exit code if the binary cannot be found.
        static let notFound: Int32 = 127
        /// A file in the cluster's directory, which the first supervisor to notice the end of the test process deletes.
        static let inUse = "in-use"

        /// Runs a node, and prints its process ID. The standard input ends with the test process, even if that is
        /// killed: the node is then killed, and the cluster's directory, which is `$0`, deleted.
        private static let supervisor = """
            exec 3<&0; "$@" </dev/null >&2 & node=$!
            echo $node; exec >&-
            (read _ <&3; rm -f "$0/\(inUse)"; kill -9 $node) & wait $node
            code=$?; kill -9 $!; [ -e "$0/\(inUse)" ] || rm -rf "$0"; exit $code
            """

        /// On Linux, a process that starts meanwhile could inherit the pipes of another, and keep them open.
        private static let starting = Mutex(())

        /// Ends once the node has exited. Waiting for it cannot be cancelled.
        let exited: Task<Void, Never>
        private let shell: Process
        private let id: pid_t

        /// The exit code, or `nil` while the node runs.
        var exitCode: Int32? { shell.isRunning ? nil : shell.terminationStatus }

        /// Starts `command`, and appends its output to `log`.
        static func start(_ command: [String], environment: [String: String], directory: URL, log: URL) throws -> Self {
            try starting.withLock { _ in
                let file = open(log.path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0o600)
                guard file >= 0 else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EIO) }
                defer { close(file) }
                let (shell, output) = (Process(), Pipe())
                shell.executableURL = URL(fileURLWithPath: "/bin/sh")
                shell.arguments = ["-c", supervisor, directory.path] + command
                shell.environment = environment
                shell.standardInput = Pipe()
                shell.standardOutput = output
                shell.standardError = FileHandle(fileDescriptor: file, closeOnDealloc: false)
                let (ended, ends) = AsyncStream.makeStream(of: Void.self)
                shell.terminationHandler = { _ in ends.finish() }
                try withoutBlockedSignals { try shell.run() }
                let line = String(decoding: output.fileHandleForReading.availableData, as: UTF8.self)
                guard let id = pid_t(line.trimmingCharacters(in: .newlines)) else { throw POSIXError(.ESRCH) }
                return NodeProcess(exited: Task { for await _ in ended {} }, shell: shell, id: id)
            }
        }

        func send(_ signal: Int32) {
            if exitCode == nil {
                kill(id, signal)
            }
        }
    }

    /// The threads that run tasks block signals. On Linux, a child would inherit that, and never see SIGTERM.
    private func withoutBlockedSignals(_ body: () throws -> Void) rethrows {
        var (none, blocked) = (sigset_t(), sigset_t())
        sigemptyset(&none)
        pthread_sigmask(SIG_SETMASK, &none, &blocked)
        defer { pthread_sigmask(SIG_SETMASK, &blocked, nil) }
        try body()
    }

    /// On Linux, each cluster has its own loopback address, so that no other process takes the port of a stopped node.
    func freeAddresses(_ count: Int) throws -> [String] {
        #if os(Linux)
            let (second, third) = (UInt8.random(in: 1...254), UInt8.random(in: 0...255))
            let (host, stream) = ("127.\(second).\(third).\(UInt8.random(in: 1...254))", Int32(SOCK_STREAM.rawValue))
        #else
            let (host, stream) = ("127.0.0.1", SOCK_STREAM)
        #endif
        let sockets = (0..<count).map { _ in socket(AF_INET, stream, 0) }
        defer { for socket in sockets { close(socket) } }
        return try sockets.map { socket in
            var address = sockaddr_in()
            address.sin_family = sa_family_t(AF_INET)
            address.sin_addr.s_addr = inet_addr(host)
            var size = socklen_t(MemoryLayout<sockaddr_in>.size)
            let isBound = withUnsafeMutablePointer(to: &address) { pointer in
                pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
                    bind(socket, address, size) == 0 && getsockname(socket, address, &size) == 0
                }
            }
            guard isBound else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EIO) }
            return "\(host):\(UInt16(bigEndian: address.sin_port))"
        }
    }
#endif

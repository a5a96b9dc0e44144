// Other systems cannot start processes.
#if os(Linux) || os(macOS)
    import DEngine
    import Foundation
    import Synchronization

    /// A local cluster on free ports, for the tests of an application.
    ///
    /// ```swift
    /// let cluster = try await TestCluster.start(nodes: 3)
    /// let client = try cluster.client()
    /// try await cluster.kill(cluster.leader())
    /// try await client.put("greeting", "hello")
    /// await cluster.close()
    /// ```
    ///
    /// It needs the `d-engine` binary, at `D_ENGINE_PROGRAM` or on the `PATH`. The nodes and the clients ignore all
    /// other `D_ENGINE_*` variables, which describe another cluster. Without ``close()``, the nodes and their data end
    /// with the test process.
    ///
    /// Nodes are numbered from 0, like ``endpoints``. Any other number throws `invalidArgument`.
    public actor TestCluster {
        /// The addresses of the nodes.
        public nonisolated let endpoints: [String]

        private let directory = FileManager.default.temporaryDirectory.appendingPathComponent("d-engine-\(UUID())")
        private let command: [String]
        private let environment: [String: String]
        private let tls: Client.TLS
        private let clients = Clients()
        private var processes: [Int: NodeProcess] = [:]
        private var paused: Set<Int> = []
        private var isClosed = false

        private init(nodes: Int, settings: [String: String], serverArguments: [String], tls: Client.TLS) throws {
            let inherited = ProcessInfo.processInfo.environment
            // A node would read these, but the application has set them for itself, or for another cluster.
            var environment = inherited.filter { name, _ in
                !name.hasPrefix("D_ENGINE_") && !name.hasPrefix("ETCD_") && name != "CONFIG_PATH"
            }
            for (key, value) in settings {
                environment["D_ENGINE__" + key.uppercased().replacingOccurrences(of: ".", with: "__")] = value
            }
            let program = inherited["D_ENGINE_PROGRAM"] ?? ""
            self.command = [program.isEmpty ? "d-engine" : program, "server"] + serverArguments
            self.environment = environment
            self.tls = tls
            self.endpoints = try freeAddresses(nodes)
        }

        /// Starts a cluster, and returns once all nodes are ready.
        ///
        /// - Parameters:
        ///   - nodes: The number of nodes, from 1 to 9.
        ///   - settings: The configuration of every node, by key, such as
        ///     `["raft.election.election_timeout_max": "3000"]`.
        ///   - serverArguments: Further arguments of `d-engine server`.
        ///   - tls: The default TLS options of the cluster's clients, if the nodes have TLS.
        /// - Throws: An error with the logs of the nodes, if one exits or they are not ready in time.
        public static func start(
            nodes: Int = 1, settings: [String: String] = [:], serverArguments: [String] = [],
            tls: Client.TLS = Client.TLS()
        ) async throws -> TestCluster {
            guard (1...9).contains(nodes) else {
                throw DEngineError(.invalidArgument, .notApplied, "a test cluster has 1 to 9 nodes, not \(nodes)")
            }
            let cluster = try TestCluster(nodes: nodes, settings: settings, serverArguments: serverArguments, tls: tls)
            do {
                try await cluster.startNodes()
            } catch {
                let logs = (0..<nodes).map { "\nlog of node \($0):\n\((try? cluster.log($0)) ?? "")" }.joined()
                await cluster.close()
                try Task.checkCancellation()
                throw DEngineError(.unavailable, .notApplied, "the cluster did not start: \(error)\(logs)")
            }
            return cluster
        }

        /// Creates a client, which is closed with the cluster. The parameters are those of `Client`, and the default
        /// timeout is a minute, for busy machines.
        public nonisolated func client(
            tls: Client.TLS? = nil, user: String? = nil, password: String? = nil, passwordFile: String? = nil,
            callTimeout: Duration = .seconds(60), consistency: Consistency? = nil, monotonicReads: Bool = false,
            followRestore: Bool = false, traceparent: (@Sendable () -> String?)? = nil,
            onWarning: (@Sendable (String) -> Void)? = nil
        ) throws -> Client {
            let options = ClientOptions.isolated(
                endpoints: endpoints, tls: tls ?? self.tls, user: user, password: password, passwordFile: passwordFile,
                callTimeout: callTimeout, consistency: consistency, monotonicReads: monotonicReads,
                followRestore: followRestore)
            let client = try Client(options, traceparent: traceparent, onWarning: onWarning)
            clients.all.withLock { $0.append(client) }
            return client
        }

        /// Waits up to a minute for a leader among the nodes that are neither stopped nor paused, and returns its
        /// number.
        public func leader() async throws -> Int {
            let candidates = endpoints.indices.filter { running($0) != nil && !paused.contains($0) }
            // Without endpoints, a client would connect to the default address.
            guard !candidates.isEmpty else {
                throw DEngineError(.unavailable, .notApplied, "all nodes are stopped or paused")
            }
            let options = ClientOptions.isolated(
                endpoints: candidates.map { endpoints[$0] }, tls: tls, user: nil, password: nil, passwordFile: nil,
                callTimeout: .seconds(60), consistency: nil, monotonicReads: false, followRestore: false)
            let client = try Client(options, traceparent: nil, onWarning: { _ in })
            while true {
                // Only the leader serves a lease read. A node that was just paused may still respond.
                let leader = Int(try await client.get("d-engine/testing", .lease).header.nodeID) - 1
                if !paused.contains(leader) { return leader }
            }
        }

        /// Kills a node, as a crash would, and waits for its exit. It does nothing if the node is stopped.
        public func kill(_ node: Int) async throws {
            try await end(node, with: [SIGKILL])
        }

        /// Shuts a node down gracefully, as a deployment would, and waits for its exit. It does nothing if the node is
        /// stopped.
        public func stop(_ node: Int) async throws {
            try await end(node, with: [SIGTERM, SIGCONT])
        }

        /// Suspends a running node, as if its machine hung: its connections stay open, but it does not respond.
        public func pause(_ node: Int) throws {
            try send(SIGSTOP, to: node)
            paused.insert(node)
        }

        /// Lets a paused node continue.
        public func resume(_ node: Int) throws {
            try send(SIGCONT, to: node)
            paused.remove(node)
        }

        /// Starts a node with its data, without waiting until it is ready. A node that is still running is killed
        /// first.
        public func restart(_ node: Int) async throws {
            try check(node)
            while running(node) != nil {
                try await kill(node)
            }
            guard !isClosed else { throw DEngineError(.closed, .notApplied, "the test cluster was closed") }
            let members = endpoints.enumerated().map { "\($0.offset + 1)=\($0.element)" }.joined(separator: ",")
            let arguments = [
                "--node-id", "\(node + 1)", "--listen-address", endpoints[node], "--initial-cluster", members,
                "--data-dir", path("\(node)").path,
            ]
            processes[node] = try NodeProcess.start(
                command + arguments, environment: environment, directory: directory, log: path("\(node).log"))
            paused.remove(node)
        }

        /// The log of a node.
        public nonisolated func log(_ node: Int) throws -> String {
            try check(node)
            return String(decoding: try Data(contentsOf: path("\(node).log")), as: UTF8.self)
        }

        /// Closes the clients, kills the nodes and deletes their data, even if the task is cancelled.
        public func close() async {
            isClosed = true
            for client in clients.all.withLock({ $0 }) {
                await client.close(within: .zero)
            }
            for node in endpoints.indices {
                try? await kill(node)
            }
            try? FileManager.default.removeItem(at: directory)
        }

        /// Starts all nodes, and waits until they are ready or one exits.
        private func startNodes() async throws {
            try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
            try Data().write(to: path(NodeProcess.inUse))
            for node in endpoints.indices {
                try await restart(node)
            }
            let ready = Task { try await waitUntilReady() }
            for process in processes.values {
                Task {
                    await process.exited.value
                    ready.cancel()
                }
            }
            let result = await withTaskCancellationHandler {
                await ready.result
            } onCancel: {
                ready.cancel()
            }
            if let code = processes.values.compactMap(\.exitCode).first {
                let hint = code == NodeProcess.notFound ? ": is d-engine on the PATH, or D_ENGINE_PROGRAM set?" : ""
                throw DEngineError(.unavailable, .notApplied, "a node has exited\(hint)")
            }
            _ = try result.get()
        }

        /// Waits for every node: one that has not joined yet could not take part in a failover.
        private func waitUntilReady() async throws {
            _ = try await leader()
            let (client, deadline) = (try self.client(onWarning: { _ in }), ContinuousClock.now + .seconds(60))
            for endpoint in endpoints {
                while try await !client.status(of: endpoint, timeout: deadline - ContinuousClock.now).isReady {
                    try await Task.sleep(for: .milliseconds(10))
                }
            }
            await client.close()
        }

        private func running(_ node: Int) -> NodeProcess? {
            processes[node].flatMap { $0.exitCode == nil ? $0 : nil }
        }

        private func end(_ node: Int, with signals: [Int32]) async throws {
            try check(node)
            guard let process = running(node) else { return }
            for signal in signals {
                process.send(signal)
            }
            await process.exited.value
        }

        private func send(_ signal: Int32, to node: Int) throws {
            try check(node)
            guard let process = running(node) else {
                throw DEngineError(.invalidArgument, .notApplied, "node \(node) is stopped: restart it first")
            }
            process.send(signal)
        }

        private nonisolated func check(_ node: Int) throws {
            guard endpoints.indices.contains(node) else {
                throw DEngineError(
                    .invalidArgument, .notApplied, "the cluster has the nodes 0 to \(endpoints.count - 1), not \(node)")
            }
        }

        private nonisolated func path(_ name: String) -> URL {
            directory.appendingPathComponent(name)
        }
    }

    /// The clients of a cluster. They are outside the actor, so that creating one needs no `await`.
    private final class Clients: Sendable {
        let all = Mutex<[Client]>([])
    }
#endif

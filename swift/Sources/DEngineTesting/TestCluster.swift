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

        private let launcher: Launcher
        private let tls: Client.TLS
        private let clients = Clients()
        private var isClosed = false

        private init(launcher: Launcher, endpoints: [String], tls: Client.TLS) {
            self.launcher = launcher
            self.endpoints = endpoints
            self.tls = tls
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
            let program = ProcessInfo.processInfo.environment["D_ENGINE_PROGRAM"] ?? ""
            let flags = ["--nodes=\(nodes)"] + settings.map { "--setting=\($0.key)=\($0.value)" }
            let launcher = try Launcher(
                program: program.isEmpty ? "d-engine" : program, arguments: flags + ["--"] + serverArguments)
            do {
                let endpoints = try await launcher.ready()
                try Task.checkCancellation()
                return TestCluster(launcher: launcher, endpoints: endpoints, tls: tls)
            } catch {
                await launcher.close()
                try Task.checkCancellation()
                throw error
            }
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
            do {
                return try await findLeader()
            } catch {
                guard !Task.isCancelled, let node = try await send("status").firstIndex(of: "failed") else {
                    throw error
                }
                throw DEngineError(.unavailable, .notApplied, "node \(node) has exited:\n\(try log(node))")
            }
        }

        /// Kills a node, as a crash would, and waits for its exit. It does nothing if the node is stopped.
        public func kill(_ node: Int) async throws {
            try await send("kill \(checked(node))")
        }

        /// Shuts a node down gracefully, as a deployment would, and waits for its exit. It does nothing if the node is
        /// stopped.
        public func stop(_ node: Int) async throws {
            try await send("stop \(checked(node))")
        }

        /// Suspends a running node, as if its machine hung: its connections stay open, but it does not respond.
        public func pause(_ node: Int) throws {
            try sendUnlessStopped("pause", to: node)
        }

        /// Lets a paused node continue.
        public func resume(_ node: Int) throws {
            try sendUnlessStopped("resume", to: node)
        }

        /// Starts a node with its data, without waiting until it is ready. A node that is still running is killed
        /// first.
        public func restart(_ node: Int) async throws {
            try await send("restart \(checked(node))")
            guard !isClosed else { throw DEngineError(.closed, .notApplied, "the test cluster was closed") }
        }

        /// The log of a node.
        public nonisolated func log(_ node: Int) throws -> String {
            try launcher.log(checked(node))
        }

        /// Closes the clients, kills the nodes and deletes their data, even if the task is cancelled.
        public func close() async {
            isClosed = true
            for client in clients.all.withLock({ $0 }) {
                await client.close(within: .zero)
            }
            await launcher.close()
        }

        private func findLeader() async throws -> Int {
            let running = try await zip(endpoints, send("status")).filter { $0.1 == "running" }.map(\.0)
            // Without endpoints, a client would connect to the default address.
            guard !running.isEmpty else {
                throw DEngineError(.unavailable, .notApplied, "all nodes are stopped or paused")
            }
            let options = ClientOptions.isolated(
                endpoints: running, tls: tls, user: nil, password: nil, passwordFile: nil,
                callTimeout: .seconds(60), consistency: nil, monotonicReads: false, followRestore: false)
            let client = try Client(options, traceparent: nil, onWarning: { _ in })
            // Only the leader serves a lease read.
            return Int(try await client.get("d-engine/testing", .lease).header.nodeID) - 1
        }

        /// Runs a command, and returns the state of each node afterwards.
        @discardableResult
        private func send(_ command: String) async throws -> [String] {
            let states = try await launcher.send(command)
            return try states ?? statesAfterTheEnd()
        }

        private func sendUnlessStopped(_ command: String, to node: Int) throws {
            let states = try launcher.sendBlocking("\(command) \(checked(node))") ?? statesAfterTheEnd()
            guard ["running", "paused"].contains(states[node]) else {
                throw DEngineError(.invalidArgument, .notApplied, "node \(node) is stopped: restart it first")
            }
        }

        private func statesAfterTheEnd() throws -> [String] {
            guard isClosed else { throw DEngineError(.closed, .notApplied, "the test cluster has ended") }
            return endpoints.map { _ in "stopped" }
        }

        private nonisolated func checked(_ node: Int) throws -> Int {
            guard endpoints.indices.contains(node) else {
                throw DEngineError(
                    .invalidArgument, .notApplied, "the cluster has the nodes 0 to \(endpoints.count - 1), not \(node)")
            }
            return node
        }
    }

    /// The clients of a cluster. They are outside the actor, so that creating one needs no `await`.
    private final class Clients: Sendable {
        let all = Mutex<[Client]>([])
    }
#endif

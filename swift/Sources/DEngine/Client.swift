import Foundation

/// A client for a d-engine cluster.
///
/// A client is safe to share between tasks. All requests share its connections and cluster metadata, so an application
/// needs only one client.
///
/// ```swift
/// let client = try Client(endpoints: ["127.0.0.1:9081"])
/// try await client.put("greeting", "hello")
/// let answer = try await client.get("greeting")
/// ```
///
/// Failures throw a ``DEngineError``. A request whose task is cancelled is cancelled on the server, too, which takes up
/// to 100 ms; it throws `CancellationError` if nothing was applied. If a write was or may have been applied, it throws
/// a ``DEngineError`` of the kind ``DEngineError/Kind/cancelled`` instead, whose outcome says which.
///
/// A client has at most 131 072 requests in flight, including those that wait for a lock. Further ones fail with
/// ``DEngineError/Kind/queueFull``.
public final class Client: Sendable {
    let core: ClientCore
    var library: Library { core.calls.library }
    /// The prefix of a view, which does not own what it shares. The client that was created has none.
    private let namespace: Data?

    /// Creates a client without waiting for a connection, so that it can start before the cluster. To fail early, use
    /// `connect`.
    ///
    /// - Parameters:
    ///   - endpoints: The nodes for the initial connection, each `host:port`. One reachable node is enough, because the
    ///     client discovers the others. Without any, `D_ENGINE_ENDPOINTS` is used, a comma-separated list, or else
    ///     127.0.0.1:9081.
    ///   - onlyEndpoints: Whether to connect to `endpoints` only, and not to the addresses that the nodes report. Use
    ///     it behind a proxy or a forwarded port. Default: `D_ENGINE_ONLY_ENDPOINTS`.
    ///   - tls: Options for TLS. Unset ones are taken from the environment variables that ``TLS`` names.
    ///   - user: The user to authenticate as when authentication is enabled. Default: `D_ENGINE_USER`.
    ///   - password: The password of `user`. By default, it is read from the file `D_ENGINE_PASSWORD_FILE` or from
    ///     `D_ENGINE_PASSWORD`.
    ///   - passwordFile: The file with the password, in place of `password`. It is read each time that the client
    ///     authenticates.
    ///   - callTimeout: The timeout of requests that have no timeout of their own. The maximum is one day.
    ///   - connectTimeout: The timeout of one connection attempt. Zero means 20 seconds.
    ///   - consistency: The default consistency of reads. With `nil`, the servers' configuration applies.
    ///   - monotonicReads: Whether reads never return older state than the client has already seen, whichever node
    ///     responds.
    ///   - followRestore: Whether registrations, caches and new requests continue on a cluster that was restored from a
    ///     backup. Locks and leases are still lost, and plain watches and requests in flight throw
    ///     ``DEngineError/Kind/wrongCluster``.
    ///   - traceparent: Returns the current span as a W3C `traceparent` header, or `nil` if there is none. The spans of
    ///     the servers become its children. It is called in the task of each request. A malformed header is ignored.
    ///   - onWarning: Receives each warning, such as for an unreachable cluster or a failed registration, on a thread
    ///     of the client. By default, warnings are printed to standard error.
    /// - Throws: If the options are invalid.
    public init(
        endpoints: [String] = [], onlyEndpoints: Bool = false, tls: TLS = TLS(), user: String? = nil,
        password: String? = nil, passwordFile: String? = nil, callTimeout: Duration = .seconds(5),
        connectTimeout: Duration = .zero, consistency: Consistency? = nil, monotonicReads: Bool = false,
        followRestore: Bool = false, traceparent: (@Sendable () -> String?)? = nil,
        onWarning: (@Sendable (String) -> Void)? = nil
    ) throws {
        let options = ClientOptions(
            endpoints: endpoints, onlyEndpoints: onlyEndpoints, tls: tls, user: user, password: password,
            passwordFile: passwordFile, callTimeout: callTimeout, connectTimeout: connectTimeout,
            consistency: consistency, monotonicReads: monotonicReads, followRestore: followRestore)
        core = try ClientCore(options, traceparent: traceparent, onWarning: onWarning)
        namespace = nil
    }

    package init(
        _ options: ClientOptions, traceparent: (@Sendable () -> String?)?, onWarning: (@Sendable (String) -> Void)?
    ) throws {
        core = try ClientCore(options, traceparent: traceparent, onWarning: onWarning)
        namespace = nil
    }

    /// Creates a client, with the parameters of the initializer, and waits until the cluster responds.
    ///
    /// - Throws: If the options are invalid, the credentials are rejected, or no node responds within `callTimeout`.
    public static func connect(
        endpoints: [String] = [], onlyEndpoints: Bool = false, tls: TLS = TLS(), user: String? = nil,
        password: String? = nil, passwordFile: String? = nil, callTimeout: Duration = .seconds(5),
        connectTimeout: Duration = .zero, consistency: Consistency? = nil, monotonicReads: Bool = false,
        followRestore: Bool = false, traceparent: (@Sendable () -> String?)? = nil,
        onWarning: (@Sendable (String) -> Void)? = nil
    ) async throws -> Client {
        let client = try Client(
            endpoints: endpoints, onlyEndpoints: onlyEndpoints, tls: tls, user: user, password: password,
            passwordFile: passwordFile, callTimeout: callTimeout, connectTimeout: connectTimeout,
            consistency: consistency, monotonicReads: monotonicReads, followRestore: followRestore,
            traceparent: traceparent, onWarning: onWarning)
        do {
            _ = try await client.members()
        } catch {
            await client.close(within: .zero)
            throw error
        }
        return client
    }

    private init(_ core: ClientCore, namespace: Data) {
        self.core = core
        self.namespace = namespace
    }

    /// Returns a client that is confined to the keys under `prefix`.
    ///
    /// The prefix is added to every key and range of a request, and stripped from every key of a response. It also
    /// applies to the names of locks and elections. Leases are not namespaced. The returned client is cheap, shares
    /// everything else with this one, and is closed with it. Closing the returned client does nothing.
    public func namespace(_ prefix: some DEngineBytes) -> Client {
        Client(core, namespace: (namespace ?? Data()) + prefix.dEngineBytes)
    }

    /// Closes the client. It deletes registered keys, and tells the closures of `withLock` and its like to stop: what
    /// they hold is lost with ``LossReason/clientClosed``. Closures and requests then have up to `timeout` to finish.
    /// Other requests fail with ``DEngineError/Kind/closed`` and report their outcome.
    ///
    /// The call of a cancelled closure throws even if the closure returns, unless that closure has closed the client.
    /// Locks and leaderships are released, at the latest when their closure ends. They expire after their TTL instead
    /// if a write was interrupted. The keys of a kept lease expire, too.
    ///
    /// A client closes automatically when the last reference to it is released and it holds no lock, leadership, lease
    /// or registration. Closing a ``namespace(_:)`` does nothing.
    ///
    /// - Parameter timeout: `nil` means 5 seconds, and zero closes abruptly.
    public func close(within timeout: Duration? = nil) async {
        guard namespace == nil else { return }
        let inside = Held.enclosing.filter { $0.client.core === core }.map(\.handle)
        await withCheckedContinuation { continuation in
            Thread.detachNewThread {
                self.library.close(within: timeout, inside: inside)
                continuation.resume()
            }
        }
    }

    /// The version of the installed library, such as "0.1.0".
    public static var version: String { Library.version }

    /// The counters of the client since it was created.
    public var stats: Stats {
        library.stats
    }

    /// Makes a call in the client's namespace; see ``Calls/call(_:timeout:namespace:cancellable:late:_:)``.
    func call<Answer: Message>(
        _ operation: OperationField, timeout: Duration? = nil, cancellable: Bool = true,
        _ request: (inout Writer) -> Void = { _ in }
    ) async throws -> Answer {
        try await core.calls.call(
            operation, timeout: timeout, namespace: namespace, cancellable: cancellable, late: nil, request)
    }

    /// Makes a call whose answer must not be lost with a cancelled task. A method of its own, as the other one would
    /// take its closure for `late`.
    func call<Answer: Message>(
        _ operation: OperationField, timeout: Duration?, late: @escaping (Answer) -> Void,
        _ request: (inout Writer) -> Void
    ) async throws -> Answer {
        try await core.calls.call(
            operation, timeout: timeout, namespace: namespace, cancellable: true, late: late, request)
    }

    /// Opens something that is held until it is released. If the task is cancelled meanwhile, it is released here, as
    /// nobody else would.
    func hold(_ operation: OperationField, timeout: Duration?, _ request: (inout Writer) -> Void) async throws -> Opened
    {
        try await call(operation, timeout: timeout, late: { self.library.forget($0.handle) }, request)
    }
}

/// What the clients of all namespaces share. The library's queue is closed with the last of them.
final class ClientCore: Sendable {
    let calls: Calls

    init(
        _ options: ClientOptions, traceparent: (@Sendable () -> String?)?, onWarning: (@Sendable (String) -> Void)?
    ) throws {
        calls = Calls(try Library(options), traceparent: traceparent)
        try calls.library.forwardWarnings(to: onWarning ?? printWarning)
    }

    deinit {
        calls.library.closeQueue()
    }
}

@Sendable private func printWarning(_ warning: String) {
    try? FileHandle.standardError.write(contentsOf: Data("d-engine: \(warning)\n".utf8))
}

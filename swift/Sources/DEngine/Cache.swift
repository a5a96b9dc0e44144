import Foundation

extension Client {
    /// Opens a cache of the keys in a range, and returns once it is loaded.
    ///
    /// - Parameter timeout: The timeout for loading the cache. With `nil`, each page has the call timeout.
    public func cache(_ keys: KeyRange, timeout: Duration? = nil) async throws -> Cache {
        Cache(self, try await call(.cache, timeout: timeout, keys.write))
    }
}

/// A local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even while no node
/// can be reached.
///
/// The cache shows a committed state of these keys, which lags behind the cluster only by the time that changes take to
/// arrive. Use ``wait(for:timeout:)`` where a read has to include a certain revision, such as that of your own write.
/// The cache ends when the last reference to it is released.
///
/// An error such as a revoked permission stops the updates until its cause is gone. ``error``
/// then has that error. ``tryGet(_:)`` and ``tryRange(_:)`` throw it. The other reads keep returning the last contents,
/// and the client logs a warning.
public final class Cache: Sendable {
    /// Whether a cache is up to date.
    public enum State: Sendable {
        /// Changes arrive as they happen.
        case fresh
        /// No node can be reached at the moment. The contents are as of the cache's revision.
        case stale
        /// The cache has stopped updating: its client was closed, or ``Cache/error`` has ended it. After the cluster
        /// was restored from a backup, a new client is needed, unless the client has `followRestore`.
        case ended
    }

    private let client: Client
    let handle: UInt64
    private let copy: LocalCopy

    init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
        copy = client.library.copy(handle)
    }

    var isLoaded: Bool { copy.isLoaded }

    /// The key with its value, or `nil` if it does not exist.
    public subscript(key: some DEngineBytes) -> KeyValue? {
        copy.get(key.dEngineBytes)
    }

    /// The keys in a range with their values, in byte order and all as of one revision.
    public func range(_ keys: KeyRange) -> [KeyValue] {
        copy.range(keys)
    }

    /// Like the subscript, but throws the ``error`` that has ended the cache instead of returning a stale value.
    public func tryGet(_ key: some DEngineBytes) throws -> KeyValue? {
        try tryRange(.key(key)).first
    }

    /// Like ``range(_:)``, but throws the ``error`` that has ended the cache instead of returning stale values.
    public func tryRange(_ keys: KeyRange) throws -> [KeyValue] {
        let found = copy.read(keys)
        if let failure = found.failure {
            throw failure
        }
        return found.keyValues
    }

    /// The revision that the cache has reached.
    public var revision: UInt64 {
        copy.revision
    }

    /// Whether the cache receives changes at the moment.
    public var state: State {
        copy.state
    }

    /// The error that has stopped the updates, until the cache has recovered. It is `nil` during an outage, and
    /// if the client was closed.
    public var error: DEngineError? {
        copy.failure
    }

    /// Returns the current keys, and a watch of the cache's later changes, which keeps the cache open. Events have
    /// previous values. Sends no request.
    ///
    /// After a compaction or a restore, or if its reader falls far behind, the watch delivers the difference to the new
    /// contents. Once the cache has ended, the watch throws its ``error``, or else ``DEngineError/Kind/closed``.
    public func watch() async throws -> (keyValues: [KeyValue], watch: Watch) {
        defer { withExtendedLifetime(copy) {} }
        let opened: Opened = try await client.call(.watchCache) { $0.handle(handle: handle) }
        return (opened.keyValues, Watch(client, opened))
    }

    /// Waits until the cache has all changes up to a revision.
    public func wait(for revision: UInt64, timeout: Duration? = nil) async throws {
        defer { withExtendedLifetime(copy) {} }
        let _: Done = try await client.call(.reach, timeout: timeout) { request in
            request.reach(handle: handle, revision: revision)
        }
    }
}

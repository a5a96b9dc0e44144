import Foundation

extension Client {
    /// Opens a cache of the keys in a range, and returns once it is loaded.
    ///
    /// - Parameter timeout: The timeout for loading the cache. With `nil`, each page has the call timeout.
    public func cache(_ keys: KeyRange, timeout: Duration? = nil) async throws -> Cache {
        Cache(self, try await call(.cache, timeout: timeout, keys.write))
    }

    /// Opens a cache of the keys in a range, and returns at once. The cache loads in the background, so an application
    /// can start while the cluster is down. Its reads throw ``DEngineError/Kind/unavailable`` until then.
    public func lazyCache(_ keys: KeyRange) async throws -> Cache {
        Cache(self, try await call(.lazyCache, keys.write))
    }
}

/// A local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even while no node
/// can be reached.
///
/// The cache shows a committed state of these keys, which lags behind the cluster only by the time that changes take to
/// arrive. Use ``wait(for:timeout:)`` where a read has to include a certain revision, such as that of your own write.
/// The cache ends with ``close()``, or when the last reference to it is released.
///
/// A read either knows the answer or throws: until a lazy cache has loaded, for keys outside the cached range, while an
/// ``error`` such as a revoked permission stops the updates, and after the cache or its client was closed.
public final class Cache: Sendable {
    /// Whether a cache is up to date.
    public enum State: Sendable {
        /// Changes arrive as they happen.
        case fresh
        /// No node can be reached at the moment, or a lazy cache has not loaded. The contents are as of the cache's
        /// revision.
        case stale
        /// The cache has stopped updating: reads throw ``Cache/error`` until its cause is gone. After the cluster was
        /// restored from a backup, a new client is needed, unless the client has `followRestore`.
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

    /// The key with its value, or `nil` if it does not exist.
    public func get(_ key: some DEngineBytes) throws -> KeyValue? {
        try copy.read(.key(key)).first
    }

    /// The keys in a range with their values, in byte order and all as of one revision. ``KeyRange/all`` means all that
    /// are cached.
    public func range(_ keys: KeyRange = .all) throws -> [KeyValue] {
        try copy.read(keys)
    }

    /// Whether the cache has loaded, which a lazy cache does in the background.
    public var isLoaded: Bool {
        copy.isLoaded
    }

    /// The revision that the cache has reached.
    public var revision: UInt64 {
        copy.revision
    }

    /// Whether the cache receives changes at the moment.
    public var state: State {
        copy.state
    }

    /// Why the ``state`` is ``State/ended``. It is `nil` in the other states, and so during an outage.
    public var error: DEngineError? {
        copy.error
    }

    /// Returns the current keys, and a watch of the cache's later changes, which keeps the cache open. Events have
    /// previous values. It sends no request, but waits until the cache can be read.
    ///
    /// After a compaction, a restore or an ``error``, or if its reader falls far behind, the watch delivers the
    /// difference to the new contents. It throws only ``DEngineError/Kind/closed``.
    ///
    /// - Parameter timeout: How long to wait. `nil` means no timeout.
    public func watch(timeout: Duration? = nil) async throws -> (keyValues: [KeyValue], watch: Watch) {
        defer { withExtendedLifetime(copy) {} }
        let opened: Opened = try await client.call(.watchCache, timeout: timeout) { $0.handle(handle: handle) }
        return (opened.keyValues, Watch(client, opened))
    }

    /// Stops the updates, and frees the copy. Its reads then throw ``DEngineError/Kind/closed``.
    public func close() {
        client.library.forget(handle)
    }

    /// Waits until a lazy cache has loaded.
    ///
    /// - Parameter timeout: How long to wait. `nil` means no timeout.
    /// - Throws: An error that needs an operator, such as a denied permission. The cache then keeps trying.
    public func waitLoaded(timeout: Duration? = nil) async throws {
        try await wait(for: 0, timeout: timeout)
    }

    /// Waits until the cache has all changes up to a revision.
    public func wait(for revision: UInt64, timeout: Duration? = nil) async throws {
        defer { withExtendedLifetime(copy) {} }
        let _: Done = try await client.call(.reach, timeout: timeout) { request in
            request.reach(handle: handle, revision: revision)
        }
    }
}

import Foundation

extension Client {
    /// Opens a cache of the keys in a range, and returns at once. The cache loads in the background, so an application
    /// can start while the cluster is down.
    public func lazyCache(_ keys: KeyRange) async throws -> LazyCache {
        LazyCache(cache: Cache(self, try await call(.lazyCache, keys.write)))
    }
}

/// A cache that may not have loaded yet. It lacks the reads of ``Cache`` that cannot throw, because they would report
/// every key as absent.
public struct LazyCache: Sendable {
    let cache: Cache

    /// Whether the cache has loaded. Once true, it stays true.
    public var isLoaded: Bool { cache.isLoaded }

    /// Waits until the cache has loaded, and returns it.
    ///
    /// - Parameter timeout: How long to wait. `nil` means no timeout.
    /// - Throws: An error that needs an operator, such as a denied permission. The cache then keeps trying.
    @discardableResult
    public func waitLoaded(timeout: Duration? = nil) async throws -> Cache {
        try await cache.wait(for: 0, timeout: timeout)
        return cache
    }

    /// Like ``Cache/tryGet(_:)``, but throws ``DEngineError/Kind/unavailable`` until the cache has loaded.
    public func tryGet(_ key: some DEngineBytes) throws -> KeyValue? {
        try cache.tryGet(key)
    }

    /// Like ``Cache/tryRange(_:)``, but throws ``DEngineError/Kind/unavailable`` until the cache has loaded.
    public func tryRange(_ keys: KeyRange) throws -> [KeyValue] {
        try cache.tryRange(keys)
    }
}

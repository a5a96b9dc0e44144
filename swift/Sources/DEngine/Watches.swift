import Foundation
import Synchronization

extension Client {
    /// Watches keys. Once this returns, every change from then on will be delivered.
    ///
    /// ```swift
    /// for try await update in try await client.watch(.prefix("services/")) {
    ///     for event in update.events {
    ///         print(event)
    ///     }
    /// }
    /// ```
    ///
    /// - Parameters:
    ///   - revision: Start with the changes of this revision instead of the next change. After a read, pass the
    ///     revision of its header plus one.
    ///   - previous: Whether events have the previous value.
    ///   - only: Deliver only these events.
    ///   - keysOnly: Whether to omit the values.
    ///   - progress: Whether there are also updates without events from time to time, when only other keys have changed.
    ///   - timeout: The timeout for opening the watch.
    public func watch(
        _ keys: KeyRange, from revision: UInt64? = nil, previous: Bool = false, only: Watch.Events? = nil,
        keysOnly: Bool = false, progress: Bool = false, timeout: Duration? = nil
    ) async throws -> Watch {
        let opened: Opened = try await call(.watch, timeout: timeout) { request in
            request.openWatch(
                range: keys.write, fromRevision: revision ?? 0, previous: previous, noPuts: only == .deletes,
                noDeletes: only == .puts, keysOnly: keysOnly, progress: progress)
        }
        return Watch(self, opened)
    }

    /// Reads the keys in a range, all at one revision, and watches them from the next revision on, so that no change is
    /// missed. Use it to keep a copy in your own data structure; ``cache(_:timeout:)`` keeps a plain one.
    ///
    /// - Parameters:
    ///   - previous: Whether events have the previous value.
    ///   - timeout: The timeout for the whole operation. With `nil`, each page of the keys has the call timeout.
    public func watchFromSnapshot(
        _ keys: KeyRange, previous: Bool = false, timeout: Duration? = nil
    ) async throws -> (keyValues: [KeyValue], watch: Watch) {
        let opened: Opened = try await call(.watchFromSnapshot, timeout: timeout) { request in
            request.openWatch(
                range: keys.write, fromRevision: 0, previous: previous, noPuts: false, noDeletes: false,
                keysOnly: false, progress: false)
        }
        return (opened.keyValues, Watch(self, opened))
    }
}

/// Delivers every change of the watched keys exactly once, in order, in batches of complete revisions.
///
/// It survives the loss of its node, of the leader and of the whole cluster, however long that lasts. It throws only if
/// it cannot continue:
/// ``DEngineError/Kind/compacted`` if the next changes were compacted, ``DEngineError/Kind/wrongCluster``, or
/// ``DEngineError/Kind/closed``.
///
/// Updates are fetched on demand, so a slow reader does not delay other watches or requests, and needs no memory here.
/// Several tasks may read a watch, and take turns. If one is cancelled, no change is lost: the next reader continues.
/// The watch ends when the last reference to it is released.
public final class Watch: AsyncSequence, Sendable {
    /// The changes of one or more revisions.
    public typealias Element = Update
    /// A kind of events.
    public enum Events: Sendable {
        /// Keys that were written.
        case puts
        /// Keys that were deleted, or whose lease ended.
        case deletes
    }

    /// The changes of one or more complete revisions.
    public struct Update: Sendable {
        /// The revision up to which all changes were delivered.
        public var revision: UInt64 = 0
        /// The changes, in order. There is at least one, unless the watch has `progress`.
        public var events: [Event] = []

        init() {}

        /// Creates an update, for example in an application's tests.
        public init(revision: UInt64, events: [Event]) {
            self.revision = revision
            self.events = events
        }
    }

    /// One change of one key.
    public enum Event: Sendable, Hashable {
        /// The key was written. `previous` has its previous value, if it existed and the watch has `previous`.
        case put(KeyValue, previous: KeyValue?)
        /// The key was deleted at `revision`, or its lease ended.
        case delete(key: Data, revision: UInt64, previous: KeyValue?)

        /// The key that changed.
        public var key: Data {
            switch self {
            case .put(let keyValue, _): keyValue.key
            case .delete(let key, _, _): key
            }
        }
    }

    private let client: Client
    private let handle: UInt64
    /// The revision of the last update that a reader got.
    private let delivered: Atomic<UInt64>
    private let lock = AsyncLock()
    /// An update that arrived after its reader was cancelled, for the next reader.
    private let kept = Mutex<Update?>(nil)

    init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
        delivered = Atomic(opened.revision)
    }

    deinit {
        client.library.forget(handle)
    }

    /// The revision up to which all changes were delivered. It also advances while a reader waits and only other keys
    /// change. To resume later, even in another process, open a watch from the next revision.
    public var revision: UInt64 {
        Swift.max(delivered.load(ordering: .relaxed), client.library.cursor(handle))
    }

    /// Waits for the next update. If the wait ends early, no change is lost.
    ///
    /// - Parameter timeout: How long to wait before it throws ``DEngineError/Kind/deadlineExceeded``. `nil` means no
    ///   timeout.
    public func next(timeout: Duration? = nil) async throws -> Update {
        try Task.checkCancellation()
        let left = try await lock.acquire(within: timeout)
        defer { lock.release() }
        let late = kept.withLock { kept in
            defer { kept = nil }
            return kept
        }
        let update: Update
        if let late {
            update = late
        } else {
            update = try await client.call(.nextUpdate, timeout: left, late: keep) { $0.handle(handle: handle) }
        }
        delivered.store(update.revision, ordering: .relaxed)
        return update
    }

    private func keep(_ late: Update) {
        kept.withLock { $0 = late }
    }

    /// Continues where the last reader stopped.
    public func makeAsyncIterator() -> Iterator {
        Iterator(watch: self)
    }

    /// Waits for updates.
    public struct Iterator: AsyncIteratorProtocol {
        let watch: Watch

        /// Waits for the next update. It never returns `nil`.
        public func next() async throws -> Update? {
            try await watch.next()
        }
    }
}

extension Watch.Update: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try UpdateMessage(bytes)
        self.init(revision: read.revision, events: try Watch.Event.all(reading: read.events))
    }
}

extension Watch.Event: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try WatchEventMessage(bytes)
        let keyValue = try KeyValue(reading: read.kv) ?? KeyValue()
        let previous = try KeyValue(reading: read.previous)
        let isPut = read.kind == WatchEventKindValue.put.rawValue
        self =
            isPut
            ? .put(keyValue, previous: previous)
            : .delete(key: keyValue.key, revision: keyValue.modRevision, previous: previous)
    }
}

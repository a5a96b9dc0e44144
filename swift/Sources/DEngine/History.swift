import Foundation
import Synchronization

extension Client {
    /// Returns the puts and deletions of a key, newest first. They are read page by page during the iteration.
    ///
    /// If a history rule covers the key, its changes outlast compaction, and have a time and an author. Otherwise the
    /// history is what compaction has left. ``History/begin()`` says how far back it is complete.
    ///
    /// ```swift
    /// for try await change in client.history("config/workers") {
    ///     print(change.revision, change.keyValue?.valueText ?? "deleted")
    /// }
    /// ```
    ///
    /// The iteration needs the permission to read the key.
    ///
    /// - Parameters:
    ///   - options: Their revision is the newest one whose changes are returned. It may have been compacted.
    ///   - afterRevision: Return only the changes after this revision.
    ///   - limit: The maximum number of changes. 0 means no limit.
    ///   - timeout: The timeout for each page.
    public func history(
        _ key: some DEngineBytes, _ options: ReadOptions = .default, afterRevision: UInt64 = 0, limit: Int = 0,
        timeout: Duration? = nil
    ) -> History {
        history(KeyRange.key(key), options, afterRevision: afterRevision, limit: limit, timeout: timeout)
    }

    /// Like the history of a key, for all keys in a range, including those that no longer exist. It needs the
    /// permission to read the whole range.
    public func history(
        _ keys: KeyRange, _ options: ReadOptions = .default, afterRevision: UInt64 = 0, limit: Int = 0,
        timeout: Duration? = nil
    ) -> History {
        let request = HistoryRequest(
            client: self, keys: keys, options: options, afterRevision: afterRevision, limit: limit, timeout: timeout)
        return History(request)
    }

    /// Reads one page of a history, such as for a paged web API. No page has a change that was made after the first
    /// was read.
    ///
    /// - Parameters:
    ///   - cursor: The ``HistoryPage/cursor`` of the previous page, or `nil` for the first. Pass the same keys and
    ///     options.
    ///   - afterRevision: Return only the changes after this revision.
    ///   - limit: The maximum number of changes in this page. 0 means as many as fit.
    /// - Throws: ``DEngineError/Kind/invalidArgument`` for a malformed cursor.
    public func historyPage(
        _ keys: KeyRange, _ options: ReadOptions = .default, cursor: String? = nil, afterRevision: UInt64 = 0,
        limit: Int = 0, timeout: Duration? = nil
    ) async throws -> HistoryPage {
        let request = HistoryRequest(
            client: self, keys: keys, options: options, afterRevision: afterRevision, limit: limit, timeout: timeout)
        return try await request.page(cursor: cursor ?? "", limitPerPage: true)
    }
}

/// The changes of keys, by descending revision and then by descending key.
///
/// Each iteration reads them anew, one page at a time, and has no change that was made after its first page was read.
public final class History: AsyncSequence, Sendable {
    /// A put or a deletion.
    public typealias Element = KeyChange
    private let request: HistoryRequest
    private let lastBegin = Mutex<HistoryBegin?>(nil)

    fileprivate init(_ request: HistoryRequest) {
        self.request = request
    }

    /// Starts again, with the newest change.
    public func makeAsyncIterator() -> Iterator {
        Iterator(history: self)
    }

    /// Reads all changes into memory. A long history may need a lot of memory.
    public func all() async throws -> [KeyChange] {
        try await reduce(into: []) { $0.append($1) }
    }

    /// Returns where the history begins, as of the last page that was read. If none was read yet, it sends a request.
    /// Ask after the iteration, because the oldest changes may be dropped during it.
    public func begin() async throws -> HistoryBegin {
        if let begin = lastBegin.withLock({ $0 }) {
            return begin
        }
        var first = request
        first.limit = 1
        return try await first.page(cursor: "", limitPerPage: true).begin
    }

    private func page(cursor: String) async throws -> HistoryPage {
        let page = try await request.page(cursor: cursor, limitPerPage: false)
        lastBegin.withLock { $0 = page.begin }
        return page
    }

    /// Reads page by page.
    public struct Iterator: AsyncIteratorProtocol {
        let history: History
        /// Where the next page begins; `nil` after the last one.
        var cursor: String? = ""
        var changes: ArraySlice<KeyChange> = []

        /// The next change. After an error there are no more.
        public mutating func next() async throws -> KeyChange? {
            while changes.isEmpty, let cursor {
                self.cursor = nil
                let page = try await history.page(cursor: cursor)
                (changes, self.cursor) = (page.changes[...], page.cursor)
            }
            return changes.popFirst()
        }
    }
}

/// One put or deletion in the history of a key. Only a change that a history rule has kept has a time and an author.
public struct KeyChange: Sendable, Hashable {
    /// The key.
    public let key: Data
    /// The revision of the change, shared by all changes of a transaction.
    public let revision: UInt64
    /// The version that a put wrote, or `nil` for a deletion. It has a lease if it had a lease or a TTL.
    public let keyValue: KeyValue?
    /// The version before the change, or `nil` if the key did not exist.
    public let previous: KeyValue?
    /// The leader's wall clock, or `nil` if no rule kept the change. It never decreases from one revision to the next.
    public let time: Date?
    /// The user, or else the name in the client's certificate. It is `nil` if there was neither, as for an expiry.
    public let author: String?
    /// Whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL.
    public let isExpired: Bool
}

/// Where the history of some keys begins. Older changes may be missing.
public struct HistoryBegin: Sendable, Hashable {
    /// No change after this revision is missing. It is 0 if none is missing at all.
    public let revision: UInt64
    /// No change after this time is missing. It is `nil` unless history rules cover all of the keys.
    public let time: Date?
}

/// One page of a history; see ``Client/historyPage(_:_:cursor:afterRevision:limit:timeout:)``. Only the last page can
/// be empty.
public struct HistoryPage: Sendable {
    /// The responding node, and the revision up to which all pages are read.
    public let header: Header
    /// The changes of this page, newest first. The changes of one revision may span pages.
    public let changes: [KeyChange]
    /// Where the history begins. The oldest changes may be dropped between pages, so the last page's holds for all of
    /// them.
    public let begin: HistoryBegin
    /// Where the next page begins, as opaque text that is safe in a URL. It is `nil` if this page is the last.
    public let cursor: String?
}

private struct HistoryRequest: Sendable {
    let client: Client
    let keys: KeyRange
    let options: ReadOptions
    let afterRevision: UInt64
    var limit: Int
    let timeout: Duration?

    /// Without `limitPerPage`, the limit applies to all pages together.
    func page(cursor: String, limitPerPage: Bool) async throws -> HistoryPage {
        guard let limit = UInt64(exactly: limit) else {
            throw DEngineError(
                .invalidArgument, .notApplied, "the limit \(limit) of a history is negative: pass 0 for no limit")
        }
        return try await client.call(.historyPage, timeout: timeout) { request in
            request.readHistory(
                range: keys.write, read: options.write, afterRevision: afterRevision, limit: limit,
                cursor: Data(cursor.utf8), limitPerPage: limitPerPage)
        }
    }
}

extension HistoryPage: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try HistoryPageMessage(bytes)
        guard let begin = read.begin else { throw .malformed }
        self.init(
            header: try Header(reading: read.header), changes: try KeyChange.all(reading: read.changes),
            begin: try HistoryBegin(reading: begin), cursor: read.cursor.isEmpty ? nil : read.cursor)
    }
}

extension HistoryBegin: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try HistoryBeginMessage(bytes)
        self.init(revision: read.revision, time: read.timeUnixMs == 0 ? nil : Date(unixMs: read.timeUnixMs))
    }
}

extension KeyChange: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try KeyChangeMessage(bytes)
        self.init(
            key: read.key, revision: read.revision, keyValue: try KeyValue(reading: read.kv),
            previous: try KeyValue(reading: read.previous),
            time: read.timeUnixMs == 0 ? nil : Date(unixMs: read.timeUnixMs),
            author: read.author.isEmpty ? nil : read.author, isExpired: read.expired)
    }
}

import Foundation

extension Client {
    /// Returns all keys in a range as of one revision. They are read page by page during the iteration.
    ///
    /// ```swift
    /// for try await keyValue in client.range(.prefix("services/")) {
    ///     print(keyValue.keyText)
    /// }
    /// ```
    ///
    /// - Parameters:
    ///   - limit: The maximum number of keys. 0 means no limit.
    ///   - descending: Whether to return the keys in descending order.
    ///   - keysOnly: Whether to omit the values.
    ///   - throughCompaction: Whether to continue at the current revision if that of the first page is compacted,
    ///     instead of throwing ``DEngineError/Kind/compacted``. The keys are then not all of one revision.
    ///   - timeout: The timeout for each page.
    public func range(
        _ keys: KeyRange, _ options: ReadOptions = .default, limit: Int = 0, descending: Bool = false,
        keysOnly: Bool = false, throughCompaction: Bool = false, timeout: Duration? = nil
    ) -> KeyValues {
        let request = RangeRequest(
            keys: keys, options: options, limit: limit, descending: descending, keysOnly: keysOnly)
        return KeyValues(client: self, request: request, throughCompaction: throughCompaction, timeout: timeout)
    }

    /// Reads one page of a range, such as for a paged web API. All pages are as of the revision of the first.
    ///
    /// - Parameters:
    ///   - cursor: The ``RangePage/cursor`` of the previous page, or `nil` for the first. Pass the same range and order.
    ///   - limit: The maximum number of keys in this page. 0 means as many as fit.
    ///   - descending: Whether to return the keys in descending order.
    ///   - keysOnly: Whether to omit the values.
    /// - Throws: ``DEngineError/Kind/invalidArgument`` for a cursor that does not belong to the range, or
    ///   ``DEngineError/Kind/compacted`` if the revision of the first page was compacted.
    public func rangePage(
        _ keys: KeyRange, _ options: ReadOptions = .default, cursor: String? = nil, limit: Int = 0,
        descending: Bool = false, keysOnly: Bool = false, timeout: Duration? = nil
    ) async throws -> RangePage {
        let range = RangeRequest(keys: keys, options: options, limit: limit, descending: descending, keysOnly: keysOnly)
        return try await call(.rangePage, timeout: timeout) { request in
            request.rangePage(
                request: range.write, cursor: Data((cursor ?? "").utf8), limitPerPage: true, throughCompaction: false)
        }
    }

    /// Counts the keys in a range.
    public func count(
        _ keys: KeyRange, _ options: ReadOptions = .default, timeout: Duration? = nil
    ) async throws -> UInt64 {
        let request = RangeRequest(keys: keys, options: options, countOnly: true)
        let counted: Counted = try await call(.range, timeout: timeout, request.write)
        return counted.count
    }
}

/// The keys in a range; see ``Client/range(_:_:limit:descending:keysOnly:throughCompaction:timeout:)``.
public struct KeyValues: AsyncSequence, Sendable {
    /// A key with its value.
    public typealias Element = KeyValue
    let client: Client
    let request: RangeRequest
    let throughCompaction: Bool
    let timeout: Duration?

    /// Starts again, at the current revision.
    public func makeAsyncIterator() -> Iterator {
        Iterator(range: self)
    }

    /// Reads all keys into memory. A large range may need a lot of memory.
    public func all() async throws -> [KeyValue] {
        var all: [KeyValue] = []
        var pages = makeAsyncIterator()
        while let page = try await pages.nextPage() {
            all += page
        }
        return all
    }

    /// Reads page by page.
    public struct Iterator: AsyncIteratorProtocol {
        let range: KeyValues
        /// Where the next page begins; `nil` after the last one.
        var cursor: String? = ""
        var page: ArraySlice<KeyValue> = []

        /// The next key. After an error there are no more.
        public mutating func next() async throws -> KeyValue? {
            while page.isEmpty {
                guard let next = try await nextPage() else { return nil }
                page = next[...]
            }
            return page.popFirst()
        }

        mutating func nextPage() async throws -> [KeyValue]? {
            guard let cursor else { return nil }
            self.cursor = nil
            let page: RangePage = try await range.client.call(.rangePage, timeout: range.timeout) { [range] request in
                request.rangePage(
                    request: range.request.write, cursor: Data(cursor.utf8), limitPerPage: false,
                    throughCompaction: range.throughCompaction)
            }
            self.cursor = page.cursor
            return page.keyValues
        }
    }
}

/// One page of a range; see ``Client/rangePage(_:_:cursor:limit:descending:keysOnly:timeout:)``.
public struct RangePage: Sendable {
    /// The responding node, and the revision that all pages reflect.
    public let header: Header
    /// The keys of this page with their values.
    public let keyValues: [KeyValue]
    /// Where the next page begins, as opaque text that is safe in a URL. It is `nil` if this page is the last.
    public let cursor: String?
}

struct RangeRequest: Sendable {
    var keys: KeyRange
    var options = ReadOptions.default
    /// 0: no limit.
    var limit = 0
    var descending = false
    var keysOnly = false
    var countOnly = false

    func write(_ message: inout Writer) {
        guard let limit = UInt64(exactly: limit) else {
            message.invalidArgument = "the limit \(limit) of a range is negative: pass 0 for no limit"
            return
        }
        // A range within a transaction must not have read options, not even empty.
        let read = options == .default ? nil : options.write
        let order: RangeOrderValue = descending ? .descending : .ascending
        message.rangeRequest(
            range: keys.write, read: read, limit: limit, order: order.rawValue, keysOnly: keysOnly, countOnly: countOnly
        )
    }
}

extension RangePage: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try PageMessage(bytes)
        header = try Header(reading: read.header)
        keyValues = try KeyValue.all(reading: read.kvs)
        cursor = read.cursor.isEmpty ? nil : read.cursor
    }
}

private struct Counted: Message {
    let count: UInt64

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        count = try RangeResponseMessage(bytes).count ?? 0
    }
}

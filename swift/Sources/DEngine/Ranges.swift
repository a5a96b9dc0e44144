import Foundation

extension Client {
    /// Returns the keys in a range as of one revision. They are read page by page during the iteration.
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
    ///   - timeout: The timeout for each page.
    public func range(
        _ keys: KeyRange, _ options: ReadOptions = .default, limit: Int = 0, descending: Bool = false,
        keysOnly: Bool = false,
        timeout: Duration? = nil
    ) -> KeyValues {
        let request = RangeRequest(
            keys: keys, options: options, limit: max(limit, 0), descending: descending, keysOnly: keysOnly)
        return KeyValues(client: self, request: request, timeout: timeout)
    }

    /// Counts the keys in a range.
    public func count(
        _ keys: KeyRange, _ options: ReadOptions = .default, timeout: Duration? = nil
    ) async throws -> UInt64 {
        let request = RangeRequest(keys: keys, options: options, countOnly: true)
        let page: RangePage = try await call(.range, timeout: timeout, request.write)
        return page.count
    }
}

/// The keys in a range; see ``Client/range(_:_:limit:descending:keysOnly:timeout:)``.
public struct KeyValues: AsyncSequence, Sendable {
    /// A key with its value.
    public typealias Element = KeyValue
    let client: Client
    let request: RangeRequest
    let timeout: Duration?

    /// Starts again, at the current revision.
    public func makeAsyncIterator() -> Iterator {
        Iterator(client: client, timeout: timeout, request: request)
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
        let client: Client
        let timeout: Duration?
        /// The request for the next page; `nil` after the last one.
        var request: RangeRequest?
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
            guard let request else { return nil }
            self.request = nil
            let page: RangePage = try await client.call(.range, timeout: timeout, request.write)
            self.request = request.following(page)
            return page.keyValues
        }
    }
}

struct RangeRequest: Sendable {
    var keys: KeyRange
    var options = ReadOptions.default
    /// 0: no limit. Never negative.
    var limit = 0
    var descending = false
    var keysOnly = false
    var countOnly = false

    /// The request for the next page, at the same revision; `nil` if there is none.
    func following(_ page: RangePage) -> RangeRequest? {
        var next = self
        next.limit -= page.keyValues.count
        guard page.more, limit == 0 || next.limit > 0 else { return nil }
        next.limit = max(next.limit, 0)
        next.options.revision = page.header.revision
        // The next node may be behind the one that served this page.
        next.options.minRevision = max(options.minRevision, page.header.revision)
        if descending {
            next.keys.end = page.next
        } else {
            next.keys.start = page.next
        }
        return next
    }

    func write(_ message: inout Writer) {
        // A range within a transaction must not have read options, not even empty.
        let read = options == .default ? nil : options.write
        let order: RangeOrderValue = descending ? .descending : .ascending
        message.rangeRequest(
            range: keys.write, read: read, limit: UInt64(limit), order: order.rawValue, keysOnly: keysOnly,
            countOnly: countOnly)
    }
}

struct RangePage: Message {
    let header: Header
    let keyValues: [KeyValue]
    let count: UInt64
    let more: Bool
    let next: Data

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try RangeResponseMessage(bytes)
        header = try Header(reading: read.header)
        keyValues = try KeyValue.all(reading: read.kvs)
        count = read.count ?? 0
        more = read.more
        next = read.next
    }
}

// swift-format-ignore-file
// Generated from bindings/bridge/messages.proto by `make generate`; change it there.

import Foundation

/// The fields of `Answer`.
enum AnswerField: Int {
    case id = 1
    case error = 4
    case put = 5
    case get = 6
    case getMany = 7
    case range = 8
    case delete = 9
    case deleteRange = 10
    case compareAndSwap = 11
    case txn = 12
    case leaseGrant = 13
    case leaseRevoke = 14
    case leaseRenew = 15
    case leaseTimeToLive = 16
    case leaseList = 17
    case members = 22
    case status = 23
    case increment = 30
    case opened = 100
    case update = 101
    case leader = 102
    case done = 103
    case noticed = 104
    case values = 105
    case stateChange = 106
    case verdict = 107
    case page = 108
    case closed = 109
    case updated = 110
    case readiness = 111
    case lockStatus = 112
    case jobs = 113
    case historyPage = 114
}

/// The fields of `Answers`.
enum AnswersField: Int {
    case answers = 1
}

extension Writer {
    mutating func beginUpdate(key: Data, ttlMs: UInt64) {
        data(1, key)
        number(2, ttlMs)
    }
}

extension Writer {
    mutating func claim(name: Data, value: Data, ttlMs: UInt64, now: Bool, permits: UInt64?, label: Data) {
        data(1, name)
        data(2, value)
        number(3, ttlMs)
        flag(5, now)
        if let permits { numberOrZero(6, permits) }
        data(7, label)
    }
}

extension Writer {
    mutating func claimRun(name: Data, scheduledMs: UInt64, ttlMs: UInt64, label: Data, overlap: Bool, takeover: Bool, nextMs: UInt64, retentionMs: UInt64, manual: Bool) {
        data(1, name)
        number(2, scheduledMs)
        number(3, ttlMs)
        data(4, label)
        flag(5, overlap)
        flag(6, takeover)
        number(7, nextMs)
        number(8, retentionMs)
        flag(9, manual)
    }
}

extension Writer {
    mutating func clientOptions(endpoints: [Data], onlyEndpoints: Bool, callTimeoutMs: UInt64, connectTimeoutMs: UInt64, tlsCaFile: Data, tlsCertFile: Data, tlsKeyFile: Data, tlsCaPem: Data?, tlsCertPem: Data?, tlsKeyPem: Data?, tlsServerName: Data, user: Data, password: Data, passwordFile: Data?, consistency: UInt64, withoutSession: Bool, monotonicReads: Bool, followRestore: Bool, callsInFlightMax: UInt64?, bytesInFlightMax: UInt64?, ignoreEnvironment: Bool) {
        for one in endpoints { dataOrEmpty(1, one) }
        flag(2, onlyEndpoints)
        number(3, callTimeoutMs)
        number(4, connectTimeoutMs)
        data(5, tlsCaFile)
        data(6, tlsCertFile)
        data(7, tlsKeyFile)
        if let tlsCaPem { dataOrEmpty(8, tlsCaPem) }
        if let tlsCertPem { dataOrEmpty(9, tlsCertPem) }
        if let tlsKeyPem { dataOrEmpty(10, tlsKeyPem) }
        data(11, tlsServerName)
        data(12, user)
        data(13, password)
        if let passwordFile { dataOrEmpty(14, passwordFile) }
        number(15, consistency)
        flag(16, withoutSession)
        flag(17, monotonicReads)
        flag(18, followRestore)
        if let callsInFlightMax { numberOrZero(19, callsInFlightMax) }
        if let bytesInFlightMax { numberOrZero(20, bytesInFlightMax) }
        flag(21, ignoreEnvironment)
    }
}

extension Writer {
    mutating func close(timeoutMs: UInt64?, inside: [((inout Writer) -> Void)]) {
        if let timeoutMs { numberOrZero(1, timeoutMs) }
        for one in inside { message(2, one) }
    }
}

struct ClosedMessage {
    private(set) var finished = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: finished = field.flag
            default: break
            }
        }
    }
}

extension Writer {
    mutating func commitUpdate(handle: UInt64, action: UInt64, value: Data) {
        number(1, handle)
        number(2, action)
        data(3, value)
    }
}

/// The fields of `Compare`.
enum CompareField: Int {
    case key = 1
    case relation = 2
    case value = 3
    case version = 4
    case createRevision = 5
    case modRevision = 6
    case lease = 7
}

extension Writer {
    mutating func compareAndSwapRequest(key: Data, expected: Data?, value: Data, lease: UInt64) {
        data(1, key)
        if let expected { dataOrEmpty(2, expected) }
        data(3, value)
        number(4, lease)
    }
}

struct CompareAndSwapResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var succeeded = false
    private(set) var current: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: succeeded = field.flag
            case 3: current = field.bytes
            default: break
            }
        }
    }
}

extension Writer {
    mutating func deleteRangeRequest(range: ((inout Writer) -> Void)?, returnPrevious: Bool) {
        if let range { message(1, range) }
        flag(2, returnPrevious)
    }
}

struct DeleteRangeResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var deleted = 0 as UInt64
    private(set) var previous: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: deleted = field.number
            case 3: previous.append(field.bytes)
            default: break
            }
        }
    }
}

extension Writer {
    mutating func deleteRequest(key: Data, returnPrevious: Bool) {
        data(1, key)
        flag(2, returnPrevious)
    }
}

struct DeleteResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var deleted = false
    private(set) var previous: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: deleted = field.flag
            case 3: previous = field.bytes
            default: break
            }
        }
    }
}

extension Writer {
    mutating func endBlock(handle: UInt64, end: UInt64, error: Data, candidate: UInt64) {
        number(1, handle)
        number(2, end)
        data(3, error)
        number(4, candidate)
    }
}

struct ErrorDetailMessage {
    private(set) var code = 0 as UInt64
    private(set) var outcome = 0 as UInt64
    private(set) var retrySafe = false
    private(set) var backoffMs = 0 as UInt64
    private(set) var leader: UnsafeRawBufferPointer?
    private(set) var revision = 0 as UInt64
    private(set) var permissionDenied = false
    private(set) var errorCause = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: code = field.number
            case 2: outcome = field.number
            case 3: retrySafe = field.flag
            case 4: backoffMs = field.number
            case 5: leader = field.bytes
            case 6: revision = field.number
            case 7: permissionDenied = field.flag
            case 8: errorCause = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func finishRun(handle: UInt64, failed: Bool, error: Data) {
        number(1, handle)
        flag(2, failed)
        data(3, error)
    }
}

struct FoundMessage {
    private(set) var kv: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: kv = field.bytes
            default: break
            }
        }
    }
}

extension Writer {
    mutating func getManyRequest(keys: [Data], read: ((inout Writer) -> Void)?) {
        for one in keys { dataOrEmpty(1, one) }
        if let read { message(2, read) }
    }
}

struct GetManyResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var kvs: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: kvs.append(field.bytes)
            default: break
            }
        }
    }
}

extension Writer {
    mutating func getRequest(key: Data, read: ((inout Writer) -> Void)?) {
        data(1, key)
        if let read { message(2, read) }
    }
}

struct GetResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var kv: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: kv = field.bytes
            default: break
            }
        }
    }
}

extension Writer {
    mutating func handle(handle: UInt64) {
        number(1, handle)
    }
}

struct HistoryBeginMessage {
    private(set) var revision = 0 as UInt64
    private(set) var timeUnixMs = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: revision = field.number
            case 2: timeUnixMs = field.number
            default: break
            }
        }
    }
}

struct HistoryPageMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var changes: [UnsafeRawBufferPointer] = []
    private(set) var begin: UnsafeRawBufferPointer?
    private(set) var cursor = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: changes.append(field.bytes)
            case 3: begin = field.bytes
            case 4: cursor = field.text
            default: break
            }
        }
    }
}

extension Writer {
    mutating func incrementRequest(key: Data, delta: Int64, min: Int64?, max: Int64?, ttlMs: UInt64) {
        data(1, key)
        signed(2, delta)
        if let min { signedOrZero(3, min) }
        if let max { signedOrZero(4, max) }
        number(5, ttlMs)
    }
}

struct IncrementResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var value = 0 as Int64
    private(set) var remainingMs: UInt64?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: value = field.signed
            case 3: remainingMs = field.number
            default: break
            }
        }
    }
}

struct JobMessage {
    private(set) var name = ""
    private(set) var lastRun: UnsafeRawBufferPointer?
    private(set) var lastSuccessMs = 0 as UInt64
    private(set) var missed: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: name = field.text
            case 2: lastRun = field.bytes
            case 3: lastSuccessMs = field.number
            case 4: missed.append(field.bytes)
            default: break
            }
        }
    }
}

struct JobsMessage {
    private(set) var jobs: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: jobs.append(field.bytes)
            default: break
            }
        }
    }
}

struct KeyChangeMessage {
    private(set) var key = Data()
    private(set) var revision = 0 as UInt64
    private(set) var kv: UnsafeRawBufferPointer?
    private(set) var previous: UnsafeRawBufferPointer?
    private(set) var timeUnixMs = 0 as UInt64
    private(set) var author = ""
    private(set) var expired = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: key = field.data
            case 2: revision = field.number
            case 3: kv = field.bytes
            case 4: previous = field.bytes
            case 5: timeUnixMs = field.number
            case 6: author = field.text
            case 7: expired = field.flag
            default: break
            }
        }
    }
}

extension Writer {
    mutating func keyRange(start: Data, end: Data) {
        data(1, start)
        data(2, end)
    }
}

struct KeyValueMessage {
    private(set) var key = Data()
    private(set) var value = Data()
    private(set) var createRevision = 0 as UInt64
    private(set) var modRevision = 0 as UInt64
    private(set) var version = 0 as UInt64
    private(set) var lease = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: key = field.data
            case 2: value = field.data
            case 3: createRevision = field.number
            case 4: modRevision = field.number
            case 5: version = field.number
            case 6: lease = field.number
            default: break
            }
        }
    }
}

struct LastRunMessage {
    private(set) var scheduledMs = 0 as UInt64
    private(set) var holder = ""
    private(set) var epoch = 0 as UInt64
    private(set) var revision = 0 as UInt64
    private(set) var attempt = 0 as UInt64
    private(set) var startedMs = 0 as UInt64
    private(set) var endedMs = 0 as UInt64
    private(set) var status = ""
    private(set) var error = ""
    private(set) var skipReason = ""
    private(set) var warning = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: scheduledMs = field.number
            case 2: holder = field.text
            case 3: epoch = field.number
            case 4: revision = field.number
            case 5: attempt = field.number
            case 6: startedMs = field.number
            case 7: endedMs = field.number
            case 8: status = field.text
            case 9: error = field.text
            case 10: skipReason = field.text
            case 11: warning = field.text
            default: break
            }
        }
    }
}

struct LeaderMessage {
    private(set) var present = false
    private(set) var value = Data()
    private(set) var epoch = 0 as UInt64
    private(set) var revision = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: present = field.flag
            case 2: value = field.data
            case 3: epoch = field.number
            case 4: revision = field.number
            default: break
            }
        }
    }
}

struct LeaderHintMessage {
    private(set) var nodeId = 0 as UInt64
    private(set) var clientAddress = ""
    private(set) var applicationAddress = ""
    private(set) var term = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: nodeId = field.number
            case 2: clientAddress = field.text
            case 3: applicationAddress = field.text
            case 4: term = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func leaseGrantRequest(ttlMs: UInt64, lease: UInt64) {
        number(1, ttlMs)
        number(2, lease)
    }
}

struct LeaseGrantResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var lease = 0 as UInt64
    private(set) var ttlMs = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: lease = field.number
            case 3: ttlMs = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func leaseListRequest(limit: UInt64, after: UInt64, read: ((inout Writer) -> Void)?) {
        number(1, limit)
        number(2, after)
        if let read { message(3, read) }
    }
}

struct LeaseListResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var leases: [UnsafeRawBufferPointer] = []
    private(set) var more = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: leases.append(field.bytes)
            case 3: more = field.flag
            default: break
            }
        }
    }
}

extension Writer {
    mutating func leasePage(request: ((inout Writer) -> Void)?, cursor: Data) {
        if let request { message(1, request) }
        data(2, cursor)
    }
}

extension Writer {
    mutating func leaseRenewRequest(lease: UInt64) {
        number(1, lease)
    }
}

struct LeaseRenewResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var lease = 0 as UInt64
    private(set) var ttlMs = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: lease = field.number
            case 3: ttlMs = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func leaseRevokeRequest(lease: UInt64) {
        number(1, lease)
    }
}

struct LeaseRevokeResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var deleted = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: deleted = field.number
            default: break
            }
        }
    }
}

struct LeaseSummaryMessage {
    private(set) var lease = 0 as UInt64
    private(set) var ttlMs = 0 as UInt64
    private(set) var remainingMs = 0 as UInt64
    private(set) var keyCount = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: lease = field.number
            case 2: ttlMs = field.number
            case 3: remainingMs = field.number
            case 4: keyCount = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func leaseTimeToLiveRequest(lease: UInt64, keys: Bool, read: ((inout Writer) -> Void)?) {
        number(1, lease)
        flag(2, keys)
        if let read { message(3, read) }
    }
}

struct LeaseTimeToLiveResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var lease = 0 as UInt64
    private(set) var ttlMs = 0 as UInt64
    private(set) var remainingMs = 0 as UInt64
    private(set) var keyCount = 0 as UInt64
    private(set) var keys: [Data] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: lease = field.number
            case 3: ttlMs = field.number
            case 4: remainingMs = field.number
            case 5: keyCount = field.number
            case 6: keys.append(field.data)
            default: break
            }
        }
    }
}

extension Writer {
    mutating func listJobs(prefix: Data) {
        data(1, prefix)
    }
}

struct LockClaimantMessage {
    private(set) var key = Data()
    private(set) var lease = 0 as UInt64
    private(set) var epoch = 0 as UInt64
    private(set) var revision = 0 as UInt64
    private(set) var permits = 0 as UInt64
    private(set) var description = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: key = field.data
            case 2: lease = field.number
            case 3: epoch = field.number
            case 4: revision = field.number
            case 5: permits = field.number
            case 6: description = field.text
            default: break
            }
        }
    }
}

struct LockStatusMessage {
    private(set) var holders: [UnsafeRawBufferPointer] = []
    private(set) var waiters: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: holders.append(field.bytes)
            case 2: waiters.append(field.bytes)
            default: break
            }
        }
    }
}

struct MemberMessage {
    private(set) var id = 0 as UInt64
    private(set) var role = 0 as UInt64
    private(set) var peerAddress = ""
    private(set) var clientAddress = ""
    private(set) var applicationAddress = ""
    private(set) var promotable = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: id = field.number
            case 2: role = field.number
            case 3: peerAddress = field.text
            case 4: clientAddress = field.text
            case 5: applicationAddress = field.text
            case 6: promotable = field.flag
            default: break
            }
        }
    }
}

struct MembersResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var members: [UnsafeRawBufferPointer] = []
    private(set) var leader: UnsafeRawBufferPointer?
    private(set) var unixTimeMs: UInt64?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: members.append(field.bytes)
            case 3: leader = field.bytes
            case 4: unixTimeMs = field.number
            default: break
            }
        }
    }
}

struct MissedRunMessage {
    private(set) var scheduledMs = 0 as UInt64
    private(set) var reason = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: scheduledMs = field.number
            case 2: reason = field.text
            default: break
            }
        }
    }
}

extension Writer {
    mutating func nextState(handle: UInt64, known: UInt64) {
        number(1, handle)
        number(2, known)
    }
}

struct NoticedMessage {
    private(set) var kind = 0 as UInt64
    private(set) var node = 0 as UInt64
    private(set) var address = ""
    private(set) var term = 0 as UInt64
    private(set) var lease = 0 as UInt64
    private(set) var text = ""
    private(set) var warning = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: kind = field.number
            case 2: node = field.number
            case 3: address = field.text
            case 4: term = field.number
            case 5: lease = field.number
            case 6: text = field.text
            case 7: warning = field.flag
            default: break
            }
        }
    }
}

extension Writer {
    mutating func openWatch(range: ((inout Writer) -> Void)?, fromRevision: UInt64, previous: Bool, noPuts: Bool, noDeletes: Bool, keysOnly: Bool, progress: Bool) {
        if let range { message(1, range) }
        number(2, fromRevision)
        flag(3, previous)
        flag(4, noPuts)
        flag(5, noDeletes)
        flag(6, keysOnly)
        flag(100, progress)
    }
}

struct OpenedMessage {
    private(set) var handle = 0 as UInt64
    private(set) var revision = 0 as UInt64
    private(set) var epoch = 0 as UInt64
    private(set) var lease = 0 as UInt64
    private(set) var ttlMs = 0 as UInt64
    private(set) var kvs: [UnsafeRawBufferPointer] = []
    private(set) var key = Data()
    private(set) var failure: UnsafeRawBufferPointer?
    private(set) var lastRun: UnsafeRawBufferPointer?
    private(set) var slot = 0 as UInt64
    private(set) var generation = 0 as UInt64
    private(set) var round = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: handle = field.number
            case 2: revision = field.number
            case 3: epoch = field.number
            case 4: lease = field.number
            case 5: ttlMs = field.number
            case 6: kvs.append(field.bytes)
            case 7: key = field.data
            case 8: failure = field.bytes
            case 9: lastRun = field.bytes
            case 10: slot = field.number
            case 11: generation = field.number
            case 12: round = field.number
            default: break
            }
        }
    }
}

/// The fields of `Operation`.
enum OperationField: Int {
    case id = 1
    case timeoutUs = 2
    case trace = 3
    case cancel = 4
    case put = 5
    case get = 6
    case getMany = 7
    case range = 8
    case delete = 9
    case deleteRange = 10
    case compareAndSwap = 11
    case txn = 12
    case leaseGrant = 13
    case leaseRevoke = 14
    case leaseRenew = 15
    case leaseTimeToLive = 16
    case leaseList = 17
    case members = 22
    case increment = 30
    case traceparent = 98
    case namespace = 99
    case watch = 100
    case nextUpdate = 101
    case keepLease = 102
    case lock = 103
    case campaign = 104
    case lost = 105
    case proclaim = 106
    case release = 107
    case forget = 108
    case observe = 109
    case nextLeader = 110
    case askLeader = 111
    case watchFromSnapshot = 112
    case cache = 113
    case reach = 114
    case status = 115
    case nextNotice = 116
    case getValues = 117
    case watchCache = 118
    case once = 119
    case finish = 120
    case register = 121
    case waitRegistered = 122
    case nextState = 123
    case lazyCache = 124
    case candidate = 125
    case nextTerm = 126
    case endBlock = 127
    case rangePage = 128
    case leasePage = 129
    case close = 130
    case beginUpdate = 131
    case commitUpdate = 132
    case writeIf = 133
    case readiness = 134
    case lockStatus = 135
    case jobs = 136
    case historyPage = 137
}

struct OperationErrorMessage {
    private(set) var detail: UnsafeRawBufferPointer?
    private(set) var message = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: detail = field.bytes
            case 2: message = field.text
            default: break
            }
        }
    }
}

/// The fields of `Operations`.
enum OperationsField: Int {
    case operations = 1
}

struct PageMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var kvs: [UnsafeRawBufferPointer] = []
    private(set) var leases: [UnsafeRawBufferPointer] = []
    private(set) var cursor = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: kvs.append(field.bytes)
            case 3: leases.append(field.bytes)
            case 4: cursor = field.text
            default: break
            }
        }
    }
}

extension Writer {
    mutating func proclaim(handle: UInt64, value: Data) {
        number(1, handle)
        data(2, value)
    }
}

extension Writer {
    mutating func putRequest(key: Data, value: Data, lease: UInt64, returnPrevious: Bool, ttlMs: UInt64) {
        data(1, key)
        data(2, value)
        number(3, lease)
        flag(4, returnPrevious)
        number(5, ttlMs)
    }
}

struct PutResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var previous: UnsafeRawBufferPointer?
    private(set) var lease = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: previous = field.bytes
            case 3: lease = field.number
            default: break
            }
        }
    }
}

extension Writer {
    mutating func rangePage(request: ((inout Writer) -> Void)?, cursor: Data, limitPerPage: Bool, throughCompaction: Bool) {
        if let request { message(1, request) }
        data(2, cursor)
        flag(3, limitPerPage)
        flag(4, throughCompaction)
    }
}

extension Writer {
    mutating func rangeRequest(range: ((inout Writer) -> Void)?, read: ((inout Writer) -> Void)?, limit: UInt64, order: UInt64, keysOnly: Bool, countOnly: Bool) {
        if let range { message(1, range) }
        if let read { message(2, read) }
        number(3, limit)
        number(4, order)
        flag(5, keysOnly)
        flag(6, countOnly)
    }
}

struct RangeResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var kvs: [UnsafeRawBufferPointer] = []
    private(set) var count: UInt64?
    private(set) var more = false
    private(set) var next = Data()

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: kvs.append(field.bytes)
            case 3: count = field.number
            case 4: more = field.flag
            case 5: next = field.data
            default: break
            }
        }
    }
}

extension Writer {
    mutating func reach(handle: UInt64, revision: UInt64) {
        number(1, handle)
        number(2, revision)
    }
}

extension Writer {
    mutating func readHistory(range: ((inout Writer) -> Void)?, read: ((inout Writer) -> Void)?, afterRevision: UInt64, limit: UInt64, cursor: Data, limitPerPage: Bool) {
        if let range { message(1, range) }
        if let read { message(2, read) }
        number(3, afterRevision)
        number(4, limit)
        data(5, cursor)
        flag(6, limitPerPage)
    }
}

extension Writer {
    mutating func readOptions(consistency: UInt64, minRevision: UInt64, revision: UInt64) {
        number(1, consistency)
        number(2, minRevision)
        number(3, revision)
    }
}

struct ReadinessMessage {
    private(set) var ready = false
    private(set) var reason = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: ready = field.flag
            case 2: reason = field.text
            default: break
            }
        }
    }
}

extension Writer {
    mutating func register(key: Data, value: Data, ttlMs: UInt64) {
        data(1, key)
        data(2, value)
        number(3, ttlMs)
    }
}

struct ResponseHeaderMessage {
    private(set) var clusterId = 0 as UInt64
    private(set) var epoch = 0 as UInt64
    private(set) var revision = 0 as UInt64
    private(set) var nodeId = 0 as UInt64
    private(set) var term = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: clusterId = field.number
            case 2: epoch = field.number
            case 3: revision = field.number
            case 4: nodeId = field.number
            case 5: term = field.number
            default: break
            }
        }
    }
}

struct StateChangeMessage {
    private(set) var state = 0 as UInt64

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: state = field.number
            default: break
            }
        }
    }
}

struct StatusResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var role = 0 as UInt64
    private(set) var leader: UnsafeRawBufferPointer?
    private(set) var lastLogIndex = 0 as UInt64
    private(set) var committedIndex = 0 as UInt64
    private(set) var appliedIndex = 0 as UInt64
    private(set) var keys = 0 as UInt64
    private(set) var diskBytes = 0 as UInt64
    private(set) var version = ""
    private(set) var ready = false
    private(set) var problem = ""
    private(set) var uptimeMs = 0 as UInt64
    private(set) var alarm = ""

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: role = field.number
            case 3: leader = field.bytes
            case 4: lastLogIndex = field.number
            case 5: committedIndex = field.number
            case 6: appliedIndex = field.number
            case 7: keys = field.number
            case 8: diskBytes = field.number
            case 9: version = field.text
            case 10: ready = field.flag
            case 11: problem = field.text
            case 12: uptimeMs = field.number
            case 13: alarm = field.text
            default: break
            }
        }
    }
}

extension Writer {
    mutating func traceContext(traceId: Data, spanId: Data, flags: UInt64) {
        data(1, traceId)
        data(2, spanId)
        number(3, flags)
    }
}

/// The fields of `TxnOperation`.
enum TxnOperationField: Int {
    case put = 1
    case get = 2
    case range = 3
    case delete = 4
    case deleteRange = 5
    case txn = 6
    case increment = 7
}

extension Writer {
    mutating func txnRequest(compare: [((inout Writer) -> Void)], then: [((inout Writer) -> Void)], otherwise: [((inout Writer) -> Void)], read: ((inout Writer) -> Void)?) {
        for one in compare { message(1, one) }
        for one in then { message(2, one) }
        for one in otherwise { message(3, one) }
        if let read { message(4, read) }
    }
}

struct TxnResponseMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var succeeded = false
    private(set) var results: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: succeeded = field.flag
            case 3: results.append(field.bytes)
            default: break
            }
        }
    }
}

/// The fields of `TxnResult`.
enum TxnResultField: Int {
    case put = 1
    case get = 2
    case range = 3
    case delete = 4
    case deleteRange = 5
    case txn = 6
    case increment = 7
}

struct UpdateMessage {
    private(set) var revision = 0 as UInt64
    private(set) var events: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: revision = field.number
            case 2: events.append(field.bytes)
            default: break
            }
        }
    }
}

struct UpdatedMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var again = false
    private(set) var changed = false
    private(set) var kv: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: again = field.flag
            case 3: changed = field.flag
            case 4: kv = field.bytes
            default: break
            }
        }
    }
}

struct ValuesMessage {
    private(set) var header: UnsafeRawBufferPointer?
    private(set) var entries: [UnsafeRawBufferPointer] = []

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: header = field.bytes
            case 2: entries.append(field.bytes)
            default: break
            }
        }
    }
}

struct VerdictMessage {
    private(set) var error: UnsafeRawBufferPointer?
    private(set) var campaignAgain = false
    private(set) var workFailed = false

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: error = field.bytes
            case 2: campaignAgain = field.flag
            case 3: workFailed = field.flag
            default: break
            }
        }
    }
}

struct WatchEventMessage {
    private(set) var kind = 0 as UInt64
    private(set) var kv: UnsafeRawBufferPointer?
    private(set) var previous: UnsafeRawBufferPointer?

    init(_ bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        var fields = Fields(bytes)
        while let field = try fields.next() {
            switch field.id {
            case 1: kind = field.number
            case 2: kv = field.bytes
            case 3: previous = field.bytes
            default: break
            }
        }
    }
}

extension Writer {
    mutating func writeIf(key: Data, ifRevision: UInt64?, ifAbsent: Bool, ifValue: Data?, value: Data?, lease: UInt64, ttlMs: UInt64) {
        data(1, key)
        if let ifRevision { numberOrZero(2, ifRevision) }
        flag(3, ifAbsent)
        if let ifValue { dataOrEmpty(4, ifValue) }
        if let value { dataOrEmpty(5, value) }
        number(6, lease)
        number(7, ttlMs)
    }
}

/// The values of `CompareRelation`.
enum CompareRelationValue: UInt64 {
    case equal = 0
    case notEqual = 1
    case less = 2
    case greater = 3
}

/// The values of `Consistency`.
enum ConsistencyValue: UInt64 {
    case linearizable = 1
    case lease = 2
    case eventual = 3
}

/// The values of `MemberRole`.
enum MemberRoleValue: UInt64 {
    case voter = 1
    case learner = 2
}

/// The values of `NodeRole`.
enum NodeRoleValue: UInt64 {
    case leader = 1
    case follower = 2
    case candidate = 3
    case learner = 4
}

/// The values of `NoticeKind`.
enum NoticeKindValue: UInt64 {
    case other = 0
    case leader = 1
    case watchResumed = 2
    case leaseLost = 3
    case registration = 4
}

/// The values of `Outcome`.
enum OutcomeValue: UInt64 {
    case notApplied = 1
    case applied = 2
    case unknown = 3
}

/// The values of `RangeOrder`.
enum RangeOrderValue: UInt64 {
    case ascending = 0
    case descending = 1
}

/// The values of `UpdateAction`.
enum UpdateActionValue: UInt64 {
    case keep = 0
    case put = 1
    case delete = 2
}

/// The values of `WatchEventKind`.
enum WatchEventKindValue: UInt64 {
    case put = 1
    case delete = 2
}

/// The values of `WorkEnd`.
enum WorkEndValue: UInt64 {
    case none = 0
    case returned = 1
    case failed = 2
    case cancelled = 3
    case stopped = 4
}

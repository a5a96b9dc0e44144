// Generated from bindings/bridge/messages.proto by `make generate`; change it there.

package dengine.internal.generated

import dengine.Bytes
import dengine.internal.Reader
import dengine.internal.Request
import dengine.internal.Writer

/** The fields of `Answer`. */
internal object AnswerField {
    const val ID = 1
    const val ERROR = 4
    const val PUT = 5
    const val GET = 6
    const val GET_MANY = 7
    const val RANGE = 8
    const val DELETE = 9
    const val DELETE_RANGE = 10
    const val COMPARE_AND_SWAP = 11
    const val TXN = 12
    const val LEASE_GRANT = 13
    const val LEASE_REVOKE = 14
    const val LEASE_RENEW = 15
    const val LEASE_TIME_TO_LIVE = 16
    const val LEASE_LIST = 17
    const val MEMBERS = 22
    const val STATUS = 23
    const val INCREMENT = 30
    const val OPENED = 100
    const val UPDATE = 101
    const val LEADER = 102
    const val DONE = 103
    const val NOTICED = 104
    const val VALUES = 105
    const val STATE_CHANGE = 106
    const val VERDICT = 107
    const val PAGE = 108
    const val CLOSED = 109
    const val UPDATED = 110
    const val READINESS = 111
    const val LOCK_STATUS = 112
    const val JOBS = 113
    const val HISTORY_PAGE = 114
}

/** The fields of `Answers`. */
internal object AnswersField {
    const val ANSWERS = 1
}

internal fun Writer.beginUpdate(
    key: ByteArray,
    ttlMs: Long,
) {
    bytes(1, key)
    number(2, ttlMs)
}

internal fun Writer.claim(
    name: ByteArray,
    value: ByteArray,
    ttlMs: Long,
    now: Boolean,
    permits: Long?,
    label: ByteArray,
) {
    bytes(1, name)
    bytes(2, value)
    number(3, ttlMs)
    flag(5, now)
    if (permits != null) zero(6, permits)
    bytes(7, label)
}

internal fun Writer.claimRun(
    name: ByteArray,
    scheduledMs: Long,
    ttlMs: Long,
    label: ByteArray,
    overlap: Boolean,
    takeover: Boolean,
    nextMs: Long,
    retentionMs: Long,
    manual: Boolean,
) {
    bytes(1, name)
    number(2, scheduledMs)
    number(3, ttlMs)
    bytes(4, label)
    flag(5, overlap)
    flag(6, takeover)
    number(7, nextMs)
    number(8, retentionMs)
    flag(9, manual)
}

internal fun Writer.clientOptions(
    endpoints: List<ByteArray>,
    onlyEndpoints: Boolean,
    callTimeoutMs: Long,
    connectTimeoutMs: Long,
    tlsCaFile: ByteArray,
    tlsCertFile: ByteArray,
    tlsKeyFile: ByteArray,
    tlsCaPem: ByteArray?,
    tlsCertPem: ByteArray?,
    tlsKeyPem: ByteArray?,
    tlsServerName: ByteArray,
    user: ByteArray,
    password: ByteArray,
    passwordFile: ByteArray?,
    consistency: Long,
    withoutSession: Boolean,
    monotonicReads: Boolean,
    followRestore: Boolean,
    callsInFlightMax: Long?,
    bytesInFlightMax: Long?,
    ignoreEnvironment: Boolean,
) {
    for (one in endpoints) element(1, one)
    flag(2, onlyEndpoints)
    number(3, callTimeoutMs)
    number(4, connectTimeoutMs)
    bytes(5, tlsCaFile)
    bytes(6, tlsCertFile)
    bytes(7, tlsKeyFile)
    if (tlsCaPem != null) element(8, tlsCaPem)
    if (tlsCertPem != null) element(9, tlsCertPem)
    if (tlsKeyPem != null) element(10, tlsKeyPem)
    bytes(11, tlsServerName)
    bytes(12, user)
    bytes(13, password)
    if (passwordFile != null) element(14, passwordFile)
    number(15, consistency)
    flag(16, withoutSession)
    flag(17, monotonicReads)
    flag(18, followRestore)
    if (callsInFlightMax != null) zero(19, callsInFlightMax)
    if (bytesInFlightMax != null) zero(20, bytesInFlightMax)
    flag(21, ignoreEnvironment)
}

internal fun Writer.close(
    timeoutMs: Long?,
    inside: List<Request>,
) {
    if (timeoutMs != null) zero(1, timeoutMs)
    for (one in inside) message(2, one)
}

internal class ClosedMessage(reader: Reader) {
    var finished = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> finished = reader.flag
            }
        }
    }
}

internal fun Writer.commitUpdate(
    handle: Long,
    action: Long,
    value: ByteArray,
) {
    number(1, handle)
    number(2, action)
    bytes(3, value)
}

/** The fields of `Compare`. */
internal object CompareField {
    const val KEY = 1
    const val RELATION = 2
    const val VALUE = 3
    const val VERSION = 4
    const val CREATE_REVISION = 5
    const val MOD_REVISION = 6
    const val LEASE = 7
}

internal fun Writer.compareAndSwapRequest(
    key: ByteArray,
    expected: ByteArray?,
    value: ByteArray,
    lease: Long,
) {
    bytes(1, key)
    if (expected != null) element(2, expected)
    bytes(3, value)
    number(4, lease)
}

internal class CompareAndSwapResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var succeeded = false
        private set
    var current: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> succeeded = reader.flag
                3 -> current = reader.message()
            }
        }
    }
}

internal fun Writer.deleteRangeRequest(
    range: Request?,
    returnPrevious: Boolean,
) {
    if (range != null) message(1, range)
    flag(2, returnPrevious)
}

internal class DeleteRangeResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var deleted = 0L
        private set
    val previous = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> deleted = reader.number
                3 -> previous += reader.message()
            }
        }
    }
}

internal fun Writer.deleteRequest(
    key: ByteArray,
    returnPrevious: Boolean,
) {
    bytes(1, key)
    flag(2, returnPrevious)
}

internal class DeleteResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var deleted = false
        private set
    var previous: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> deleted = reader.flag
                3 -> previous = reader.message()
            }
        }
    }
}

internal fun Writer.endBlock(
    handle: Long,
    end: Long,
    error: ByteArray,
    candidate: Long,
) {
    number(1, handle)
    number(2, end)
    bytes(3, error)
    number(4, candidate)
}

internal class ErrorDetailMessage(reader: Reader) {
    var code = 0L
        private set
    var outcome = 0L
        private set
    var retrySafe = false
        private set
    var backoffMs = 0L
        private set
    var leader: Reader? = null
        private set
    var revision = 0L
        private set
    var permissionDenied = false
        private set
    var errorCause = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> code = reader.number
                2 -> outcome = reader.number
                3 -> retrySafe = reader.flag
                4 -> backoffMs = reader.number
                5 -> leader = reader.message()
                6 -> revision = reader.number
                7 -> permissionDenied = reader.flag
                8 -> errorCause = reader.number
            }
        }
    }
}

internal fun Writer.finishRun(
    handle: Long,
    failed: Boolean,
    error: ByteArray,
) {
    number(1, handle)
    flag(2, failed)
    bytes(3, error)
}

internal class FoundMessage(reader: Reader) {
    var kv: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> kv = reader.message()
            }
        }
    }
}

internal fun Writer.getManyRequest(
    keys: List<ByteArray>,
    read: Request?,
) {
    for (one in keys) element(1, one)
    if (read != null) message(2, read)
}

internal class GetManyResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val kvs = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> kvs += reader.message()
            }
        }
    }
}

internal fun Writer.getRequest(
    key: ByteArray,
    read: Request?,
) {
    bytes(1, key)
    if (read != null) message(2, read)
}

internal class GetResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var kv: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> kv = reader.message()
            }
        }
    }
}

internal fun Writer.handle(
    handle: Long,
) {
    number(1, handle)
}

internal class HistoryBeginMessage(reader: Reader) {
    var revision = 0L
        private set
    var timeUnixMs = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> revision = reader.number
                2 -> timeUnixMs = reader.number
            }
        }
    }
}

internal class HistoryPageMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val changes = mutableListOf<Reader>()
    var begin: Reader? = null
        private set
    var cursor = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> changes += reader.message()
                3 -> begin = reader.message()
                4 -> cursor = reader.text()
            }
        }
    }
}

internal fun Writer.incrementRequest(
    key: ByteArray,
    delta: Long,
    min: Long?,
    max: Long?,
    ttlMs: Long,
) {
    bytes(1, key)
    number(2, delta)
    if (min != null) zero(3, min)
    if (max != null) zero(4, max)
    number(5, ttlMs)
}

internal class IncrementResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var value = 0L
        private set
    var remainingMs: Long? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> value = reader.number
                3 -> remainingMs = reader.number
            }
        }
    }
}

internal class JobMessage(reader: Reader) {
    var name = ""
        private set
    var lastRun: Reader? = null
        private set
    var lastSuccessMs = 0L
        private set
    val missed = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> name = reader.text()
                2 -> lastRun = reader.message()
                3 -> lastSuccessMs = reader.number
                4 -> missed += reader.message()
            }
        }
    }
}

internal class JobsMessage(reader: Reader) {
    val jobs = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> jobs += reader.message()
            }
        }
    }
}

internal class KeyChangeMessage(reader: Reader) {
    var key = Bytes.EMPTY
        private set
    var revision = 0L
        private set
    var kv: Reader? = null
        private set
    var previous: Reader? = null
        private set
    var timeUnixMs = 0L
        private set
    var author = ""
        private set
    var expired = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> key = reader.bytes()
                2 -> revision = reader.number
                3 -> kv = reader.message()
                4 -> previous = reader.message()
                5 -> timeUnixMs = reader.number
                6 -> author = reader.text()
                7 -> expired = reader.flag
            }
        }
    }
}

internal fun Writer.keyRange(
    start: ByteArray,
    end: ByteArray,
) {
    bytes(1, start)
    bytes(2, end)
}

internal class KeyValueMessage(reader: Reader) {
    var key = Bytes.EMPTY
        private set
    var value = Bytes.EMPTY
        private set
    var createRevision = 0L
        private set
    var modRevision = 0L
        private set
    var version = 0L
        private set
    var lease = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> key = reader.bytes()
                2 -> value = reader.bytes()
                3 -> createRevision = reader.number
                4 -> modRevision = reader.number
                5 -> version = reader.number
                6 -> lease = reader.number
            }
        }
    }
}

internal class LastRunMessage(reader: Reader) {
    var scheduledMs = 0L
        private set
    var holder = ""
        private set
    var epoch = 0L
        private set
    var revision = 0L
        private set
    var attempt = 0L
        private set
    var startedMs = 0L
        private set
    var endedMs = 0L
        private set
    var status = ""
        private set
    var error = ""
        private set
    var skipReason = ""
        private set
    var warning = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> scheduledMs = reader.number
                2 -> holder = reader.text()
                3 -> epoch = reader.number
                4 -> revision = reader.number
                5 -> attempt = reader.number
                6 -> startedMs = reader.number
                7 -> endedMs = reader.number
                8 -> status = reader.text()
                9 -> error = reader.text()
                10 -> skipReason = reader.text()
                11 -> warning = reader.text()
            }
        }
    }
}

internal class LeaderMessage(reader: Reader) {
    var present = false
        private set
    var value = Bytes.EMPTY
        private set
    var epoch = 0L
        private set
    var revision = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> present = reader.flag
                2 -> value = reader.bytes()
                3 -> epoch = reader.number
                4 -> revision = reader.number
            }
        }
    }
}

internal class LeaderHintMessage(reader: Reader) {
    var nodeId = 0L
        private set
    var clientAddress = ""
        private set
    var applicationAddress = ""
        private set
    var term = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> nodeId = reader.number
                2 -> clientAddress = reader.text()
                3 -> applicationAddress = reader.text()
                4 -> term = reader.number
            }
        }
    }
}

internal fun Writer.leaseGrantRequest(
    ttlMs: Long,
    lease: Long,
) {
    number(1, ttlMs)
    number(2, lease)
}

internal class LeaseGrantResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var lease = 0L
        private set
    var ttlMs = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> lease = reader.number
                3 -> ttlMs = reader.number
            }
        }
    }
}

internal fun Writer.leaseListRequest(
    limit: Long,
    after: Long,
    read: Request?,
) {
    number(1, limit)
    number(2, after)
    if (read != null) message(3, read)
}

internal class LeaseListResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val leases = mutableListOf<Reader>()
    var more = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> leases += reader.message()
                3 -> more = reader.flag
            }
        }
    }
}

internal fun Writer.leasePage(
    request: Request?,
    cursor: ByteArray,
) {
    if (request != null) message(1, request)
    bytes(2, cursor)
}

internal fun Writer.leaseRenewRequest(
    lease: Long,
) {
    number(1, lease)
}

internal class LeaseRenewResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var lease = 0L
        private set
    var ttlMs = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> lease = reader.number
                3 -> ttlMs = reader.number
            }
        }
    }
}

internal fun Writer.leaseRevokeRequest(
    lease: Long,
) {
    number(1, lease)
}

internal class LeaseRevokeResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var deleted = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> deleted = reader.number
            }
        }
    }
}

internal class LeaseSummaryMessage(reader: Reader) {
    var lease = 0L
        private set
    var ttlMs = 0L
        private set
    var remainingMs = 0L
        private set
    var keyCount = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> lease = reader.number
                2 -> ttlMs = reader.number
                3 -> remainingMs = reader.number
                4 -> keyCount = reader.number
            }
        }
    }
}

internal fun Writer.leaseTimeToLiveRequest(
    lease: Long,
    keys: Boolean,
    read: Request?,
) {
    number(1, lease)
    flag(2, keys)
    if (read != null) message(3, read)
}

internal class LeaseTimeToLiveResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var lease = 0L
        private set
    var ttlMs = 0L
        private set
    var remainingMs = 0L
        private set
    var keyCount = 0L
        private set
    val keys = mutableListOf<Bytes>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> lease = reader.number
                3 -> ttlMs = reader.number
                4 -> remainingMs = reader.number
                5 -> keyCount = reader.number
                6 -> keys += reader.bytes()
            }
        }
    }
}

internal fun Writer.listJobs(
    prefix: ByteArray,
) {
    bytes(1, prefix)
}

internal class LockClaimantMessage(reader: Reader) {
    var key = Bytes.EMPTY
        private set
    var lease = 0L
        private set
    var epoch = 0L
        private set
    var revision = 0L
        private set
    var permits = 0L
        private set
    var description = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> key = reader.bytes()
                2 -> lease = reader.number
                3 -> epoch = reader.number
                4 -> revision = reader.number
                5 -> permits = reader.number
                6 -> description = reader.text()
            }
        }
    }
}

internal class LockStatusMessage(reader: Reader) {
    val holders = mutableListOf<Reader>()
    val waiters = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> holders += reader.message()
                2 -> waiters += reader.message()
            }
        }
    }
}

internal class MemberMessage(reader: Reader) {
    var id = 0L
        private set
    var role = 0L
        private set
    var peerAddress = ""
        private set
    var clientAddress = ""
        private set
    var applicationAddress = ""
        private set
    var promotable = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> id = reader.number
                2 -> role = reader.number
                3 -> peerAddress = reader.text()
                4 -> clientAddress = reader.text()
                5 -> applicationAddress = reader.text()
                6 -> promotable = reader.flag
            }
        }
    }
}

internal class MembersResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val members = mutableListOf<Reader>()
    var leader: Reader? = null
        private set
    var unixTimeMs: Long? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> members += reader.message()
                3 -> leader = reader.message()
                4 -> unixTimeMs = reader.number
            }
        }
    }
}

internal class MissedRunMessage(reader: Reader) {
    var scheduledMs = 0L
        private set
    var reason = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> scheduledMs = reader.number
                2 -> reason = reader.text()
            }
        }
    }
}

internal fun Writer.nextState(
    handle: Long,
    known: Long,
) {
    number(1, handle)
    number(2, known)
}

internal class NoticedMessage(reader: Reader) {
    var kind = 0L
        private set
    var node = 0L
        private set
    var address = ""
        private set
    var term = 0L
        private set
    var lease = 0L
        private set
    var text = ""
        private set
    var warning = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> kind = reader.number
                2 -> node = reader.number
                3 -> address = reader.text()
                4 -> term = reader.number
                5 -> lease = reader.number
                6 -> text = reader.text()
                7 -> warning = reader.flag
            }
        }
    }
}

internal fun Writer.openWatch(
    range: Request?,
    fromRevision: Long,
    previous: Boolean,
    noPuts: Boolean,
    noDeletes: Boolean,
    keysOnly: Boolean,
    progress: Boolean,
) {
    if (range != null) message(1, range)
    number(2, fromRevision)
    flag(3, previous)
    flag(4, noPuts)
    flag(5, noDeletes)
    flag(6, keysOnly)
    flag(100, progress)
}

internal class OpenedMessage(reader: Reader) {
    var handle = 0L
        private set
    var revision = 0L
        private set
    var epoch = 0L
        private set
    var lease = 0L
        private set
    var ttlMs = 0L
        private set
    val kvs = mutableListOf<Reader>()
    var key = Bytes.EMPTY
        private set
    var failure: Reader? = null
        private set
    var lastRun: Reader? = null
        private set
    var slot = 0L
        private set
    var generation = 0L
        private set
    var round = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> handle = reader.number
                2 -> revision = reader.number
                3 -> epoch = reader.number
                4 -> lease = reader.number
                5 -> ttlMs = reader.number
                6 -> kvs += reader.message()
                7 -> key = reader.bytes()
                8 -> failure = reader.message()
                9 -> lastRun = reader.message()
                10 -> slot = reader.number
                11 -> generation = reader.number
                12 -> round = reader.number
            }
        }
    }
}

/** The fields of `Operation`. */
internal object OperationField {
    const val ID = 1
    const val TIMEOUT_US = 2
    const val TRACE = 3
    const val CANCEL = 4
    const val PUT = 5
    const val GET = 6
    const val GET_MANY = 7
    const val RANGE = 8
    const val DELETE = 9
    const val DELETE_RANGE = 10
    const val COMPARE_AND_SWAP = 11
    const val TXN = 12
    const val LEASE_GRANT = 13
    const val LEASE_REVOKE = 14
    const val LEASE_RENEW = 15
    const val LEASE_TIME_TO_LIVE = 16
    const val LEASE_LIST = 17
    const val MEMBERS = 22
    const val INCREMENT = 30
    const val TRACEPARENT = 98
    const val NAMESPACE = 99
    const val WATCH = 100
    const val NEXT_UPDATE = 101
    const val KEEP_LEASE = 102
    const val LOCK = 103
    const val CAMPAIGN = 104
    const val LOST = 105
    const val PROCLAIM = 106
    const val RELEASE = 107
    const val FORGET = 108
    const val OBSERVE = 109
    const val NEXT_LEADER = 110
    const val ASK_LEADER = 111
    const val WATCH_FROM_SNAPSHOT = 112
    const val CACHE = 113
    const val REACH = 114
    const val STATUS = 115
    const val NEXT_NOTICE = 116
    const val GET_VALUES = 117
    const val WATCH_CACHE = 118
    const val ONCE = 119
    const val FINISH = 120
    const val REGISTER = 121
    const val WAIT_REGISTERED = 122
    const val NEXT_STATE = 123
    const val LAZY_CACHE = 124
    const val CANDIDATE = 125
    const val NEXT_TERM = 126
    const val END_BLOCK = 127
    const val RANGE_PAGE = 128
    const val LEASE_PAGE = 129
    const val CLOSE = 130
    const val BEGIN_UPDATE = 131
    const val COMMIT_UPDATE = 132
    const val WRITE_IF = 133
    const val READINESS = 134
    const val LOCK_STATUS = 135
    const val JOBS = 136
    const val HISTORY_PAGE = 137
}

internal class OperationErrorMessage(reader: Reader) {
    var detail: Reader? = null
        private set
    var message = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> detail = reader.message()
                2 -> message = reader.text()
            }
        }
    }
}

/** The fields of `Operations`. */
internal object OperationsField {
    const val OPERATIONS = 1
}

internal class PageMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val kvs = mutableListOf<Reader>()
    val leases = mutableListOf<Reader>()
    var cursor = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> kvs += reader.message()
                3 -> leases += reader.message()
                4 -> cursor = reader.text()
            }
        }
    }
}

internal fun Writer.proclaim(
    handle: Long,
    value: ByteArray,
) {
    number(1, handle)
    bytes(2, value)
}

internal fun Writer.putRequest(
    key: ByteArray,
    value: ByteArray,
    lease: Long,
    returnPrevious: Boolean,
    ttlMs: Long,
) {
    bytes(1, key)
    bytes(2, value)
    number(3, lease)
    flag(4, returnPrevious)
    number(5, ttlMs)
}

internal class PutResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var previous: Reader? = null
        private set
    var lease = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> previous = reader.message()
                3 -> lease = reader.number
            }
        }
    }
}

internal fun Writer.rangePage(
    request: Request?,
    cursor: ByteArray,
    limitPerPage: Boolean,
    throughCompaction: Boolean,
) {
    if (request != null) message(1, request)
    bytes(2, cursor)
    flag(3, limitPerPage)
    flag(4, throughCompaction)
}

internal fun Writer.rangeRequest(
    range: Request?,
    read: Request?,
    limit: Long,
    order: Long,
    keysOnly: Boolean,
    countOnly: Boolean,
) {
    if (range != null) message(1, range)
    if (read != null) message(2, read)
    number(3, limit)
    number(4, order)
    flag(5, keysOnly)
    flag(6, countOnly)
}

internal class RangeResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val kvs = mutableListOf<Reader>()
    var count: Long? = null
        private set
    var more = false
        private set
    var next = Bytes.EMPTY
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> kvs += reader.message()
                3 -> count = reader.number
                4 -> more = reader.flag
                5 -> next = reader.bytes()
            }
        }
    }
}

internal fun Writer.reach(
    handle: Long,
    revision: Long,
) {
    number(1, handle)
    number(2, revision)
}

internal fun Writer.readHistory(
    range: Request?,
    read: Request?,
    afterRevision: Long,
    limit: Long,
    cursor: ByteArray,
    limitPerPage: Boolean,
) {
    if (range != null) message(1, range)
    if (read != null) message(2, read)
    number(3, afterRevision)
    number(4, limit)
    bytes(5, cursor)
    flag(6, limitPerPage)
}

internal fun Writer.readOptions(
    consistency: Long,
    minRevision: Long,
    revision: Long,
) {
    number(1, consistency)
    number(2, minRevision)
    number(3, revision)
}

internal class ReadinessMessage(reader: Reader) {
    var ready = false
        private set
    var reason = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> ready = reader.flag
                2 -> reason = reader.text()
            }
        }
    }
}

internal fun Writer.register(
    key: ByteArray,
    value: ByteArray,
    ttlMs: Long,
) {
    bytes(1, key)
    bytes(2, value)
    number(3, ttlMs)
}

internal class ResponseHeaderMessage(reader: Reader) {
    var clusterId = 0L
        private set
    var epoch = 0L
        private set
    var revision = 0L
        private set
    var nodeId = 0L
        private set
    var term = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> clusterId = reader.number
                2 -> epoch = reader.number
                3 -> revision = reader.number
                4 -> nodeId = reader.number
                5 -> term = reader.number
            }
        }
    }
}

internal class StateChangeMessage(reader: Reader) {
    var state = 0L
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> state = reader.number
            }
        }
    }
}

internal class StatusResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var role = 0L
        private set
    var leader: Reader? = null
        private set
    var lastLogIndex = 0L
        private set
    var committedIndex = 0L
        private set
    var appliedIndex = 0L
        private set
    var keys = 0L
        private set
    var diskBytes = 0L
        private set
    var version = ""
        private set
    var ready = false
        private set
    var problem = ""
        private set
    var uptimeMs = 0L
        private set
    var alarm = ""
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> role = reader.number
                3 -> leader = reader.message()
                4 -> lastLogIndex = reader.number
                5 -> committedIndex = reader.number
                6 -> appliedIndex = reader.number
                7 -> keys = reader.number
                8 -> diskBytes = reader.number
                9 -> version = reader.text()
                10 -> ready = reader.flag
                11 -> problem = reader.text()
                12 -> uptimeMs = reader.number
                13 -> alarm = reader.text()
            }
        }
    }
}

internal fun Writer.traceContext(
    traceId: ByteArray,
    spanId: ByteArray,
    flags: Long,
) {
    bytes(1, traceId)
    bytes(2, spanId)
    number(3, flags)
}

/** The fields of `TxnOperation`. */
internal object TxnOperationField {
    const val PUT = 1
    const val GET = 2
    const val RANGE = 3
    const val DELETE = 4
    const val DELETE_RANGE = 5
    const val TXN = 6
    const val INCREMENT = 7
}

internal fun Writer.txnRequest(
    compare: List<Request>,
    then: List<Request>,
    otherwise: List<Request>,
    read: Request?,
) {
    for (one in compare) message(1, one)
    for (one in then) message(2, one)
    for (one in otherwise) message(3, one)
    if (read != null) message(4, read)
}

internal class TxnResponseMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var succeeded = false
        private set
    val results = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> succeeded = reader.flag
                3 -> results += reader.message()
            }
        }
    }
}

/** The fields of `TxnResult`. */
internal object TxnResultField {
    const val PUT = 1
    const val GET = 2
    const val RANGE = 3
    const val DELETE = 4
    const val DELETE_RANGE = 5
    const val TXN = 6
    const val INCREMENT = 7
}

internal class UpdateMessage(reader: Reader) {
    var revision = 0L
        private set
    val events = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> revision = reader.number
                2 -> events += reader.message()
            }
        }
    }
}

internal class UpdatedMessage(reader: Reader) {
    var header: Reader? = null
        private set
    var again = false
        private set
    var changed = false
        private set
    var kv: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> again = reader.flag
                3 -> changed = reader.flag
                4 -> kv = reader.message()
            }
        }
    }
}

internal class ValuesMessage(reader: Reader) {
    var header: Reader? = null
        private set
    val entries = mutableListOf<Reader>()

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> header = reader.message()
                2 -> entries += reader.message()
            }
        }
    }
}

internal class VerdictMessage(reader: Reader) {
    var error: Reader? = null
        private set
    var campaignAgain = false
        private set
    var workFailed = false
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> error = reader.message()
                2 -> campaignAgain = reader.flag
                3 -> workFailed = reader.flag
            }
        }
    }
}

internal class WatchEventMessage(reader: Reader) {
    var kind = 0L
        private set
    var kv: Reader? = null
        private set
    var previous: Reader? = null
        private set

    init {
        while (reader.next()) {
            when (reader.field) {
                1 -> kind = reader.number
                2 -> kv = reader.message()
                3 -> previous = reader.message()
            }
        }
    }
}

internal fun Writer.writeIf(
    key: ByteArray,
    ifRevision: Long?,
    ifAbsent: Boolean,
    ifValue: ByteArray?,
    value: ByteArray?,
    lease: Long,
    ttlMs: Long,
) {
    bytes(1, key)
    if (ifRevision != null) zero(2, ifRevision)
    flag(3, ifAbsent)
    if (ifValue != null) element(4, ifValue)
    if (value != null) element(5, value)
    number(6, lease)
    number(7, ttlMs)
}

/** The values of `CompareRelation`. */
internal enum class CompareRelationValue(val number: Long) {
    EQUAL(0),
    NOT_EQUAL(1),
    LESS(2),
    GREATER(3),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): CompareRelationValue? = entries.find { it.number == number }
    }
}

/** The values of `Consistency`. */
internal enum class ConsistencyValue(val number: Long) {
    LINEARIZABLE(1),
    LEASE(2),
    EVENTUAL(3),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): ConsistencyValue? = entries.find { it.number == number }
    }
}

/** The values of `MemberRole`. */
internal enum class MemberRoleValue(val number: Long) {
    VOTER(1),
    LEARNER(2),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): MemberRoleValue? = entries.find { it.number == number }
    }
}

/** The values of `NodeRole`. */
internal enum class NodeRoleValue(val number: Long) {
    LEADER(1),
    FOLLOWER(2),
    CANDIDATE(3),
    LEARNER(4),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): NodeRoleValue? = entries.find { it.number == number }
    }
}

/** The values of `NoticeKind`. */
internal enum class NoticeKindValue(val number: Long) {
    OTHER(0),
    LEADER(1),
    WATCH_RESUMED(2),
    LEASE_LOST(3),
    REGISTRATION(4),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): NoticeKindValue? = entries.find { it.number == number }
    }
}

/** The values of `Outcome`. */
internal enum class OutcomeValue(val number: Long) {
    NOT_APPLIED(1),
    APPLIED(2),
    UNKNOWN(3),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): OutcomeValue? = entries.find { it.number == number }
    }
}

/** The values of `RangeOrder`. */
internal enum class RangeOrderValue(val number: Long) {
    ASCENDING(0),
    DESCENDING(1),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): RangeOrderValue? = entries.find { it.number == number }
    }
}

/** The values of `UpdateAction`. */
internal enum class UpdateActionValue(val number: Long) {
    KEEP(0),
    PUT(1),
    DELETE(2),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): UpdateActionValue? = entries.find { it.number == number }
    }
}

/** The values of `WatchEventKind`. */
internal enum class WatchEventKindValue(val number: Long) {
    PUT(1),
    DELETE(2),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): WatchEventKindValue? = entries.find { it.number == number }
    }
}

/** The values of `WorkEnd`. */
internal enum class WorkEndValue(val number: Long) {
    NONE(0),
    RETURNED(1),
    FAILED(2),
    CANCELLED(3),
    STOPPED(4),
    ;

    companion object {
        /** `null` for one from a newer version. */
        fun of(number: Long): WorkEndValue? = entries.find { it.number == number }
    }
}

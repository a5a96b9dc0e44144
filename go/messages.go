// Code generated from bindings/bridge/messages.proto by `make generate`; change it there. DO NOT EDIT.

package dengine

// The fields of Answer.
const (
	answerId              = 1
	answerError           = 4
	answerPut             = 5
	answerGet             = 6
	answerGetMany         = 7
	answerRange           = 8
	answerDelete          = 9
	answerDeleteRange     = 10
	answerCompareAndSwap  = 11
	answerTxn             = 12
	answerLeaseGrant      = 13
	answerLeaseRevoke     = 14
	answerLeaseRenew      = 15
	answerLeaseTimeToLive = 16
	answerLeaseList       = 17
	answerMembers         = 22
	answerStatus          = 23
	answerIncrement       = 30
	answerOpened          = 100
	answerUpdate          = 101
	answerLeader          = 102
	answerDone            = 103
	answerNoticed         = 104
	answerValues          = 105
	answerStateChange     = 106
	answerVerdict         = 107
	answerPage            = 108
	answerClosed          = 109
	answerUpdated         = 110
	answerReadiness       = 111
	answerLockStatus      = 112
	answerJobs            = 113
	answerHistoryPage     = 114
)

// The fields of Answers.
const (
	answersAnswers = 1
)

func appendBeginUpdate[T1 text](b []byte, key T1, ttlMs uint64) []byte {
	b = appendBytes(b, 1, key)
	b = appendNumber(b, 2, ttlMs)
	return b
}

func appendClaim[T1 text, T2 text, T3 text](b []byte, name T1, value T2, ttlMs uint64, now bool, permits *uint64, label T3) []byte {
	b = appendBytes(b, 1, name)
	b = appendBytes(b, 2, value)
	b = appendNumber(b, 3, ttlMs)
	b = appendBool(b, 5, now)
	if permits != nil {
		b = appendZero(b, 6, *permits)
	}
	b = appendBytes(b, 7, label)
	return b
}

func appendClaimRun[T1 text, T2 text](b []byte, name T1, scheduledMs uint64, ttlMs uint64, label T2, overlap bool, takeover bool, nextMs uint64, retentionMs uint64, manual bool) []byte {
	b = appendBytes(b, 1, name)
	b = appendNumber(b, 2, scheduledMs)
	b = appendNumber(b, 3, ttlMs)
	b = appendBytes(b, 4, label)
	b = appendBool(b, 5, overlap)
	b = appendBool(b, 6, takeover)
	b = appendNumber(b, 7, nextMs)
	b = appendNumber(b, 8, retentionMs)
	b = appendBool(b, 9, manual)
	return b
}

func appendClientOptions[T1 text, T2 text, T3 text, T4 text, T5 text, T6 text, T7 text, T8 text, T9 text, T10 text, T11 text](b []byte, endpoints []T1, onlyEndpoints bool, callTimeoutMs uint64, connectTimeoutMs uint64, tlsCaFile T2, tlsCertFile T3, tlsKeyFile T4, tlsCaPem *T5, tlsCertPem *T6, tlsKeyPem *T7, tlsServerName T8, user T9, password T10, passwordFile *T11, consistency uint64, withoutSession bool, monotonicReads bool, followRestore bool, callsInFlightMax *uint64, bytesInFlightMax *uint64, ignoreEnvironment bool) []byte {
	for _, one := range endpoints {
		b = appendField(b, 1, one)
	}
	b = appendBool(b, 2, onlyEndpoints)
	b = appendNumber(b, 3, callTimeoutMs)
	b = appendNumber(b, 4, connectTimeoutMs)
	b = appendBytes(b, 5, tlsCaFile)
	b = appendBytes(b, 6, tlsCertFile)
	b = appendBytes(b, 7, tlsKeyFile)
	if tlsCaPem != nil {
		b = appendField(b, 8, *tlsCaPem)
	}
	if tlsCertPem != nil {
		b = appendField(b, 9, *tlsCertPem)
	}
	if tlsKeyPem != nil {
		b = appendField(b, 10, *tlsKeyPem)
	}
	b = appendBytes(b, 11, tlsServerName)
	b = appendBytes(b, 12, user)
	b = appendBytes(b, 13, password)
	if passwordFile != nil {
		b = appendField(b, 14, *passwordFile)
	}
	b = appendNumber(b, 15, consistency)
	b = appendBool(b, 16, withoutSession)
	b = appendBool(b, 17, monotonicReads)
	b = appendBool(b, 18, followRestore)
	if callsInFlightMax != nil {
		b = appendZero(b, 19, *callsInFlightMax)
	}
	if bytesInFlightMax != nil {
		b = appendZero(b, 20, *bytesInFlightMax)
	}
	b = appendBool(b, 21, ignoreEnvironment)
	return b
}

func appendClose[T1 appender](b []byte, timeoutMs *uint64, inside []T1) []byte {
	if timeoutMs != nil {
		b = appendZero(b, 1, *timeoutMs)
	}
	for _, one := range inside {
		b = appendMessage(b, 2, one)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type closedMessage struct {
	finished bool
}

func readClosed(b []byte) (m closedMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.finished = part.number != 0
		}
	}
	return m, all.err
}

func appendCommitUpdate[T1 text](b []byte, handle uint64, action uint64, value T1) []byte {
	b = appendNumber(b, 1, handle)
	b = appendNumber(b, 2, action)
	b = appendBytes(b, 3, value)
	return b
}

// The fields of Compare.
const (
	compareKey            = 1
	compareRelation       = 2
	compareValue          = 3
	compareVersion        = 4
	compareCreateRevision = 5
	compareModRevision    = 6
	compareLease          = 7
)

func appendCompareAndSwapRequest[T1 text, T2 text, T3 text](b []byte, key T1, expected *T2, value T3, lease uint64) []byte {
	b = appendBytes(b, 1, key)
	if expected != nil {
		b = appendField(b, 2, *expected)
	}
	b = appendBytes(b, 3, value)
	b = appendNumber(b, 4, lease)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type compareAndSwapResponseMessage struct {
	header    []byte
	succeeded bool
	current   []byte
}

func readCompareAndSwapResponse(b []byte) (m compareAndSwapResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.succeeded = part.number != 0
		case 3:
			m.current = part.bytes
		}
	}
	return m, all.err
}

func appendDeleteRangeRequest(b []byte, keys appender, returnPrevious bool) []byte {
	if keys != nil {
		b = appendMessage(b, 1, keys)
	}
	b = appendBool(b, 2, returnPrevious)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type deleteRangeResponseMessage struct {
	header   []byte
	deleted  uint64
	previous [][]byte
}

func readDeleteRangeResponse(b []byte) (m deleteRangeResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.deleted = part.number
		case 3:
			m.previous = append(m.previous, part.bytes)
		}
	}
	return m, all.err
}

func appendDeleteRequest[T1 text](b []byte, key T1, returnPrevious bool) []byte {
	b = appendBytes(b, 1, key)
	b = appendBool(b, 2, returnPrevious)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type deleteResponseMessage struct {
	header   []byte
	deleted  bool
	previous []byte
}

func readDeleteResponse(b []byte) (m deleteResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.deleted = part.number != 0
		case 3:
			m.previous = part.bytes
		}
	}
	return m, all.err
}

func appendEndBlock[T1 text](b []byte, handle uint64, end uint64, error T1, candidate uint64) []byte {
	b = appendNumber(b, 1, handle)
	b = appendNumber(b, 2, end)
	b = appendBytes(b, 3, error)
	b = appendNumber(b, 4, candidate)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type errorDetailMessage struct {
	code             uint64
	outcome          uint64
	retrySafe        bool
	backoffMs        uint64
	leader           []byte
	revision         uint64
	permissionDenied bool
	errorCause       uint64
}

func readErrorDetail(b []byte) (m errorDetailMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.code = part.number
		case 2:
			m.outcome = part.number
		case 3:
			m.retrySafe = part.number != 0
		case 4:
			m.backoffMs = part.number
		case 5:
			m.leader = part.bytes
		case 6:
			m.revision = part.number
		case 7:
			m.permissionDenied = part.number != 0
		case 8:
			m.errorCause = part.number
		}
	}
	return m, all.err
}

func appendFinishRun[T1 text](b []byte, handle uint64, failed bool, error T1) []byte {
	b = appendNumber(b, 1, handle)
	b = appendBool(b, 2, failed)
	b = appendBytes(b, 3, error)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type foundMessage struct {
	kv []byte
}

func readFound(b []byte) (m foundMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.kv = part.bytes
		}
	}
	return m, all.err
}

func appendGetManyRequest[T1 text](b []byte, keys []T1, read appender) []byte {
	for _, one := range keys {
		b = appendField(b, 1, one)
	}
	if read != nil {
		b = appendMessage(b, 2, read)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type getManyResponseMessage struct {
	header []byte
	kvs    [][]byte
}

func readGetManyResponse(b []byte) (m getManyResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.kvs = append(m.kvs, part.bytes)
		}
	}
	return m, all.err
}

func appendGetRequest[T1 text](b []byte, key T1, read appender) []byte {
	b = appendBytes(b, 1, key)
	if read != nil {
		b = appendMessage(b, 2, read)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type getResponseMessage struct {
	header []byte
	kv     []byte
}

func readGetResponse(b []byte) (m getResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.kv = part.bytes
		}
	}
	return m, all.err
}

func appendHandle(b []byte, handle uint64) []byte {
	b = appendNumber(b, 1, handle)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type historyBeginMessage struct {
	revision   uint64
	timeUnixMs uint64
}

func readHistoryBegin(b []byte) (m historyBeginMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.revision = part.number
		case 2:
			m.timeUnixMs = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type historyPageMessage struct {
	header  []byte
	changes [][]byte
	begin   []byte
	cursor  []byte
}

func readHistoryPage(b []byte) (m historyPageMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.changes = append(m.changes, part.bytes)
		case 3:
			m.begin = part.bytes
		case 4:
			m.cursor = part.bytes
		}
	}
	return m, all.err
}

func appendIncrementRequest[T1 text](b []byte, key T1, delta int64, min *int64, max *int64, ttlMs uint64) []byte {
	b = appendBytes(b, 1, key)
	b = appendSigned(b, 2, delta)
	if min != nil {
		b = appendSignedZero(b, 3, *min)
	}
	if max != nil {
		b = appendSignedZero(b, 4, *max)
	}
	b = appendNumber(b, 5, ttlMs)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type incrementResponseMessage struct {
	header      []byte
	value       int64
	remainingMs uint64
}

func readIncrementResponse(b []byte) (m incrementResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.value = int64(part.number)
		case 3:
			m.remainingMs = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type jobMessage struct {
	name          []byte
	lastRun       []byte
	lastSuccessMs uint64
	missed        [][]byte
}

func readJob(b []byte) (m jobMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.name = part.bytes
		case 2:
			m.lastRun = part.bytes
		case 3:
			m.lastSuccessMs = part.number
		case 4:
			m.missed = append(m.missed, part.bytes)
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type jobsMessage struct {
	jobs [][]byte
}

func readJobs(b []byte) (m jobsMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.jobs = append(m.jobs, part.bytes)
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type keyChangeMessage struct {
	key        []byte
	revision   uint64
	kv         []byte
	previous   []byte
	timeUnixMs uint64
	author     []byte
	expired    bool
}

func readKeyChange(b []byte) (m keyChangeMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.key = part.bytes
		case 2:
			m.revision = part.number
		case 3:
			m.kv = part.bytes
		case 4:
			m.previous = part.bytes
		case 5:
			m.timeUnixMs = part.number
		case 6:
			m.author = part.bytes
		case 7:
			m.expired = part.number != 0
		}
	}
	return m, all.err
}

func appendKeyRange[T1 text, T2 text](b []byte, start T1, end T2) []byte {
	b = appendBytes(b, 1, start)
	b = appendBytes(b, 2, end)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type keyValueMessage struct {
	key            []byte
	value          []byte
	createRevision uint64
	modRevision    uint64
	version        uint64
	lease          uint64
}

func readKeyValue(b []byte) (m keyValueMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.key = part.bytes
		case 2:
			m.value = part.bytes
		case 3:
			m.createRevision = part.number
		case 4:
			m.modRevision = part.number
		case 5:
			m.version = part.number
		case 6:
			m.lease = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type lastRunMessage struct {
	scheduledMs uint64
	holder      []byte
	epoch       uint64
	revision    uint64
	attempt     uint64
	startedMs   uint64
	endedMs     uint64
	status      []byte
	error       []byte
	skipReason  []byte
	warning     []byte
}

func readLastRun(b []byte) (m lastRunMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.scheduledMs = part.number
		case 2:
			m.holder = part.bytes
		case 3:
			m.epoch = part.number
		case 4:
			m.revision = part.number
		case 5:
			m.attempt = part.number
		case 6:
			m.startedMs = part.number
		case 7:
			m.endedMs = part.number
		case 8:
			m.status = part.bytes
		case 9:
			m.error = part.bytes
		case 10:
			m.skipReason = part.bytes
		case 11:
			m.warning = part.bytes
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type leaderMessage struct {
	present  bool
	value    []byte
	epoch    uint64
	revision uint64
}

func readLeader(b []byte) (m leaderMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.present = part.number != 0
		case 2:
			m.value = part.bytes
		case 3:
			m.epoch = part.number
		case 4:
			m.revision = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type leaderHintMessage struct {
	nodeId             uint64
	clientAddress      []byte
	applicationAddress []byte
	term               uint64
}

func readLeaderHint(b []byte) (m leaderHintMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.nodeId = part.number
		case 2:
			m.clientAddress = part.bytes
		case 3:
			m.applicationAddress = part.bytes
		case 4:
			m.term = part.number
		}
	}
	return m, all.err
}

func appendLeaseGrantRequest(b []byte, ttlMs uint64, lease uint64) []byte {
	b = appendNumber(b, 1, ttlMs)
	b = appendNumber(b, 2, lease)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type leaseGrantResponseMessage struct {
	header []byte
	lease  uint64
	ttlMs  uint64
}

func readLeaseGrantResponse(b []byte) (m leaseGrantResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.lease = part.number
		case 3:
			m.ttlMs = part.number
		}
	}
	return m, all.err
}

func appendLeaseListRequest(b []byte, limit uint64, after uint64, read appender) []byte {
	b = appendNumber(b, 1, limit)
	b = appendNumber(b, 2, after)
	if read != nil {
		b = appendMessage(b, 3, read)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type leaseListResponseMessage struct {
	header []byte
	leases [][]byte
	more   bool
}

func readLeaseListResponse(b []byte) (m leaseListResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.leases = append(m.leases, part.bytes)
		case 3:
			m.more = part.number != 0
		}
	}
	return m, all.err
}

func appendLeasePage[T1 text](b []byte, request appender, cursor T1) []byte {
	if request != nil {
		b = appendMessage(b, 1, request)
	}
	b = appendBytes(b, 2, cursor)
	return b
}

func appendLeaseRenewRequest(b []byte, lease uint64) []byte {
	b = appendNumber(b, 1, lease)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type leaseRenewResponseMessage struct {
	header []byte
	lease  uint64
	ttlMs  uint64
}

func readLeaseRenewResponse(b []byte) (m leaseRenewResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.lease = part.number
		case 3:
			m.ttlMs = part.number
		}
	}
	return m, all.err
}

func appendLeaseRevokeRequest(b []byte, lease uint64) []byte {
	b = appendNumber(b, 1, lease)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type leaseRevokeResponseMessage struct {
	header  []byte
	deleted uint64
}

func readLeaseRevokeResponse(b []byte) (m leaseRevokeResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.deleted = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type leaseSummaryMessage struct {
	lease       uint64
	ttlMs       uint64
	remainingMs uint64
	keyCount    uint64
}

func readLeaseSummary(b []byte) (m leaseSummaryMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.lease = part.number
		case 2:
			m.ttlMs = part.number
		case 3:
			m.remainingMs = part.number
		case 4:
			m.keyCount = part.number
		}
	}
	return m, all.err
}

func appendLeaseTimeToLiveRequest(b []byte, lease uint64, keys bool, read appender) []byte {
	b = appendNumber(b, 1, lease)
	b = appendBool(b, 2, keys)
	if read != nil {
		b = appendMessage(b, 3, read)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type leaseTimeToLiveResponseMessage struct {
	header      []byte
	lease       uint64
	ttlMs       uint64
	remainingMs uint64
	keyCount    uint64
	keys        [][]byte
}

func readLeaseTimeToLiveResponse(b []byte) (m leaseTimeToLiveResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.lease = part.number
		case 3:
			m.ttlMs = part.number
		case 4:
			m.remainingMs = part.number
		case 5:
			m.keyCount = part.number
		case 6:
			m.keys = append(m.keys, part.bytes)
		}
	}
	return m, all.err
}

func appendListJobs[T1 text](b []byte, prefix T1) []byte {
	b = appendBytes(b, 1, prefix)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type lockClaimantMessage struct {
	key         []byte
	lease       uint64
	epoch       uint64
	revision    uint64
	permits     uint64
	description []byte
}

func readLockClaimant(b []byte) (m lockClaimantMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.key = part.bytes
		case 2:
			m.lease = part.number
		case 3:
			m.epoch = part.number
		case 4:
			m.revision = part.number
		case 5:
			m.permits = part.number
		case 6:
			m.description = part.bytes
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type lockStatusMessage struct {
	holders [][]byte
	waiters [][]byte
}

func readLockStatus(b []byte) (m lockStatusMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.holders = append(m.holders, part.bytes)
		case 2:
			m.waiters = append(m.waiters, part.bytes)
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type memberMessage struct {
	id                 uint64
	role               uint64
	peerAddress        []byte
	clientAddress      []byte
	applicationAddress []byte
	promotable         bool
}

func readMember(b []byte) (m memberMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.id = part.number
		case 2:
			m.role = part.number
		case 3:
			m.peerAddress = part.bytes
		case 4:
			m.clientAddress = part.bytes
		case 5:
			m.applicationAddress = part.bytes
		case 6:
			m.promotable = part.number != 0
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type membersResponseMessage struct {
	header     []byte
	members    [][]byte
	leader     []byte
	unixTimeMs uint64
}

func readMembersResponse(b []byte) (m membersResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.members = append(m.members, part.bytes)
		case 3:
			m.leader = part.bytes
		case 4:
			m.unixTimeMs = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type missedRunMessage struct {
	scheduledMs uint64
	reason      []byte
}

func readMissedRun(b []byte) (m missedRunMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.scheduledMs = part.number
		case 2:
			m.reason = part.bytes
		}
	}
	return m, all.err
}

func appendNextState(b []byte, handle uint64, known uint64) []byte {
	b = appendNumber(b, 1, handle)
	b = appendNumber(b, 2, known)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type noticedMessage struct {
	kind    uint64
	node    uint64
	address []byte
	term    uint64
	lease   uint64
	text    []byte
	warning bool
}

func readNoticed(b []byte) (m noticedMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.kind = part.number
		case 2:
			m.node = part.number
		case 3:
			m.address = part.bytes
		case 4:
			m.term = part.number
		case 5:
			m.lease = part.number
		case 6:
			m.text = part.bytes
		case 7:
			m.warning = part.number != 0
		}
	}
	return m, all.err
}

func appendOpenWatch(b []byte, keys appender, fromRevision uint64, previous bool, noPuts bool, noDeletes bool, keysOnly bool, progress bool) []byte {
	if keys != nil {
		b = appendMessage(b, 1, keys)
	}
	b = appendNumber(b, 2, fromRevision)
	b = appendBool(b, 3, previous)
	b = appendBool(b, 4, noPuts)
	b = appendBool(b, 5, noDeletes)
	b = appendBool(b, 6, keysOnly)
	b = appendBool(b, 100, progress)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type openedMessage struct {
	handle     uint64
	revision   uint64
	epoch      uint64
	lease      uint64
	ttlMs      uint64
	kvs        [][]byte
	key        []byte
	failure    []byte
	lastRun    []byte
	slot       uint64
	generation uint64
	round      uint64
}

func readOpened(b []byte) (m openedMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.handle = part.number
		case 2:
			m.revision = part.number
		case 3:
			m.epoch = part.number
		case 4:
			m.lease = part.number
		case 5:
			m.ttlMs = part.number
		case 6:
			m.kvs = append(m.kvs, part.bytes)
		case 7:
			m.key = part.bytes
		case 8:
			m.failure = part.bytes
		case 9:
			m.lastRun = part.bytes
		case 10:
			m.slot = part.number
		case 11:
			m.generation = part.number
		case 12:
			m.round = part.number
		}
	}
	return m, all.err
}

// The fields of Operation.
const (
	operationId                = 1
	operationTimeoutUs         = 2
	operationTrace             = 3
	operationCancel            = 4
	operationPut               = 5
	operationGet               = 6
	operationGetMany           = 7
	operationRange             = 8
	operationDelete            = 9
	operationDeleteRange       = 10
	operationCompareAndSwap    = 11
	operationTxn               = 12
	operationLeaseGrant        = 13
	operationLeaseRevoke       = 14
	operationLeaseRenew        = 15
	operationLeaseTimeToLive   = 16
	operationLeaseList         = 17
	operationMembers           = 22
	operationIncrement         = 30
	operationTraceparent       = 98
	operationNamespace         = 99
	operationWatch             = 100
	operationNextUpdate        = 101
	operationKeepLease         = 102
	operationLock              = 103
	operationCampaign          = 104
	operationLost              = 105
	operationProclaim          = 106
	operationRelease           = 107
	operationForget            = 108
	operationObserve           = 109
	operationNextLeader        = 110
	operationAskLeader         = 111
	operationWatchFromSnapshot = 112
	operationCache             = 113
	operationReach             = 114
	operationStatus            = 115
	operationNextNotice        = 116
	operationGetValues         = 117
	operationWatchCache        = 118
	operationOnce              = 119
	operationFinish            = 120
	operationRegister          = 121
	operationWaitRegistered    = 122
	operationNextState         = 123
	operationLazyCache         = 124
	operationCandidate         = 125
	operationNextTerm          = 126
	operationEndBlock          = 127
	operationRangePage         = 128
	operationLeasePage         = 129
	operationClose             = 130
	operationBeginUpdate       = 131
	operationCommitUpdate      = 132
	operationWriteIf           = 133
	operationReadiness         = 134
	operationLockStatus        = 135
	operationJobs              = 136
	operationHistoryPage       = 137
)

// Bytes are parts of what was read, and messages not read yet.
type operationErrorMessage struct {
	detail  []byte
	message []byte
}

func readOperationError(b []byte) (m operationErrorMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.detail = part.bytes
		case 2:
			m.message = part.bytes
		}
	}
	return m, all.err
}

// The fields of Operations.
const (
	operationsOperations = 1
)

// Bytes are parts of what was read, and messages not read yet.
type pageMessage struct {
	header []byte
	kvs    [][]byte
	leases [][]byte
	cursor []byte
}

func readPage(b []byte) (m pageMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.kvs = append(m.kvs, part.bytes)
		case 3:
			m.leases = append(m.leases, part.bytes)
		case 4:
			m.cursor = part.bytes
		}
	}
	return m, all.err
}

func appendProclaim[T1 text](b []byte, handle uint64, value T1) []byte {
	b = appendNumber(b, 1, handle)
	b = appendBytes(b, 2, value)
	return b
}

func appendPutRequest[T1 text, T2 text](b []byte, key T1, value T2, lease uint64, returnPrevious bool, ttlMs uint64) []byte {
	b = appendBytes(b, 1, key)
	b = appendBytes(b, 2, value)
	b = appendNumber(b, 3, lease)
	b = appendBool(b, 4, returnPrevious)
	b = appendNumber(b, 5, ttlMs)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type putResponseMessage struct {
	header   []byte
	previous []byte
	lease    uint64
}

func readPutResponse(b []byte) (m putResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.previous = part.bytes
		case 3:
			m.lease = part.number
		}
	}
	return m, all.err
}

func appendRangePage[T1 text](b []byte, request appender, cursor T1, limitPerPage bool, throughCompaction bool) []byte {
	if request != nil {
		b = appendMessage(b, 1, request)
	}
	b = appendBytes(b, 2, cursor)
	b = appendBool(b, 3, limitPerPage)
	b = appendBool(b, 4, throughCompaction)
	return b
}

func appendRangeRequest(b []byte, keys appender, read appender, limit uint64, order uint64, keysOnly bool, countOnly bool) []byte {
	if keys != nil {
		b = appendMessage(b, 1, keys)
	}
	if read != nil {
		b = appendMessage(b, 2, read)
	}
	b = appendNumber(b, 3, limit)
	b = appendNumber(b, 4, order)
	b = appendBool(b, 5, keysOnly)
	b = appendBool(b, 6, countOnly)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type rangeResponseMessage struct {
	header []byte
	kvs    [][]byte
	count  uint64
	more   bool
	next   []byte
}

func readRangeResponse(b []byte) (m rangeResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.kvs = append(m.kvs, part.bytes)
		case 3:
			m.count = part.number
		case 4:
			m.more = part.number != 0
		case 5:
			m.next = part.bytes
		}
	}
	return m, all.err
}

func appendReach(b []byte, handle uint64, revision uint64) []byte {
	b = appendNumber(b, 1, handle)
	b = appendNumber(b, 2, revision)
	return b
}

func appendReadHistory[T1 text](b []byte, keys appender, read appender, afterRevision uint64, limit uint64, cursor T1, limitPerPage bool) []byte {
	if keys != nil {
		b = appendMessage(b, 1, keys)
	}
	if read != nil {
		b = appendMessage(b, 2, read)
	}
	b = appendNumber(b, 3, afterRevision)
	b = appendNumber(b, 4, limit)
	b = appendBytes(b, 5, cursor)
	b = appendBool(b, 6, limitPerPage)
	return b
}

func appendReadOptions(b []byte, consistency uint64, minRevision uint64, revision uint64) []byte {
	b = appendNumber(b, 1, consistency)
	b = appendNumber(b, 2, minRevision)
	b = appendNumber(b, 3, revision)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type readinessMessage struct {
	ready  bool
	reason []byte
}

func readReadiness(b []byte) (m readinessMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.ready = part.number != 0
		case 2:
			m.reason = part.bytes
		}
	}
	return m, all.err
}

func appendRegister[T1 text, T2 text](b []byte, key T1, value T2, ttlMs uint64) []byte {
	b = appendBytes(b, 1, key)
	b = appendBytes(b, 2, value)
	b = appendNumber(b, 3, ttlMs)
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type responseHeaderMessage struct {
	clusterId uint64
	epoch     uint64
	revision  uint64
	nodeId    uint64
	term      uint64
}

func readResponseHeader(b []byte) (m responseHeaderMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.clusterId = part.number
		case 2:
			m.epoch = part.number
		case 3:
			m.revision = part.number
		case 4:
			m.nodeId = part.number
		case 5:
			m.term = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type stateChangeMessage struct {
	state uint64
}

func readStateChange(b []byte) (m stateChangeMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.state = part.number
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type statusResponseMessage struct {
	header         []byte
	role           uint64
	leader         []byte
	lastLogIndex   uint64
	committedIndex uint64
	appliedIndex   uint64
	keys           uint64
	diskBytes      uint64
	version        []byte
	ready          bool
	problem        []byte
	uptimeMs       uint64
	alarm          []byte
}

func readStatusResponse(b []byte) (m statusResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.role = part.number
		case 3:
			m.leader = part.bytes
		case 4:
			m.lastLogIndex = part.number
		case 5:
			m.committedIndex = part.number
		case 6:
			m.appliedIndex = part.number
		case 7:
			m.keys = part.number
		case 8:
			m.diskBytes = part.number
		case 9:
			m.version = part.bytes
		case 10:
			m.ready = part.number != 0
		case 11:
			m.problem = part.bytes
		case 12:
			m.uptimeMs = part.number
		case 13:
			m.alarm = part.bytes
		}
	}
	return m, all.err
}

func appendTraceContext[T1 text, T2 text](b []byte, traceId T1, spanId T2, flags uint64) []byte {
	b = appendBytes(b, 1, traceId)
	b = appendBytes(b, 2, spanId)
	b = appendNumber(b, 3, flags)
	return b
}

// The fields of TxnOperation.
const (
	txnOperationPut         = 1
	txnOperationGet         = 2
	txnOperationRange       = 3
	txnOperationDelete      = 4
	txnOperationDeleteRange = 5
	txnOperationTxn         = 6
	txnOperationIncrement   = 7
)

func appendTxnRequest[T1 appender, T2 appender, T3 appender](b []byte, compare []T1, then []T2, otherwise []T3, read appender) []byte {
	for _, one := range compare {
		b = appendMessage(b, 1, one)
	}
	for _, one := range then {
		b = appendMessage(b, 2, one)
	}
	for _, one := range otherwise {
		b = appendMessage(b, 3, one)
	}
	if read != nil {
		b = appendMessage(b, 4, read)
	}
	return b
}

// Bytes are parts of what was read, and messages not read yet.
type txnResponseMessage struct {
	header    []byte
	succeeded bool
	results   [][]byte
}

func readTxnResponse(b []byte) (m txnResponseMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.succeeded = part.number != 0
		case 3:
			m.results = append(m.results, part.bytes)
		}
	}
	return m, all.err
}

// The fields of TxnResult.
const (
	txnResultPut         = 1
	txnResultGet         = 2
	txnResultRange       = 3
	txnResultDelete      = 4
	txnResultDeleteRange = 5
	txnResultTxn         = 6
	txnResultIncrement   = 7
)

// Bytes are parts of what was read, and messages not read yet.
type updateMessage struct {
	revision uint64
	events   [][]byte
}

func readUpdate(b []byte) (m updateMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.revision = part.number
		case 2:
			m.events = append(m.events, part.bytes)
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type updatedMessage struct {
	header  []byte
	again   bool
	changed bool
	kv      []byte
}

func readUpdated(b []byte) (m updatedMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.again = part.number != 0
		case 3:
			m.changed = part.number != 0
		case 4:
			m.kv = part.bytes
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type valuesMessage struct {
	header  []byte
	entries [][]byte
}

func readValues(b []byte) (m valuesMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.header = part.bytes
		case 2:
			m.entries = append(m.entries, part.bytes)
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type verdictMessage struct {
	error         []byte
	campaignAgain bool
	workFailed    bool
}

func readVerdict(b []byte) (m verdictMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.error = part.bytes
		case 2:
			m.campaignAgain = part.number != 0
		case 3:
			m.workFailed = part.number != 0
		}
	}
	return m, all.err
}

// Bytes are parts of what was read, and messages not read yet.
type watchEventMessage struct {
	kind     uint64
	kv       []byte
	previous []byte
}

func readWatchEvent(b []byte) (m watchEventMessage, err error) {
	all := fields{rest: b}
	for part, ok := all.next(); ok; part, ok = all.next() {
		switch part.id {
		case 1:
			m.kind = part.number
		case 2:
			m.kv = part.bytes
		case 3:
			m.previous = part.bytes
		}
	}
	return m, all.err
}

func appendWriteIf[T1 text, T2 text, T3 text](b []byte, key T1, ifRevision *uint64, ifAbsent bool, ifValue *T2, value *T3, lease uint64, ttlMs uint64) []byte {
	b = appendBytes(b, 1, key)
	if ifRevision != nil {
		b = appendZero(b, 2, *ifRevision)
	}
	b = appendBool(b, 3, ifAbsent)
	if ifValue != nil {
		b = appendField(b, 4, *ifValue)
	}
	if value != nil {
		b = appendField(b, 5, *value)
	}
	b = appendNumber(b, 6, lease)
	b = appendNumber(b, 7, ttlMs)
	return b
}

// The values of CompareRelation.
const (
	compareRelationEqual    = 0
	compareRelationNotEqual = 1
	compareRelationLess     = 2
	compareRelationGreater  = 3
)

// The values of Consistency.
const (
	consistencyLinearizable = 1
	consistencyLease        = 2
	consistencyEventual     = 3
)

// The values of MemberRole.
const (
	memberRoleVoter   = 1
	memberRoleLearner = 2
)

// The values of NodeRole.
const (
	nodeRoleLeader    = 1
	nodeRoleFollower  = 2
	nodeRoleCandidate = 3
	nodeRoleLearner   = 4
)

// The values of NoticeKind.
const (
	noticeKindOther        = 0
	noticeKindLeader       = 1
	noticeKindWatchResumed = 2
	noticeKindLeaseLost    = 3
	noticeKindRegistration = 4
)

// The values of Outcome.
const (
	outcomeNotApplied = 1
	outcomeApplied    = 2
	outcomeUnknown    = 3
)

// The values of RangeOrder.
const (
	rangeOrderAscending  = 0
	rangeOrderDescending = 1
)

// The values of UpdateAction.
const (
	updateActionKeep   = 0
	updateActionPut    = 1
	updateActionDelete = 2
)

// The values of WatchEventKind.
const (
	watchEventKindPut    = 1
	watchEventKindDelete = 2
)

// The values of WorkEnd.
const (
	workEndNone      = 0
	workEndReturned  = 1
	workEndFailed    = 2
	workEndCancelled = 3
	workEndStopped   = 4
)

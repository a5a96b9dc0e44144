package dengine

// The only file that uses cgo. It links the library that the module contains or, with the build tag dengine_system, the
// one that is installed on the system. The tag musl is for systems with that C library, such as Alpine.

/*
#cgo !dengine_system CFLAGS: -I${SRCDIR}/lib
#cgo !dengine_system,linux,amd64,!musl LDFLAGS: ${SRCDIR}/lib/linux_amd64/libd_engine.a -lpthread -ldl -lm
#cgo !dengine_system,linux,arm64,!musl LDFLAGS: ${SRCDIR}/lib/linux_arm64/libd_engine.a -lpthread -ldl -lm
#cgo !dengine_system,linux,amd64,musl LDFLAGS: ${SRCDIR}/lib/musl_amd64/libd_engine.a
#cgo !dengine_system,linux,arm64,musl LDFLAGS: ${SRCDIR}/lib/musl_arm64/libd_engine.a
#cgo !dengine_system,darwin,amd64 LDFLAGS: ${SRCDIR}/lib/darwin_amd64/libd_engine.a
#cgo !dengine_system,darwin,arm64 LDFLAGS: ${SRCDIR}/lib/darwin_arm64/libd_engine.a
#cgo dengine_system pkg-config: d_engine
// By default, C only warns when the parameters of a function have changed places.
#cgo CFLAGS: -Werror=int-conversion -Werror=incompatible-pointer-types

#if !__has_include(<d_engine_private.h>)
#error "the native d-engine library is missing. Run `make go` in a checkout of d-engine, or install the C library and build with -tags dengine_system."
#endif
#include <d_engine_private.h>
#include <fcntl.h>

// In one step, or a process that another thread starts could inherit the duplicate.
static int dengine_duplicate(int fd) {
	return fcntl(fd, F_DUPFD_CLOEXEC, 0);
}

static int32_t dengine_submit(const d_engine_queue *queue, const uint8_t *data, size_t len) {
	d_engine_bytes operations = {data, len};
	return d_engine_queue_submit(queue, operations);
}

// Does not wait: Go's poller reports when there are answers.
static int32_t dengine_drain(const d_engine_queue *queue, d_engine_answers *answers) {
	return d_engine_queue_drain(queue, 0, answers);
}

static int32_t dengine_submit_and_wait(const d_engine_queue *queue, const uint8_t *data, size_t len,
                                        uint64_t timeout_ms, d_engine_answers *answers) {
	return d_engine_queue_submit_and_wait(queue, (d_engine_bytes){data, len}, timeout_ms, answers);
}

static bool dengine_end_block(const d_engine_lock *lock, int32_t end, const uint8_t *error, size_t len,
                              uint64_t candidate, d_engine_answer **answer) {
	return d_engine_lock_end_block(lock, end, (d_engine_bytes){error, len}, candidate, answer);
}

// Keys of a cache. They are valid as long as the answer.
typedef struct {
	d_engine_answer *answer;
	const d_engine_key_value *kvs;
	size_t count;
	d_engine_stamp stamp;
	int32_t code;
} dengine_found;

static dengine_found dengine_found_in(d_engine_answer *answer, d_engine_stamp stamp, int32_t code) {
	dengine_found found = {.answer = answer, .stamp = stamp, .code = code};
	found.kvs = d_engine_answer_key_values(answer, &found.count);
	return found;
}

static dengine_found dengine_cache_get(const d_engine_cache *cache, const uint8_t *key, size_t len) {
	d_engine_answer *answer = NULL;
	d_engine_stamp stamp = {0};
	int32_t code = d_engine_cache_read_key(cache, (d_engine_bytes){key, len}, &stamp, &answer);
	return dengine_found_in(answer, stamp, code);
}

static dengine_found dengine_cache_range(const d_engine_cache *cache, const uint8_t *start, size_t start_len,
                                         const uint8_t *end, size_t end_len) {
	d_engine_answer *answer = NULL;
	d_engine_keys keys = d_engine_between((d_engine_bytes){start, start_len}, (d_engine_bytes){end, end_len});
	d_engine_stamp stamp = {0};
	int32_t code = d_engine_cache_read_range(cache, keys, &stamp, &answer);
	return dengine_found_in(answer, stamp, code);
}

#cgo noescape dengine_cache_get
#cgo nocallback dengine_cache_get
#cgo noescape dengine_cache_range
#cgo nocallback dengine_cache_range
#cgo noescape dengine_submit
#cgo nocallback dengine_submit
#cgo noescape dengine_drain
#cgo nocallback dengine_drain
#cgo noescape dengine_submit_and_wait
#cgo nocallback dengine_submit_and_wait
*/
import "C"

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"
)

// Version is the version of the client, such as "0.1.0".
func Version() string {
	return C.GoString(C.d_engine_version())
}

// A client of the library, and its queue.
type library struct {
	client *C.d_engine_client
	queue  *C.d_engine_queue
}

// Creates a client from an encoded ClientOptions.
func openLibrary(options []byte) (library, error) {
	var opened library
	var answer *C.d_engine_answer
	encoded := C.d_engine_bytes{data: (*C.uint8_t)(unsafe.SliceData(options)), len: C.size_t(len(options))}
	code := C.d_engine_client_open(encoded, &opened.client, &answer)
	defer C.d_engine_answer_free(answer)
	if code != C.D_ENGINE_OK {
		return library{}, notSent(Code(code), "%s", C.GoString(C.d_engine_answer_message(answer)))
	}
	if code := C.d_engine_queue_new(opened.client, &opened.queue); code != C.D_ENGINE_OK {
		C.d_engine_client_free(opened.client)
		return library{}, notSent(Code(code), "the system has no threads, memory or file descriptors left")
	}
	return opened, nil
}

// Starts the operations of an encoded OperationBatch.
func (l library) submit(operations []byte) Code {
	return Code(C.dengine_submit(l.queue, (*C.uint8_t)(unsafe.SliceData(operations)), C.size_t(len(operations))))
}

// The answers of a drain.
type answers struct {
	drained C.d_engine_answers
}

// Takes the answers that are ready. They are valid until the next drain into the same variable.
func (l library) drain(into *answers) ([]byte, Code) {
	code := Code(C.dengine_drain(l.queue, &into.drained))
	return into.batch(), code
}

// Starts one operation as submit does, and blocks the thread for at most timeout. Returns the response as drain does,
// if it has arrived by then.
func (l library) submitAndWait(operations []byte, timeout time.Duration, into *answers) ([]byte, Code) {
	code := Code(C.dengine_submit_and_wait(l.queue, (*C.uint8_t)(unsafe.SliceData(operations)), C.size_t(len(operations)),
		C.uint64_t(milliseconds(timeout)), &into.drained))
	return into.batch(), code
}

func (a *answers) batch() []byte {
	return unsafe.Slice((*byte)(a.drained.data), int(a.drained.len))
}

func (a *answers) free() {
	C.d_engine_answers_free(&a.drained)
}

// A descriptor for the poller. It is a duplicate, since the library closes its own.
func (l library) descriptor() (int, error) {
	fd, err := C.dengine_duplicate(C.int(C.d_engine_queue_descriptor(l.queue)))
	if fd < 0 {
		return 0, err
	}
	return int(fd), nil
}

// The local copy behind the handle of a cache.
func (l library) cache(h handle) *localCopy {
	return &localCopy{cache: C.d_engine_cache_of(l.client, C.uint64_t(h))}
}

// The revision up to which a watch has delivered all changes; 0 if it was closed.
func (l library) cursor(h handle) Revision {
	return Revision(C.d_engine_client_cursor(l.client, C.uint64_t(h)))
}

// The state of a registration, and its error.
func (l library) registrationState(h handle) (RegistrationState, error) {
	var answer *C.d_engine_answer
	state := RegistrationState(C.d_engine_client_registration_state(l.client, C.uint64_t(h), &answer))
	if answer == nil {
		return state, nil
	}
	defer C.d_engine_answer_free(answer)
	return state, errorOf(C.d_engine_answer_code(answer), answer)
}

// Ends an open resource, without waiting for the servers, and even if the queue is full.
func (l library) forget(h handle) {
	C.d_engine_client_forget(l.client, C.uint64_t(h))
}

func (l library) stats() Stats {
	stats := C.d_engine_stats{size: C.sizeof_d_engine_stats}
	C.d_engine_client_stats(l.client, &stats)
	return Stats{
		Calls:           uint64(stats.calls),
		InFlight:        uint64(stats.in_flight),
		Failures:        uint64(stats.failures),
		UnknownOutcomes: uint64(stats.unknown_outcomes),
		Retries:         uint64(stats.retries),
		Redirects:       uint64(stats.redirects),
		LeaderChanges:   uint64(stats.leader_changes),
		WatchResumes:    uint64(stats.watch_resumes),
	}
}

// Closes the client without time for requests, and returns whether it has interrupted nothing. It blocks the thread.
func (l library) abort() bool {
	return C.d_engine_client_close(l.client, 0) == C.D_ENGINE_OK
}

func (l library) closeQueue() {
	C.d_engine_queue_close(l.queue)
}

// The library must not be used any more.
func (l library) free() {
	C.d_engine_queue_free(l.queue)
	C.d_engine_client_free(l.client)
}

// A lease, a lock or a leadership in the library. It outlives the client, and the garbage collector ends its handle.
type nativeHold struct {
	lock *C.d_engine_lock
	// Limits the threads that wait for a release without the queue, as after the client was closed.
	blocking chan struct{}
}

func (l library) hold(h handle, blocking chan struct{}) *nativeHold {
	native := &nativeHold{lock: C.d_engine_lock_of(l.client, C.uint64_t(h)), blocking: blocking}
	runtime.AddCleanup(native, func(lock *C.d_engine_lock) { C.d_engine_lock_free(lock) }, native.lock)
	return native
}

// Waits until the caller may block its thread. Call leave afterwards.
func (n *nativeHold) enter() { n.blocking <- struct{}{} }

func (n *nativeHold) leave() { <-n.blocking }

var lossReasons = map[C.int32_t]LossReason{
	C.D_ENGINE_LOST_EXPIRED:          LossExpired,
	C.D_ENGINE_LOST_REVOKED:          LossRevoked,
	C.D_ENGINE_LOST_KEY_DELETED:      LossKeyDeleted,
	C.D_ENGINE_LOST_PERMISSION:       LossPermission,
	C.D_ENGINE_LOST_CLIENT_CLOSED:    LossClientClosed,
	C.D_ENGINE_LOST_CLUSTER_RESTORED: LossClusterRestored,
}

func (n *nativeHold) state() (HoldState, LossReason) {
	defer runtime.KeepAlive(n)
	switch state := C.d_engine_lock_state(n.lock); state {
	case C.D_ENGINE_HELD:
		return Held, ""
	case C.D_ENGINE_RELEASED:
		return Released, ""
	default:
		return Lost, lossReasons[state]
	}
}

// The error of its loss, also if a closing client has only told its work to stop.
func (n *nativeHold) err() error {
	defer runtime.KeepAlive(n)
	var answer *C.d_engine_answer
	code := C.d_engine_lock_error(n.lock, &answer)
	defer C.d_engine_answer_free(answer)
	return errorOf(code, answer)
}

// Makes closing the client wait until it is released.
func (n *nativeHold) beginWork() error {
	defer runtime.KeepAlive(n)
	var answer *C.d_engine_answer
	code := C.d_engine_lock_begin_work(n.lock, &answer)
	defer C.d_engine_answer_free(answer)
	return errorOf(code, answer)
}

// Ends the work, and releases in the background unless a release has begun. Unlike err, it returns nil if a closing
// client has only told the work to stop.
func (n *nativeHold) endWork() error {
	n.enter()
	defer n.leave()
	defer runtime.KeepAlive(n)
	var answer *C.d_engine_answer
	code := C.d_engine_lock_end_work(n.lock, &answer)
	defer C.d_engine_answer_free(answer)
	return errorOf(code, answer)
}

// Ends a block without the queue, and releases in the background.
func (n *nativeHold) endBlock(request endBlockRequest) verdict {
	n.enter()
	defer n.leave()
	defer runtime.KeepAlive(n)
	var answer *C.d_engine_answer
	campaignAgain := C.dengine_end_block(n.lock, C.int32_t(request.end),
		(*C.uint8_t)(unsafe.StringData(request.failure)), C.size_t(len(request.failure)), C.uint64_t(request.candidate), &answer)
	defer C.d_engine_answer_free(answer)
	return verdict{errorOf(C.d_engine_answer_code(answer), answer), bool(campaignAgain)}
}

// Releases it without the queue, which blocks the thread.
func (n *nativeHold) release(deadline time.Time) error {
	n.enter()
	defer n.leave()
	// 0 would be the default.
	timeout := max(time.Until(deadline), time.Millisecond)
	defer runtime.KeepAlive(n)
	var answer *C.d_engine_answer
	code := C.d_engine_lock_release(n.lock, C.uint64_t(milliseconds(timeout)), &answer)
	defer C.d_engine_answer_free(answer)
	return errorOf(code, answer)
}

// The contents of a cache in the library, until they are freed. They outlive the client.
type localCopy struct {
	cache *C.d_engine_cache
	freed sync.Once
}

// The generations of a cache, in the library's memory. Only the garbage collector frees them, so that loading one needs no
// lock against closing the cache.
type generations struct {
	slots []uint64
}

func (c *localCopy) generations() *generations {
	native := C.d_engine_generations_of(c.cache)
	var count C.size_t
	first := C.d_engine_generations_slots(native, &count)
	shared := &generations{slots: unsafe.Slice((*uint64)(unsafe.Pointer(first)), int(count))}
	runtime.AddCleanup(shared, func(native *C.d_engine_generations) { C.d_engine_generations_free(native) }, native)
	return shared
}

func (g *generations) load(slot uint32) uint64 {
	generation := atomic.LoadUint64(&g.slots[slot])
	runtime.KeepAlive(g)
	return generation
}

func (c *localCopy) get(key string) (*KeyValue, stamp, error) {
	found := C.dengine_cache_get(c.cache, (*C.uint8_t)(unsafe.StringData(key)), C.size_t(len(key)))
	defer C.d_engine_answer_free(found.answer)
	if found.count == 0 {
		return nil, stampOf(found.stamp), errorOf(found.code, found.answer)
	}
	return keyValueOf(found.kvs), stampOf(found.stamp), nil
}

func (c *localCopy) getRange(keys Keys) ([]*KeyValue, stamp, error) {
	found := C.dengine_cache_range(c.cache,
		(*C.uint8_t)(unsafe.StringData(keys.start)), C.size_t(len(keys.start)),
		(*C.uint8_t)(unsafe.StringData(keys.end)), C.size_t(len(keys.end)))
	defer C.d_engine_answer_free(found.answer)
	if err := errorOf(found.code, found.answer); err != nil {
		return nil, stamp{}, err
	}
	native, kvs := unsafe.Slice(found.kvs, int(found.count)), make([]*KeyValue, found.count)
	for i := range native {
		kvs[i] = keyValueOf(&native[i])
	}
	return kvs, stampOf(found.stamp), nil
}

func (c *localCopy) revision() Revision {
	return Revision(C.d_engine_cache_revision(c.cache))
}

func (c *localCopy) err() error {
	var answer *C.d_engine_answer
	code := C.d_engine_cache_error(c.cache, &answer)
	defer C.d_engine_answer_free(answer)
	return errorOf(code, answer)
}

func (c *localCopy) state() CacheState {
	return CacheState(C.d_engine_cache_state(c.cache))
}

func (c *localCopy) isLoaded() bool {
	return bool(C.d_engine_cache_is_loaded(c.cache))
}

func (c *localCopy) free() {
	c.freed.Do(func() { C.d_engine_cache_free(c.cache) })
}

func keyValueOf(kv *C.d_engine_key_value) *KeyValue {
	return &KeyValue{
		Key:            string(view(kv.key)),
		Value:          append([]byte{}, view(kv.value)...),
		CreateRevision: Revision(kv.create_revision),
		ModRevision:    Revision(kv.mod_revision),
		Version:        uint64(kv.version),
		Lease:          LeaseID(kv.lease),
	}
}

func stampOf(native C.d_engine_stamp) stamp {
	return stamp{slot: uint32(native.slot), generation: uint64(native.generation), round: uint64(native.round)}
}

func errorOf(code C.int32_t, answer *C.d_engine_answer) error {
	if code == C.D_ENGINE_OK {
		return nil
	}
	return &Error{
		Code:       Code(code),
		Cause:      Cause(C.d_engine_answer_cause(answer)),
		Outcome:    Outcome(C.d_engine_answer_outcome(answer)),
		Message:    C.GoString(C.d_engine_answer_message(answer)),
		Retryable:  bool(C.d_engine_answer_retryable(answer)),
		RetryAfter: fromMilliseconds(uint64(C.d_engine_answer_retry_after_ms(answer))),
		denied:     bool(C.d_engine_answer_permission_denied(answer)),
	}
}

func view(bytes C.d_engine_bytes) []byte {
	return unsafe.Slice((*byte)(bytes.data), int(bytes.len))
}

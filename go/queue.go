package dengine

import (
	"context"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Carries the calls of a client into the library, and their answers back.
//
// Each caller appends its operation to the buffer. One of them submits the buffer to the library, with all that others
// have appended meanwhile, and leaves any further batch to a goroutine. One goroutine drains the answers, many at a
// time. In between it waits in the runtime's poller, as for a socket, and blocks no thread.
//
// An application that makes one call at a time takes a shorter path: see sequence.
type queue struct {
	library  library
	sequence *sequence
	// Config.Span, which may be nil.
	spanOf func(context.Context) Span
	// Readable as long as there are answers.
	events *os.File
	// Closed when every call has been answered.
	ended chan struct{}
	// Closed when the last record has been logged.
	logged chan struct{}
	// Calls for reuse. Clients do not share them: a channel that was made inside testing/synctest is fatal outside.
	pool sync.Pool
	// The goroutine of each running block, by its handle.
	workers sync.Map
	// Has an element for each caller that may be blocking a thread: see nativeHold.
	blocking chan struct{}

	mu      sync.Mutex
	calls   map[uint64]*call
	last    uint64
	buffer  []byte
	spare   []byte
	sending bool
	closed  bool

	// Whether closing the client has interrupted work or a request.
	interrupted atomic.Bool

	// Held by callers while they use the library, so that it is not freed meanwhile.
	libraryMu sync.RWMutex
	free      sync.Once
	freed     bool
}

// A call to be made.
type operation struct {
	// The field of the request, and of its reply.
	tag     int
	request appender
	// The prefix that its keys leave out, if it is made in a namespace.
	namespace *string
	// Its timeout; 0: until its context ends.
	budget time.Duration
}

// A call in flight.
type call struct {
	answer message
	err    error
	done   chan struct{}
}

// Buffers that have grown beyond this size in a burst are dropped.
const bufferKept = 1 << 20

// How many callers of one client may wait for a release inside the library. Go ends a process that has 10,000 threads.
const blockingCallersMax = 128

func openQueue(library library, spanOf func(context.Context) Span) (*queue, error) {
	fd, err := library.descriptor()
	if err != nil {
		return nil, notSent(ErrResourceExhausted, "the client cannot open a file descriptor: %v", err)
	}
	q := &queue{
		library:  library,
		sequence: processSequence,
		spanOf:   spanOf,
		events:   os.NewFile(uintptr(fd), "d-engine"),
		ended:    make(chan struct{}),
		logged:   make(chan struct{}),
		pool:     sync.Pool{New: func() any { return &call{done: make(chan struct{}, 1)} }},
		blocking: make(chan struct{}, blockingCallersMax),
		calls:    make(map[uint64]*call),
	}
	go q.drain()
	return q, nil
}

// Makes a call, and reads its answer.
func (q *queue) call(ctx context.Context, asked operation, answer message) error {
	if err := ctx.Err(); err != nil {
		return notSent(ErrCancelled, "the request was not sent: %v", err).of(ctx)
	}
	budget := asked.budget
	if deadline, ok := ctx.Deadline(); ok {
		// The library ends the call, too, as the context's own timer may be late.
		if left := max(time.Until(deadline), time.Microsecond); budget == 0 || left < budget {
			budget = left
		}
	}
	// Outside the lock, since the application's function may block or panic.
	var span Span
	if q.spanOf != nil {
		span = q.spanOf(ctx)
	}
	c := q.pool.Get().(*call)
	c.answer = answer
	inLibrary := false
	if asked.budget != 0 {
		var begun time.Time
		begun, inLibrary = q.sequence.begin()
		defer q.sequence.end(begun)
	}

	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		return notSent(ErrClosed, "the client was closed")
	}
	q.last++
	id := q.last
	encoded, begun := beginMessage(q.buffer, operationsOperations)
	encoded = appendNumber(encoded, operationId, id)
	encoded = appendNumber(encoded, operationTimeoutUs, uint64(budget/time.Microsecond))
	if span != (Span{}) {
		// Not appendMessage, whose interface would move the span of every call to the heap.
		trace, begun := beginMessage(encoded, operationTrace)
		encoded = endMessage(span.append(trace), begun)
	}
	encoded = appendMessage(encoded, asked.tag, asked.request)
	if asked.namespace != nil {
		encoded = appendField(encoded, operationNamespace, *asked.namespace)
	}
	if size := len(encoded) - begun; size > messageBytesMax {
		// The buffer is unchanged: bytes beyond its length do not count.
		q.mu.Unlock()
		return notSent(ErrResourceExhausted, "the request has %d bytes, which is more than the limit (request_bytes_max)", size)
	}
	q.buffer = endMessage(encoded, begun)
	q.calls[id] = c
	if inLibrary && !q.sending {
		q.sendAndWait()
	} else {
		q.send()
	}

	select {
	case <-c.done:
	case <-ctx.Done():
		q.cancel(id)
		// The answer comes soon, and has the outcome of the call.
		<-c.done
	}
	err := c.err
	c.answer, c.err = nil, nil
	q.pool.Put(c)
	if failed, ok := err.(*Error); ok {
		return failed.of(ctx)
	}
	return err
}

func (q *queue) cancel(id uint64) {
	q.mu.Lock()
	encoded, begun := beginMessage(q.buffer, operationsOperations)
	encoded = appendNumber(encoded, operationId, id)
	encoded = appendField(encoded, operationCancel, "")
	q.buffer = endMessage(encoded, begun)
	q.send()
}

// Submits the buffer to the library, unless another caller already does. Unlocks the queue.
func (q *queue) send() {
	if q.sending {
		q.mu.Unlock()
		return
	}
	q.sending = true
	q.mu.Unlock()
	// Other goroutines that are ready to run may add their calls to the batch.
	runtime.Gosched()
	if q.sendBatch() {
		// Under load the buffer may never be empty, and the caller has its own response and context to look after.
		go func() {
			for q.sendBatch() {
			}
		}()
	}
}

// Submits the buffer once, and returns whether it has filled again. If not, the next caller sends.
func (q *queue) sendBatch() bool {
	q.mu.Lock()
	operations := q.buffer
	q.buffer = q.spare[:0]
	q.mu.Unlock()
	if code := q.submit(operations); code != 0 {
		q.refused(operations, code)
	}
	if cap(operations) > bufferKept {
		operations = nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.spare = operations
	q.sending = len(q.buffer) > 0
	return q.sending
}

// Submits the buffer, which holds only the caller's operation, and waits briefly inside the library for the response.
// If it takes longer, drain delivers it. Unlocks the queue.
func (q *queue) sendAndWait() {
	// Other callers go on with a buffer of their own.
	operations := q.buffer
	q.buffer = nil
	q.mu.Unlock()

	var taken answers
	defer taken.free()
	var room [1]answeredCall
	if batch, code := q.submitAndWait(operations, &taken); code != 0 {
		q.refused(operations, code)
	} else if _, err := q.answer(batch, room[:0]); err != nil {
		q.failAll(ErrInternal)
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if q.buffer == nil && cap(operations) <= bufferKept {
		q.buffer = operations[:0]
	}
}

func (q *queue) submitAndWait(operations []byte, into *answers) ([]byte, Code) {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return nil, ErrClosed
	}
	return q.library.submitAndWait(operations, q.sequence.waitMax, into)
}

func (q *queue) submit(operations []byte) Code {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return ErrClosed
	}
	return q.library.submit(operations)
}

func (q *queue) cache(h handle) (*localCopy, error) {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return nil, notSent(ErrClosed, "the client was closed")
	}
	return q.library.cache(h), nil
}

func (q *queue) hold(h handle) (*nativeHold, error) {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return nil, notSent(ErrClosed, "the client was closed")
	}
	return q.library.hold(h, q.blocking), nil
}

func (q *queue) forget(h handle) {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if !q.freed {
		q.library.forget(h)
	}
}

func (q *queue) cursor(h handle) Revision {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return 0
	}
	return q.library.cursor(h)
}

func (q *queue) registrationState(h handle) (RegistrationState, error) {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return RegistrationClosed, nil
	}
	return q.library.registrationState(h)
}

func (q *queue) stats() Stats {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	if q.freed {
		return Stats{}
	}
	return q.library.stats()
}

// Answers the calls of a batch that the library has refused. If it cannot read one of them, the others may be fine:
// then each is submitted by itself.
func (q *queue) refused(operations []byte, code Code) {
	batch := fields{rest: operations}
	for {
		rest := batch.rest
		operation, ok := batch.next()
		if !ok {
			return
		}
		refusal := code
		if code == ErrInvalidArgument {
			if refusal = q.submit(rest[:len(rest)-len(batch.rest)]); refusal == 0 {
				continue
			}
		}
		parts := fields{rest: operation.bytes}
		id, _ := parts.next()
		// Cancellations are accepted even if the queue is full, and have no answer of their own.
		if next, _ := parts.next(); next.id == operationCancel {
			continue
		}
		q.mu.Lock()
		c := q.take(id.number)
		q.mu.Unlock()
		if c != nil {
			c.end(notTaken(refusal))
		}
	}
}

// The error of a call that the library has refused.
func notTaken(code Code) *Error {
	if code == ErrInvalidArgument {
		return notSent(code, "the library cannot decode the request: perhaps its address is not UTF-8, or its transaction is nested too deeply")
	}
	return notSent(code, "the client accepts no more requests: %v", code)
}

// Removes a call from those in flight. The queue is locked.
func (q *queue) take(id uint64) *call {
	c := q.calls[id]
	delete(q.calls, id)
	return c
}

func (c *call) end(err error) {
	c.err = err
	c.done <- struct{}{}
}

// Hands answers to their calls until the queue has ended.
func (q *queue) drain() {
	defer close(q.ended)
	defer q.events.Close()
	var taken answers
	defer taken.free()
	var answered []answeredCall
	end := ErrInternal
	if conn, err := q.events.SyscallConn(); err == nil {
		_ = conn.Read(func(uintptr) bool {
			for {
				batch, code := q.library.drain(&taken)
				if code != 0 {
					end = code
					return true
				}
				if len(batch) == 0 {
					return false
				}
				var err error
				if answered, err = q.answer(batch, answered[:0]); err != nil {
					// It is unknown whose answers are lost, so all calls fail.
					return true
				}
			}
		})
	}
	if end == ErrClosed {
		// The library has answered everything that it accepted, and refuses the rest.
		return
	}
	q.failAll(end)
}

// Rejects further calls, and fails those in flight, whose responses may be lost.
func (q *queue) failAll(code Code) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for id := range q.calls {
		q.take(id).end(&Error{Code: code, Outcome: Unknown, Message: "the library returned no response"})
	}
}

// A call and its answer, without the id.
type answeredCall struct {
	call  *call
	reply fields
}

// Ends the calls whose answers are in a batch. Returns an error if there may be further answers that cannot be read.
func (q *queue) answer(batch []byte, room []answeredCall) ([]answeredCall, error) {
	q.mu.Lock()
	all := fields{rest: batch}
	for answer, ok := all.next(); ok; answer, ok = all.next() {
		parts := fields{rest: answer.bytes}
		if id, _ := parts.next(); answer.id == answersAnswers {
			if c := q.take(id.number); c != nil {
				room = append(room, answeredCall{c, parts})
			}
		}
	}
	q.mu.Unlock()
	for _, answer := range room {
		reply, ok := answer.reply.next()
		switch {
		case !ok:
			answer.call.end(errMalformed)
		case reply.id == answerError:
			answer.call.end(readError(reply.bytes))
		default:
			answer.call.end(answer.call.answer.read(reply.bytes))
		}
	}
	return room, all.err
}

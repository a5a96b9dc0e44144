package dengine

import (
	"runtime"
	"testing"
)

// The goroutine that drains the queue then ends all calls. Otherwise some would wait forever.
func TestAnswersThatCannotBeReadAreNoticed(t *testing.T) {
	// An answer to call 1, with a length prefix of five bytes, as the library writes it.
	batch := []byte{0x0a, 0x85, 0x80, 0x80, 0x80, 0x00, 0x08, 1, 0xba, 0x06, 0}
	for _, damage := range [][]byte{nil, {0x0a, 5, 0x08, 2}} {
		first := &call{answer: nothing{}, done: make(chan struct{}, 1)}
		q := &queue{calls: map[uint64]*call{1: first}}
		_, err := q.answer(append(batch, damage...), nil)
		if len(first.done) != 1 || first.err != nil {
			t.Errorf("call 1 has no answer, or the error %v", first.err)
		}
		if (err != nil) != (damage != nil) {
			t.Errorf("after %d damaged bytes: %v", len(damage), err)
		}
	}
}

func TestACallerSubmitsNoBatchAfterItsOwn(t *testing.T) {
	// Without a library, each call is rejected. That holds up its sender until the test takes the response.
	own, later := &call{done: make(chan struct{})}, &call{done: make(chan struct{})}
	q := &queue{freed: true, calls: map[uint64]*call{1: own, 2: later}}
	enqueue := func(id uint64) {
		q.mu.Lock()
		encoded, begun := beginMessage(q.buffer, operationsOperations)
		q.buffer = endMessage(appendNumber(encoded, operationId, id), begun)
		q.send()
	}
	returned := make(chan struct{})
	go func() {
		enqueue(1)
		close(returned)
	}()
	for isWaiting := true; isWaiting; runtime.Gosched() {
		q.mu.Lock()
		_, isWaiting = q.calls[1]
		q.mu.Unlock()
	}
	enqueue(2)
	<-own.done
	<-returned
	<-later.done
}

package dengine

import (
	"context"
	"errors"
	"iter"
	"runtime"
	"time"
)

// Registration keeps a key present, and writes it again after an outage, a pause of the process or a deletion. It lasts
// until it or its client is closed, even if no variable refers to it. It is safe for concurrent use.
type Registration struct {
	client *Client
	handle handle
	// Lets the garbage collector close the client again.
	unpin context.CancelFunc
}

// RegistrationState is the state of a [Registration].
type RegistrationState int32

const (
	// RegistrationRegistered means that the key exists and belongs to this registration.
	RegistrationRegistered RegistrationState = 1
	// RegistrationPending means that the key may be missing, and the client is writing it again.
	RegistrationPending RegistrationState = 2
	// RegistrationSuperseded means that another client has written the key. The registration resumes once the key is
	// deleted.
	RegistrationSuperseded RegistrationState = 3
	// RegistrationFailed means that an error needs an operator, such as a missing permission. The client keeps retrying.
	RegistrationFailed RegistrationState = 4
	// RegistrationClosed means that the registration or its client was closed. Only this state is final.
	RegistrationClosed RegistrationState = 5
)

// String returns the state in one word.
func (s RegistrationState) String() string {
	switch s {
	case RegistrationRegistered:
		return "registered"
	case RegistrationPending:
		return "pending"
	case RegistrationSuperseded:
		return "superseded"
	case RegistrationFailed:
		return "failed"
	case RegistrationClosed:
		return "closed"
	}
	return "unknown"
}

// RegisterOption is an option of [Client.Register].
type RegisterOption func(*registerRequest)

// WithRegistrationTTL sets the TTL after which the key is deleted if this process dies. Default: 10 seconds.
func WithRegistrationTTL(ttl time.Duration) RegisterOption {
	// 0 would be the default.
	return func(r *registerRequest) { r.ttl = max(milliseconds(ttl), 1) }
}

// Register writes a key and keeps it present. It takes over an existing key. The context applies only to the first
// write, which waits through an outage. An error that needs an operator, such as a missing permission, is returned at
// once.
func (c *Client) Register(ctx context.Context, key string, value []byte, options ...RegisterOption) (*Registration, error) {
	request := &registerRequest{key: key, value: value}
	for _, option := range options {
		option(request)
	}
	var opened opened
	if err := c.wait(ctx, operationRegister, request, &opened); err != nil {
		return nil, err
	}
	pinned, unpin := context.WithCancel(context.Background())
	go func() {
		select {
		case <-pinned.Done():
		case <-c.queue.ended:
		}
		runtime.KeepAlive(c)
	}()
	return &Registration{c, opened.handle, unpin}, nil
}

// State returns the current state. It never waits.
func (r *Registration) State() RegistrationState {
	state, _ := r.client.queue.registrationState(r.handle)
	return state
}

// Err returns the [*Error] that says why the registration is superseded or has failed, and nil in the other states.
func (r *Registration) Err() error {
	_, err := r.client.queue.registrationState(r.handle)
	return err
}

// States yields the current state and then each new one. A brief state may be skipped. Iteration stops after
// RegistrationClosed, or when the context ends.
func (r *Registration) States(ctx context.Context) iter.Seq[RegistrationState] {
	return func(yield func(RegistrationState) bool) {
		state, ok := r.State(), true
		for ok && yield(state) && state != RegistrationClosed {
			state, ok = r.nextState(ctx, state)
		}
	}
}

// Waits for another state than the known one. It returns false if the context ends first.
func (r *Registration) nextState(ctx context.Context, known RegistrationState) (state RegistrationState, ok bool) {
	request := appending(func(b []byte) []byte { return appendNextState(b, uint64(r.handle), uint64(known)) })
	err := r.client.wait(ctx, operationNextState, request, &state)
	if errors.Is(err, ErrClosed) {
		return RegistrationClosed, true
	}
	return state, err == nil
}

// Update sets a new value and returns at once, also during an outage. WaitRegistered waits for the write.
func (r *Registration) Update(value []byte) error {
	request := appending(func(b []byte) []byte { return appendProclaim(b, uint64(r.handle), value) })
	return r.client.call(context.Background(), operationProclaim, request, nothing{})
}

// WaitRegistered waits until the key exists with the latest value, as long as the context allows. It fails with
// [Registration.Err] if the registration is superseded or has failed, and with ErrClosed if it is closed.
func (r *Registration) WaitRegistered(ctx context.Context) error {
	return r.client.wait(ctx, operationWaitRegistered, r.handle, nothing{})
}

// Close deletes the key, unless another client has taken it over, and waits up to [Config.CallTimeout] for that. Even
// after an error, the registration is closed, and the deletion continues in the background. Close is idempotent.
func (r *Registration) Close() error {
	defer r.unpin()
	defer r.client.forget(r.handle)
	err := r.client.call(context.Background(), operationRelease, r.handle, nothing{})
	if errors.Is(err, ErrClosed) {
		// Closing the client has closed the registration.
		return nil
	}
	return err
}

type registerRequest struct {
	key   string
	value []byte
	ttl   uint64
}

func (r *registerRequest) append(b []byte) []byte { return appendRegister(b, r.key, r.value, r.ttl) }

func (s *RegistrationState) read(b []byte) error {
	m, err := readStateChange(b)
	*s = RegistrationState(m.state)
	return err
}

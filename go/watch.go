package dengine

import (
	"cmp"
	"context"
	"iter"
	"runtime"
	"sync/atomic"
)

// Watch delivers every change of the watched keys exactly once, in order, in batches of complete revisions. It survives
// the loss of its node, of the leader and of the whole cluster, however long that lasts.
//
// Only one goroutine may read it at a time. A slow reader does not delay other watches or requests.
type Watch struct {
	client *Client
	handle handle
	// The revision of the last update. The library knows a newer one if nothing has changed since.
	seen atomic.Uint64
	// The cache that it follows, if any, whose garbage collection would end both.
	cache *Cache
}

// Update holds the changes of one or more complete revisions.
type Update struct {
	// Revision is the revision up to which all changes were delivered.
	Revision Revision
	// Events are the changes in their order. There is at least one, unless the watch has WithProgress.
	Events []Event
}

// EventType says what happened to a key.
type EventType int32

const (
	// EventPut means that the key was written.
	EventPut EventType = watchEventKindPut
	// EventDelete means that the key was deleted, or its lease ended.
	EventDelete EventType = watchEventKindDelete
)

// Event is one change of one key.
type Event struct {
	Type EventType
	// KV is the key with its new value. For a deletion, it has only the key and, as ModRevision, the revision that
	// deleted it.
	KV *KeyValue
	// Previous is the key with its previous value, if it existed and WithPrevious was given.
	Previous *KeyValue
}

// WatchOption is an option of a watch.
type WatchOption interface{ onWatch(*watchRequest) }

type watchRequest struct {
	keys                        Keys
	from                        Revision
	previous, noPuts, noDeletes bool
	keysOnly, progress          bool
}

type watchOption func(*watchRequest)

func (o watchOption) onWatch(r *watchRequest) { o(r) }

func (previousOption) onWatch(r *watchRequest) { r.previous = true }

// FromRevision starts with the changes of this revision instead of the next change. After a read, pass the revision of
// its header plus one.
func FromRevision(revision Revision) WatchOption {
	return watchOption(func(r *watchRequest) { r.from = revision })
}

// PutsOnly omits deletions.
func PutsOnly() WatchOption {
	return watchOption(func(r *watchRequest) { r.noDeletes = true })
}

// DeletesOnly omits puts. It cannot be combined with PutsOnly.
func DeletesOnly() WatchOption {
	return watchOption(func(r *watchRequest) { r.noPuts = true })
}

// WithoutValues omits the values from the events.
func WithoutValues() WatchOption {
	return watchOption(func(r *watchRequest) { r.keysOnly = true })
}

// WithProgress enables progress notifications: Next periodically returns an update with a newer revision and no events,
// even if no watched key has changed.
func WithProgress() WatchOption {
	return watchOption(func(r *watchRequest) { r.progress = true })
}

// Watch opens a watch; for one key, call Watch(ctx, Key("a")). Once it returns, every change from then on will be
// delivered. The context applies only to opening the watch; Close ends the watch.
func (c *Client) Watch(ctx context.Context, keys Keys, options ...WatchOption) (*Watch, error) {
	request := &watchRequest{keys: keys}
	for _, option := range options {
		option.onWatch(request)
	}
	if request.noPuts && request.noDeletes {
		return nil, notSent(ErrInvalidArgument, "PutsOnly and DeletesOnly contradict each other: pass one of them, or neither for all changes")
	}
	opened, err := ask[opened](ctx, c, operationWatch, request)
	if err != nil {
		return nil, err
	}
	return c.watching(opened), nil
}

// WatchFromSnapshot reads the keys in a range, all at one revision, and watches them from the next revision on, so that
// no change is missed. Use it to keep a copy in your own data structure; [Client.Cache] keeps a plain one. If the
// context has no deadline, the call timeout applies to each page of keys.
func (c *Client) WatchFromSnapshot(ctx context.Context, keys Keys, options ...PreviousOption) ([]*KeyValue, *Watch, error) {
	var opened opened
	if err := c.wait(ctx, operationWatchFromSnapshot, &watchRequest{keys: keys, previous: len(options) > 0}, &opened); err != nil {
		return nil, nil, err
	}
	return opened.kvs, c.watching(&opened), nil
}

func (c *Client) watching(opened *opened) *Watch {
	watch := &Watch{client: c, handle: opened.handle}
	watch.seen.Store(uint64(opened.revision))
	runtime.AddCleanup(watch, c.forget, opened.handle)
	return watch
}

// Next waits for the next changes. If its context ends, no change is lost: the next call resumes at the same position.
//
// Any other error ends the watch: ErrCompacted if the next changes were compacted, ErrWrongCluster, or ErrClosed.
func (w *Watch) Next(ctx context.Context) (*Update, error) {
	update := new(Update)
	if err := w.client.wait(ctx, operationNextUpdate, w.handle, update); err != nil {
		return nil, err
	}
	w.seen.Store(uint64(update.Revision))
	return update, nil
}

// Updates yields the updates of Next until the context or the watch ends. Iteration stops after an error.
//
//	for update, err := range watch.Updates(ctx) {
//		if err != nil {
//			return err
//		}
//		for _, event := range update.Events {
//			fmt.Println(event.KV.Key)
//		}
//	}
func (w *Watch) Updates(ctx context.Context) iter.Seq2[*Update, error] {
	return func(yield func(*Update, error) bool) {
		for {
			update, err := w.Next(ctx)
			if !yield(update, err) || err != nil {
				return
			}
		}
	}
}

// Cursor returns the revision up to which all changes were delivered. It also advances while Next waits and only other
// keys change. To resume later, even in another process, open a watch with FromRevision of the cursor plus one.
func (w *Watch) Cursor() Revision {
	return max(Revision(w.seen.Load()), w.client.queue.cursor(w.handle))
}

// Close closes the watch, and ends a pending call of Next. The error is always nil.
func (w *Watch) Close() error {
	w.client.forget(w.handle)
	return nil
}

func (r *watchRequest) append(b []byte) []byte {
	return appendOpenWatch(b, r.keys, uint64(r.from), r.previous, r.noPuts, r.noDeletes, r.keysOnly, r.progress)
}

func (u *Update) read(b []byte) error {
	m, err := readUpdate(b)
	u.Revision = Revision(m.revision)
	if len(m.events) > 0 {
		u.Events = make([]Event, len(m.events))
	}
	for i, event := range m.events {
		err = cmp.Or(err, u.Events[i].read(event))
	}
	return err
}

func (e *Event) read(b []byte) error {
	m, err := readWatchEvent(b)
	e.Type = EventType(m.kind)
	return cmp.Or(err, readNew(m.kv, &e.KV), readNew(m.previous, &e.Previous))
}

package dengine

import (
	"cmp"
	"context"
	"iter"
	"time"
)

// KeyChange is one put or deletion in the history of a key. Only a change that a history rule has kept has a Time and an
// Author.
type KeyChange struct {
	Key string
	// Revision is the revision of the change, shared by all changes of a transaction.
	Revision Revision
	// KV is the version that a put wrote. It is nil for a deletion.
	KV *KeyValue
	// Previous is the version before the change. It is nil if the key did not exist.
	Previous *KeyValue
	// Time is the leader's wall clock, or zero. It never decreases from one revision to the next.
	Time time.Time
	// Author is the user, or else the name in the client's certificate. It is empty if there was neither, as for an expiry.
	Author string
	// Expired reports whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL.
	Expired bool
}

// HistoryBegin is where the history of some keys begins. Older changes may be missing.
type HistoryBegin struct {
	// Revision is a revision after which no change is missing. It is 0 if none is missing at all.
	Revision Revision
	// Time is a time after which no change is missing. It is zero unless history rules cover all of the keys.
	Time time.Time
}

// History is a read of the changes of keys. It is not safe for concurrent use.
type History struct {
	readPage func(cursor string) (*HistoryPage, error)
	// That of the last page that a loop has read.
	begin *HistoryBegin
}

// History reads the puts and deletions of a [Key], a [Prefix] or any other range, including keys that no longer exist. If
// a history rule covers a key, its changes outlast compaction and have a time and an author. Otherwise its history is what
// compaction has left.
//
// The methods of the result send the requests, with ctx. The call timeout applies to each page. AtRevision sets the
// newest revision whose changes are returned, which may have been compacted.
func (c *Client) History(ctx context.Context, keys Keys, options ...HistoryOption) *History {
	request := newHistory(keys, options)
	return &History{readPage: func(cursor string) (*HistoryPage, error) { return request.pageAt(ctx, c, cursor) }}
}

// All iterates over the changes, newest first. Each loop reads them anew, and keeps one page in memory. Iteration stops
// after an error.
func (h *History) All() iter.Seq2[*KeyChange, error] {
	return func(yield func(*KeyChange, error) bool) {
		for cursor := ""; ; {
			page, err := h.readPage(cursor)
			if err != nil {
				yield(nil, err)
				return
			}
			begin := page.Begin
			h.begin = &begin
			for _, change := range page.Changes {
				if !yield(change, nil) {
					return
				}
			}
			if cursor = page.Cursor; cursor == "" {
				return
			}
		}
	}
}

// Begin returns where the history begins, even if it has no changes. The oldest changes may be dropped at any time, so
// ask after the loop: the result then holds for the changes of that loop. Before a loop, it sends a request.
func (h *History) Begin() (HistoryBegin, error) {
	if h.begin != nil {
		return *h.begin, nil
	}
	page, err := h.readPage("")
	if err != nil {
		return HistoryBegin{}, err
	}
	return page.Begin, nil
}

// HistoryPage is a part of a history. Only the last page can be empty.
type HistoryPage struct {
	// Header has the revision up to which the history is read, which is the same for all pages.
	Header Header
	// Changes are ordered newest first.
	Changes []*KeyChange
	// Begin is where the history begins. That of the last page holds for all pages together.
	Begin HistoryBegin
	// Cursor says where the next page begins, and is empty after the last page. It is opaque, and safe in a URL.
	Cursor string
}

// HistoryPage reads one page of what [Client.History] reads: as many changes as WithMaxChanges allows, and at most 1000
// changes and about a megabyte. Pass an empty cursor for the first page, and then the Cursor of each page with the same keys
// and options, on any client. A malformed cursor fails with ErrInvalidArgument.
func (c *Client) HistoryPage(ctx context.Context, keys Keys, cursor string, options ...HistoryOption) (*HistoryPage, error) {
	request := newHistory(keys, options)
	request.limitPerPage = true
	return request.pageAt(ctx, c, cursor)
}

type historyRequest struct {
	keys         Keys
	read         readOptions
	after        Revision
	limit        uint64
	limitPerPage bool
}

func newHistory(keys Keys, options []HistoryOption) *historyRequest {
	request := &historyRequest{keys: keys}
	for _, option := range options {
		option.onHistory(request)
	}
	return request
}

func (r *historyRequest) pageAt(ctx context.Context, c *Client, cursor string) (*HistoryPage, error) {
	return ask[HistoryPage](ctx, c, operationHistoryPage, appending(func(b []byte) []byte {
		return appendReadHistory(b, r.keys, &r.read, uint64(r.after), r.limit, cursor, r.limitPerPage)
	}))
}

func (p *HistoryPage) read(b []byte) error {
	m, err := readHistoryPage(b)
	begin, malformed := readHistoryBegin(m.begin)
	p.Begin = HistoryBegin{Revision: Revision(begin.revision), Time: timeOrZero(begin.timeUnixMs)}
	p.Cursor = string(m.cursor)
	return cmp.Or(err, malformed, p.Header.read(m.header), readAll(m.changes, &p.Changes))
}

func (c *KeyChange) read(b []byte) error {
	m, err := readKeyChange(b)
	*c = KeyChange{
		Key:      string(m.key),
		Revision: Revision(m.revision),
		Time:     timeOrZero(m.timeUnixMs),
		Author:   string(m.author),
		Expired:  m.expired,
	}
	return cmp.Or(err, readNew(m.kv, &c.KV), readNew(m.previous, &c.Previous))
}

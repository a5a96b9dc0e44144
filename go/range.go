package dengine

import (
	"cmp"
	"context"
	"iter"
)

// RangeResponse holds the keys in a range.
type RangeResponse struct {
	// Header has the revision at which the keys were read.
	Header Header
	KVs    []*KeyValue
	// More reports whether WithLimit has left out further keys.
	More bool
}

// Range reads all keys in a range as of one revision, or as many as WithLimit allows. The call timeout applies to each
// page of about a megabyte. For a range that may not fit into memory, use [Client.All] or [Client.RangePage].
func (c *Client) Range(ctx context.Context, keys Keys, options ...RangeOption) (*RangeResponse, error) {
	request := newRange(keys, options)
	limit := request.limit
	if limit != 0 {
		// A further key shows that there are more.
		request.limit++
	}
	var response *RangeResponse
	for page, err := range c.pages(ctx, operationRangePage, request.pageAt) {
		if err != nil {
			return nil, err
		}
		response = cmp.Or(response, &RangeResponse{Header: page.Header})
		response.KVs = append(response.KVs, page.KVs...)
	}
	if response.More = limit != 0 && uint64(len(response.KVs)) > limit; response.More {
		response.KVs = response.KVs[:limit]
	}
	return response, nil
}

// Page is a part of the keys in a range.
type Page struct {
	// Header has the revision at which the page was read.
	Header Header
	KVs    []*KeyValue
	// Cursor says where the next page begins, and is empty after the last page. It is opaque, and safe in a URL.
	Cursor string
}

// RangePage reads one page of a range: as many keys as WithLimit allows, and as fit into about a megabyte. Pass an empty
// cursor for the first page, and then the Cursor of each page with the same keys and options, on any client.
//
// All pages have the revision of the first, and fail with ErrCompacted as [Client.All] does. A cursor that is malformed or
// outside the range fails with ErrInvalidArgument.
func (c *Client) RangePage(ctx context.Context, keys Keys, cursor string, options ...RangeOption) (*Page, error) {
	request := newRange(keys, options)
	request.limitPerPage = true
	page, err := ask[pageResponse](ctx, c, operationRangePage, request.pageAt(cursor))
	if err != nil {
		return nil, err
	}
	return &page.Page, nil
}

// All reads all keys in a range as of one revision, page by page during iteration. Iteration stops after an error.
//
// Servers keep a revision for ten minutes by default. A loop that takes longer fails with ErrCompacted, unless
// ThroughCompaction was given.
//
//	for kv, err := range client.All(ctx, dengine.Prefix("services/")) {
//		if err != nil {
//			return err
//		}
//		fmt.Println(kv.Key)
//	}
func (c *Client) All(ctx context.Context, keys Keys, options ...RangeOption) iter.Seq2[*KeyValue, error] {
	return func(yield func(*KeyValue, error) bool) {
		for page, err := range c.pages(ctx, operationRangePage, newRange(keys, options).pageAt) {
			if err != nil {
				yield(nil, err)
				return
			}
			for _, kv := range page.KVs {
				if !yield(kv, nil) {
					return
				}
			}
		}
	}
}

// The pages of a range, or of the list of leases. Iteration stops after an error.
func (c *Client) pages(ctx context.Context, tag int, pageAt func(cursor string) appender) iter.Seq2[*pageResponse, error] {
	return func(yield func(*pageResponse, error) bool) {
		for cursor := ""; ; {
			page, err := ask[pageResponse](ctx, c, tag, pageAt(cursor))
			if !yield(page, err) || err != nil || page.Cursor == "" {
				return
			}
			cursor = page.Cursor
		}
	}
}

// Count counts the keys in a range.
func (c *Client) Count(ctx context.Context, keys Keys, options ...ReadOption) (uint64, error) {
	request := &rangeRequest{keys: keys, read: *newRead(options), countOnly: true}
	answer, err := ask[countResponse](ctx, c, operationRange, request)
	if err != nil {
		return 0, err
	}
	return answer.count, nil
}

type rangeRequest struct {
	keys                            Keys
	read                            readOptions
	limit                           uint64
	descending, keysOnly, countOnly bool
	limitPerPage, throughCompaction bool
}

func newRange(keys Keys, options []RangeOption) *rangeRequest {
	request := &rangeRequest{keys: keys}
	for _, option := range options {
		option.onRange(request)
	}
	return request
}

func (r *rangeRequest) pageAt(cursor string) appender {
	return appending(func(b []byte) []byte { return appendRangePage(b, r, cursor, r.limitPerPage, r.throughCompaction) })
}

func (r *rangeRequest) append(b []byte) []byte {
	var read appender
	if r.read != (readOptions{}) {
		read = &r.read
	}
	order := uint64(rangeOrderAscending)
	if r.descending {
		order = rangeOrderDescending
	}
	return appendRangeRequest(b, r.keys, read, r.limit, order, r.keysOnly, r.countOnly)
}

type pageResponse struct {
	Page
	leases []*LeaseStatus
}

func (r *pageResponse) read(b []byte) error {
	m, err := readPage(b)
	r.Cursor = string(m.cursor)
	return cmp.Or(err, r.Header.read(m.header), readAll(m.kvs, &r.KVs), readAll(m.leases, &r.leases))
}

type countResponse struct{ count uint64 }

func (r *countResponse) read(b []byte) error {
	m, err := readRangeResponse(b)
	r.count = m.count
	return err
}

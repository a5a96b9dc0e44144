package dengine

import (
	"cmp"
	"context"
)

// Makes a call whose reply is a message of the type R.
func ask[R any, P messageOf[R]](ctx context.Context, c *Client, tag int, request appender) (*R, error) {
	answer := new(R)
	if err := c.call(ctx, tag, request, P(answer)); err != nil {
		return nil, err
	}
	return answer, nil
}

// PutResponse is the result of a put.
type PutResponse struct {
	Header Header
	// Previous is the key with its previous value, if it existed and WithPrevious was given.
	Previous *KeyValue
	// Lease is the lease that the key is now attached to, including a lease created for WithTTL.
	Lease LeaseID
}

// Put writes a key. Once it returns without an error, the write is durable.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...PutOption) (*PutResponse, error) {
	return ask[PutResponse](ctx, c, operationPut, newPut(key, value, options))
}

type putRequest struct {
	key      string
	value    []byte
	lease    LeaseID
	ttl      uint64
	previous bool
}

func newPut(key string, value []byte, options []PutOption) *putRequest {
	request := &putRequest{key: key, value: value}
	for _, option := range options {
		option.onPut(request)
	}
	return request
}

func (r *putRequest) append(b []byte) []byte {
	return appendPutRequest(b, r.key, r.value, uint64(r.lease), r.previous, r.ttl)
}

func (r *PutResponse) read(b []byte) error {
	m, err := readPutResponse(b)
	r.Lease = LeaseID(m.lease)
	return cmp.Or(err, r.Header.read(m.header), readNew(m.previous, &r.Previous))
}

// GetResponse is the result of a get.
type GetResponse struct {
	Header Header
	// KV is nil if the key does not exist.
	KV *KeyValue
}

// Get reads a key. If it does not exist, the KV of the response is nil.
func (c *Client) Get(ctx context.Context, key string, options ...ReadOption) (*GetResponse, error) {
	return ask[GetResponse](ctx, c, operationGet, &getRequest{key, newRead(options)})
}

type getRequest struct {
	key string
	// None within a transaction.
	read appender
}

func (r *getRequest) append(b []byte) []byte {
	return appendGetRequest(b, r.key, r.read)
}

func newRead(options []ReadOption) *readOptions {
	read := new(readOptions)
	for _, option := range options {
		option.onRead(read)
	}
	return read
}

func (r *GetResponse) read(b []byte) error {
	m, err := readGetResponse(b)
	return cmp.Or(err, r.Header.read(m.header), readNew(m.kv, &r.KV))
}

// GetManyResponse is the result of a get of several keys.
type GetManyResponse struct {
	Header Header
	// Values has one value for each key of the request, in the same order: nil if the key does not exist.
	Values [][]byte
	// KVs are the keys that exist. Missing keys are omitted.
	KVs []*KeyValue
}

// GetMany reads up to 1024 keys, all as of one revision.
func (c *Client) GetMany(ctx context.Context, keys []string, options ...ReadOption) (*GetManyResponse, error) {
	read := newRead(options)
	return ask[GetManyResponse](ctx, c, operationGetValues, appending(func(b []byte) []byte {
		return appendGetManyRequest(b, keys, read)
	}))
}

func (r *GetManyResponse) read(b []byte) error {
	m, err := readValues(b)
	err = cmp.Or(err, r.Header.read(m.header))
	for _, entry := range m.entries {
		found, malformed := readFound(entry)
		var kv *KeyValue
		err = cmp.Or(err, malformed, readNew(found.kv, &kv))
		if kv == nil {
			r.Values = append(r.Values, nil)
			continue
		}
		r.Values = append(r.Values, kv.Value)
		r.KVs = append(r.KVs, kv)
	}
	return err
}

// DeleteResponse is the result of a deletion.
type DeleteResponse struct {
	Header Header
	// Deleted is the number of deleted keys.
	Deleted uint64
	// Previous are the deleted keys with their values, if WithPrevious was given.
	Previous []*KeyValue
}

// Delete deletes a key. It is not an error if the key does not exist.
func (c *Client) Delete(ctx context.Context, key string, options ...DeleteOption) (*DeleteResponse, error) {
	return ask[DeleteResponse](ctx, c, operationDelete, newDelete(key, options))
}

// DeleteRange atomically deletes the keys in a range. It fails with ErrInvalidArgument if the prefix, the start or the end
// is empty. To delete every key, pass [AllKeys], and to delete up to the last key, [From].
func (c *Client) DeleteRange(ctx context.Context, keys Keys, options ...DeleteOption) (*DeleteResponse, error) {
	return ask[DeleteResponse](ctx, c, operationDeleteRange, newDeleteRange(keys, options))
}

type deleteRequest struct {
	key string
	// Instead of the key.
	keys     *Keys
	previous bool
}

func newDelete(key string, options []DeleteOption) *deleteRequest {
	request := &deleteRequest{key: key}
	for _, option := range options {
		option.onDelete(request)
	}
	return request
}

func newDeleteRange(keys Keys, options []DeleteOption) *deleteRequest {
	request := newDelete("", options)
	keys = keys.forDeletion()
	request.keys = &keys
	return request
}

func (r *deleteRequest) append(b []byte) []byte {
	if r.keys != nil {
		return appendDeleteRangeRequest(b, r.keys, r.previous)
	}
	return appendDeleteRequest(b, r.key, r.previous)
}

// The replies for one key and for an interval have the same fields: deleted is 0 or 1 for one key.
func (r *DeleteResponse) read(b []byte) error {
	m, err := readDeleteRangeResponse(b)
	r.Deleted = m.deleted
	return cmp.Or(err, r.Header.read(m.header), readAll(m.previous, &r.Previous))
}

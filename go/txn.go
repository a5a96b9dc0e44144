package dengine

import (
	"cmp"
	"context"
)

// Txn is a transaction: a list of conditions, and the operations to apply if all of them hold, or if not. It is applied
// atomically, at one revision. A transaction without writes is served as a read.
type Txn struct {
	client  *Client
	ctx     context.Context
	request txnRequest
}

// Txn begins a transaction. Nothing is sent before Commit.
func (c *Client) Txn(ctx context.Context) *Txn {
	return &Txn{client: c, ctx: ctx}
}

// If adds conditions. Without any, the operations of Then are applied.
func (t *Txn) If(conditions ...Condition) *Txn {
	t.request.conditions = append(t.request.conditions, conditions...)
	return t
}

// Then adds operations to be applied if all conditions hold. Each sees the writes of earlier operations.
func (t *Txn) Then(operations ...Op) *Txn {
	t.request.then = append(t.request.then, operations...)
	return t
}

// Else adds operations to be applied if a condition does not hold.
func (t *Txn) Else(operations ...Op) *Txn {
	t.request.otherwise = append(t.request.otherwise, operations...)
	return t
}

// Commit applies the transaction. It is not an error if its conditions do not hold.
func (t *Txn) Commit() (*TxnResponse, error) {
	if err := t.request.checkOptions(); err != nil {
		return nil, err
	}
	return ask[TxnResponse](t.ctx, t.client, operationTxn, &t.request)
}

// TxnResponse is the result of a transaction.
type TxnResponse struct {
	Header Header
	// Succeeded reports whether all conditions held.
	Succeeded bool
	// Results has one result for each applied operation, in order.
	Results []Result
}

// Result is the result of one operation of a transaction: one of the fields is not nil. Their headers are empty, since
// that of the transaction applies to all.
type Result struct {
	Put       *PutResponse
	Get       *GetResponse
	Range     *RangeResult
	Delete    *DeleteResponse
	Txn       *TxnResponse
	Increment *IncrementResponse
}

// RangeResult is the result of [OpRange].
type RangeResult struct {
	// More reports whether the range has further keys.
	More bool
	kvs  []*KeyValue
}

// KVs returns all keys in the range, or as many as WithLimit allows. It fails with ErrInvalidArgument if they did not fit
// into the response, which has room for about a megabyte. The transaction and its other results are valid even then.
func (r *RangeResult) KVs() ([]*KeyValue, error) {
	if r.More && len(r.kvs) == 0 {
		message := "the range does not fit into the response of the transaction, whose other results are valid: " +
			"set a smaller limit, or read the range outside the transaction, at its revision"
		return nil, &Error{Code: ErrInvalidArgument, Outcome: Applied, Message: message}
	}
	return r.kvs, nil
}

func (r *RangeResult) read(b []byte) error {
	m, err := readRangeResponse(b)
	r.More = m.more
	return cmp.Or(err, readAll(m.kvs, &r.kvs))
}

// Condition is a condition of a transaction, on the state of a key before the transaction.
type Condition struct {
	key      string
	relation uint64
	target   int
	number   uint64
	value    []byte
}

// Exists holds if the key exists.
func Exists(key string) Condition {
	return VersionOf(key).Greater(0)
}

// NotExists holds if the key does not exist.
func NotExists(key string) Condition {
	return VersionOf(key).Equal(0)
}

// ValueTarget is the value of a key, to be compared.
type ValueTarget struct{ key string }

// ValueOf compares the value of a key, byte by byte. For a key that does not exist, only NotEqual holds.
func ValueOf(key string) ValueTarget { return ValueTarget{key} }

// Equal holds if the value is this one.
func (t ValueTarget) Equal(value []byte) Condition { return t.is(compareRelationEqual, value) }

// NotEqual holds if the value differs from this one.
func (t ValueTarget) NotEqual(value []byte) Condition { return t.is(compareRelationNotEqual, value) }

// Less holds if the value is less than this one.
func (t ValueTarget) Less(value []byte) Condition { return t.is(compareRelationLess, value) }

// Greater holds if the value is greater than this one.
func (t ValueTarget) Greater(value []byte) Condition { return t.is(compareRelationGreater, value) }

func (t ValueTarget) is(relation uint64, value []byte) Condition {
	return Condition{key: t.key, relation: relation, target: compareValue, value: value}
}

// NumberTarget is a numeric property of a key, to be compared. It is 0 if the key does not exist.
type NumberTarget[N ~uint64] struct {
	key    string
	target int
}

// VersionOf compares the number of changes since the key was created.
func VersionOf(key string) NumberTarget[uint64] { return NumberTarget[uint64]{key, compareVersion} }

// CreateRevisionOf compares the revision that created the key.
func CreateRevisionOf(key string) NumberTarget[Revision] {
	return NumberTarget[Revision]{key, compareCreateRevision}
}

// ModRevisionOf compares the revision that last changed the key.
func ModRevisionOf(key string) NumberTarget[Revision] {
	return NumberTarget[Revision]{key, compareModRevision}
}

// LeaseOf compares the lease that the key is attached to.
func LeaseOf(key string) NumberTarget[LeaseID] { return NumberTarget[LeaseID]{key, compareLease} }

// Equal holds if the property equals this number.
func (t NumberTarget[N]) Equal(number N) Condition { return t.is(compareRelationEqual, number) }

// NotEqual holds if the property differs from this number.
func (t NumberTarget[N]) NotEqual(number N) Condition { return t.is(compareRelationNotEqual, number) }

// Less holds if the property is less than this number.
func (t NumberTarget[N]) Less(number N) Condition { return t.is(compareRelationLess, number) }

// Greater holds if the property is greater than this number.
func (t NumberTarget[N]) Greater(number N) Condition { return t.is(compareRelationGreater, number) }

func (t NumberTarget[N]) is(relation uint64, number N) Condition {
	return Condition{key: t.key, relation: relation, target: t.target, number: uint64(number)}
}

func (c Condition) append(b []byte) []byte {
	b = appendBytes(b, compareKey, c.key)
	b = appendNumber(b, compareRelation, c.relation)
	if c.target == compareValue {
		return appendField(b, compareValue, c.value)
	}
	return appendZero(b, c.target, c.number)
}

// Op is an operation of a transaction.
type Op struct {
	field   int
	request appender
}

// OpPut writes a key.
func OpPut(key string, value []byte, options ...PutOption) Op {
	return Op{txnOperationPut, newPut(key, value, options)}
}

// OpGet reads a key.
func OpGet(key string) Op {
	return Op{txnOperationGet, &getRequest{key: key}}
}

// OpRange reads the keys in a range. Commit rejects a ReadOption and ThroughCompaction, as the whole transaction reads one
// state. It also rejects a range that is read and then deleted, because the read may not fit into the response: use
// OpDeleteRange with WithPrevious.
func OpRange(keys Keys, options ...RangeOption) Op {
	return Op{txnOperationRange, newRange(keys, options)}
}

// OpDelete deletes a key.
func OpDelete(key string, options ...DeleteOption) Op {
	return Op{txnOperationDelete, newDelete(key, options)}
}

// OpDeleteRange deletes the keys in a range. Commit rejects the ranges that [Client.DeleteRange] rejects.
func OpDeleteRange(keys Keys, options ...DeleteOption) Op {
	return Op{txnOperationDeleteRange, newDeleteRange(keys, options)}
}

// OpTxn is a nested transaction, up to eight levels deep.
func OpTxn(conditions []Condition, then, otherwise []Op) Op {
	return Op{txnOperationTxn, &txnRequest{conditions, then, otherwise}}
}

type txnRequest struct {
	conditions      []Condition
	then, otherwise []Op
}

// Rejects the option that has no field in the protocol, which the library therefore cannot reject.
func (r *txnRequest) checkOptions() error {
	for _, branch := range [...][]Op{r.then, r.otherwise} {
		for _, op := range branch {
			switch request := op.request.(type) {
			case *rangeRequest:
				if request.throughCompaction {
					return notSent(ErrInvalidArgument, "OpRange does not take ThroughCompaction, as a transaction reads one state")
				}
			case *txnRequest:
				if err := request.checkOptions(); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (r *txnRequest) append(b []byte) []byte {
	return appendTxnRequest(b, r.conditions, r.then, r.otherwise, nil)
}

func (o Op) append(b []byte) []byte {
	if o.request == nil {
		// The zero value. The server refuses it, with an error that says why.
		return b
	}
	return appendMessage(b, o.field, o.request)
}

func (r *TxnResponse) read(b []byte) error {
	m, err := readTxnResponse(b)
	r.Succeeded, r.Results = m.succeeded, make([]Result, len(m.results))
	err = cmp.Or(err, r.Header.read(m.header))
	for i, result := range m.results {
		err = cmp.Or(err, r.Results[i].read(result))
	}
	return err
}

func (r *Result) read(b []byte) error {
	all := fields{rest: b}
	part, _ := all.next()
	if all.err != nil {
		return all.err
	}
	switch part.id {
	case txnResultPut:
		return readNew(part.bytes, &r.Put)
	case txnResultGet:
		return readNew(part.bytes, &r.Get)
	case txnResultRange:
		return readNew(part.bytes, &r.Range)
	case txnResultDelete, txnResultDeleteRange:
		return readNew(part.bytes, &r.Delete)
	case txnResultIncrement:
		return readNew(part.bytes, &r.Increment)
	case txnResultTxn:
		return readNew(part.bytes, &r.Txn)
	}
	return nil
}

package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// The arguments of all commands.
type arguments struct {
	Endpoints     []string
	CallTimeoutMS int64 `json:"call_timeout_ms"`
	TLS           struct {
		CAFile   string `json:"ca_file"`
		CertFile string `json:"cert_file"`
		KeyFile  string `json:"key_file"`

		CAPEM   *string `json:"ca_pem"`
		CertPEM *string `json:"cert_pem"`
		KeyPEM  *string `json:"key_pem"`
	}
	PasswordFile   string `json:"password_file"`
	OnlyEndpoints  bool   `json:"only_endpoints"`
	FollowRestore  bool   `json:"follow_restore"`
	WithinMS       int64  `json:"within_ms"`
	User, Password string
	ID             uint64
	MS             int64

	Key, Value, Name, Start, End text
	Expected                     *text
	Keys                         []text
	Lease                        dengine.LeaseID
	TTLMS                        int64 `json:"ttl_ms"`
	ReturnPrevious               bool  `json:"return_previous"`
	Consistency                  string
	MinRevision                  dengine.Revision `json:"min_revision"`
	Revision                     dengine.Revision
	Limit                        int
	Descending                   bool
	KeysOnly                     bool `json:"keys_only"`
	Compare                      []comparison
	Then, Otherwise              []map[string]arguments
	FromRevision                 dengine.Revision `json:"from_revision"`
	Previous                     bool
	NoPuts                       bool `json:"no_puts"`
	NoDeletes                    bool `json:"no_deletes"`
	Block                        bool
	Inside                       uint64
	Now                          bool
	Handle                       uint64
	Delta                        int64
	Min, Max                     *int64
	Permits                      *int
	Text, Other, Until           string
	Label, Traceparent           string
	ScheduledMS                  int64 `json:"scheduled_ms"`
	Overlap, Takeover, Failed    bool
	Error                        string
	Work                         work
	Interfere                    int
	IfAbsent                     bool              `json:"if_absent"`
	IfRevision                   *dengine.Revision `json:"if_revision"`
	Lazy, Wait                   bool
	Connect, All                 bool
	Prefix, Namespace            *text
	Cursor                       string
	AfterRevision                dengine.Revision `json:"after_revision"`
}

// What a function does in each of its runs. The suite writes one word, or a list.
type work []string

func (w *work) UnmarshalJSON(written []byte) error {
	if *w = make(work, 1); json.Unmarshal(written, &(*w)[0]) == nil {
		return nil
	}
	return json.Unmarshal(written, (*[]string)(w))
}

type comparison struct {
	Key, Value     text
	Relation       string
	Version        *uint64
	CreateRevision *dengine.Revision `json:"create_revision"`
	ModRevision    *dengine.Revision `json:"mod_revision"`
	Lease          *dengine.LeaseID
}

func (a *arguments) keys() dengine.Keys {
	if a.All {
		return dengine.AllKeys()
	} else if a.Prefix != nil {
		return dengine.Prefix(string(*a.Prefix))
	}
	return dengine.Between(string(a.Start), string(a.End))
}

func (a *arguments) ttl() time.Duration {
	return time.Duration(a.TTLMS) * time.Millisecond
}

func (a *arguments) readOptions() []dengine.ReadOption {
	var options []dengine.ReadOption
	switch a.Consistency {
	case "linearizable":
		options = append(options, dengine.WithConsistency(dengine.Linearizable))
	case "lease":
		options = append(options, dengine.WithConsistency(dengine.FromLease))
	case "eventual":
		options = append(options, dengine.WithConsistency(dengine.Eventual))
	}
	if a.MinRevision != 0 {
		options = append(options, dengine.WithMinRevision(a.MinRevision))
	}
	if a.Revision != 0 {
		options = append(options, dengine.AtRevision(a.Revision))
	}
	return options
}

func (a *arguments) rangeOptions() []dengine.RangeOption {
	var options []dengine.RangeOption
	for _, option := range a.readOptions() {
		options = append(options, option)
	}
	if a.Limit != 0 {
		options = append(options, dengine.WithLimit(a.Limit))
	}
	if a.Descending {
		options = append(options, dengine.Descending())
	}
	if a.KeysOnly {
		options = append(options, dengine.KeysOnly())
	}
	return options
}

func (a *arguments) putOptions() []dengine.PutOption {
	var options []dengine.PutOption
	if a.Lease != 0 {
		options = append(options, dengine.WithLease(a.Lease))
	}
	if a.TTLMS != 0 {
		options = append(options, dengine.WithTTL(a.ttl()))
	}
	if a.ReturnPrevious {
		options = append(options, dengine.WithPrevious())
	}
	return options
}

func (a *arguments) writeCondition() dengine.WriteCondition {
	if a.IfRevision != nil {
		return dengine.IfRevision(*a.IfRevision)
	} else if a.IfAbsent {
		return dengine.IfAbsent()
	}
	return dengine.WriteCondition{}
}

func (a *arguments) deleteOptions() []dengine.DeleteOption {
	if a.ReturnPrevious {
		return []dengine.DeleteOption{dengine.WithPrevious()}
	}
	return nil
}

func (a *arguments) watchOptions() []dengine.WatchOption {
	var options []dengine.WatchOption
	if a.FromRevision != 0 {
		options = append(options, dengine.FromRevision(a.FromRevision))
	}
	if a.Previous {
		options = append(options, dengine.WithPrevious())
	}
	if a.NoDeletes {
		options = append(options, dengine.PutsOnly())
	}
	if a.NoPuts {
		options = append(options, dengine.DeletesOnly())
	}
	return options
}

func (a *arguments) claimOptions() []dengine.ClaimOption {
	var options []dengine.ClaimOption
	if a.Label != "" {
		options = append(options, dengine.WithLabel(a.Label))
	}
	if a.TTLMS != 0 {
		options = append(options, dengine.WithHolderTTL(a.ttl()))
	}
	if a.Overlap {
		options = append(options, dengine.WithOverlap())
	}
	if a.Takeover {
		options = append(options, dengine.WithTakeover())
	}
	return options
}

func (a *arguments) lock(ctx context.Context, client *dengine.Client) (*dengine.Lock, error) {
	name, options := string(a.Name), a.claimOptions()
	switch {
	case a.Now && a.Permits != nil:
		return client.LockNow(ctx, name, append(options, dengine.WithPermits(*a.Permits))...)
	case a.Now:
		return client.LockNow(ctx, name, options...)
	case a.Permits != nil:
		return client.Semaphore(ctx, name, *a.Permits, options...)
	default:
		return client.Lock(ctx, name, options...)
	}
}

func (a *arguments) incrementOptions() []dengine.IncrementOption {
	var options []dengine.IncrementOption
	if a.Min != nil {
		options = append(options, dengine.WithMin(*a.Min))
	}
	if a.Max != nil {
		options = append(options, dengine.WithMax(*a.Max))
	}
	if a.TTLMS != 0 {
		options = append(options, dengine.WithInitialTTL(a.ttl()))
	}
	return options
}

// The key of a context's traceparent header.
type traceparent struct{}

func spanOf(ctx context.Context) (span dengine.Span) {
	if header, _ := ctx.Value(traceparent{}).(string); header != "" {
		// The version, the trace ID, the span ID and the flags.
		bytes, _ := hex.DecodeString(strings.ReplaceAll(header, "-", ""))
		span = dengine.Span{TraceID: [16]byte(bytes[1:]), SpanID: [8]byte(bytes[17:]), Flags: bytes[25]}
	}
	return span
}

// Makes a call for keys, leases or the cluster.
func (d *driver) call(ctx context.Context, client *dengine.Client, operation string, with *arguments) (answer, error) {
	switch operation {
	case "put":
		ctx = context.WithValue(ctx, traceparent{}, with.Traceparent)
		return as(putAnswer)(client.Put(ctx, string(with.Key), []byte(with.Value), with.putOptions()...))
	case "get":
		found, err := client.Get(ctx, string(with.Key), with.readOptions()...)
		if err != nil {
			return nil, err
		}
		return answer{"revision": found.Header.Revision, "kv": keyValue(found.KV)}, nil
	case "get_many", "get_values":
		var keys []string
		for _, key := range with.Keys {
			keys = append(keys, string(key))
		}
		found, err := client.GetMany(ctx, keys, with.readOptions()...)
		if err != nil {
			return nil, err
		}
		if operation == "get_values" {
			return answer{"values": values(found.Values)}, nil
		}
		return answer{"revision": found.Header.Revision, "kvs": keyValues(found.KVs)}, nil
	case "range":
		found, err := client.Range(ctx, with.keys(), with.rangeOptions()...)
		if err != nil {
			return nil, err
		}
		return answer{"kvs": keyValues(found.KVs)}, nil
	case "range_page":
		page, err := client.RangePage(ctx, with.keys(), with.Cursor, with.rangeOptions()...)
		if err != nil {
			return nil, err
		}
		return answer{"kvs": keyValues(page.KVs), "cursor": page.Cursor}, nil
	case "count":
		count, err := client.Count(ctx, with.keys(), with.readOptions()...)
		return answer{"count": count}, err
	case "delete":
		return as(deleteAnswer)(client.Delete(ctx, string(with.Key), with.deleteOptions()...))
	case "delete_range":
		return as(deleteAnswer)(client.DeleteRange(ctx, with.keys(), with.deleteOptions()...))
	case "compare_and_swap":
		expected := dengine.Missing()
		if with.Expected != nil {
			expected = dengine.Holds([]byte(*with.Expected))
		}
		return as(swapAnswer)(client.CompareAndSwap(ctx, string(with.Key), expected, []byte(with.Value), with.putOptions()...))
	case "put_if":
		return as(swapAnswer)(client.PutIf(ctx, string(with.Key), []byte(with.Value), with.writeCondition(), with.putOptions()...))
	case "delete_if":
		return as(swapAnswer)(client.DeleteIf(ctx, string(with.Key), with.writeCondition()))
	case "update_key":
		return updateKey(ctx, client, with)
	case "readiness":
		found := client.Readiness(ctx)
		return answer{"ready": found.Ready, "reason": found.Reason}, nil
	case "lock_status":
		return as(lockStatusAnswer)(client.LockStatus(ctx, string(with.Name)))
	case "history", "history_page":
		return history(ctx, client, operation, with)
	case "jobs":
		return as(jobsAnswer)(client.Jobs(ctx, string(with.Name)))
	case "increment":
		return as(incrementAnswer)(client.Increment(ctx, string(with.Key), with.Delta, with.incrementOptions()...))
	case "txn":
		txn := client.Txn(ctx).If(conditions(with)...).Then(operations(with.Then)...).Else(operations(with.Otherwise)...)
		found, err := txn.Commit()
		if err != nil {
			return nil, err
		}
		return txnAnswer(found)
	case "lease_grant":
		return as(leaseAnswer)(client.Grant(ctx, with.ttl()))
	case "lease_renew":
		return as(leaseAnswer)(client.Renew(ctx, with.Lease))
	case "lease_revoke":
		found, err := client.Revoke(ctx, with.Lease)
		if err != nil {
			return nil, err
		}
		return answer{"revision": found.Header.Revision, "deleted": found.Deleted}, nil
	case "lease_time_to_live":
		options := []dengine.TimeToLiveOption{dengine.WithAttachedKeys()}
		for _, option := range with.readOptions() {
			options = append(options, option)
		}
		found, err := client.TimeToLive(ctx, with.Lease, options...)
		if err != nil {
			return nil, err
		}
		keys := []text{}
		for _, key := range found.Keys {
			keys = append(keys, text(key))
		}
		return answer{
			"lease": found.ID, "ttl_ms": found.TTL.Milliseconds(), "remaining_ms": found.Remaining.Milliseconds(),
			"key_count": found.KeyCount, "keys": keys,
		}, nil
	default:
		return d.useBlocks(ctx, client, operation, with)
	}
}

// A lock, a leadership or a kept lease.
type hold interface {
	Lost() <-chan struct{}
	Context(context.Context) context.Context
	State() dengine.HoldState
	LossReason() dengine.LossReason
}

// Makes a call for resources behind handles.
func (d *driver) use(ctx context.Context, client *dengine.Client, operation string, with *arguments) (answer, error) {
	switch operation {
	case "watch":
		watch, err := client.Watch(ctx, with.keys(), with.watchOptions()...)
		if err != nil {
			return nil, err
		}
		return answer{"handle": d.keep(watch), "revision": watch.Cursor()}, nil
	case "next":
		return as(updateAnswer)(d.find(with.Handle).(*dengine.Watch).Next(ctx))
	case "keep_lease":
		lease, err := client.KeepLease(ctx, with.ttl())
		if err != nil {
			return nil, err
		}
		return answer{"handle": d.keep(lease), "lease": lease.ID(), "ttl_ms": lease.TTL().Milliseconds()}, nil
	case "lock":
		lock, err := with.lock(ctx, client)
		if err != nil {
			return nil, err
		}
		return heldAnswer(d.keep(lock), lock.Token(), lock.Lease()), nil
	case "campaign":
		leads, err := client.Election(string(with.Name)).Campaign(ctx, []byte(with.Value), with.claimOptions()...)
		if err != nil {
			return nil, err
		}
		return heldAnswer(d.keep(leads), leads.Token(), leads.Lease()), nil
	case "lead":
		return lead(ctx, client, with)
	case "once":
		run, err := client.Once(ctx, string(with.Name), time.UnixMilli(with.ScheduledMS), with.claimOptions()...)
		var skipped *dengine.Skipped
		if errors.As(err, &skipped) {
			return answer{"handle": 0, "lease": 0, "run": runAnswer(skipped.Record, skipped.Reason)}, nil
		}
		if err != nil {
			return nil, err
		}
		return answer{"handle": d.keep(run), "lease": run.Lease(), "run": runAnswer(run.Record, "")}, nil
	case "finish":
		var failure error
		if with.Failed {
			failure = errors.New(with.Error)
		}
		run := d.find(with.Handle).(*dengine.JobRun)
		if !with.Block {
			return answer{}, run.Finish(run.Context(ctx), failure)
		} else if err := run.Do(ctx, func(context.Context) error { return failure }); err != failure {
			return nil, err
		}
		return answer{}, nil
	case "proclaim":
		return answer{}, d.find(with.Handle).(*dengine.Leadership).Proclaim(ctx, []byte(with.Value))
	case "leader":
		leader, err := client.Election(string(with.Name)).Leader(ctx)
		if err != nil {
			return nil, err
		}
		if leader == nil {
			return answer{"present": false, "value": "", "epoch": 0, "revision": 0}, nil
		}
		return answer{
			"present": true, "value": text(leader.Value), "epoch": leader.Token.Epoch, "revision": leader.Token.Revision,
		}, nil
	case "lost":
		held := d.find(with.Handle).(hold)
		lost, cancelled := held.Lost(), held.Context(context.Background()).Done()
		<-lost
		<-cancelled
		return answer{}, nil
	case "state":
		held := d.find(with.Handle).(hold)
		isLive := held.Context(ctx).Err() == nil
		return answer{"state": cmp.Or(string(held.LossReason()), string(held.State())), "held": isLive}, nil
	case "token":
		token, err := dengine.ParseToken(with.Text)
		other, otherErr := dengine.ParseToken(with.Other)
		if err != nil || otherErr != nil {
			return answer{"valid": false, "text": "", "order": 0}, nil
		}
		return answer{"valid": true, "text": token.String(), "order": token.Compare(other)}, nil
	case "release":
		switch held := d.find(with.Handle).(type) {
		case *dengine.KeptLease:
			return answer{}, held.Revoke(ctx)
		case *dengine.Lock:
			return answer{}, held.Release(ctx)
		case *dengine.JobRun:
			return answer{}, held.Abandon(ctx)
		case *dengine.Leadership:
			return answer{}, held.Resign(ctx)
		case *dengine.Registration:
			return answer{}, held.Close()
		}
	}
	return d.discover(ctx, client, operation, with)
}

// Makes a call for registrations and caches.
func (d *driver) discover(ctx context.Context, client *dengine.Client, operation string, with *arguments) (answer, error) {
	registration, _ := d.find(with.Handle).(*dengine.Registration)
	cache, _ := d.find(with.Handle).(*dengine.Cache)
	kept := func(resource any, err error) (answer, error) { return answer{"handle": d.keep(resource)}, err }
	switch operation {
	case "register":
		var options []dengine.RegisterOption
		if with.TTLMS != 0 {
			options = append(options, dengine.WithRegistrationTTL(with.ttl()))
		}
		return kept(client.Register(ctx, string(with.Key), []byte(with.Value), options...))
	case "update":
		return answer{}, registration.Update([]byte(with.Value))
	case "wait_registered":
		return answer{}, registration.WaitRegistered(ctx)
	case "registration_state":
		found := answer{"code": 0}
		for state := range registration.States(ctx) {
			if found["state"] = state.String(); with.Until == "" || with.Until == state.String() {
				break
			}
		}
		if err := registration.Err(); err != nil {
			found["code"] = failure(err)["code"]
		}
		return found, nil
	case "cache":
		if with.Lazy {
			return kept(client.LazyCache(with.keys()))
		}
		return kept(client.Cache(ctx, with.keys()))
	case "cached":
		if with.Wait {
			if err := cache.WaitLoaded(ctx); err != nil {
				return nil, err
			}
		}
		kvs, err := readCache(cache, string(with.Key))
		return answer{"kvs": keyValues(kvs), "loaded": cache.IsLoaded()}, err
	case "watch_cache":
		_, watch, err := cache.Watch(ctx)
		return kept(watch, err)
	}
	return nil, fmt.Errorf("no operation is called %s", operation)
}

// Reads one key, or all keys if it is empty.
func readCache(cache *dengine.Cache, key string) ([]*dengine.KeyValue, error) {
	if key == "" {
		return cache.Range(dengine.AllKeys())
	}
	kv, err := cache.Get(key)
	if kv == nil {
		return nil, err
	}
	return []*dengine.KeyValue{kv}, nil
}

func conditions(with *arguments) []dengine.Condition {
	var all []dengine.Condition
	for _, compare := range with.Compare {
		key := string(compare.Key)
		switch {
		case compare.Version != nil:
			all = append(all, number(dengine.VersionOf(key), compare.Relation, *compare.Version))
		case compare.CreateRevision != nil:
			all = append(all, number(dengine.CreateRevisionOf(key), compare.Relation, *compare.CreateRevision))
		case compare.ModRevision != nil:
			all = append(all, number(dengine.ModRevisionOf(key), compare.Relation, *compare.ModRevision))
		case compare.Lease != nil:
			all = append(all, number(dengine.LeaseOf(key), compare.Relation, *compare.Lease))
		default:
			all = append(all, relation[[]byte](dengine.ValueOf(key), compare.Relation, []byte(compare.Value)))
		}
	}
	return all
}

type target[T any] interface {
	Equal(T) dengine.Condition
	NotEqual(T) dengine.Condition
	Less(T) dengine.Condition
	Greater(T) dengine.Condition
}

func number[N ~uint64](of dengine.NumberTarget[N], is string, to N) dengine.Condition {
	return relation[N](of, is, to)
}

func relation[T any](of target[T], is string, to T) dengine.Condition {
	switch is {
	case "equal":
		return of.Equal(to)
	case "not_equal":
		return of.NotEqual(to)
	case "less":
		return of.Less(to)
	default:
		return of.Greater(to)
	}
}

func operations(branch []map[string]arguments) []dengine.Op {
	var all []dengine.Op
	for _, operation := range branch {
		for name, with := range operation {
			switch name {
			case "put":
				all = append(all, dengine.OpPut(string(with.Key), []byte(with.Value), with.putOptions()...))
			case "get":
				all = append(all, dengine.OpGet(string(with.Key)))
			case "range":
				all = append(all, dengine.OpRange(with.keys(), with.rangeOptions()...))
			case "delete":
				all = append(all, dengine.OpDelete(string(with.Key), with.deleteOptions()...))
			case "delete_range":
				all = append(all, dengine.OpDeleteRange(with.keys(), with.deleteOptions()...))
			case "increment":
				all = append(all, dengine.OpIncrement(string(with.Key), with.Delta, with.incrementOptions()...))
			case "txn":
				all = append(all, dengine.OpTxn(conditions(&with), operations(with.Then), operations(with.Otherwise)))
			}
		}
	}
	return all
}

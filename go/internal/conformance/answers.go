package main

import (
	"encoding/json"
	"fmt"

	dengine "d-engine.example/d-engine.git/go"
)

// Bytes as a JSON string, in which each character from U+0000 to U+00FF stands for one byte.
type text string

func (t text) MarshalJSON() ([]byte, error) {
	characters := make([]rune, len(t))
	for i := range len(t) {
		characters[i] = rune(t[i])
	}
	return json.Marshal(string(characters))
}

func (t *text) UnmarshalJSON(written []byte) error {
	var characters string
	if err := json.Unmarshal(written, &characters); err != nil {
		return err
	}
	bytes := make([]byte, 0, len(characters))
	for _, character := range characters {
		if character > 0xff {
			return fmt.Errorf("%q stands for no byte", character)
		}
		bytes = append(bytes, byte(character))
	}
	*t = text(bytes)
	return nil
}

func keyValue(kv *dengine.KeyValue) any {
	if kv == nil {
		return nil
	}
	return answer{
		"key": text(kv.Key), "value": text(kv.Value), "create_revision": kv.CreateRevision,
		"mod_revision": kv.ModRevision, "version": kv.Version, "lease": kv.Lease,
	}
}

func keyValues(kvs []*dengine.KeyValue) []any {
	all := []any{}
	for _, kv := range kvs {
		all = append(all, keyValue(kv))
	}
	return all
}

func values(found [][]byte) []any {
	all := []any{}
	for _, value := range found {
		if value == nil {
			all = append(all, nil)
		} else {
			all = append(all, text(value))
		}
	}
	return all
}

// Puts what a call returns in the words of the suite, unless it is an error.
func as[T any](words func(T) answer) func(T, error) (answer, error) {
	return func(found T, err error) (answer, error) {
		if err != nil {
			return nil, err
		}
		return words(found), nil
	}
}

func putAnswer(found *dengine.PutResponse) answer {
	return answer{"revision": found.Header.Revision, "previous": keyValue(found.Previous), "lease": found.Lease}
}

func deleteAnswer(found *dengine.DeleteResponse) answer {
	return answer{"revision": found.Header.Revision, "deleted": found.Deleted, "previous": keyValues(found.Previous)}
}

func incrementAnswer(found *dengine.IncrementResponse) answer {
	return answer{"revision": found.Header.Revision, "value": found.Value}
}

func txnAnswer(found *dengine.TxnResponse) (answer, error) {
	results := []any{}
	add := func(operation string, result answer) {
		// The header of the transaction applies to all results.
		delete(result, "revision")
		results = append(results, answer{operation: result})
	}
	for _, result := range found.Results {
		switch {
		case result.Put != nil:
			add("put", putAnswer(result.Put))
		case result.Get != nil:
			add("get", answer{"kv": keyValue(result.Get.KV)})
		case result.Range != nil:
			kvs, err := result.Range.KVs()
			if err != nil {
				return nil, err
			}
			add("range", answer{"kvs": keyValues(kvs)})
		case result.Delete != nil:
			add("delete", deleteAnswer(result.Delete))
		case result.Increment != nil:
			add("increment", incrementAnswer(result.Increment))
		case result.Txn != nil:
			nested, err := txnAnswer(result.Txn)
			if err != nil {
				return nil, err
			}
			add("txn", nested)
		}
	}
	return answer{"revision": found.Header.Revision, "succeeded": found.Succeeded, "results": results}, nil
}

func leaseAnswer(lease *dengine.Lease) answer {
	return answer{"lease": lease.ID, "ttl_ms": lease.TTL.Milliseconds()}
}

func heldAnswer(handle uint64, token dengine.Token, lease dengine.LeaseID) answer {
	return answer{"handle": handle, "epoch": token.Epoch, "revision": token.Revision, "lease": lease}
}

func updateAnswer(update *dengine.Update) answer {
	events := []any{}
	for _, event := range update.Events {
		kind := "put"
		if event.Type == dengine.EventDelete {
			kind = "delete"
		}
		events = append(events, answer{"kind": kind, "kv": keyValue(event.KV), "previous": keyValue(event.Previous)})
	}
	return answer{"revision": update.Revision, "events": events}
}

func runAnswer(last dengine.RunRecord, reason dengine.SkipReason) answer {
	return answer{
		"skip_reason": reason, "scheduled_ms": last.Scheduled.UnixMilli(), "holder": last.Holder,
		"revision": last.Token.Revision, "attempt": last.Attempt, "started_ms": last.Started.UnixMilli(),
		"ended_ms": max(last.Ended.UnixMilli(), 0), "status": last.Status, "error": last.Error,
	}
}

func swapAnswer(found *dengine.CompareAndSwapResponse) answer {
	return answer{"revision": found.Header.Revision, "succeeded": found.Succeeded, "current": keyValue(found.Current)}
}

func lockStatusAnswer(status *dengine.LockStatus) answer {
	return answer{"holders": claimants(status.Holders), "waiters": claimants(status.Waiters)}
}

func claimants(found []*dengine.LockClaimant) []any {
	all := []any{}
	for _, one := range found {
		all = append(all, answer{
			"key": text(one.Key), "lease": one.Lease, "epoch": one.Token.Epoch, "revision": one.Token.Revision,
			"permits": one.Permits, "description": one.Description,
		})
	}
	return all
}

func jobsAnswer(jobs []*dengine.Job) answer {
	all := []any{}
	for _, job := range jobs {
		missed := []any{}
		for _, run := range job.Missed {
			missed = append(missed, answer{"scheduled_ms": run.Scheduled.UnixMilli(), "reason": run.Reason})
		}
		all = append(all, answer{
			"name": job.Name, "run": runAnswer(job.LastRun, ""), "last_success_ms": max(job.LastSuccess.UnixMilli(), 0),
			"missed": missed,
		})
	}
	return answer{"jobs": all}
}

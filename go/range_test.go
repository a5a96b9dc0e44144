package dengine_test

import (
	"fmt"
	"strings"
	"testing"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// Returns a namespace with the keys "0" to "5", which take several pages.
func withLargeValues(t *testing.T) *dengine.Client {
	client := open(t, dengine.Config{}).Namespace(t.Name() + "/")
	for key := range 6 {
		put(t, client, fmt.Sprint(key), strings.Repeat("x", 400_000))
	}
	return client
}

func keysOf(kvs []*dengine.KeyValue) (keys string) {
	for _, kv := range kvs {
		keys += kv.Key
	}
	return keys
}

func TestRangeReturnsEveryKeyUpToItsLimit(t *testing.T) {
	client := withLargeValues(t)
	for limit, want := range map[int]string{0: "543210", 1: "5", 5: "54321", 6: "543210", 7: "543210"} {
		found, err := client.Range(t.Context(), dengine.AllKeys(), dengine.Descending(), dengine.WithLimit(limit))
		succeeds(t, err)
		if keys := keysOf(found.KVs); keys != want || found.More != (len(want) < 6) || found.Header.Revision == 0 {
			t.Errorf("limit %d: keys %s, more %t, %+v", limit, keys, found.More, found.Header)
		}
	}
}

func TestPagesFollowTheirCursorAtOneRevision(t *testing.T) {
	client := open(t, dengine.Config{}).Namespace(t.Name() + "/")
	for key := range 5 {
		put(t, client, fmt.Sprint(key), "")
	}
	cursor := ""
	for i, want := range []string{"01", "23", "4"} {
		page, err := client.RangePage(t.Context(), dengine.AllKeys(), cursor, dengine.WithLimit(2))
		succeeds(t, err)
		if cursor = page.Cursor; keysOf(page.KVs) != want || (cursor == "") != (i == 2) {
			t.Fatalf("page %d has the keys %s and the cursor %q", i, keysOf(page.KVs), cursor)
		}
		put(t, client, "9", "")
	}
	for _, malformed := range []string{"no cursor", "\xff"} {
		failWith(t, dengine.ErrInvalidArgument, errOf(client.RangePage(t.Context(), dengine.AllKeys(), malformed)))
	}
}

func TestANamespaceWithAnEmptyPrefixDoesNotClearTheStore(t *testing.T) {
	txn := open(t, dengine.Config{}).Namespace("").Txn(t.Context())
	failWith(t, dengine.ErrInvalidArgument, errOf(txn.Else(dengine.OpDeleteRange(dengine.AllKeys())).Commit()))
}

func TestARangeInATransactionIsCompleteOrFails(t *testing.T) {
	client, all := withLargeValues(t), dengine.AllKeys()
	failWith(t, dengine.ErrInvalidArgument, errOf(client.Txn(t.Context()).Then(dengine.OpRange(all), dengine.OpDeleteRange(all)).Commit()))

	found, err := client.Txn(t.Context()).Then(dengine.OpRange(all, dengine.WithLimit(1)), dengine.OpRange(all)).Commit()
	succeeds(t, err)
	if kvs, err := found.Results[0].Range.KVs(); err != nil || keysOf(kvs) != "0" || !found.Results[0].Range.More {
		t.Errorf("with a limit: %s, %v", keysOf(kvs), err)
	}
	failWith(t, dengine.ErrInvalidArgument, errOf(found.Results[1].Range.KVs()))
}

func TestOnlyADeliberateRangeDeletesWithoutABound(t *testing.T) {
	root := open(t, dengine.Config{Endpoints: denginetest.Start(t).Endpoints})
	for _, client := range []*dengine.Client{root, root.Namespace("tenant/")} {
		for _, key := range []string{"\x00", "a", "b", "c", "\xff\xff"} {
			put(t, client, key, "")
		}
		for _, keys := range []dengine.Keys{
			{}, dengine.Prefix(""), dengine.From(""), dengine.Between("a", ""), dengine.Between("", "b"), dengine.Between("", ""),
		} {
			nested := dengine.OpTxn(nil, []dengine.Op{dengine.OpDeleteRange(keys)}, nil)
			failWith(t, dengine.ErrInvalidArgument,
				errOf(client.DeleteRange(t.Context(), keys)), errOf(client.Txn(t.Context()).Then(nested).Commit()))
		}
		for _, step := range []struct {
			keys    dengine.Keys
			deletes string
		}{{dengine.Prefix("\xff"), "\xff\xff"}, {dengine.From("b"), "bc"}, {dengine.AllKeys(), "\x00a"}} {
			deleted, err := client.DeleteRange(t.Context(), step.keys, dengine.WithPrevious())
			succeeds(t, err)
			if keys := keysOf(deleted.Previous); keys != step.deletes {
				t.Errorf("%+v has deleted %q, want %q", step.keys, keys, step.deletes)
			}
		}
	}
}

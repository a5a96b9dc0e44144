package dengine_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

func put(t *testing.T, client *dengine.Client, key, value string, options ...dengine.PutOption) *dengine.PutResponse {
	t.Helper()
	answer, err := client.Put(t.Context(), key, []byte(value), options...)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

func TestIntervalsOfKeys(t *testing.T) {
	client := open(t, dengine.Config{})
	for i := range 10 {
		put(t, client, fmt.Sprintf("range/%d", i), "value")
	}
	for interval, expected := range map[dengine.Keys]uint64{
		dengine.Prefix("range/"):              10,
		dengine.Between("range/2", "range/5"): 3,
		dengine.Key("range/7"):                1,
		dengine.Prefix("range/\xff\xff"):      0,
	} {
		if count, err := client.Count(t.Context(), interval); err != nil || count != expected {
			t.Errorf("%v: %d, %v", interval, count, err)
		}
	}
}

// It takes more than one page.
func TestALongListComesWhole(t *testing.T) {
	client := open(t, dengine.Config{})
	value := make([]byte, 400_000)
	for i := range 6 {
		put(t, client, fmt.Sprintf("long/%d", i), string(value))
	}
	count, revisions := 0, put(t, client, "long/6", "").Header.Revision
	for kv, err := range client.All(t.Context(), dengine.Prefix("long/")) {
		if err != nil {
			t.Fatal(err)
		}
		// A key that is written meanwhile is not part of the list.
		if count == 0 {
			put(t, client, "long/7", "")
		}
		if kv.ModRevision > revisions {
			t.Errorf("%s was written after the list began", kv.Key)
		}
		count++
	}
	if count != 7 {
		t.Errorf("%d keys", count)
	}
	if _, err := client.DeleteRange(t.Context(), dengine.Prefix("long/")); err != nil {
		t.Error(err)
	}
}

func TestAnEmptyValueIsNoMissingKey(t *testing.T) {
	client := open(t, dengine.Config{})
	if _, err := client.Delete(t.Context(), "swap"); err != nil {
		t.Fatal(err)
	}
	swap := func(expected dengine.Expected, value string) bool {
		answer, err := client.CompareAndSwap(t.Context(), "swap", expected, []byte(value))
		if err != nil {
			t.Fatal(err)
		}
		return answer.Succeeded
	}
	if swap(dengine.Holds(nil), "1") || !swap(dengine.Missing(), "") || swap(dengine.Missing(), "1") {
		t.Error("an empty value and a missing key are two things")
	}
	found, err := client.Txn(t.Context()).If(dengine.Exists("swap")).Then(dengine.OpGet("swap")).Commit()
	if err != nil || !found.Succeeded || found.Results[0].Get.KV.Value == nil {
		t.Errorf("%+v, %v", found, err)
	}
	if !swap(dengine.Holds(nil), "1") {
		t.Error("it holds an empty value")
	}
}

func TestAKeyThatWasSwappedGoesWithItsLease(t *testing.T) {
	client := open(t, dengine.Config{})
	lease, err := client.Grant(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := client.CompareAndSwap(t.Context(), "swap/leased", dengine.Missing(), nil, dengine.WithLease(lease.ID))
	if err != nil || !answer.Succeeded {
		t.Errorf("%+v, %v", answer, err)
	}
	if revoked, err := client.Revoke(t.Context(), lease.ID); err != nil || revoked.Deleted != 1 {
		t.Errorf("%+v, %v", revoked, err)
	}
}

func TestATransactionOfZeroValuesIsRefused(t *testing.T) {
	client := open(t, dengine.Config{})
	for what, txn := range map[string]*dengine.Txn{
		"operation": client.Txn(t.Context()).Then(dengine.Op{}),
		"condition": client.Txn(t.Context()).If(dengine.Condition{}),
	} {
		if _, err := txn.Commit(); !errors.Is(err, dengine.ErrInvalidArgument) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestLeasesAreListed(t *testing.T) {
	client := open(t, dengine.Config{})
	lease, err := client.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	put(t, client, "leased", "", dengine.WithLease(lease.ID))
	status, err := client.TimeToLive(t.Context(), lease.ID)
	if err != nil || status.TTL != time.Hour || status.KeyCount != 1 || status.Keys != nil {
		t.Errorf("%+v, %v", status, err)
	}
	for other, err := range client.Leases(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if other.ID == lease.ID && other.KeyCount == 1 {
			return
		}
	}
	t.Error("the lease is not in the list")
}

// Servers delete the revision that a loop reads while the loop takes its time.
func TestASlowLoopGoesOnIfItMay(t *testing.T) {
	client := open(t, dengine.Config{})
	value := make([]byte, 400_000)
	for i := range 6 {
		put(t, client, fmt.Sprintf("slow/%d", i), string(value))
	}
	loop := func(options ...dengine.RangeOption) (found string, err error) {
		for kv, err := range client.All(t.Context(), dengine.Prefix("slow/"), options...) {
			if err != nil {
				return found, err
			}
			if found == "" {
				compact(t, put(t, client, "slow", "").Header.Revision)
			}
			found += kv.Key[len("slow/"):]
		}
		return found, nil
	}
	if found, err := loop(); !errors.Is(err, dengine.ErrCompacted) || found == "" {
		t.Errorf("%q, %v", found, err)
	}
	if found, err := loop(dengine.ThroughCompaction()); err != nil || found != "012345" {
		t.Errorf("%q, %v", found, err)
	}
}

// Deletes the history before a revision.
func compact(t *testing.T, revision dengine.Revision) {
	t.Helper()
	program := cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine")
	if said, err := exec.Command(program, "compact", fmt.Sprint(revision)).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
}

func TestAWatchLosesNothing(t *testing.T) {
	client := open(t, dengine.Config{})
	before := put(t, client, "watched/0", "old")
	watch, err := client.Watch(t.Context(), dengine.Prefix("watched/"),
		dengine.FromRevision(before.Header.Revision), dengine.WithPrevious())
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for i := range 500 {
			client.Put(context.Background(), "watched/0", []byte(fmt.Sprint(i)))
		}
	}()
	expected := -1
	for expected < 500 {
		// A wait that ends early loses no change.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		update, err := watch.Next(ctx)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, event := range update.Events {
			if value := string(event.KV.Value); expected >= 0 && value != fmt.Sprint(expected) {
				t.Fatalf("%s instead of %d", value, expected)
			}
			if expected > 0 && string(event.Previous.Value) != fmt.Sprint(expected-1) {
				t.Fatalf("before %d there was %s", expected, event.Previous.Value)
			}
			expected++
		}
	}
	if watch.Cursor() < before.Header.Revision+500 {
		t.Errorf("the cursor is at %d", watch.Cursor())
	}
	waiting := make(chan error)
	go func() {
		_, err := watch.Next(context.Background())
		waiting <- err
	}()
	watch.Close()
	if err := <-waiting; !errors.Is(err, dengine.ErrClosed) {
		t.Errorf("a closed watch ends with %v", err)
	}
}

// The server tells the watch how far it has come, which is no change.
func TestAWatchReturnsOnlyChanges(t *testing.T) {
	client := open(t, dengine.Config{})
	watch, err := client.Watch(t.Context(), dengine.Key("settings"))
	if err != nil {
		t.Fatal(err)
	}
	progress, err := client.Watch(t.Context(), dengine.Key("settings"), dengine.WithProgress())
	if err != nil {
		t.Fatal(err)
	}
	changed := make(chan *dengine.Update)
	go func() {
		defer close(changed)
		if update, err := watch.Next(t.Context()); err == nil {
			changed <- update
		}
	}()
	others := put(t, client, "something else", "x").Header.Revision
	for progress.Cursor() < others {
		if update, err := progress.Next(t.Context()); err != nil || len(update.Events) != 0 {
			t.Fatalf("%+v, %v", update, err)
		}
	}
	for watch.Cursor() < others {
		put(t, client, "something else", "x")
	}
	settings := put(t, client, "settings", "new").Header.Revision
	if update := <-changed; update == nil || len(update.Events) != 1 || update.Revision < settings {
		t.Errorf("%+v", update)
	}
}

func TestALockKeepsOthersOut(t *testing.T) {
	client := open(t, dengine.Config{})
	first, err := client.Lock(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	if other, err := client.LockNow(t.Context(), "test"); other != nil || !errors.Is(err, dengine.ErrLocked) {
		t.Fatalf("%v, %v", other, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := client.Lock(ctx, "test"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%v", err)
	}
	if err := first.Release(t.Context()); err != nil {
		t.Error(err)
	}
	<-first.Lost()
	second, err := client.Lock(t.Context(), "test", dengine.WithHolderTTL(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if second.Token().Compare(first.Token()) <= 0 {
		t.Errorf("%v after %v", second.Token(), first.Token())
	}
	// Revoking the lease takes the lock away.
	if _, err := client.Revoke(t.Context(), second.Lease()); err != nil {
		t.Fatal(err)
	}
	<-second.Lost()
}

func TestWorkUnderALockOrALeadershipEndsWithIt(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute}).Namespace("work/")
	lock, err := client.Lock(t.Context(), "lock")
	if err != nil {
		t.Fatal(err)
	}
	leadership, err := client.Election("election").Campaign(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, held := range []struct {
		lease dengine.LeaseID
		work  context.Context
		still dengine.Condition
	}{
		{lock.Lease(), lock.Context(t.Context()), lock.StillHeld()},
		{leadership.Lease(), leadership.Context(t.Context()), leadership.StillLeads()},
	} {
		written := func() bool {
			answer, err := client.Txn(t.Context()).If(held.still).Then(dengine.OpPut("report", nil)).Commit()
			if err != nil {
				t.Fatal(err)
			}
			return answer.Succeeded
		}
		if err := held.work.Err(); err != nil || !written() {
			t.Errorf("%+v: the holder cannot work, %v", held.still, err)
		}
		if _, err := client.Revoke(t.Context(), held.lease); err != nil {
			t.Fatal(err)
		}
		<-held.work.Done()
		if cause := context.Cause(held.work); !errors.Is(cause, dengine.ErrLeaseNotFound) || written() {
			t.Errorf("%+v: the work did not end with it, %v", held.still, cause)
		}
	}
}

// Handlers defer the release, and their request may be cancelled before it.
func TestLocksAndLeasesCanBeReleasedAfterTheirContextHasEnded(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	election := client.Election("ended/election")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	lock, err := client.Lock(ctx, "ended/lock")
	if err != nil {
		t.Fatal(err)
	}
	leadership, err := election.Campaign(ctx, nil)
	if err != nil {
		t.Fatal(err)
	}
	lease, err := client.KeepLease(ctx, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	for what, giveUp := range map[string]func(context.Context) error{
		"lock": lock.Release, "leadership": leadership.Resign, "lease": lease.Revoke,
	} {
		if err := giveUp(ctx); err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := client.LockNow(t.Context(), "ended/lock"); err != nil {
		t.Errorf("the next one: %v", err)
	}
	if leader, err := election.Leader(t.Context()); leader != nil || err != nil {
		t.Errorf("%+v leads, %v", leader, err)
	}
	if _, err := client.Renew(t.Context(), lease.ID()); !errors.Is(err, dengine.ErrLeaseNotFound) {
		t.Errorf("the lease: %v", err)
	}
}

// A client that shuts down accepts no calls. Others must not have to wait for the lock until its calls in flight end.
func TestALockIsGivenUpWhileItsClientShutsDown(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Hour})
	beginLongCall(t, client)
	lock, err := client.Lock(t.Context(), "shutdown/lock")
	if err != nil {
		t.Fatal(err)
	}
	beginShutdown(t, client)
	if err := lock.Release(t.Context()); err != nil {
		t.Errorf("%v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := open(t, dengine.Config{}).Lock(ctx, "shutdown/lock"); err != nil {
		t.Error(err)
	}
}

func TestClosingAClientReleasesItsLocks(t *testing.T) {
	client, other := open(t, dengine.Config{}), open(t, dengine.Config{})
	if _, err := client.Lock(t.Context(), "closed", dengine.WithHolderTTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	client.Close()
	if _, err := other.LockNow(t.Context(), "closed"); err != nil {
		t.Error(err)
	}
}

func TestAnElectionTellsItsLeaders(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	election := client.Election("test")
	if leader, err := election.Leader(t.Context()); leader != nil || err != nil {
		t.Fatalf("%+v, %v", leader, err)
	}
	leadership, err := election.Campaign(t.Context(), []byte("a"))
	if err != nil {
		t.Fatal(err)
	}
	expected := []string{"a", "b", ""}
	for leader, err := range election.Observe(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		value := ""
		if leader != nil {
			value = string(leader.Value)
		}
		if value != expected[0] {
			t.Fatalf("%q instead of %q", value, expected[0])
		}
		switch expected = expected[1:]; len(expected) {
		case 2:
			err = leadership.Proclaim(t.Context(), []byte("b"))
		case 1:
			err = leadership.Resign(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		if len(expected) == 0 {
			break
		}
	}
	<-leadership.Lost()
}

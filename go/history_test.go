package dengine_test

import (
	"context"
	"testing"

	dengine "d-engine.example/d-engine.git/go"
)

func TestEachLoopReadsAHistoryAnew(t *testing.T) {
	client := withLargeValues(t)
	history := client.History(t.Context(), dengine.AllKeys())
	for _, want := range []string{"5", "543210"} {
		keys := ""
		for change, err := range history.All() {
			succeeds(t, err)
			if !change.Time.IsZero() {
				t.Errorf("no rule has kept the change, but it has the time %v", change.Time)
			}
			if keys += change.Key; keys == "5" && want == "5" {
				break
			}
		}
		if keys != want {
			t.Errorf("the keys are %s, want %s", keys, want)
		}
	}
}

func TestAHistoryThatCannotBeReadHasNoBegin(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	history := open(t, dengine.Config{}).History(ctx, dengine.Key("key"))
	var errs []error
	for _, err := range history.All() {
		errs = append(errs, err)
	}
	if len(errs) != 1 {
		t.Fatalf("the loop got %v, want one error", errs)
	}
	failWith(t, context.Canceled, errs[0], errOf(history.Begin()))
}

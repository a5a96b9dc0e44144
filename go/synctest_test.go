package dengine_test

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// The process dies if a channel of the bubble is used outside: by another client, or by a cleanup.
func TestAClientInsideSynctestLeavesNothingBehind(t *testing.T) {
	work := func(t *testing.T) {
		client := open(t, dengine.Config{CallTimeout: time.Minute})
		if err := acquire(t, client).Context(t.Context()).Err(); err != nil {
			t.Error(err)
		}
	}
	for range 3 {
		synctest.Test(t, work)
		t.Run("outside", work)
		runtime.GC()
	}
}

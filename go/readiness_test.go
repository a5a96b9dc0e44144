package dengine_test

import (
	"context"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestReadinessNeedsAQuorumAndAnOpenClient(t *testing.T) {
	cluster := denginetest.StartNodes(t, 2)
	client := cluster.Client(t)
	probe := func(timeout time.Duration) dengine.Readiness {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return client.Readiness(ctx)
	}
	if found := probe(time.Minute); found != (dengine.Readiness{Ready: true}) {
		t.Errorf("with a quorum: %+v", found)
	}
	cluster.Kill(1)
	for _, found := range []dengine.Readiness{client.Readiness(t.Context()), probe(100 * time.Millisecond), probe(0)} {
		if found.Ready || found.Reason == "" || strings.Contains(found.Reason, "cancelled") {
			t.Errorf("without a quorum: %+v", found)
		}
	}
	client.Close()
	if found := probe(time.Minute); found.Ready || !strings.Contains(found.Reason, "closed") {
		t.Errorf("after Close: %+v", found)
	}
}

func TestCancellingItsContextEndsAReadinessProbe(t *testing.T) {
	client := openSilent(t, dengine.Config{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	found := make(chan dengine.Readiness)
	go func() { found <- client.Readiness(ctx) }()
	eventually(t, "the probe is in flight", func() bool { return client.Stats().InFlight > 0 })
	if cancel(); (<-found).Ready {
		t.Error("a silent node is ready")
	}
}

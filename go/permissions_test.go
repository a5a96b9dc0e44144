package dengine_test

import (
	"bytes"
	"cmp"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestACacheReportsThatItsPermissionWasRevoked(t *testing.T) {
	cluster := denginetest.Start(t)
	directory := t.TempDir()
	if err := os.WriteFile(filepath.Join(directory, "password"), []byte("sesame\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	admin := func(command string) {
		t.Helper()
		arguments := "--endpoints " + cluster.Endpoints[0] + " --timeout 60s --user root --password-file password " + command
		process := exec.Command(cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine"), strings.Fields(arguments)...)
		process.Dir = directory
		if output, err := process.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, output)
		}
	}
	admin("user add root --new-password-file password --role root")
	admin("user add app --new-password-file password --role root")
	admin("auth enable")
	admin("kv put a/key old")

	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
	client, err := dengine.New(dengine.Config{Endpoints: cluster.Endpoints, User: "app:sesame", CallTimeout: time.Minute, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	cache, err := client.Namespace("a/").Cache(t.Context(), dengine.AllKeys())
	if err != nil {
		t.Fatal(err)
	}
	if err := cache.Err(); err != nil {
		t.Fatalf("a new cache has the error %v", err)
	}

	admin("user revoke-role app root")
	admin("kv put a/key new")
	waitErr := cache.WaitFor(t.Context(), 1<<40)
	_, getErr := cache.TryGet("key")
	_, rangeErr := cache.TryRange(dengine.AllKeys())
	for _, err := range []error{waitErr, getErr, rangeErr, cache.Err()} {
		if !errors.Is(err, dengine.ErrPermissionDenied) || !errors.Is(err, dengine.ErrFailedPrecondition) {
			t.Errorf("got %v, want a denial", err)
		}
	}
	for range 2 {
		if kv := cache.Get("key"); kv == nil || string(kv.Value) != "old" {
			t.Errorf("got %v, want the last known value", kv)
		}
	}
	if lines := strings.Count(log.String(), "no longer updated"); lines != 1 {
		t.Errorf("got %d lines, want 1: %s", lines, &log)
	}
}

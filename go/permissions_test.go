package dengine_test

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestACacheFailsWhileItsPermissionIsRevoked(t *testing.T) {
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

	client, err := dengine.New(dengine.Config{Endpoints: cluster.Endpoints, User: "app:sesame", CallTimeout: time.Minute})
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
	_, watch, err := cache.Watch(t.Context())
	succeeds(t, err)
	warm(t, cache, "key", "absent")

	admin("user revoke-role app root")
	admin("kv put a/key new")
	waitErr := cache.WaitFor(t.Context(), 1<<40)
	_, getErr := cache.Get("key")
	_, absentErr := cache.Get("absent")
	_, rangeErr := cache.Range(dengine.AllKeys())
	for _, err := range []error{waitErr, getErr, absentErr, rangeErr, cache.Err()} {
		if !errors.Is(err, dengine.ErrPermissionDenied) || !errors.Is(err, dengine.ErrFailedPrecondition) {
			t.Errorf("got %v, want a denial", err)
		}
	}

	admin("user grant-role app root")
	if update, err := watch.Next(t.Context()); err != nil || string(update.Events[0].KV.Value) != "new" {
		t.Fatalf("after the recovery, the watch returned %+v, %v", update, err)
	}
	eventually(t, "the cache has recovered", func() bool { return cache.Err() == nil })
	if kv := cached(t, cache, "key"); string(kv.Value) != "new" {
		t.Errorf("got %+v, want the new value", kv)
	}
}

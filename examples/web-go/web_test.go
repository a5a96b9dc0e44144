package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

const asService = "WEB_GO_AS_SERVICE"

// The replicas are this binary, which saves linking another.
func TestMain(m *testing.M) {
	if os.Getenv(asService) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type replica struct {
	t            *testing.T
	process      *exec.Cmd
	log, address string
}

func start(t *testing.T, cluster *denginetest.Cluster, ttl string) *replica {
	r := &replica{t: t, log: filepath.Join(t.TempDir(), "log")}
	r.process = exec.CommandContext(t.Context(), os.Args[0], "-listen", "127.0.0.1:0", "-ttl", ttl)
	r.process.Env = append(os.Environ(), asService+"=1", "D_ENGINE_ENDPOINTS="+strings.Join(cluster.Endpoints, ","))
	log := must(os.Create(r.log))
	defer log.Close()
	r.process.Stderr = log
	if err := r.process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.process.Wait() })
	r.waitUntil("it listens", func() bool { return r.count("listening on") > 0 })
	_, rest, _ := strings.Cut(r.logged(), "listening on ")
	r.address, _, _ = strings.Cut(rest, "\n")
	return r
}

func (r *replica) logged() string { return string(must(os.ReadFile(r.log))) }

func (r *replica) count(text string) int { return strings.Count(r.logged(), text) }

func (r *replica) isLeading() bool { return r.count("leading with") > r.count("stopped leading") }

func (r *replica) waitUntil(what string, holds func() bool) {
	r.t.Helper()
	for end := time.Now().Add(2 * time.Minute); !holds(); <-time.After(20 * time.Millisecond) {
		if time.Now().After(end) {
			r.t.Fatalf("timed out waiting until %s. The log:\n%s", what, r.logged())
		}
	}
}

// Waits while it sends requests, none of which may fail.
func (r *replica) serveUntil(what string, holds func() bool) {
	r.t.Helper()
	r.waitUntil(what, func() bool { return r.greeting() != "" && holds() })
}

func (r *replica) greeting() string {
	r.t.Helper()
	response, err := http.Get("http://" + r.address + "/greeting")
	if err != nil || response.StatusCode != http.StatusOK {
		r.t.Fatalf("a request has failed: %v, %v. The log:\n%s", response, err, r.logged())
	}
	defer response.Body.Close()
	return strings.TrimSpace(string(must(io.ReadAll(response.Body))))
}

func (r *replica) terminate() {
	if err := r.process.Process.Signal(syscall.SIGTERM); err != nil {
		r.t.Fatal(err)
	}
}

func (r *replica) expectSuccess() {
	r.t.Helper()
	if err := r.process.Wait(); err != nil {
		r.t.Fatalf("%v. The log:\n%s", err, r.logged())
	}
}

func TestServiceStartsBeforeTheClusterAndOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	cluster := denginetest.Start(t)
	client := connect(t, cluster)
	must(client.Put(t.Context(), "settings/greeting", []byte("ahoy")))
	cluster.Kill(0)
	service := start(t, cluster, "3s")
	service.serveUntil("it warns of the outage", func() bool { return service.count("d-engine:") > 0 })
	cluster.Restart(t, 0)
	service.serveUntil("it leads with its settings", func() bool { return service.isLeading() && service.greeting() == "ahoy" })

	losses := service.count("was lost")
	cluster.Kill(0)
	service.serveUntil("its TTL has passed", func() bool { return service.count("was lost") > losses && !service.isLeading() })
	if greeting := service.greeting(); greeting != "ahoy" {
		t.Errorf("in the outage, the greeting is %q", greeting)
	}
	cluster.Restart(t, 0)
	service.serveUntil("it leads again", service.isLeading)
	service.terminate()
	service.expectSuccess()
}

// The TTL is longer than the test, so only a resignation lets the successor lead.
func TestSIGTERMHandsOverAndFinishesARequestInFlight(t *testing.T) {
	t.Parallel()
	cluster := denginetest.Start(t)
	client := connect(t, cluster)
	count := func(prefix string) int { return int(must(client.Count(t.Context(), dengine.Prefix(prefix)))) }
	leader := start(t, cluster, "1h")
	leader.serveUntil("it leads", leader.isLeading)
	successor := start(t, cluster, "1h")
	successor.serveUntil("both are registered", func() bool { return count("web/") == 2 })

	// The server asks for the body once the handler reads it.
	connection := must(net.Dial("tcp", leader.address))
	defer connection.Close()
	fmt.Fprint(connection, "PUT /notes/last HTTP/1.1\r\nHost: web\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n")
	responses := bufio.NewReader(connection)
	must(http.ReadResponse(responses, nil))
	leader.terminate()
	leader.waitUntil("its port is closed", func() bool {
		probe, err := net.Dial("tcp", leader.address)
		return err != nil || probe.Close() != nil
	})
	fmt.Fprint(connection, "bye")
	if response := must(http.ReadResponse(responses, nil)); response.StatusCode != http.StatusOK {
		t.Errorf("the request in flight has failed: %s", must(io.ReadAll(response.Body)))
	}
	leader.expectSuccess()
	successor.serveUntil("the successor reports the note", func() bool {
		report := must(client.Get(t.Context(), "report")).KV
		return successor.isLeading() && count("web/") == 1 && report != nil && string(report.Value) == "notes: 1"
	})
	if leader.count("was lost") > 0 {
		t.Errorf("an orderly shutdown has logged a loss:\n%s", leader.logged())
	}
}

func connect(t *testing.T, cluster *denginetest.Cluster) *dengine.Client {
	client := must(dengine.New(dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute}))
	t.Cleanup(func() { client.Close() })
	return client
}

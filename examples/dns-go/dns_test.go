package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
	"github.com/miekg/dns"
)

// A server that runs for a test, queried by `dig`.
type server struct{ host, port string }

func start(t *testing.T, cluster *denginetest.Cluster) server {
	t.Helper()
	t.Setenv("D_ENGINE_ENDPOINTS", strings.Join(cluster.Endpoints, ","))
	// At the loopback address of a node, no other process takes the port once it is closed.
	host, _, _ := net.SplitHostPort(cluster.Endpoints[0])
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	listener.Close()
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- serve(ctx, "example.test", address) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Errorf("the server ended: %v", err)
		}
	})
	_, port, _ := net.SplitHostPort(address)
	return server{host, port}
}

func (s server) dig(t *testing.T, question ...string) string {
	t.Helper()
	arguments := append([]string{"@" + s.host, "-p", s.port, "+time=2", "+tries=15"}, question...)
	said, err := exec.Command("dig", arguments...).Output()
	if _, ended := err.(*exec.ExitError); err != nil && !ended {
		t.Fatalf("%v: scripts/xtask setup go", err)
	}
	return string(said)
}

// Waits until the server gives this answer.
func (s server) says(t *testing.T, question string, expected ...string) {
	t.Helper()
	var found []string
	for end := time.Now().Add(time.Minute); time.Now().Before(end); <-time.After(20 * time.Millisecond) {
		found = strings.Fields(s.dig(t, append([]string{"+short"}, strings.Fields(question)...)...))
		slices.Sort(found)
		if slices.Equal(found, expected) {
			return
		}
	}
	t.Fatalf("%s: %q instead of %q", question, found, expected)
}

func TestAnswersFollowTheStoreAndGoOnWithoutIt(t *testing.T) {
	cluster := denginetest.StartNodes(t, 3)
	client, err := dengine.New(dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	put := func(key, value string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for {
			_, err := client.Put(ctx, key, []byte(value))
			if err == nil {
				return
			}
			if ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
	put("dns/www.example.test/A", "60 192.0.2.1\n60 192.0.2.2")
	server := start(t, cluster)
	server.says(t, "www.example.test A", "192.0.2.1", "192.0.2.2")
	put("dns/Alias.Example.Test./cname", "60 www.example.test.\r\n")
	put("dns/a.b.example.test/TXT", `60 "any text"`)
	server.says(t, "+tcp ALIAS.example.test A", "192.0.2.1", "192.0.2.2", "www.example.test.")
	server.says(t, "a.b.example.test TXT", `"any`, `text"`)

	for question, expected := range map[string]string{
		"www.example.test A":       "status: NOERROR",
		"www.example.test AAAA":    "status: NOERROR",
		"b.example.test A":         "status: NOERROR",
		"nobody.example.test A":    "status: NXDOMAIN",
		"www.example.org A":        "status: REFUSED",
		"example.test SOA":         "flags: qr aa",
		"+noedns example.test SOA": "ANSWER: 1",
	} {
		if said := server.dig(t, strings.Fields(question)...); !strings.Contains(said, expected) {
			t.Errorf("%s: not %q:\n%s", question, expected, said)
		}
	}

	for node := range 3 {
		cluster.Kill(node)
	}
	server.says(t, "www.example.test A", "192.0.2.1", "192.0.2.2")
	for node := range 3 {
		cluster.Restart(t, node)
	}
	put("dns/www.example.test/A", "60 192.0.2.3")
	server.says(t, "www.example.test A", "192.0.2.3")
	if _, err := client.Delete(t.Context(), "dns/www.example.test/A"); err != nil {
		t.Fatal(err)
	}
	server.says(t, "www.example.test A")
	if said := server.dig(t, "www.example.test"); !strings.Contains(said, "status: NXDOMAIN") {
		t.Error(said)
	}
}

// Writes keys with their values.
func store(t *testing.T, endpoints []string, values map[string]string) {
	t.Helper()
	client, err := dengine.New(dengine.Config{Endpoints: endpoints, CallTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for key, value := range values {
		if _, err := client.Put(t.Context(), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestTheZoneOfARestoredClusterIsServed(t *testing.T) {
	cluster := denginetest.Start(t)
	address, directory := cluster.Endpoints[0], t.TempDir()
	backup, data := filepath.Join(directory, "backup"), filepath.Join(directory, "data")
	command := func(arguments ...string) *exec.Cmd {
		return exec.CommandContext(t.Context(), cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine"), arguments...)
	}
	store(t, cluster.Endpoints, map[string]string{"dns/saved.example.test/A": "60 192.0.2.3"})
	for _, step := range []*exec.Cmd{
		command("snapshot", "save", backup, "--endpoints", address, "--timeout", "60s"),
		command("snapshot", "restore", backup, "--data-dir", data, "--node-id", "1", "--address", address),
	} {
		if output, err := step.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	store(t, cluster.Endpoints, map[string]string{"dns/old.example.test/A": "60 192.0.2.1"})
	server := start(t, cluster)
	server.says(t, "old.example.test A", "192.0.2.1")
	cluster.Kill(0)

	next := command("server", "--node-id", "1", "--listen-address", address, "--data-dir", data)
	if err := next.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = next.Wait() })
	store(t, cluster.Endpoints, map[string]string{"dns/new.example.test/A": "60 192.0.2.2"})
	server.says(t, "new.example.test A", "192.0.2.2")
	server.says(t, "old.example.test A")
	server.says(t, "saved.example.test A", "192.0.2.3")
}

func TestWildcardsAndLargeSetsAreServed(t *testing.T) {
	addresses := func(count int) string {
		var lines strings.Builder
		for i := range count {
			fmt.Fprintf(&lines, "60 10.0.%d.%d\n", i/250, i%250)
		}
		return lines.String()
	}
	cluster := denginetest.Start(t)
	store(t, cluster.Endpoints, map[string]string{
		"dns/*.apps.example.test/A":      "60 192.0.2.1",
		"dns/a.own.apps.example.test/A":  "60 192.0.2.2",
		"dns/*.alias.example.test/CNAME": "60 shop.apps.example.test.",
		"dns/large.example.test/A":       addresses(3000),
		"dns/huge.example.test/A":        addresses(5000),
	})
	server := start(t, cluster)
	server.says(t, "+tcp x.alias.example.test A", "192.0.2.1", "shop.apps.example.test.")
	for question, expected := range map[string]string{
		"+noall +answer a.b.apps.example.test A": "a.b.apps.example.test.",
		"shop.apps.example.test AAAA":            "status: NOERROR",
		"own.apps.example.test A":                "ANSWER: 0",
		"b.own.apps.example.test A":              "status: NXDOMAIN",
		"large.example.test A":                   "ANSWER: 3000",
		"+tcp huge.example.test A":               "status: SERVFAIL",
	} {
		if said := server.dig(t, strings.Fields(question)...); !strings.Contains(said, expected) {
			t.Errorf("%s: not %q:\n%.1000s", question, expected, said)
		}
	}
}

func TestANameResolvesToAllItsInstances(t *testing.T) {
	cluster := denginetest.Start(t)
	server := start(t, cluster)
	register := func(instance, record string) (stop func()) {
		command := exec.CommandContext(t.Context(), cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine"),
			"register", "dns/api.example.test/A/"+instance, record, "--endpoints", cluster.Endpoints[0])
		if err := command.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = command.Wait() })
		return func() { _ = command.Process.Signal(syscall.SIGTERM) }
	}
	stopFirst, stopSecond := register("node1", "5 192.0.2.1"), register("node2", "5 192.0.2.2")
	server.says(t, "api.example.test A", "192.0.2.1", "192.0.2.2")
	stopFirst()
	server.says(t, "api.example.test A", "192.0.2.2")
	stopSecond()
	server.says(t, "api.example.test A")
}

func TestASetHasOneTTLAndNoDuplicates(t *testing.T) {
	zone := NewZone("example.test")
	serves := func(expected ...string) {
		t.Helper()
		var found []string
		for _, record := range zone.sets[recordSet{"api.example.test.", dns.TypeA}] {
			found = append(found, fmt.Sprint(record.Header().Ttl, " ", dns.Field(record, 1)))
		}
		if !slices.Equal(found, expected) {
			t.Errorf("%q instead of %q", found, expected)
		}
	}
	zone.set("dns/api.example.test/A", []byte("60 192.0.2.1\n60 192.0.2.2"))
	zone.set("dns/api.example.test/A/node2", []byte("5 192.0.2.2"))
	serves("5 192.0.2.1", "5 192.0.2.2")
	zone.set("dns/api.example.test/A/node2", nil)
	serves("60 192.0.2.1", "60 192.0.2.2")
}

func TestDeletingOneSpellingKeepsTheOther(t *testing.T) {
	keys := []string{"dns/WWW.example.test./a", "dns/www.example.test/A"}
	for deleted := range keys {
		zone := NewZone("example.test")
		for i, key := range keys {
			zone.set(key, fmt.Appendf(nil, "60 192.0.2.%d", i))
		}
		zone.set(keys[deleted], nil)
		records := zone.sets[recordSet{"www.example.test.", dns.TypeA}]
		if len(records) != 1 || dns.Field(records[0], 1) != fmt.Sprintf("192.0.2.%d", 1-deleted) {
			t.Errorf("without %s: %v", keys[deleted], records)
		}
	}
}

func TestARecordNeedsData(t *testing.T) {
	for _, kind := range []uint16{dns.TypeTXT, dns.TypeMX, dns.TypeCNAME} {
		for _, value := range []string{"60 ", "60 ; comment", "60 ( )"} {
			if records, err := parse(recordSet{"www.example.test.", kind}, value); err == nil {
				t.Errorf("%q: %v", value, records)
			}
		}
	}
	if _, err := parse(recordSet{"www.example.test.", dns.TypeTXT}, `60 ""`); err != nil {
		t.Errorf("an empty string is data: %v", err)
	}
}

func TestMalformedRecordsAreLeftOut(t *testing.T) {
	set := recordSet{"www.example.test.", dns.TypeA}
	for _, value := range []string{"192.0.2.1", "soon 192.0.2.1", "60", "60 www.example.test.", "60 192.0.2.1\n60 $INCLUDE /etc/hosts", "-1 192.0.2.1"} {
		if records, err := parse(set, value); err == nil {
			t.Errorf("%q: %v", value, records)
		}
	}
	zone := NewZone("example.test")
	for _, key := range []string{"dns/www.example.org/A", "dns/www.example.test", "dns/www.example.test/HOUSE", "dns/example.test/SOA"} {
		if zone.set(key, []byte("60 192.0.2.1")); len(zone.sets) != 0 {
			t.Errorf("%s: %v", key, zone.sets)
		}
	}
	zone.set("dns/a.b.example.test/A", []byte("60 192.0.2.1"))
	zone.set("dns/a.b.example.test/A", []byte("60 192.0.2.2"))
	if zone.names["b.example.test."] != 1 {
		t.Errorf("%v", zone.names)
	}
	if zone.set("dns/a.b.example.test/A", nil); len(zone.names)+len(zone.sets) != 0 {
		t.Errorf("%v, %v", zone.names, zone.sets)
	}
	root := NewZone(".")
	if root.set("dns/com/A", []byte("60 192.0.2.1")); root.names["com."] != 1 {
		t.Errorf("%v", root.names)
	}
}

// The session of the README, in a network of its own.
func TestTheReadmeShowsWhatHappens(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	// The commands in a test comment are part of the session, but hidden from the reader.
	page := strings.NewReplacer("<!-- test\n", "```console\n", "\n-->\n", "\n```\n").Replace(string(readme))
	shown := ""
	for _, rest := range strings.Split(page, "```console\n")[1:] {
		block, _, _ := strings.Cut(rest, "```")
		shown += block
	}
	// Whoever types this session is not inside make, and may have tried dns-embedded before. An interrupted run may have
	// left process ids of another namespace.
	script := "unset MAKEFLAGS MAKELEVEL\nexport D_ENGINE_ENDPOINTS=127.0.0.1:9581,127.0.0.1:9582\nrm -rf data\nip link set lo up\nexec 2>&1\n"
	for line := range strings.Lines(shown) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			script += "cat <<'SHOWN'\n" + line + "SHOWN\n" + command
		}
	}
	program, err := exec.LookPath(cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine"))
	if err != nil {
		t.Fatal(err)
	}
	// The session calls the program d-engine, whatever its name is.
	directory := t.TempDir()
	if err := os.Symlink(program, filepath.Join(directory, "d-engine")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	// Everything that the session starts ends with it, in every case.
	session := exec.CommandContext(ctx,
		"unshare", "--user", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork", "--kill-child", "bash", "-c", script)
	session.Env = append(os.Environ(), "BINARIES="+directory, "PATH="+directory+":"+os.Getenv("PATH"))
	printed, err := session.Output()
	if err != nil || string(printed) != shown {
		t.Errorf("%v: the README shows\n%s\nbut it is\n%s", err, shown, printed)
	}
}

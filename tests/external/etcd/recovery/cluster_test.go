package recovery

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var binDir = flag.String("bin-dir", "", "the directory with etcdctl, etcdutl, real-etcd, and d-engine as etcd")

const (
	realEtcd = "real-etcd"
	dEngine  = "etcd"
	timeout  = 90 * time.Second
)

// A cluster has the members m1, m2 and so on, with the data directories d1, d2 and so on.
type cluster struct {
	*testing.T
	binary, directory, peerScheme string
	// The members in --initial-cluster.
	listed  []int
	running map[int]*exec.Cmd
	// What the operator has seen.
	results []string
}

// compare runs a procedure on etcd and on d-engine, and requires the same results.
func compare(t *testing.T, procedure func(*cluster)) {
	results := map[string][]string{}
	for name, binary := range map[string]string{"etcd": realEtcd, "d-engine": dEngine} {
		t.Run(name, func(t *testing.T) {
			c := &cluster{T: t, binary: binary, directory: t.TempDir(), peerScheme: "http", running: map[int]*exec.Cmd{}}
			defer func() {
				for n := range c.running {
					c.crash(n)
				}
				if t.Failed() {
					t.Log(c.shell("tail -n 10 log?"))
				}
			}()
			procedure(c)
			results[name] = c.results
		})
	}
	if !t.Failed() {
		require.NotEmpty(t, results["etcd"])
		require.Equal(t, results["etcd"], results["d-engine"])
	}
}

func clientURL(n int) string { return fmt.Sprintf("http://127.0.0.1:%d", 22370+n) }

func (c *cluster) peerURL(n int) string {
	return fmt.Sprintf("%s://127.0.0.1:%d", c.peerScheme, 22380+n)
}

// identity returns the flags that etcd and etcdutl share.
func (c *cluster) identity(n int) string {
	var members []string
	for _, m := range c.listed {
		members = append(members, fmt.Sprintf("m%d=%s", m, c.peerURL(m)))
	}
	return fmt.Sprintf("--name=m%d --data-dir=d%[1]d --initial-advertise-peer-urls=%s --initial-cluster=%s",
		n, c.peerURL(n), strings.Join(members, ","))
}

func (c *cluster) command(ctx context.Context, line string) *exec.Cmd {
	command := exec.CommandContext(ctx, "sh", "-ec", line)
	command.Dir, command.Env = c.directory, []string{"PATH=" + *binDir + ":" + os.Getenv("PATH")}
	command.WaitDelay = time.Second
	return command
}

func (c *cluster) try(line string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var errors strings.Builder
	command := c.command(ctx, line)
	command.Stderr = &errors
	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %.1000s", line, err, errors.String())
	}
	return string(output), nil
}

func (c *cluster) shell(line string) string {
	output, err := c.try(line)
	require.NoError(c, err)
	return output
}

// retry repeats a command until it succeeds.
func (c *cluster) retry(line string) string {
	deadline, pause := time.Now().Add(timeout), time.Tick(500*time.Millisecond)
	for ; ; <-pause {
		output, err := c.try(line)
		if err == nil || time.Now().After(deadline) {
			require.NoError(c, err)
			return output
		}
	}
}

func etcdctl(n int, arguments string) string {
	return fmt.Sprintf("etcdctl --endpoints=%s --dial-timeout=10s --command-timeout=20s %s", clientURL(n), arguments)
}

// put writes a key once, however often it has to try.
func (c *cluster) put(n int, key, value string) {
	c.retry(fmt.Sprintf(`printf 'version("%s") = "0"\n\nput %[1]s %s\n\n\n' | %s`, key, value, etcdctl(n, "txn")))
}

func (c *cluster) start(flags string, members ...int) {
	for _, n := range members {
		c.running[n] = c.command(context.Background(), fmt.Sprintf(
			"exec '%s' %s --listen-peer-urls=%s --listen-client-urls=%s --advertise-client-urls=%[4]s %s >>log%d 2>&1",
			filepath.Join(*binDir, c.binary), c.identity(n), c.peerURL(n), clientURL(n), flags, n))
		require.NoError(c, c.running[n].Start())
	}
}

func (c *cluster) stop(members ...int)  { c.end(syscall.SIGTERM, members) }
func (c *cluster) crash(members ...int) { c.end(syscall.SIGKILL, members) }

func (c *cluster) end(signal syscall.Signal, members []int) {
	for _, n := range members {
		_ = c.running[n].Process.Signal(signal)
		_ = c.running[n].Wait()
		delete(c.running, n)
	}
}

// form starts a new cluster, and waits until all members have its keys.
func (c *cluster) form(flags string, members ...int) {
	c.listed = members
	c.start(flags, members...)
	c.put(1, "kept", "1")
	c.put(1, "deleted", "2")
	c.retry(etcdctl(1, "del deleted"))
	c.put(1, "leased", "3 --lease="+strings.Fields(c.retry(etcdctl(1, "lease grant 3600")))[1])
	c.recordKeys(members...)
}

func (c *cluster) save(n int) { c.shell(etcdctl(n, "snapshot save backup.db")) }

// restore replaces only `member`, as many runbooks do.
func (c *cluster) restore(flags string, members ...int) {
	c.listed = members
	for _, n := range members {
		c.shell(fmt.Sprintf("etcdutl snapshot restore backup.db %s --data-dir=restored %s", c.identity(n), flags))
		c.shell(fmt.Sprintf("rm -rf d%d/member; mkdir -p d%[1]d; mv restored/member d%[1]d", n))
	}
}

// rejoin empties a member, adds it through m1, and waits until it votes.
func (c *cluster) rejoin(n int) {
	c.shell(fmt.Sprintf("rm -r d%d/member", n))
	c.retry(etcdctl(1, fmt.Sprintf("member add m%d --learner --peer-urls=%s", n, c.peerURL(n))))
	c.start("--initial-cluster-state=existing", n)
	c.retry(etcdctl(1, "member promote "+c.id(n)))
}

func (c *cluster) id(n int) string {
	return strings.Split(c.retry(etcdctl(1, fmt.Sprintf("member list | grep ', m%d,'", n))), ",")[0]
}

func (c *cluster) record(format string, arguments ...any) {
	c.results = append(c.results, fmt.Sprintf(format, arguments...))
	c.Logf(format, arguments...)
}

type listing struct {
	Header struct{ Revision int64 }
	Kvs    []struct {
		Key, Value     []byte
		ModRevision    int64 `json:"mod_revision"`
		Version, Lease int64
	}
}

func (c *cluster) list(n int, flags string) (keys listing) {
	require.NoError(c, json.Unmarshal([]byte(c.retry(etcdctl(n, "get --prefix '' -w json "+flags))), &keys))
	return keys
}

// recordKeys leaves out the IDs of leases, which differ between any two clusters.
func (c *cluster) recordKeys(members ...int) {
	for _, n := range members {
		for _, kv := range c.list(n, "").Kvs {
			c.record("m%d: %s=%s, revision %d, version %d, leased %t", n, kv.Key, kv.Value, kv.ModRevision, kv.Version, kv.Lease != 0)
		}
	}
}

func (c *cluster) recordHistory(n int) {
	past := c.list(n, "--rev=3")
	c.record("m%d: revision %d, at revision 3: %v", n, past.Header.Revision, past.Kvs)
}

// recordMembers leaves out the IDs, and the client URLs, which members report some time after their start.
func (c *cluster) recordMembers(n int) {
	lines := strings.Split(c.retry(etcdctl(n, "member list >members; cut -d, -f2-4,6 members")), "\n")
	slices.Sort(lines)
	c.record("m%d: members %q", n, lines)
}

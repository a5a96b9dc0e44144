package denginetest_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// Any of them fails the start of a server or the creation of a client.
var variables = []string{
	"D_ENGINE_TLS_CA", "D_ENGINE_USER", "D_ENGINE_PASSWORD_FILE", "D_ENGINE_ONLY_ENDPOINTS", "D_ENGINE__TLS__CERT_FILE",
	"CONFIG_PATH", "ETCD_CERT_FILE",
}

const asVictim = "DENGINETEST_AS_VICTIM"

func TestMain(m *testing.M) {
	if os.Getenv(asVictim) != "" {
		os.Exit(m.Run())
	}
	for _, name := range variables {
		os.Setenv(name, "/nowhere")
	}
	os.Exit(denginetest.Main(m))
}

func TestMainLeadsClientsWithoutAConfigurationToItsCluster(t *testing.T) {
	client, err := dengine.Connect(t.Context(), dengine.Config{CallTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
}

func TestAClusterAndItsClientsIgnoreTheVariablesOfTheApplication(t *testing.T) {
	for _, name := range variables {
		t.Setenv(name, "/nowhere")
	}
	cluster := denginetest.Start(t)
	cluster.Client(t)
	if _, err := dengine.New(dengine.Config{Endpoints: cluster.Endpoints}); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("the application's own client has not read the variables: %v", err)
	}
}

func TestALeaderThatIsPausedStoppedOrKilledIsReplaced(t *testing.T) {
	t.Parallel()
	cluster := denginetest.StartNodes(t, 3)
	client := cluster.ClientWith(t, dengine.Config{CallTimeout: time.Minute})
	kill := func(_ testing.TB, node int) { cluster.Kill(node) }
	faults := [][2]func(testing.TB, int){{cluster.Pause, cluster.Resume}, {cluster.Stop, cluster.Restart}, {kill, cluster.Restart}}
	for i, fault := range faults {
		old := cluster.Leader(t)
		fault[0](t, old)
		if cluster.Leader(t) == old {
			t.Fatalf("fault %d: node %d still leads", i, old)
		}
		if count, err := client.Increment(t.Context(), "faults", 1); err != nil || count.Value != int64(i+1) {
			t.Fatalf("fault %d: got %v, %v", i, count, err)
		}
		fault[1](t, old)
	}
}

func TestALeaderCanBeKilledRightAfterTheStart(t *testing.T) {
	t.Parallel()
	cluster := denginetest.StartNodes(t, 3)
	old := cluster.Leader(t)
	if cluster.Kill(old); cluster.Leader(t) == old {
		t.Errorf("node %d still leads", old)
	}
}

func TestANodeCanBeRestartedOrStoppedInEveryState(t *testing.T) {
	t.Parallel()
	cluster := denginetest.Start(t)
	cluster.Restart(t, 0)
	cluster.Pause(t, 0)
	cluster.Restart(t, 0)
	cluster.Leader(t)
	cluster.Pause(t, 0)
	before := cluster.Log(t, 0)
	cluster.Stop(t, 0)
	if cluster.Log(t, 0) == before {
		t.Error("the node has not logged its shutdown")
	}
	cluster.Stop(t, 0)
	cluster.Kill(0)
	failsWith(t, "call Restart first", func(t testing.TB) { cluster.Pause(t, 0) })
	failsWith(t, "every node is stopped or paused", func(t testing.TB) { cluster.Leader(t) })
	failsWith(t, "there is no node 1", func(t testing.TB) { cluster.Restart(t, 1) })
	failsWith(t, "there is no node -1", func(t testing.TB) { cluster.Stop(t, -1) })
}

func TestSettingsReachTheNodes(t *testing.T) {
	t.Parallel()
	cluster := denginetest.Start(t, denginetest.WithSetting("store.max_bytes", "1048576"),
		denginetest.WithClientConfig(dengine.Config{CallTimeout: time.Minute}))
	client := cluster.Client(t)
	var err error
	for i := 0; i < 8 && err == nil; i++ {
		_, err = client.Put(t.Context(), fmt.Sprint(i), make([]byte, 512<<10))
	}
	if err == nil || !strings.Contains(err.Error(), "quota") {
		t.Errorf("beyond the quota, a put returned %v", err)
	}
}

func TestARejectedSettingFailsTheStartWithTheLog(t *testing.T) {
	t.Parallel()
	failsWith(t, "no_such_key", func(t testing.TB) { denginetest.Start(t, denginetest.WithSetting("store.no_such_key", "1")) })
	failsWith(t, "has exited", func(t testing.TB) { denginetest.StartNodes(t, 3, denginetest.WithSetting("store.max_bytes", "x")) })
	failsWith(t, "at least one node", func(t testing.TB) { denginetest.StartNodes(t, 0) })
}

func TestAPausedNodeEndsWithAKilledTestProcess(t *testing.T) {
	if os.Getenv(asVictim) != "" {
		cluster := denginetest.Start(t)
		cluster.Pause(t, 0)
		fmt.Println(cluster.Endpoints[0])
		<-time.After(time.Hour)
	}
	t.Parallel()
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	victim := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
	victim.Env = append(os.Environ(), asVictim+"=1", "TMPDIR="+t.TempDir())
	output, err := victim.StdoutPipe()
	if err != nil || victim.Start() != nil {
		t.Fatal("the test binary has not started", err)
	}
	address, _ := bufio.NewReader(output).ReadString('\n')
	// The system accepts connections for a paused process, and resets them when it ends.
	connection, err := net.Dial("tcp", strings.TrimSpace(address))
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	kill()
	_ = victim.Wait()
	_ = connection.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := io.ReadAll(connection); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the node has outlived the test process")
	}
}

func TestABinaryWithoutTestClustersFailsTheStartWithTheVersion(t *testing.T) {
	old := t.TempDir() + "/d-engine"
	if err := os.WriteFile(old, []byte("#!/bin/sh\necho 'unrecognized subcommand' >&2\nexit 2\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("D_ENGINE_PROGRAM", old)
	failsWith(t, "0.10.0 or later. It printed:\nunrecognized subcommand", func(t testing.TB) { denginetest.Start(t) })
}

func TestCommandsFromSeveralGoroutinesGetTheirOwnResponses(t *testing.T) {
	t.Parallel()
	cluster := denginetest.StartNodes(t, 3)
	var group sync.WaitGroup
	for node := range 3 {
		group.Go(func() {
			for range 5 {
				cluster.Kill(node)
				failsWith(t, "call Restart first", func(t testing.TB) { cluster.Pause(t, node) })
				cluster.Restart(t, node)
			}
		})
	}
	group.Wait()
	cluster.Leader(t)
}

// Records the failure of a test.
type failing struct {
	testing.TB
	message string
}

func (f *failing) Fatalf(format string, arguments ...any) {
	f.message = fmt.Sprintf(format, arguments...)
	runtime.Goexit()
}

func failsWith(t *testing.T, want string, test func(testing.TB)) {
	t.Helper()
	recorder, ended := &failing{TB: t}, make(chan struct{})
	go func() {
		defer close(ended)
		test(recorder)
	}()
	if <-ended; !strings.Contains(recorder.message, want) {
		t.Errorf("failed with %q, want %q", recorder.message, want)
	}
}

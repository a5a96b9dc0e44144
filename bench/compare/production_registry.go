package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

var registryPart = part{
	name:  "registry",
	title: "A fleet of registered instances",
	describe: func(*settings) string {
		return fmt.Sprintf("Each instance has its own client, a lease of %v and a watch. The servers share half of the cores, "+
			"and the instances the other half.\nThe leader is killed, and later all servers. Losses add up over the steps, "+
			"and instances that could not register count as failed.", registrationTTL)
	},
	measure: func(t *trial) {
		for _, instances := range t.instances {
			t.withAndWithoutTLS(func(t *trial, tls bool, suffix string) {
				measureRegistry(t, instances, tls, fmt.Sprintf("%d instances%s", instances, suffix))
			})
		}
	},
}

const (
	// The processes over which the instances are spread.
	hosts = 8
	// How long a killed leader stays down.
	leaderDowntime = 5 * time.Second
	// How long a new setting may take to reach all instances.
	pushTimeout = 30 * time.Second
	// The longest time for which a new leader of d-engine keeps a lease that is not renewed.
	longestGrace = 6 * registrationTTL
)

// The instances of one trial.
type fleet struct {
	*trial
	hosts []*process.Helper
	size  int
	label string
	// The revision at which all instances had registered.
	registeredAt int64
}

func measureRegistry(t *trial, instances int, tls bool, label string) {
	// On shared cores, the instances would starve the servers of every system.
	serverCores, instanceCores := splitCores()
	t.start(cluster.Options{TLS: tls, Launch: func(command *exec.Cmd) error { return pinned(command, serverCores).Start() }})
	defer t.stop()
	f := fleet{trial: t, size: instances, label: label}
	// Memory that a server frees after its start would hide some of the growth.
	time.Sleep(registrationTTL)
	empty := f.serverMemory()
	var registering sync.WaitGroup
	for number := range hosts {
		host := process.StartHelper(pinned(helper(hostArgument), instanceCores))
		defer host.Stop()
		f.hosts = append(f.hosts, host)
		registering.Go(func() { host.Call(assignment{t.target, (instances + number) / hosts, t.register}, &census{}) })
	}
	registering.Wait()
	f.registeredAt = f.listServices(clientv3.WithCountOnly()).Header.Revision
	time.Sleep(settleTime)

	servers, clients := f.coresUsed(registrationTTL)
	t.record(label+", at rest, CPU of the servers", report.Cores, servers, 0)
	t.record(label+", at rest, CPU of the instances", report.Cores, clients, 0)
	t.record(label+", at rest, server memory", report.Kibibytes, float64(f.serverMemory())/1024, 0)
	grown := float64(max(0, f.serverMemory()-empty)) / 1024
	t.record(label+", at rest, server memory per instance", report.Kibibytes, grown/float64(instances), 0)
	f.recordLosses("at rest")

	leader := t.leader()
	t.cluster.Members[leader].Process.Kill()
	f.observe("failover", leaderDowntime, func() { t.cluster.StartMember(leader) })
	for _, member := range t.cluster.Members {
		member.Process.Kill()
	}
	f.observe("restart", 0, t.cluster.Start)
}

// Measures the recovery from a failure that has just begun, and restarts the killed servers after the downtime.
func (f fleet) observe(step string, downtime time.Duration, restart func()) {
	began, pushed, acceptedBefore := time.Now(), make(chan struct{}), acceptedConnections()
	var took time.Duration
	var uninformed int
	go func() {
		defer close(pushed)
		uninformed = f.push()
		took = time.Since(began)
	}()
	var serversPeak, clientsPeak float64
	watchCPU := func(until time.Duration) {
		for time.Since(began) < until {
			servers, clients := f.coresUsed(time.Second)
			serversPeak, clientsPeak = max(serversPeak, servers), max(clientsPeak, clients)
		}
	}
	watchCPU(downtime)
	restart()
	watchCPU(registrationTTL)
	<-pushed
	// A lease that is no longer renewed shows as lost only after its TTL.
	watchCPU(max(took, downtime) + registrationTTL)
	if f.register {
		// Until then, the key of an instance that has not returned may still exist.
		watchCPU(max(took, downtime) + longestGrace)
	}
	label, accepted := f.label+", "+step, float64(acceptedConnections()-acceptedBefore)
	f.recordLosses(step)
	f.record(label+", until all have a new setting", report.Seconds, took.Seconds(), uninformed)
	f.recordControl(label+", connections per instance", report.Count, math.Round(10*accepted/float64(f.size))/10, 0)
	f.recordControl(label+", peak CPU of the servers", report.Cores, serversPeak, 0)
	f.recordControl(label+", peak CPU of the instances", report.Cores, clientsPeak, 0)
}

func (f fleet) recordLosses(step string) {
	found := f.census(0)
	kind, losses := "lost leases", found.Lost
	if f.register {
		// A key that was deleted and written again has a later create revision.
		original := f.listServices(clientv3.WithKeysOnly(), clientv3.WithMaxCreateRev(f.registeredAt))
		kind, losses = "deleted keys", max(0, found.Registered-len(original.Kvs))
	}
	f.recordControl(f.label+", "+step+", "+kind, report.Count, float64(losses), f.size-found.Registered)
}

func (f fleet) listServices(options ...clientv3.OpOption) (listed *clientv3.GetResponse) {
	client := f.admin(f.target.Endpoints...)
	defer client.Close()
	process.Await("the keys of the instances", func(ctx context.Context) (err error) {
		listed, err = client.Get(ctx, servicePrefix, append(options, clientv3.WithPrefix())...)
		return err
	})
	return listed
}

// Writes the setting, and waits until all instances have it. Returns how many do not after [pushTimeout].
func (f fleet) push() (uninformed int) {
	uninformed = f.size
	var revision int64
	for attempt, began := 0, time.Now(); uninformed > 0 && time.Since(began) < pushTimeout; attempt++ {
		time.Sleep(pollInterval)
		if revision == 0 {
			revision = f.writeSetting(f.target.Endpoints[attempt%cluster.Size])
		}
		if revision != 0 {
			found := f.census(revision)
			uninformed = found.Registered - found.Informed
		}
	}
	return uninformed
}

// Returns the revision of the write, or 0 if it failed. A new client has no backoff that would delay it.
func (f fleet) writeSetting(endpoint string) int64 {
	if cluster.Listens(endpoint) != nil {
		return 0
	}
	client := f.admin(endpoint)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	written, err := client.Put(ctx, settingKey, "x")
	if err != nil {
		return 0
	}
	return written.Header.Revision
}

func (f fleet) census(revision int64) (all census) {
	for _, host := range f.hosts {
		var found census
		host.Call(revision, &found)
		all = census{all.Registered + found.Registered, all.Lost + found.Lost, all.Informed + found.Informed}
	}
	return all
}

// Waits for the duration, and returns the cores that the servers and the instances have used meanwhile.
func (f fleet) coresUsed(duration time.Duration) (servers, clients float64) {
	used := func() (servers, clients time.Duration) {
		for _, member := range f.cluster.Members {
			servers += member.Process.Usage().CPU
		}
		for _, host := range f.hosts {
			clients += host.CPUTime()
		}
		return servers, clients
	}
	began := time.Now()
	serversBefore, clientsBefore := used()
	time.Sleep(duration)
	serversAfter, clientsAfter := used()
	elapsed := time.Since(began).Seconds()
	return (serversAfter - serversBefore).Seconds() / elapsed, (clientsAfter - clientsBefore).Seconds() / elapsed
}

func (f fleet) serverMemory() (bytes int64) {
	for _, member := range f.cluster.Members {
		bytes += member.Process.Usage().Anonymous
	}
	return bytes
}

// Returns how many TCP connections this network namespace has accepted so far. That counts the same for every system,
// and includes the few connections of the members and of the benchmark itself.
func acceptedConnections() int {
	text, err := os.ReadFile("/proc/net/snmp")
	process.Check(err)
	// A line with the names is followed by one with the values.
	var rows [][]string
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "Tcp:") {
			rows = append(rows, strings.Fields(line))
		}
	}
	accepted, err := strconv.Atoi(rows[1][slices.Index(rows[0], "PassiveOpens")])
	process.Check(err)
	return accepted
}

// Divides the cores that this process may use into two lists for taskset.
func splitCores() (first, second string) {
	var allowed unix.CPUSet
	process.Check(unix.SchedGetaffinity(0, &allowed))
	var numbers []string
	for core := 0; len(numbers) < allowed.Count(); core++ {
		if allowed.IsSet(core) {
			numbers = append(numbers, strconv.Itoa(core))
		}
	}
	if len(numbers) < 2 {
		process.Check(errors.New("the registry part needs at least two cores"))
	}
	return strings.Join(numbers[:len(numbers)/2], ","), strings.Join(numbers[len(numbers)/2:], ",")
}

// Changes a command so that it runs only on these cores.
func pinned(command *exec.Cmd, cores string) *exec.Cmd {
	taskset := exec.Command("taskset", append([]string{"--cpu-list", cores}, command.Args...)...)
	command.Path, command.Args, command.Err = taskset.Path, taskset.Args, taskset.Err
	return command
}

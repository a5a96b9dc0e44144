package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const describeClients = "\nEach client has its own connections and one request in flight. Gets are linearizable."

// The number of clients with TLS, and with client-side delays.
const usualClients = 64

var clientsPart = part{
	name:     "clients",
	title:    "Separate clients",
	describe: func(s *settings) string { return s.describeZones() + describeClients },
	measure: func(t *trial) {
		t.startAcrossZones(cluster.Options{})
		for _, clients := range t.clientCounts {
			measureClients(t, clients, "")
		}
		t.stop()
		if slices.Contains(t.clientCounts, usualClients) {
			t.recordThroughputWithClientDelays(usualClients)
		}
	},
}

var tlsPart = part{
	name:  "tls",
	title: "TLS and authentication",
	describe: func(s *settings) string {
		return s.describeZones() + describeClients +
			"\nWith TLS, clients also authenticate with a password, as a user with permission for one prefix."
	},
	measure: func(t *trial) {
		// The clients part runs minutes earlier, and the machine's speed can drift by more than TLS costs.
		t.startAcrossZones(cluster.Options{})
		measureClients(t, usualClients, ", plain text")
		t.stop()
		t.startAcrossZones(cluster.Options{TLS: true})
		defer t.stop()
		enableAuthentication(t)
		measureClients(t, usualClients, ", TLS")
	},
}

func measureClients(t *trial, clients int, suffix string) {
	generator := t.generator(t.system.api, clients)
	defer generator.Stop()
	for _, operation := range putAndGet {
		label := fmt.Sprintf("%s, %d clients", operation, clients)
		if clients == 1 {
			label = fmt.Sprintf("%s, 1 client", operation)
		}
		label += suffix
		result := t.runAndRecordCPU(label, generator, t.closedLoop(operation, clients))
		if clients == 1 {
			t.record(label+", median", report.Milliseconds, inMilliseconds(result.Median), result.Failed)
			continue
		}
		t.record(label+", throughput", report.Throughput, result.PerSecond, result.Failed)
		t.record(label+", p99", report.Milliseconds, inMilliseconds(result.P99), result.Failed)
	}
}

// Returns a job in which each client has one request in flight, for a key of its own.
func (t *trial) closedLoop(operation string, clients int) job {
	return job{
		Operation: operation, Prefix: keyPrefix, Keys: clients, ValueBytes: valueBytes, Callers: clients, Duration: t.duration,
	}
}

// Enables authentication, and makes later load generators authenticate as a user who is not root.
func enableAuthentication(t *trial) {
	client := t.admin(t.target.Endpoints[0])
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), process.StartTimeout)
	defer cancel()
	check := func(_ any, err error) {
		if err != nil {
			process.Check(fmt.Errorf("cannot enable authentication on %s: %w", t.system.name, err))
		}
	}
	const user = "bench"
	password := rand.Text()
	check(client.UserAdd(ctx, "root", rand.Text()))
	check(client.UserGrantRole(ctx, "root", "root"))
	check(client.RoleAdd(ctx, user))
	check(client.RoleGrantPermission(ctx, user, keyPrefix, clientv3.GetPrefixRangeEnd(keyPrefix), clientv3.PermissionType(clientv3.PermReadWrite)))
	check(client.UserAdd(ctx, user, password))
	check(client.UserGrantRole(ctx, user, user))
	check(client.AuthEnable(ctx))
	for _, endpoint := range t.target.Endpoints {
		process.Await(endpoint+" to reject anonymous requests", func(ctx context.Context) error {
			if _, err := t.readMember(ctx, endpoint, warmUpKey); err == nil {
				return fmt.Errorf("%s served a read without credentials", t.system.name)
			}
			return nil
		})
	}
	t.target.User, t.target.Password = user, password
}

package etcd

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

const (
	leadersKilled = 3
	// Changes of keys before each kill, and after the last.
	changesBetween = 200
	// How long the validator may take.
	judgement = 5 * time.Minute
)

// TestMain takes the flag -bin-dir, the folder with the `etcd` that is tested.
func TestMain(m *testing.M) {
	framework.E2eTestRunner.TestMain(m)
}

// The clients of etcd's robustness tests read, write, watch and compact three servers while one leader after another is
// killed and restarted. Then the validator of those tests checks every answer and every event: answers are
// linearizable, reads of past revisions return the state of that time, and each watch keeps etcd's guarantees.
func TestLeadersAreKilledUnderTraffic(t *testing.T) {
	// For a busy machine: clients are more patient than etcd's, and may be slow.
	traffic.RequestTimeout = time.Second
	load := traffic.KeyValueMedium
	load.MinimalQPS = 0
	profile := traffic.Profile{KeyValue: &load, Watch: &traffic.WatchDefault, Compaction: &traffic.CompactionDefault}
	for name, kind := range map[string]traffic.Traffic{"Etcd": traffic.EtcdPutDeleteLease, "Kubernetes": traffic.Kubernetes} {
		t.Run(name, func(t *testing.T) {
			log := zaptest.NewLogger(t, zaptest.Level(zap.InfoLevel))
			// With few log entries between snapshots, a restarted server often gets a snapshot.
			cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithSnapshotCount(100), e2e.WithSnapshotCatchUpEntries(100))
			require.NoError(t, err)
			defer cluster.Close()

			answers, watches := run(t, log, cluster, profile, kind)
			require.NoError(t, client.CheckEndOfTestHashKV(t.Context(), cluster))
			changes := history(t, watches)
			reports := slices.Concat(settled(answers, changes), watches)
			verdict := validate.ValidateAndReturnVisualize(
				log, validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()}, reports, requests(changes, reports), judgement,
			)
			if err := verdict.Error(); err != nil {
				keep(t, log, reports, verdict)
				t.Error(err)
			}
		})
	}
}

// run returns the requests and answers of the clients, and the events of those that watched everything, one at each
// member.
func run(
	t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster, profile traffic.Profile, kind traffic.Traffic,
) (answers, watches []report.ClientReport) {
	started, ids := time.Now(), identity.NewIDProvider()
	clients, watchers := client.NewSet(ids, started), client.NewSet(ids, started)
	defer clients.Close()
	defer watchers.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	require.NoError(t, watchFromTheStart(ctx, watchers, cluster))
	killed, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	var group errgroup.Group
	group.Go(func() error {
		return client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: log, Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	})
	group.Go(func() error {
		defer close(killed)
		err := killLeaders(ctx, t, cluster)
		if err != nil {
			cancel()
		}
		killed <- report.FailpointInjection{End: time.Since(started), Name: "leaders killed"}
		return err
	})
	group.Go(func() error {
		defer close(lastRevision)
		lastRevision <- report.OperationsMaxRevision(traffic.SimulateTraffic(ctx, t, log, cluster, profile, kind, killed, clients))
		return nil
	})
	require.NoError(t, group.Wait())
	return clients.Reports(), watchers.Reports()
}

// watchFromTheStart returns once a watch of everything exists. The others may begin after the first compaction.
func watchFromTheStart(ctx context.Context, watchers *client.ClientSet, cluster *e2e.EtcdProcessCluster) error {
	watcher, err := watchers.NewClient(cluster.EndpointsGRPC())
	if err != nil {
		return err
	}
	told := watcher.Watch(ctx, "", 2, true, true, false)
	for {
		// Lost if the server does not know the watch yet.
		if err := watcher.RequestProgress(ctx); err != nil {
			return err
		}
		select {
		case <-told:
			go func() {
				for range told {
				}
			}()
			return nil
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// killLeaders kills one leader after the other, and restarts each.
func killLeaders(ctx context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster) error {
	observer, err := clientv3.New(clientv3.Config{Endpoints: cluster.EndpointsGRPC()})
	if err != nil {
		return err
	}
	defer observer.Close()
	for range leadersKilled {
		if err := seeChanges(ctx, observer); err != nil {
			return err
		}
		leader := cluster.Procs[cluster.WaitLeader(t)]
		if err := leader.Kill(); err != nil {
			return err
		}
		if err := leader.Wait(ctx); err != nil {
			return err
		}
		if err := leader.Start(ctx); err != nil {
			return err
		}
	}
	return seeChanges(ctx, observer)
}

// seeChanges returns after enough changes.
func seeChanges(ctx context.Context, observer *clientv3.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for seen := 0; ctx.Err() == nil; {
		// The channel closes when revisions are compacted that the watch has not seen.
		for response := range observer.Watch(ctx, "", clientv3.WithPrefix()) {
			if seen += len(response.Events); seen >= changesBetween {
				return nil
			}
		}
	}
	return ctx.Err()
}

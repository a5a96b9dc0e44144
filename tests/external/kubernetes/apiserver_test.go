package kubernetes

import (
	"context"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"d-engine/tests/kubernetes/servers"
)

const (
	namespaces          = 10
	objectsPerNamespace = 300
	// Per namespace, all at the same time.
	writersPerNamespace = 2
	leadersKilled       = 3
	// Changes after each kill, which show that writing continues.
	changesAfterKill = 500
	// How long to wait for anything: long, for a busy machine.
	patience = 5 * time.Minute
)

// Three servers store the objects of a kube-apiserver, which are written and watched while one leader after another is
// killed and past revisions are compacted. Every acknowledged write is in the store, and every watch has seen it, once
// and in order. No watch ends: neither those of clients, nor those by which kube-apiserver follows the store.
func TestLeadersAreKilledUnderAnAPIServer(t *testing.T) {
	store := servers.Start(t, 3)
	etcd := store.Client(t)
	config := startAPIServer(t, store.Endpoints)
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	await(t, "the kube-apiserver to be ready", func(ctx context.Context) bool {
		return client.CoreV1().RESTClient().Get().AbsPath("/readyz").Do(ctx).Error() == nil
	})

	objects, watchers := prepare(t, client)
	stop, changes, writers := make(chan struct{}), atomic.Int64{}, sync.WaitGroup{}
	for first := range namespaces * writersPerNamespace {
		writers.Go(func() {
			// All are created first, and then changed in turn until the end.
			for ended := false; !ended; {
				for i := first; i < len(objects); i += namespaces * writersPerNamespace {
					if objects[i].doubtful != nil {
						continue
					}
					if err := objects[i].change(t.Context(), client); err != nil {
						t.Error(err)
						return
					}
					changes.Add(1)
				}
				select {
				case <-stop:
					ended = true
				default:
				}
			}
		})
	}

	await(t, "all objects to be there", func(context.Context) bool { return changes.Load() >= int64(len(objects)) })
	before := readings(t, client)
	for range leadersKilled {
		killLeader(t, store, etcd, &changes)
	}
	close(stop)
	writers.Wait()
	judge(t, client, objects, watchers)
	compareMembers(t, store)
	if after := readings(t, client); !reflect.DeepEqual(after, before) {
		t.Errorf("the kube-apiserver has lost watches: it had read %v, and now %v", before, after)
	}
	t.Logf("%d watches of the kube-apiserver have lasted", len(before))
}

// Creates the namespaces, and starts the watches: one of each, and one of all.
func prepare(t *testing.T, client kubernetes.Interface) ([]*object, []*watcher) {
	t.Helper()
	var objects []*object
	for i := range namespaces {
		namespace := fmt.Sprintf("namespace-%d", i)
		wanted := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}
		if _, err := client.CoreV1().Namespaces().Create(t.Context(), wanted, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		for j := range objectsPerNamespace {
			objects = append(objects, &object{namespace: namespace, name: fmt.Sprintf("object-%d", j)})
		}
	}
	empty, err := client.CoreV1().ConfigMaps("").List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var watchers []*watcher
	for i := range namespaces + 1 {
		namespace, last := fmt.Sprintf("namespace-%d", i), 1
		if i == namespaces {
			namespace, last = "", namespaces
		}
		watcher, err := watchMaps(t.Context(), client, namespace, empty.ResourceVersion, last)
		if err != nil {
			t.Fatal(err)
		}
		watchers = append(watchers, watcher)
	}
	return objects, watchers
}

// Kills the leader, and restarts it once writing continues. Returns when the history before that was compacted.
func killLeader(t *testing.T, store *servers.Cluster, etcd *clientv3.Client, changes *atomic.Int64) {
	t.Helper()
	leader, revision := -1, int64(0)
	await(t, "a leader", func(ctx context.Context) bool {
		for node, endpoint := range store.Endpoints {
			status, err := etcd.Status(ctx, endpoint)
			if err == nil && status.Leader == status.Header.MemberId {
				leader, revision = node, status.Header.Revision
				return true
			}
		}
		return false
	})
	store.Nodes[leader].Kill()
	before := changes.Load()
	await(t, "writing to go on", func(context.Context) bool { return changes.Load() >= before+changesAfterKill })
	store.Nodes[leader].Start(t)
	await(t, "a compaction", func(ctx context.Context) bool {
		// The kube-apiserver stores the revision up to which it has compacted in this key.
		compacted, err := etcd.Get(ctx, "compact_rev_key")
		if err != nil || len(compacted.Kvs) == 0 {
			return false
		}
		through, err := strconv.ParseInt(string(compacted.Kvs[0].Value), 10, 64)
		return err == nil && through > revision
	})
	t.Logf("server %d was killed as leader at revision %d, which is compacted", leader+1, revision)
}

// Compares the writes with what every watch has seen, and with the final objects.
func judge(t *testing.T, client kubernetes.Interface, objects []*object, watchers []*watcher) {
	t.Helper()
	for i := range namespaces {
		last := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: lastName}}
		if _, err := client.CoreV1().ConfigMaps(fmt.Sprintf("namespace-%d", i)).Create(t.Context(), last, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	for i, watcher := range watchers {
		select {
		case <-watcher.done:
		case <-time.After(patience):
			t.Fatalf("watch %d has not seen the last object", i)
		}
		if watcher.err != nil {
			t.Errorf("watch %d: %v", i, watcher.err)
		}
	}
	listed, err := client.CoreV1().ConfigMaps("").List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	there := map[string]change{}
	for _, item := range listed.Items {
		revision, err := strconv.ParseUint(item.ResourceVersion, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		there[item.Namespace+"/"+item.Name] = change{content: item.Data["content"], revision: revision}
	}
	made, doubtful := 0, 0
	for i, object := range objects {
		name := object.namespace + "/" + object.name
		made += len(object.made)
		if object.doubtful != nil {
			doubtful++
		}
		all := watchers[namespaces].seen[name]
		for _, seen := range [][]change{all, watchers[i/objectsPerNamespace].seen[name]} {
			if err := object.judge(seen); err != nil {
				t.Error(err)
			}
		}
		wanted := change{}
		if len(all) > 0 && all[len(all)-1].kind != "DELETED" {
			wanted = change{content: all[len(all)-1].content, revision: all[len(all)-1].revision}
		}
		if there[name] != wanted {
			t.Errorf("%s is %+v, but was %+v when last seen", name, there[name], wanted)
		}
	}
	t.Logf("%d changes were answered, and %d were not, of %d objects", made, doubtful, len(objects))
}

// Checks that every server has the same data.
func compareMembers(t *testing.T, store *servers.Cluster) {
	t.Helper()
	var first *clientv3.GetResponse
	for node := range store.Nodes {
		client := store.Client(t, node)
		// This linearizable read returns once the member has everything.
		current, err := client.Get(t.Context(), "/")
		if err != nil {
			t.Fatal(err)
		}
		revision := current.Header.Revision
		if first != nil {
			revision = first.Header.Revision
		}
		has, err := client.Get(t.Context(), "/registry/configmaps/",
			clientv3.WithPrefix(), clientv3.WithSerializable(), clientv3.WithRev(revision))
		if err != nil {
			t.Fatal(err)
		}
		if first == nil {
			first = has
		}
		if !reflect.DeepEqual(has.Kvs, first.Kvs) {
			t.Errorf("server %d has %d objects, and other ones than the %d of server 1", node+1, len(has.Kvs), len(first.Kvs))
		}
	}
}

// How often the kube-apiserver has listed all objects of each kind, in order to watch them from there on.
func readings(t *testing.T, client kubernetes.Interface) map[string]string {
	t.Helper()
	metrics, err := client.CoreV1().RESTClient().Get().AbsPath("/metrics").DoRaw(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	readings := map[string]string{}
	for line := range strings.Lines(string(metrics)) {
		if kind, count, found := strings.Cut(line, " "); found && strings.HasPrefix(kind, "apiserver_watch_cache_initializations_total{") {
			readings[kind] = count
		}
	}
	if len(readings) == 0 {
		t.Fatal("the kube-apiserver does not tell of its caches")
	}
	return readings
}

func await(t *testing.T, what string, done func(context.Context) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for pause := time.NewTicker(100 * time.Millisecond); !done(ctx); {
		select {
		case <-pause.C:
		case <-ctx.Done():
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

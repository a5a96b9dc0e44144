package helm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// A release in a namespace of its own, and a client of its cluster.
type release struct {
	*kubernetes
	t                     *testing.T
	helmName, name, space string
	values                object
	// The client's TLS and authentication flags.
	credentials []string
}

// Creates the namespace, which admits only pods that meet the strictest Pod Security Standard. The release is insecure
// unless the values say otherwise.
func newRelease(t *testing.T, k *kubernetes, namespace, helmName string, values object) *release {
	if values["insecure"] == nil {
		values["insecure"] = true
	}
	labels := object{"pod-security.kubernetes.io/enforce": "restricted"}
	method, path := "POST", "/api/v1/namespaces"
	if namespace == "default" {
		method, path = "PATCH", path+"/default"
	}
	check(t, k.request(method, path, object{"metadata": object{"name": namespace, "labels": labels}}, nil))
	r := &release{kubernetes: k, t: t, helmName: helmName, space: namespace, values: values}
	r.name = text(find(t, r.render(), "StatefulSet"), "metadata", "name")
	// Frees the processors for the next test.
	t.Cleanup(func() { _ = k.request("DELETE", "/apis/apps/v1/namespaces/"+namespace+"/statefulsets", nil, nil) })
	return r
}

// Runs helm with the chart and the values.
func (r *release) helm(command string, flags ...string) (string, error) {
	values := string(must(json.Marshal(r.values))(r.t))
	return r.tool("helm", values, append([]string{command, r.helmName, chart, "--namespace", r.space, "--values=-"}, flags...)...)
}

// Runs a helm command that takes no chart.
func (r *release) manage(command string, arguments ...string) {
	r.t.Helper()
	must(r.tool("helm", "", append([]string{command, "--namespace", r.space, r.helmName}, arguments...)...))(r.t)
}

// The objects of `helm template`, including the hooks.
func (r *release) render() []object {
	return r.parse(must(r.helm("template"))(r.t))
}

func (r *release) parse(manifests string) []object {
	printed := must(r.kubectl(manifests, "create", "--dry-run=client", "--validate=false", "--output=json", "--filename=-"))(r.t)
	var objects []object
	for decoder := json.NewDecoder(strings.NewReader(printed)); decoder.More(); {
		var next object
		check(r.t, decoder.Decode(&next))
		objects = append(objects, next)
	}
	return objects
}

// Applies objects, and fails on any field that the API server does not know.
func (r *release) apply(objects []object, flags ...string) {
	r.t.Helper()
	list := string(must(json.Marshal(object{"apiVersion": "v1", "kind": "List", "items": objects}))(r.t))
	arguments := []string{"apply", "--server-side", "--validate=strict", "--warnings-as-errors", "--filename=-"}
	must(r.kubectl(list, append(arguments, flags...)...))(r.t)
}

func (r *release) podName(ordinal int) string { return fmt.Sprint(r.name, "-", ordinal) }

func (r *release) pod(ordinal int) *runningPod { return r.node.pod(r.space, r.podName(ordinal)) }

// Runs d-engine as an application in another namespace would.
func (r *release) client(arguments ...string) (string, error) {
	endpoint := r.name + "-client." + r.space + ".svc:9081"
	if !slices.Contains(r.credentials, "--tls-ca") {
		endpoint = "http://" + endpoint
	}
	flags := []string{"--endpoints", endpoint, "--timeout", "60s"}
	command := exec.Command("d-engine", slices.Concat(flags, r.credentials, arguments)...)
	command.Env = []string{}
	return output(command)
}

// Runs d-engine in a pod, as `kubectl exec` would.
func (r *release) exec(ordinal int, arguments ...string) {
	r.t.Helper()
	running := r.pod(ordinal)
	c := must(r.container(running.pod, running.network))(r.t)
	c.Args = append([]string{"d-engine"}, arguments...)
	must(output(c.command()))(r.t)
}

// Waits until exactly this many pods exist, all of them are ready, and they are the voters and the only members.
func (r *release) awaitMembers(replicas int) {
	r.t.Helper()
	await(r.t, fmt.Sprint(replicas, " voters"), func() error {
		for ordinal := range 5 {
			if p := r.pod(ordinal); (p != nil) != (ordinal < replicas) || p != nil && !p.ready.Load() {
				return fmt.Errorf("pod %d is not as expected", ordinal)
			}
		}
		printed, err := r.client("member", "list")
		if err == nil && (strings.Count(printed, "voter") != replicas || strings.Contains(printed, "learner")) {
			return errors.New(printed)
		}
		return err
	})
}

// Changes the number of replicas, and checks that no remaining pod was restarted for it.
func (r *release) scale(replicas int, flags ...string) {
	r.t.Helper()
	r.t.Log("scaling to", replicas)
	identify := func(ordinal int) string { return fmt.Sprint(r.pod(ordinal).Metadata.UID, r.pod(ordinal).starts.Load()) }
	var before []string
	for ordinal := range min(replicas, r.values["replicas"].(int)) {
		before = append(before, identify(ordinal))
	}
	r.values["replicas"] = replicas
	must(r.helm("upgrade", flags...))(r.t)
	r.awaitMembers(replicas)
	for ordinal := range before {
		if identify(ordinal) != before[ordinal] {
			r.t.Fatalf("scaling to %d restarted pod %d", replicas, ordinal)
		}
	}
}

func (r *release) deleteClaim(ordinal int) {
	check(r.t, r.request("DELETE", core(r.space, "persistentvolumeclaims", "data-"+r.podName(ordinal)), nil, nil))
}

// Kills pods and deletes their volumes, and waits for their successors.
func (r *release) loseVolumes(ordinals ...int) {
	lost := map[int]*runningPod{}
	for _, ordinal := range ordinals {
		lost[ordinal] = r.pod(ordinal)
		r.deleteClaim(ordinal)
	}
	// The last first: a new first pod that found another one with data would start its node, in order to join.
	for _, ordinal := range slices.Backward(ordinals) {
		check(r.t, r.request("DELETE", core(r.space, "pods", r.podName(ordinal)), object{"gracePeriodSeconds": 0}, nil))
	}
	// Only now: while a quorum runs, a successor would replace its member.
	for _, ordinal := range ordinals {
		r.awaitSuccessor(ordinal, lost[ordinal])
	}
}

func (r *release) awaitSuccessor(ordinal int, predecessor *runningPod) {
	r.t.Helper()
	await(r.t, "a new pod", func() error {
		if p := r.pod(ordinal); p == nil || p == predecessor {
			return fmt.Errorf("pod %d has not been replaced", ordinal)
		}
		return nil
	})
}

// Restarts the first pod, and waits until it has decided not to bootstrap although it has no data.
func (r *release) awaitNoBootstrap() {
	r.t.Helper()
	r.restart(0)
	await(r.t, "the first pod to wait for its data", func() error {
		status, reason := r.pod(0).get("/ready")
		if status == http.StatusOK {
			r.t.Fatal("the lost volumes have become an empty cluster")
		}
		if health, _ := r.pod(0).get("/health"); health != http.StatusOK || !strings.Contains(reason, "existed before") {
			return errors.New(reason)
		}
		return nil
	})
}

func (r *release) restart(ordinal int) {
	r.t.Helper()
	r.awaitSuccessor(ordinal, nil)
	before := r.pod(ordinal)
	check(r.t, r.request("DELETE", core(r.space, "pods", r.podName(ordinal)), nil, nil))
	r.awaitSuccessor(ordinal, before)
}

func (r *release) awaitJob(name string) {
	r.t.Helper()
	await(r.t, "the Job "+name, func() error {
		var job struct{ Status struct{ Succeeded int } }
		if err := r.request("GET", "/apis/batch/v1/namespaces/"+r.space+"/jobs/"+name, nil, &job); err != nil || job.Status.Succeeded > 0 {
			return err
		}
		return errors.New("it has not succeeded")
	})
}

// Writes keys, each with a new client, while another client holds a lock. The returned function stops both, and returns
// the keys that were written. A request that fails, or the loss of the lock, fails the test.
func (r *release) startLoad() func() []string {
	ctx, cancel := context.WithTimeout(r.t.Context(), 10*timeout)
	var clients sync.WaitGroup
	var keys []string
	clients.Go(func() {
		for pause := time.Tick(pace); ctx.Err() == nil; <-pause {
			key := fmt.Sprintf("load/%06d", len(keys))
			if _, err := r.client("kv", "put", key, "value"); err != nil {
				r.t.Errorf("a write failed: %v", err)
				return
			}
			keys = append(keys, key)
		}
	})
	held := r.write(r.t, r.space+".held", nil)
	clients.Go(func() {
		// The command runs until the file is deleted.
		if _, err := r.client("lock", "held", "--ttl", "60s", "--", "tail", "--follow=name", held); ctx.Err() == nil {
			r.t.Errorf("the lock was lost: %v", err)
		}
	})
	stop := sync.OnceValue(func() []string {
		cancel()
		_ = os.Remove(held)
		clients.Wait()
		return keys
	})
	r.t.Cleanup(func() { stop() })
	return stop
}

func (r *release) checkKeys(written []string) {
	r.t.Helper()
	stored := strings.Fields(must(r.client("kv", "range", "--prefix", "load/", "--keys-only"))(r.t))
	if len(written) == 0 || !slices.Equal(stored, written) {
		r.t.Fatalf("%d keys were written, but %d are stored", len(written), len(stored))
	}
}

// The first object of a kind.
func find(t *testing.T, objects []object, kind string) object {
	t.Helper()
	index := slices.IndexFunc(objects, func(o object) bool { return o["kind"] == kind })
	if index < 0 {
		t.Fatalf("there is no %s", kind)
	}
	return objects[index]
}

// The value at a path of field names and list indexes, or nil.
func field(value any, path ...any) any {
	for _, step := range path {
		if name, isName := step.(string); isName {
			fields, _ := value.(object)
			value = fields[name]
		} else if items, _ := value.([]any); step.(int) < len(items) {
			value = items[step.(int)]
		} else {
			return nil
		}
	}
	return value
}

func text(value any, path ...any) string {
	found, _ := field(value, path...).(string)
	return found
}

// Package swap replaces the etcd of a kubeadm cluster with d-engine, and goes back. It needs etcd, etcdutl,
// kube-apiserver and d-engine on the PATH, and only Go's standard library.
package swap

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Three members of etcd run with the command lines of kubeadm's static pods. After a snapshot is restored and the binary
// is changed, the same command lines run d-engine: a kube-apiserver finds all its objects, a watch resumes, and a fourth
// member joins as it does under kubeadm. The same steps lead back to etcd, and with etcdutl to d-engine again.
func TestEtcdOfKubeadmIsReplaced(t *testing.T) {
	plane := newControlPlane(t)
	etcd, etcdutl, dEngine := find(t, "etcd"), find(t, "etcdutl"), find(t, "d-engine")
	plane.install(etcd)
	plane.startMember(1)
	plane.join(2)
	plane.join(3)
	plane.startAPIServer()
	plane.create("/api/v1/namespaces", "swap", nil)
	for i := range 200 {
		plane.create("/api/v1/namespaces/swap/configmaps", fmt.Sprint("map-", i), map[string]string{"n": fmt.Sprint(i)})
	}
	plane.swap("to-d-engine", dEngine, dEngine, "--continue-revisions")
	plane.swap("back-to-etcd", etcdutl, etcd)
	plane.swap("with-etcdutl", etcdutl, dEngine)

	plane.join(4)
	plane.stop(name(1))
	await(t, "a write without the first member", func() error {
		return plane.call(plane.url(4, 2379)+"/v3/kv/put", map[string][]byte{"key": []byte("joined")}, nil)
	})
}

// Saves a snapshot, restores it on three members with a tool, and starts them with another binary. The kube-apiserver
// must then have the same objects, and resume a watch.
func (p *controlPlane) swap(step, tool, binary string, flags ...string) {
	const secrets = "/api/v1/namespaces/swap/secrets"
	t := p.t
	watchFrom := p.create(secrets, step+"-first", nil)
	p.create(secrets, step+"-second", nil)
	before := p.objects()

	p.stop("kube-apiserver")
	snapshot := p.saveSnapshot()
	run(t, find(t, "etcdutl"), "snapshot", "status", snapshot)
	for n := 1; n <= 3; n++ {
		p.stop(name(n))
	}
	p.install(binary)
	for n := 1; n <= 3; n++ {
		data := p.path(name(n))
		check(t, os.RemoveAll(data))
		arguments := []string{"snapshot", "restore", snapshot, "--data-dir", data, "--name", name(n),
			"--initial-cluster", p.initialCluster(3), "--initial-advertise-peer-urls", p.url(n, 2380),
			"--initial-cluster-token", step}
		run(t, tool, append(arguments, flags...)...)
		p.startMember(n)
	}
	p.awaitMembers(3)
	// Without its watch cache, which begins at the current revision.
	p.startAPIServer("--watch-cache=false")

	after := p.objects()
	for path, object := range before {
		// When it starts, the kube-apiserver deletes its identity Lease and creates a new one, on any store.
		if object.Metadata.Labels["apiserver.kubernetes.io/identity"] == "kube-apiserver" {
			continue
		}
		// It may update its other objects, which keep their UIDs.
		isOurs := strings.Contains(path, "/swap/")
		if found := after[path]; found.Metadata.UID != object.Metadata.UID || isOurs && fmt.Sprint(found) != fmt.Sprint(object) {
			t.Errorf("%s: %s was %+v, and is %+v", step, path, object, found)
		}
	}
	t.Logf("%s: compared %d objects", step, len(before))
	if len(before) < 202 {
		t.Fatal("the objects were not listed")
	}

	p.create(secrets, step+"-third", nil)
	events, err := p.request(p.apiURL(secrets+"?watch&resourceVersion="+watchFrom), nil)
	check(t, err)
	defer events.Close()
	decoder := json.NewDecoder(events)
	for _, expected := range []string{step + "-second", step + "-third"} {
		var event struct{ Object object }
		if check(t, decoder.Decode(&event)); event.Object.Metadata.Name != expected {
			t.Fatalf("the watch delivered %+v instead of %s", event, expected)
		}
	}
}

func run(t *testing.T, binary string, arguments ...string) {
	t.Helper()
	if output, err := exec.Command(binary, arguments...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

func name(n int) string { return fmt.Sprint("cp", n) }

func (p *controlPlane) initialCluster(members int) string {
	var list []string
	for n := 1; n <= members; n++ {
		list = append(list, name(n)+"="+p.url(n, 2380))
	}
	return strings.Join(list, ",")
}

// The command line is that of getEtcdCommand in kubeadm. Each member has an address of its own in place of 127.0.0.1.
func (p *controlPlane) startMember(n int) {
	arguments := []string{
		"--advertise-client-urls=" + p.url(n, 2379),
		"--cert-file=" + p.path(name(n)+"-server.crt"),
		"--client-cert-auth=true",
		"--data-dir=" + p.path(name(n)),
		"--feature-gates=InitialCorruptCheck=true",
		"--initial-advertise-peer-urls=" + p.url(n, 2380),
		"--initial-cluster=" + p.initialCluster(n),
		"--key-file=" + p.path(name(n)+"-server.key"),
		"--listen-client-urls=" + p.url(localhost+n, 2379) + "," + p.url(n, 2379),
		"--listen-metrics-urls=http://" + p.host(localhost+n) + ":2381",
		"--listen-peer-urls=" + p.url(n, 2380),
		"--name=" + name(n),
		"--peer-cert-file=" + p.path(name(n)+"-peer.crt"),
		"--peer-client-cert-auth=true",
		"--peer-key-file=" + p.path(name(n)+"-peer.key"),
		"--peer-trusted-ca-file=" + p.path("ca.crt"),
		"--snapshot-count=10000",
		"--trusted-ca-file=" + p.path("ca.crt"),
		"--watch-progress-notify-interval=5s",
	}
	if n > 1 {
		arguments = append(arguments, "--initial-cluster-state=existing")
	}
	p.start(name(n), p.path("etcd"), arguments...)
}

type member struct {
	ID, Name             string
	PeerURLs, ClientURLs []string
	IsLearner            bool
}

// Waits until the first member lists a member with the peer URL of member n that satisfies a condition, and makes a
// request whenever it does not.
func (p *controlPlane) awaitMember(n int, condition func(member) bool, method string, request any) (found member) {
	await(p.t, name(n), func() error {
		var list struct{ Members []member }
		if err := p.call(p.url(1, 2379)+"/v3/cluster/member/list", struct{}{}, &list); err != nil {
			return err
		}
		for _, found = range list.Members {
			if found.PeerURLs[0] == p.url(n, 2380) && condition(found) {
				return nil
			}
		}
		var err error
		if request != nil {
			err = p.call(p.url(1, 2379)+"/v3/cluster/member/"+method, request, nil)
		}
		return fmt.Errorf("the members are %+v (%v)", list.Members, err)
	})
	return found
}

// As `kubeadm join --control-plane`: adds a learner, starts it, and promotes it.
func (p *controlPlane) join(n int) {
	learner := map[string]any{"peerURLs": []string{p.url(n, 2380)}, "isLearner": true}
	added := p.awaitMember(n, func(m member) bool { return m.IsLearner && m.Name == "" }, "add", learner)
	p.startMember(n)
	p.awaitMember(n, func(m member) bool { return m.Name != "" }, "", nil)
	p.awaitMember(n, func(m member) bool { return !m.IsLearner }, "promote", map[string]string{"ID": added.ID})
	p.awaitMembers(n)
}

// Waits until the members pass kubeadm's probes, and are listed with their names and URLs.
func (p *controlPlane) awaitMembers(count int) {
	for n := 1; n <= count; n++ {
		for _, probe := range []string{"/livez", "/readyz"} {
			await(p.t, probe, func() error { return p.call("http://"+p.host(localhost+n)+":2381"+probe, nil, nil) })
		}
		await(p.t, "the local URL", func() error { return p.call(p.url(localhost+n, 2379)+"/health", nil, nil) })
		p.awaitMember(n, func(m member) bool {
			return m.Name == name(n) && !m.IsLearner && slices.Equal(m.ClientURLs, []string{p.url(n, 2379)})
		}, "", nil)
	}
}

// As `etcdctl snapshot save`.
func (p *controlPlane) saveSnapshot() string {
	// A linearizable read, after which the first member has every write.
	check(p.t, p.call(p.url(1, 2379)+"/v3/kv/range", map[string][]byte{"key": []byte("any")}, nil))
	body, err := p.request(p.url(1, 2379)+"/v3/maintenance/snapshot", struct{}{})
	check(p.t, err)
	defer body.Close()
	var content []byte
	for decoder := json.NewDecoder(body); decoder.More(); {
		var piece struct{ Result struct{ Blob []byte } }
		check(p.t, decoder.Decode(&piece))
		content = append(content, piece.Result.Blob...)
	}
	check(p.t, os.WriteFile(p.path("snapshot.db"), content, 0o600))
	return p.path("snapshot.db")
}

func (p *controlPlane) apiURL(path string) string { return p.url(1, 6443) + path }

func (p *controlPlane) startAPIServer(more ...string) {
	p.start("kube-apiserver", find(p.t, "kube-apiserver"), append(more,
		"--etcd-servers="+p.url(1, 2379)+","+p.url(2, 2379)+","+p.url(3, 2379),
		"--etcd-cafile="+p.path("ca.crt"),
		"--etcd-certfile="+p.path("client.crt"),
		"--etcd-keyfile="+p.path("client.key"),
		"--bind-address="+p.host(1),
		"--advertise-address=192.0.2.1",
		"--tls-cert-file="+p.path("cp1-server.crt"),
		"--tls-private-key-file="+p.path("cp1-server.key"),
		"--client-ca-file="+p.path("ca.crt"),
		"--service-account-issuer=https://kubernetes.test",
		"--service-account-key-file="+p.path("client.key"),
		"--service-account-signing-key-file="+p.path("client.key"),
		"--service-cluster-ip-range=10.0.0.0/24",
		"--authorization-mode=RBAC",
		"--endpoint-reconciler-type=none",
	)...)
	await(p.t, "the kube-apiserver", func() error { return p.call(p.apiURL("/readyz"), nil, nil) })
}

type object struct {
	Metadata struct {
		Name, Namespace, UID, ResourceVersion string
		Labels                                map[string]string
	}
	Data any
}

// Creates an object, and returns its resource version.
func (p *controlPlane) create(collection, name string, data map[string]string) string {
	var created object
	check(p.t, p.call(p.apiURL(collection), map[string]any{"metadata": map[string]string{"name": name}, "data": data}, &created))
	return created.Metadata.ResourceVersion
}

// Every stored object of every kind, by its collection, namespace and name.
func (p *controlPlane) objects() map[string]object {
	var groups struct {
		Groups []struct{ PreferredVersion struct{ GroupVersion string } }
	}
	check(p.t, p.call(p.apiURL("/apis"), nil, &groups))
	prefixes := []string{"/api/v1"}
	for _, group := range groups.Groups {
		prefixes = append(prefixes, "/apis/"+group.PreferredVersion.GroupVersion)
	}
	objects := map[string]object{}
	for _, prefix := range prefixes {
		var kinds struct {
			Resources []struct {
				Name  string
				Verbs []string
			}
		}
		check(p.t, p.call(p.apiURL(prefix), nil, &kinds))
		for _, kind := range kinds.Resources {
			if !slices.Contains(kind.Verbs, "watch") {
				continue
			}
			var list struct{ Items []object }
			await(p.t, kind.Name, func() error { return p.call(p.apiURL(prefix+"/"+kind.Name), nil, &list) })
			for _, item := range list.Items {
				objects[strings.Join([]string{prefix, kind.Name, item.Metadata.Namespace, item.Metadata.Name}, "/")] = item
			}
		}
	}
	return objects
}

// Sends a GET request, or a POST request with a JSON body. Returns the body of a successful response.
func (p *controlPlane) request(url string, body any) (io.ReadCloser, error) {
	var response *http.Response
	var err error
	if body == nil {
		response, err = p.client.Get(url)
	} else {
		encoded, _ := json.Marshal(body)
		response, err = p.client.Post(url, "application/json", bytes.NewReader(encoded))
	}
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s: %s: %s", url, response.Status, text)
	}
	return response.Body, nil
}

// As request, and decodes the response into result, unless that is nil.
func (p *controlPlane) call(url string, body, result any) error {
	response, err := p.request(url, body)
	if err != nil {
		return err
	}
	defer response.Close()
	if result == nil {
		return nil
	}
	return json.NewDecoder(response).Decode(result)
}

func find(t *testing.T, program string) string {
	path, err := exec.LookPath(program)
	check(t, err)
	path, err = filepath.Abs(path)
	check(t, err)
	return path
}

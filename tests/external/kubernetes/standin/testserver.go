// Package testserver replaces Kubernetes' package of that name, k8s.io/apiserver/pkg/storage/etcd3/testserver, whose
// functions the storage tests use to start a server. So these tests run on d-engine.
package testserver

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"d-engine/tests/kubernetes/servers"
)

// RunEtcd returns a client of a fresh server that ends with the test. Changes that tests make to etcd's configuration
// do not concern d-engine.
func RunEtcd(t testing.TB, _ ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	client, err := kubernetes.New(clientv3.Config{Endpoints: servers.Start(t, 1).Endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	// With these, the tests count calls.
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, recorder)
	client.Kubernetes = recorder
	return client
}

package main

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

const token = "administrator"

var kubernetesSteps = []step{
	{at("kube-apiserver: create an object", 1), measureKubernetes((*kubernetes).createObject)},
	{at("kube-apiserver: create an object", 100), measureKubernetes((*kubernetes).createObject)},
	{at("kube-apiserver: list 1000 objects", 1), measureKubernetes((*kubernetes).listObjects)},
}

// A kube-apiserver has its own etcd client, so only those columns have results.
func measureKubernetes(request func(*kubernetes, context.Context) error) func(*trial, report.Point) {
	return func(t *trial, p report.Point) {
		if t.system.api != client.EtcdAPI {
			return
		}
		// It starts only now, because it puts load on the cluster even when idle.
		if t.kubernetes == nil {
			t.kubernetes = startKubernetes(t.apiServer, t.cluster.Directory, t.cluster.FreeAddress(cluster.Size, 6443), t.target.Endpoints)
		}
		operation(func(ctx context.Context, _ client.Client) error { return request(t.kubernetes, ctx) }).measure(t, p)
	}
}

// A kube-apiserver that stores its objects in one of the clusters.
type kubernetes struct {
	server  *process.Process
	url     string
	client  http.Client
	created atomic.Int64
}

func startKubernetes(binary, directory, address string, endpoints []string) *kubernetes {
	file := func(name string, content []byte) string {
		path := filepath.Join(directory, name)
		process.Check(os.WriteFile(path, content, 0o600))
		return path
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	process.Check(err)
	encoded, err := x509.MarshalECPrivateKey(key)
	process.Check(err)
	accounts := file("accounts.pem", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: encoded}))
	host, port, err := net.SplitHostPort(address)
	process.Check(err)
	command := exec.Command(binary,
		"--etcd-servers=http://"+strings.Join(endpoints, ",http://"),
		"--bind-address="+host,
		"--secure-port="+port,
		"--cert-dir="+directory,
		"--token-auth-file="+file("tokens.csv", []byte(token+",administrator,1,system:masters\n")),
		"--service-account-issuer=https://kubernetes.test",
		"--service-account-key-file="+accounts,
		"--service-account-signing-key-file="+accounts,
		"--service-cluster-ip-range=10.0.0.0/24",
		"--authorization-mode=AlwaysAllow",
		"--disable-admission-plugins=ServiceAccount",
		"--endpoint-reconciler-type=none",
	)
	server := process.StartServer(command, (*exec.Cmd).Start, filepath.Join(directory, "kube-apiserver.log"))
	k := &kubernetes{server: server, url: "https://" + address}
	// Its certificate is self-signed.
	k.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	process.Await("the kube-apiserver", func(ctx context.Context) error { return k.ask(ctx, http.MethodGet, "/readyz", "") })
	for _, namespace := range []string{"listed", "created"} {
		object := fmt.Sprintf(`{"metadata": {"name": %q}}`, namespace)
		process.Check(k.ask(context.Background(), http.MethodPost, "/api/v1/namespaces", object))
	}
	process.Check(load.Batch(context.Background(), 20, 1000, func(ctx context.Context, _ int) error { return k.create(ctx, "listed") }))
	return k
}

// Does nothing for nil.
func (k *kubernetes) stop() {
	if k != nil {
		k.server.Kill()
	}
}

func (k *kubernetes) createObject(ctx context.Context) error { return k.create(ctx, "created") }

func (k *kubernetes) listObjects(ctx context.Context) error {
	return k.ask(ctx, http.MethodGet, "/api/v1/namespaces/listed/configmaps", "")
}

func (k *kubernetes) create(ctx context.Context, namespace string) error {
	object := fmt.Sprintf(`{"metadata": {"name": "object-%d"}, "data": {"content": %q}}`, k.created.Add(1), strings.Repeat("x", valueBytes))
	return k.ask(ctx, http.MethodPost, "/api/v1/namespaces/"+namespace+"/configmaps", object)
}

func (k *kubernetes) ask(ctx context.Context, method, path, body string) error {
	request, err := http.NewRequestWithContext(ctx, method, k.url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	response, err := k.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, bytes.TrimSpace(answer))
	}
	return err
}

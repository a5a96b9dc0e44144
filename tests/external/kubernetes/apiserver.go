// Package kubernetes tests that d-engine guarantees what a kube-apiserver relies on.
package kubernetes

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"d-engine/tests/kubernetes/servers"
)

// Starts a kube-apiserver that keeps its objects in a store and compacts it every ten seconds. Returns the
// configuration of an administrator's client.
func startAPIServer(t *testing.T, endpoints []string) *rest.Config {
	t.Helper()
	directory := servers.Directory(t)
	file := func(name string, content []byte) string {
		path := filepath.Join(directory, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	encoded, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	accounts := file("accounts.pem", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: encoded}))
	const token = "administrator"

	address := servers.FreeAddress(t)
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	servers.Run(t, filepath.Join(directory, "kube-apiserver.log"), "kube-apiserver",
		"--etcd-servers="+strings.Join(endpoints, ","),
		"--etcd-compaction-interval=10s",
		"--bind-address="+host,
		"--secure-port="+port,
		"--cert-dir="+directory,
		"--token-auth-file="+file("tokens.csv", []byte(token+",administrator,1,system:masters\n")),
		"--service-account-issuer=https://kubernetes.test",
		"--service-account-key-file="+accounts,
		"--service-account-signing-key-file="+accounts,
		"--service-cluster-ip-range=10.0.0.0/24",
		"--authorization-mode=AlwaysAllow",
		// There are no nodes, and no controllers that would create accounts.
		"--disable-admission-plugins=ServiceAccount",
		"--endpoint-reconciler-type=none",
	)
	return &rest.Config{
		Host:            "https://" + address,
		BearerToken:     token,
		TLSClientConfig: rest.TLSClientConfig{Insecure: true},
		// Without a rate limit.
		QPS: -1,
	}
}

package helm

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	apiPort = "6443"
	token   = "administrator"
)

// The definitions that the API server validates the chart's custom resources against, by Go module.
var definitions = map[string][]string{
	"github.com/cert-manager/cert-manager@v1.19.1": {
		"deploy/crds/cert-manager.io_certificates.yaml",
		"deploy/crds/cert-manager.io_issuers.yaml",
	},
	"github.com/prometheus-operator/prometheus-operator@v0.86.1": {
		"example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
		"example/prometheus-operator-crd/monitoring.coreos.com_servicemonitors.yaml",
	},
}

// Downloads the definitions, which needs the machine's network, and returns their files.
func downloadDefinitions() ([]string, error) {
	var files []string
	for module, paths := range definitions {
		command := exec.Command("go", "mod", "download", "-json", module)
		// Outside of this module, whose go.sum stays as it is.
		command.Dir = os.TempDir()
		printed, err := output(command)
		var downloaded struct{ Dir string }
		if err = errors.Join(err, json.Unmarshal([]byte(printed), &downloaded)); err != nil {
			return nil, fmt.Errorf("%w\n%s", err, printed)
		}
		for _, path := range paths {
			files = append(files, filepath.Join(downloaded.Dir, path))
		}
	}
	return files, nil
}

type object = map[string]any

// A control plane with RBAC, and a node.
type kubernetes struct {
	directory string
	ca        keyPair
	client    *http.Client
	node      *kubelet
}

type keyPair struct{ certificate, key []byte }

// Without a CA, the certificate is self-signed.
func issue(ca *keyPair, template *x509.Certificate) (keyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return keyPair{}, err
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	issuer := tls.Certificate{Leaf: template, PrivateKey: key}
	if ca != nil {
		if issuer, err = tls.X509KeyPair(ca.certificate, ca.key); err != nil {
			return keyPair{}, err
		}
	}
	certificate, signing := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, &key.PublicKey, issuer.PrivateKey)
	encoded, encoding := x509.MarshalPKCS8PrivateKey(key)
	return keyPair{
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: encoded}),
	}, errors.Join(signing, encoding)
}

func newCA(t *testing.T, name string) keyPair {
	return must(issue(nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}))(t)
}

func startCluster(t *testing.T) *kubernetes {
	k := &kubernetes{directory: must(os.MkdirTemp("", "d-engine-helm-"))(t), ca: newCA(t, "kubernetes")}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the logs and the volumes are kept in %s", k.directory)
		} else {
			check(t, os.RemoveAll(k.directory))
		}
	})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(k.ca.certificate)
	k.client = &http.Client{Timeout: timeout, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	k.node = &kubelet{api: k, pods: map[string]*runningPod{}}
	startNetwork(t, k.directory, k.node.lookUp)

	server := must(issue(&k.ca, &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(gateway), net.ParseIP(gateway6)}}))(t)
	certificate, key := k.write(t, "server.crt", server.certificate), k.write(t, "server.key", server.key)
	kubeconfig := k.write(t, "kubeconfig", must(json.Marshal(object{
		"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": []object{{"name": "test", "cluster": object{
			"server": "https://" + gateway + ":" + apiPort, "certificate-authority-data": k.ca.certificate,
		}}},
		"users":    []object{{"name": "test", "user": object{"token": token}}},
		"contexts": []object{{"name": "test", "context": object{"cluster": "test", "user": "test"}}},
	}))(t))
	k.start(t, "d-engine", "server", "--dev", "--listen-address=127.0.0.1:2379")
	k.start(t, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
		"--bind-address=::", "--advertise-address="+gateway, "--secure-port="+apiPort,
		"--tls-cert-file="+certificate, "--tls-private-key-file="+key,
		"--token-auth-file="+k.write(t, "tokens.csv", []byte(token+",administrator,1,system:masters\n")),
		"--service-account-issuer=https://kubernetes.test",
		"--service-account-key-file="+certificate, "--service-account-signing-key-file="+key,
		"--service-cluster-ip-range=10.0.0.0/24", "--endpoint-reconciler-type=none", "--authorization-mode=RBAC",
		"--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
		// So that a test can delete a claim under its pod.
		"--disable-admission-plugins=StorageObjectInUseProtection")
	await(t, "the API server", func() error { return k.request("GET", "/readyz", nil, nil) })
	for _, file := range filepath.SplitList(os.Getenv(isolated)) {
		must(k.kubectl("", "create", "--filename", file))(t)
	}
	await(t, "the custom resources", func() error {
		_, err := k.kubectl("", "get", "certificates,issuers,prometheusrules,servicemonitors")
		return err
	})
	k.start(t, "kube-controller-manager", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--controllers=statefulset,job,disruption,garbagecollector,serviceaccount")
	k.node.start(t)
	return k
}

func (k *kubernetes) write(t *testing.T, name string, content []byte) string {
	path := filepath.Join(k.directory, name)
	check(t, os.WriteFile(path, content, 0o600))
	return path
}

func (k *kubernetes) start(t *testing.T, binary string, arguments ...string) {
	log := must(os.Create(filepath.Join(k.directory, binary+".log")))(t)
	defer log.Close()
	command := exec.Command(binary, arguments...)
	command.Env = append(os.Environ(), "TMPDIR="+k.directory)
	command.Stdout, command.Stderr = log, log
	check(t, command.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		// Every wait would time out from here on.
		if err := command.Wait(); t.Context().Err() == nil {
			panic(fmt.Sprintf("%s has exited (%v): see %s", binary, err, log.Name()))
		}
	}()
	t.Cleanup(func() {
		_ = command.Process.Kill()
		<-exited
	})
}

// Runs helm or kubectl against this cluster, without the user's configuration.
func (k *kubernetes) tool(binary, input string, arguments ...string) (string, error) {
	command := exec.Command(binary, append(arguments, "--kubeconfig", filepath.Join(k.directory, "kubeconfig"))...)
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + k.directory}
	command.Stdin = strings.NewReader(input)
	return output(command)
}

func (k *kubernetes) kubectl(input string, arguments ...string) (string, error) {
	return k.tool("kubectl", input, arguments...)
}

var errNotFound = errors.New("not found")

// Sends a request as an administrator. A PATCH is a merge patch. body and result may be nil.
func (k *kubernetes) request(method, path string, body, result any) error {
	var content []byte
	if body != nil {
		content, _ = json.Marshal(body)
	}
	request, err := http.NewRequest(method, "https://"+gateway+":"+apiPort+path, bytes.NewReader(content))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := k.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	content, err = io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", path, errNotFound)
	case response.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s", method, path, content)
	case err != nil || result == nil:
		return err
	}
	return json.Unmarshal(content, result)
}

// The path of an object of the core API group; without a name, of the collection.
func core(namespace, resource, name string) string {
	return strings.TrimSuffix("/api/v1/namespaces/"+namespace+"/"+resource+"/"+name, "/")
}

package swap

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

const (
	// How long to wait for anything: long, for a busy machine.
	patience = 3 * time.Minute
	// Added to the number of a member, this gives the host that stands for its 127.0.0.1.
	localhost = 100
)

// The machines of a control plane, as loopback addresses, with kubeadm's certificates for etcd.
type controlPlane struct {
	t         *testing.T
	directory string
	running   map[string]*exec.Cmd
	// With the certificate of the kube-apiserver, which is also that of an administrator.
	client *http.Client
}

func newControlPlane(t *testing.T) *controlPlane {
	p := &controlPlane{t: t, directory: t.TempDir(), running: map[string]*exec.Cmd{}}
	t.Cleanup(func() {
		for name := range p.running {
			p.stop(name)
			if log, _ := os.ReadFile(p.path(name + ".log")); t.Failed() {
				t.Logf("%s:\n%s", name, log[max(0, len(log)-4000):])
			}
		}
	})
	ca := p.issue("ca", nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: "etcd-ca"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	for n := 1; n <= 4; n++ {
		for _, use := range []string{"-server", "-peer"} {
			p.issue(name(n)+use, ca, &x509.Certificate{
				Subject:     pkix.Name{CommonName: name(n)},
				DNSNames:    []string{name(n), "localhost"},
				IPAddresses: []net.IP{net.ParseIP(p.host(n)), net.ParseIP(p.host(localhost + n)), {127, 0, 0, 1}},
				ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			})
		}
	}
	client := p.issue("client", ca, &x509.Certificate{
		Subject:     pkix.Name{CommonName: "kube-apiserver-etcd-client", Organization: []string{"system:masters"}},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{*client}}
	config.RootCAs.AddCert(ca.Leaf)
	p.client = &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: config}}
	return p
}

// Writes NAME.crt and NAME.key. Without a CA, the certificate is self-signed.
func (p *controlPlane) issue(name string, ca *tls.Certificate, template *x509.Certificate) *tls.Certificate {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	check(p.t, err)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	template.KeyUsage |= x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment
	if ca == nil {
		ca = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, &key.PublicKey, ca.PrivateKey)
	check(p.t, err)
	for extension, block := range map[string]*pem.Block{
		".crt": {Type: "CERTIFICATE", Bytes: der},
		".key": {Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)},
	} {
		check(p.t, os.WriteFile(p.path(name+extension), pem.EncodeToMemory(block), 0o600))
	}
	issued, err := tls.LoadX509KeyPair(p.path(name+".crt"), p.path(name+".key"))
	check(p.t, err)
	return &issued
}

func (p *controlPlane) path(name string) string { return filepath.Join(p.directory, name) }

// The addresses depend on the process ID, so that tests on one machine do not share any.
func (p *controlPlane) host(n int) string {
	return fmt.Sprintf("127.%d.%d.%d", 128+os.Getpid()/256%127, os.Getpid()%256, n)
}

func (p *controlPlane) url(n, port int) string { return fmt.Sprintf("https://%s:%d", p.host(n), port) }

// Makes a binary the one that is called etcd.
func (p *controlPlane) install(binary string) {
	_ = os.Remove(p.path("etcd"))
	check(p.t, os.Symlink(binary, p.path("etcd")))
}

func (p *controlPlane) start(name, binary string, arguments ...string) {
	log, err := os.Create(p.path(name + ".log"))
	check(p.t, err)
	defer log.Close()
	command := exec.Command(binary, arguments...)
	command.Stdout, command.Stderr = log, log
	// If the test is killed, its servers are killed, too.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(p.t, command.Start())
	p.running[name] = command
}

func (p *controlPlane) stop(name string) {
	_ = p.running[name].Process.Kill()
	_ = p.running[name].Wait()
	delete(p.running, name)
	p.client.CloseIdleConnections()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func await(t *testing.T, what string, attempt func() error) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for pause := time.NewTicker(200 * time.Millisecond); ; <-pause.C {
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain for %s: %v", what, err)
		}
	}
}

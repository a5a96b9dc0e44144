package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"

	"d-engine/bench/compare/internal/process"
)

const peerName = "peer.bench.test"

// Certificates holds the paths of a cluster's PEM files.
type Certificates struct {
	// CA is the certificate that clients must trust.
	CA string

	certificate, key string
}

// Creates a CA and one certificate that all members share.
func issueCertificates(directory string, hosts []net.IP) *Certificates {
	write := func(name, kind string, der []byte, err error) string {
		process.Check(err)
		path := filepath.Join(directory, name)
		process.Check(os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	caKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	process.Check(err)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	process.Check(err)
	from, until := time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "benchmark CA"}, NotBefore: from, NotAfter: until,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	member := &x509.Certificate{
		Subject: pkix.Name{CommonName: peerName}, NotBefore: from, NotAfter: until,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    []string{peerName},
		// etcd looks for a peer's source address in its certificate, and loopback connections come from 127.0.0.1.
		IPAddresses: append(hosts, net.IPv4(127, 0, 0, 1)),
	}
	var files Certificates
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, caKey.Public(), caKey)
	files.CA = write("ca.pem", "CERTIFICATE", der, err)
	der, err = x509.CreateCertificate(rand.Reader, member, ca, key.Public(), caKey)
	files.certificate = write("member.pem", "CERTIFICATE", der, err)
	der, err = x509.MarshalPKCS8PrivateKey(key)
	files.key = write("member.key", "PRIVATE KEY", der, err)
	return &files
}

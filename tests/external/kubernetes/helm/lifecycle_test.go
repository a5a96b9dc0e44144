package helm

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// Avoids needless elections on a busy machine.
var longLease = object{"raft.read_consistency.lease_duration_ms": 1000}

func commonValues(replicas int) object {
	return object{
		"replicas":       replicas,
		"config":         longLease,
		"backup":         object{"enabled": true},
		"networkPolicy":  object{"enabled": true},
		"serviceMonitor": object{"enabled": true},
		"resources":      object{"limits": object{"memory": "3Gi"}},
	}
}

func testPlain(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "plain", "d-engine", commonValues(1))
	must(r.helm("install"))(t)
	r.awaitMembers(1)
	lifecycle(r)
}

func testSecure(t *testing.T, k *kubernetes) {
	const password = "a $(secret) \"pass\": word"
	values := commonValues(3)
	values["insecure"], values["tls"] = false, object{"enabled": true}
	values["auth"] = object{"enabled": true, "existingSecret": "root", "passwordKey": "key"}
	r := newRelease(t, k, "secure", "1.a-release-with-the-longest-name-that-helm-permits-x", values)
	secret := object{"metadata": object{"name": "root"}, "stringData": object{"key": password + "\n"}}
	check(t, k.request("POST", core(r.space, "secrets", ""), secret, nil))
	r.credentials = []string{"--tls-ca", k.write(t, "members.crt", issueCertificate(r).certificate)}

	must(r.helm("install", "--wait"))(t)
	if _, err := r.client("kv", "put", "key", "value"); err == nil || !strings.Contains(err.Error(), "Unauthenticated") {
		t.Fatalf("a client without credentials was not denied: %v", err)
	}
	r.credentials = append(r.credentials, "--user", "root", "--password-file", k.write(t, "password", []byte(password)))
	r.awaitMembers(3)
	lifecycle(r)
}

// Does what cert-manager would do with the members' Certificate, and returns the CA.
func issueCertificate(r *release) keyPair {
	objects := r.render()
	slices.Reverse(objects)
	var spec struct {
		SecretName       string
		DNSNames, Usages []string
	}
	check(r.t, json.Unmarshal(must(json.Marshal(find(r.t, objects, "Certificate")["spec"]))(r.t), &spec))
	template := &x509.Certificate{DNSNames: spec.DNSNames}
	for usage, extended := range map[string]x509.ExtKeyUsage{"server auth": x509.ExtKeyUsageServerAuth, "client auth": x509.ExtKeyUsageClientAuth} {
		if slices.Contains(spec.Usages, usage) {
			template.ExtKeyUsage = append(template.ExtKeyUsage, extended)
		}
	}
	ca := newCA(r.t, "members")
	issued := must(issue(&ca, template))(r.t)
	data := object{"ca.crt": ca.certificate, "tls.crt": issued.certificate, "tls.key": issued.key}
	check(r.t, r.request("POST", core(r.space, "secrets", ""), object{"metadata": object{"name": spec.SecretName}, "data": data}, nil))
	return ca
}

func lifecycle(r *release) {
	t := r.t
	if _, metrics := r.pod(0).get("/metrics"); !strings.Contains(metrics, fmt.Sprintln("d_engine_store_max_bytes", (3<<30-400<<20)/3)) {
		t.Error("the quota does not follow the sizing guide")
	}
	r.exec(0, "status")
	stopLoad := r.startLoad()
	r.scale(3)
	r.scale(5, "--wait")
	must(r.client("member", "transfer", "5"))(t)
	r.scale(3)

	for ordinal := range 3 {
		t.Log("losing the volume of pod", ordinal)
		r.loseVolumes(ordinal)
		r.awaitMembers(3)
	}

	t.Log("upgrading")
	before := r.pod(0)
	r.values["config"] = object{"raft": object{"read_consistency.lease_duration_ms": 1200}}
	must(r.helm("upgrade", "--wait"))(t)
	r.awaitSuccessor(0, before)
	r.awaitMembers(3)

	// The last two pods still have the volumes of removed members.
	r.scale(5, "--wait")
	t.Log("rolling back to 3")
	r.manage("rollback")
	r.values["replicas"] = 3
	r.awaitMembers(3)
	must(r.client("member", "transfer", "3"))(t)
	r.scale(1, "--wait")
	r.scale(3)
	written := stopLoad()
	t.Log(len(written), "keys were written")
	r.checkKeys(written)

	t.Log("reinstalling over the volumes, of which the first is lost")
	uninstall(r)
	r.deleteClaim(0)
	must(r.helm("install", "--wait"))(t)
	r.awaitMembers(3)
	r.checkKeys(written)

	t.Log("losing all volumes")
	r.loseVolumes(0, 1, 2)
	r.awaitNoBootstrap()
	if _, err := r.helm("upgrade", "--set", "jobs.hookDeadline=2s"); err == nil {
		t.Fatal("the upgrade of a lost cluster succeeded")
	}
	r.manage("rollback", "1", "--no-hooks")
	r.awaitNoBootstrap()
}

func uninstall(r *release) {
	r.manage("uninstall", "--wait")
	r.awaitUninstalled()
}

func (r *release) awaitUninstalled() {
	await(r.t, "the pods and the record to be deleted", func() error {
		paths := []string{core(r.space, "configmaps", r.name+"-cluster")}
		for ordinal := range 3 {
			paths = append(paths, core(r.space, "pods", r.podName(ordinal)))
		}
		for _, path := range paths {
			if err := r.request("GET", path, nil, nil); !errors.Is(err, errNotFound) {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
		return nil
	})
}

// The last two volumes are a quorum of the cluster of an earlier release.
func testTwoClusters(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "two-clusters", "db", object{"replicas": 3, "config": longLease})
	must(r.helm("install", "--wait"))(t)
	must(r.client("kv", "put", "load/old", "value"))(t)
	uninstall(r)
	r.deleteClaim(0)
	r.values["replicas"] = 1
	must(r.helm("install", "--wait"))(t)
	r.awaitMembers(1)
	must(r.client("kv", "put", "load/new", "value"))(t)

	r.values["replicas"] = 3
	must(r.helm("upgrade", "--no-hooks"))(t)
	for ordinal := 1; ordinal < 3; ordinal++ {
		r.awaitSuccessor(ordinal, nil)
		await(t, "a pod to reject its volume", func() error {
			status, reason := r.pod(ordinal).get("/ready")
			if status == http.StatusOK {
				t.Fatal("the earlier cluster is ready beside the new one")
			}
			if !strings.Contains(reason, "this pod does not start") {
				return errors.New(reason)
			}
			return nil
		})
	}
	r.checkKeys([]string{"load/new"})

	t.Log("returning to the earlier cluster, as the documentation says")
	first := r.pod(0)
	must(r.kubectl("", "delete", "pvc/data-"+r.podName(0), "pod/"+r.podName(0), "--namespace", r.space))(t)
	r.awaitSuccessor(0, first)
	must(r.kubectl("", "delete", "configmap", r.name+"-cluster", "--namespace", r.space))(t)
	r.awaitMembers(3)
	r.checkKeys([]string{"load/old"})
}

// As Argo CD does, every sync renders the chart as for an installation, and runs all hooks. The cluster has one pod, and
// authentication without TLS.
func testTemplate(t *testing.T, k *kubernetes) {
	values := object{"replicas": 1, "config": longLease, "auth": object{"enabled": true, "existingSecret": "root"}}
	r := newRelease(t, k, "template", "db", values)
	phase := func(event string) []object {
		return slices.DeleteFunc(r.render(), func(o object) bool {
			events := text(o, "metadata", "annotations", "helm.sh/hook")
			return (events == "") != (event == "") || !strings.Contains(events, event)
		})
	}
	runHook := func(event string) {
		hook := phase(event)
		name := text(hook[0], "metadata", "name")
		r.apply(hook)
		r.awaitJob(name)
		must(k.kubectl("", "delete", "job", name, "--namespace", r.space))(t)
	}
	sync := func() {
		runHook("pre-upgrade")
		r.apply(append(phase(""), object{
			"apiVersion": "v1", "kind": "Secret", "metadata": object{"name": "root", "namespace": r.space},
			"stringData": object{"password": "secret"},
		}))
	}
	r.credentials = []string{"--user", "root", "--password-file", k.write(t, "template.password", []byte("secret"))}
	for _, replicas := range []int{1, 3, 1} {
		values["replicas"] = replicas
		sync()
		runHook("post-upgrade")
		r.awaitMembers(replicas)
	}

	must(r.client("kv", "put", "key", "value"))(t)
	must(r.client("auth", "disable"))(t)
	runHook("post-upgrade")
	if status := must(r.client("auth", "status"))(t); !strings.Contains(status, "is enabled") {
		t.Fatalf("the hook has not enabled authentication in an existing cluster: %s", status)
	}

	r.loseVolumes(0)
	sync()
	r.awaitNoBootstrap()

	check(t, k.request("DELETE", core(r.space, "configmaps", r.name+"-cluster"), nil, nil))
	r.awaitMembers(1)
	if count := must(r.client("kv", "range", "--count-only"))(t); count != "0\n" {
		t.Fatalf("the new cluster has %s keys", count)
	}
}

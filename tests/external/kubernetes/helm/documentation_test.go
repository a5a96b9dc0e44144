package helm

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Runs every command of the page about Kubernetes as it is written, except those that the stage `kubelet` covers.
func testDocumentation(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "default", "d-engine", object{})
	p := readPage(r)
	p.leaveOut("Installing", "podman")
	p.leaveOut("Backups", "create job")
	p.leaveOut("A temporary pod", "create")
	p.leaveOut("All volumes are lost", ">backup.snapshot", "snapshot restore")
	p.run("Installing", "init --kubernetes", "--install")
	checkCertificatesOfInit(p)
	startOver(p)
	keys := []string{"load/key"}
	must(r.client("kv", "put", keys[0], "value"))(t)
	for _, step := range []func(*page){scaleWithoutHooks, replaceVolumes} {
		step(p)
		r.awaitMembers(3)
		r.checkKeys(keys)
		r.awaitProtectedClaims()
	}
	p.run("Scaling", "replicas=5", "member list")
	p.run("Upgrading and uninstalling", "helm upgrade")
	r.awaitMembers(5)
	if claims := p.run("Argo CD and Flux", "get pvc"); !strings.Contains(claims, "Prune=false") {
		t.Errorf("the claims are\n%s", claims)
	}
	uninstallAndDelete(p)
	runKustomize(p)
	secureRunningCluster(p)
	uninstallAndDelete(p)
	p.checkAllHaveRun()
}

func uninstallAndDelete(p *page) {
	p.run("Upgrading and uninstalling", "helm uninstall")
	p.awaitUninstalled()
	p.run("Upgrading and uninstalling", "delete pvc")
}

// Only the administrator has access, also within a pod. Leaves the client with the administrator's certificate.
func checkCertificatesOfInit(p *page) {
	flags := func(name string) []string {
		file := func(file string) string { return filepath.Join(p.workDirectory, "cluster", name, file) }
		return []string{"--tls-ca", file("peer-ca.pem"), "--tls-cert", file("cert.pem"), "--tls-key", file("key.pem")}
	}
	must(p.shell("[ -d cluster/shop ] || d-engine cert client shop"))(p.t)
	p.credentials = flags("shop")
	if _, err := p.client("kv", "get", "key"); !strings.Contains(fmt.Sprint(err), "may not") {
		p.t.Fatalf("a client without permissions was not denied: %v", err)
	}
	anonymous := "kubectl exec d-engine-0 -- env -u D_ENGINE_TLS_CERT -u D_ENGINE_TLS_KEY d-engine kv put key value"
	if _, err := p.shell(anonymous); !strings.Contains(fmt.Sprint(err), "certificate") {
		p.t.Fatalf("a client in the pod needs no certificate: %v", err)
	}
	p.credentials = flags("admin")
	p.awaitMembers(3)
}

// Starts an open cluster from the manifests, and secures it with the Secret of `init`. Then deletes both.
func runKustomize(p *page) {
	const section = "Kustomize"
	manifests := filepath.Join(p.workDirectory, "deploy/kubernetes")
	chooseComponents(p.t, manifests, "insecure")
	p.run(section, "kubectl wait")
	await(p.t, "the data directory", func() error {
		_, err := p.shell(p.take(section, "new-cluster"))
		return err
	})
	p.run(section, "member list")
	p.credentials = nil
	stopLoad := p.startLoad()
	chooseComponents(p.t, manifests, "init", "allow-plain")
	p.run(section, "--timeout 10m")
	written := stopLoad()
	chooseComponents(p.t, manifests, "init")
	p.run(section, "--timeout 10m")
	checkCertificatesOfInit(p)
	p.checkKeys(written)
	must(p.shell("kubectl delete --kustomize deploy/kubernetes; kubectl delete pvc --all; kubectl delete secret d-engine-tls"))(p.t)
	p.awaitUninstalled()
}

const upgrade = "helm upgrade d-engine deploy/helm --reuse-values "

// Loses the quorum as a selective sync of Argo CD does, and scales back.
func scaleWithoutHooks(p *page) {
	must(p.shell(upgrade + "--no-hooks --set replicas=1"))(p.t)
	await(p.t, "status to show the remaining member", func() error {
		if addresses := p.node.lookUp("d-engine-client.default.svc.cluster.local"); len(addresses) > 0 {
			return fmt.Errorf("the client Service still has %v", addresses)
		}
		printed, err := p.shell("kubectl exec d-engine-0 -- d-engine status")
		if !regexp.MustCompile(`(?m)^\W*1 .*not ready`).MatchString(printed) {
			return fmt.Errorf("%s%w", printed, err)
		}
		return nil
	})
	p.run("Recovery", "get pods")
	must(p.shell(upgrade + "--no-hooks --set replicas=3"))(p.t)
}

// With one cluster, the commands for two clusters only replace a member: see testTwoClusters.
func replaceVolumes(p *page) {
	for _, section := range []string{"A lost volume", "Volumes of two clusters"} {
		before := p.pod(1)
		p.run(section, "delete pvc")
		p.awaitSuccessor(1, before)
		p.awaitMembers(3)
	}
	p.run("Volumes of two clusters", "delete configmap")
}

// Loses all volumes, and bootstraps an empty cluster.
func startOver(p *page) {
	const section = "All volumes are lost"
	p.awaitMembers(3)
	// Unlike a backup, etcd's format needs a temporary file.
	must(p.client("snapshot", "save", filepath.Join(p.workDirectory, "etcd.db"), "--format", "etcd"))(p.t)
	must(p.shell("kubectl exec --stdin d-engine-0 -- d-engine snapshot restore - --data-dir /var/lib/d-engine/other " +
		"--node-id 1 --address d-engine-0.d-engine.default.svc:9081 <etcd.db"))(p.t)

	p.run(section, "delete statefulset")
	p.awaitNoBootstrap()
	for hook, replicas := range map[string]int{"scale-down": 1, "reconcile": 3} {
		_, err := p.shell(fmt.Sprint(upgrade, "--set jobs.hookDeadline=1s,replicas=", replicas))
		if log := p.run("When a hook fails", hook); err == nil || !strings.Contains(log, "not done after") {
			p.t.Fatalf("the hook %s has not failed: %s", hook, log)
		}
	}
	p.run(section, "delete configmap")
	p.awaitMembers(3)
	p.run(section, "helm upgrade")
}

func secureRunningCluster(p *page) {
	const section = "Securing a running cluster"
	p.credentials = nil
	must(p.helm("install", "--wait"))(p.t)
	must(p.client("kv", "put", "load/key", "value"))(p.t)
	p.values["tls"] = object{"enabled": true}
	ca := p.write(p.t, "default.crt", issueCertificate(p.release).certificate)
	p.run(section, "allow_plain=true")
	p.awaitMembers(3)
	p.credentials = []string{"--tls-ca", ca}
	p.run(section, "allow_plain=false")
	if log := string(must(os.ReadFile(p.pod(0).log))(p.t)); strings.Contains(log, "can read the private key") {
		p.t.Errorf("the pod warns about the mode of its key:\n%s", log)
	}

	password := filepath.Join(p.workDirectory, "root.password")
	check(p.t, os.WriteFile(password, []byte("secret\n"), 0o600))
	p.run("The root user", "create secret")
	if _, err := p.client("kv", "put", "key", "value"); err == nil || !strings.Contains(err.Error(), "Unauthenticated") {
		p.t.Fatalf("a client without credentials was not denied: %v", err)
	}
	p.credentials = append(p.credentials, "--user", "root", "--password-file", password)
	p.run(section, "insecure=false")
	p.awaitMembers(3)
	p.checkKeys([]string{"load/key"})
}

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
	p.leaveOut("Kustomize", "kubectl wait", "new-cluster", "member list", "--timeout 10m")
	p.run("Installing", "--install")
	startOver(p)
	keys := []string{"load/key"}
	must(r.client("kv", "put", keys[0], "value"))(t)
	for _, step := range []func(*page){scaleWithoutHooks, replaceVolumes, secureRunningCluster} {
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
	p.run("Upgrading and uninstalling", "helm uninstall")
	r.awaitUninstalled()
	p.run("Upgrading and uninstalling", "delete pvc")
	p.checkAllHaveRun()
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
	p.values["tls"] = object{"enabled": true}
	ca := p.write(p.t, "default.crt", issueCertificate(p.release).certificate)
	p.run("TLS", "allow_plain=true")
	p.awaitMembers(3)
	p.credentials = []string{"--tls-ca", ca}
	p.run("TLS", "allow_plain=false")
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
}

package helm

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// 0.4.0, the first release with a chart.
const releasedCommit = "795dfbb8"

// The upgrade changes no immutable field, needs no new value but `insecure`, and protects the claims that exist.
func testReleasedChart(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "released", "db", object{})
	archive := filepath.Join(t.TempDir(), "chart.tgz")
	must(output(exec.Command("git", "-C", "../../../..", "archive", "--prefix=chart/", "--output", archive, releasedCommit+":deploy/helm")))(t)
	// The pods run today's binary.
	r.manage("install", archive, "--set", "replicas=1,backup.enabled=true", "--set-json", `extraEnv=[{"name":"D_ENGINE_INSECURE","value":"true"}]`)
	r.awaitMembers(1)
	must(r.client("kv", "put", "load/key", "value"))(t)
	// As after scaling down: no pod uses this claim.
	check(t, k.request("POST", core(r.space, "persistentvolumeclaims", ""), object{
		"metadata": object{"name": "data-" + r.podName(8)},
		"spec":     field(find(t, r.render(), "StatefulSet"), "spec", "volumeClaimTemplates", 0, "spec"),
	}, nil))

	before := r.pod(0)
	for _, values := range []string{"--reuse-values", "--reset-then-reuse-values", "--reset-values"} {
		_, err := k.tool("helm", "", "upgrade", r.helmName, chart, "--namespace", r.space, values)
		if !strings.Contains(fmt.Sprint(err), "insecure=true") || r.pod(0) != before {
			t.Fatalf("%s has upgraded an open release: %v", values, err)
		}
	}
	must(r.helm("upgrade", "--reuse-values", "--wait", "--set", "resources.limits.memory=1Gi"))(t)
	r.awaitSuccessor(0, before)
	r.awaitMembers(1)
	r.checkKeys([]string{"load/key"})
	r.awaitProtectedClaims()
}

// Waits until Argo CD would neither prune nor delete any claim of the namespace.
func (r *release) awaitProtectedClaims() {
	r.t.Helper()
	await(r.t, "the annotations of the claims", func() error {
		var claims struct{ Items []object }
		if err := r.request("GET", core(r.space, "persistentvolumeclaims", ""), nil, &claims); err != nil || len(claims.Items) == 0 {
			return fmt.Errorf("there are no claims: %w", err)
		}
		for _, claim := range claims.Items {
			annotations := field(claim, "metadata", "annotations")
			if text(annotations, "argocd.argoproj.io/sync-options") != "Prune=false,Delete=false" ||
				text(annotations, "argocd.argoproj.io/compare-options") != "IgnoreExtraneous" {
				return fmt.Errorf("%s has %v", text(claim, "metadata", "name"), annotations)
			}
		}
		return nil
	})
}

func testIPv6(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, ipv6Namespace, "db", object{"config": longLease})
	must(r.helm("install"))(t)
	r.awaitMembers(3)
	r.exec(1, "kv", "put", "load/key", "value", "--timeout", "60s")
	r.checkKeys([]string{"load/key"})
}

// The API server enforces the permissions for owner references, as OpenShift's does.
func testOwnerReference(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "owner", "db", object{"replicas": 1})
	must(r.helm("install"))(t)
	path := core(r.space, "configmaps", r.name+"-cluster")
	check(t, k.request("PATCH", path, object{"metadata": object{"ownerReferences": nil}}, nil))
	must(r.helm("upgrade"))(t)
	var record object
	check(t, k.request("GET", path, nil, &record))
	if owner := text(record, "metadata", "ownerReferences", 0, "name"); owner != r.name {
		t.Errorf("the owner is %q", owner)
	}
}

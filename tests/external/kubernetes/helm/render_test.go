package helm

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func testValues(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "123", "true", object{})
	must(k.tool("helm", "", "lint", "--strict", chart))(t)
	names := map[string]bool{}
	long := strings.Repeat("x", 52)
	for name, values := range map[string]object{
		"true":     {"resources": nil, "zoneSpread": "none", "nodeSpread": "none", "podDisruptionBudget": object{"enabled": false}},
		"d-engine": {"zoneSpread": "required", "nodeSpread": "required", "replicas": 9, "leaderPriorities": []int{2, 0}},
		"0.1": {
			"tls":           object{"enabled": true, "existingSecret": "1", "clientAuth": "required", "clientCASecret": "2"},
			"backup":        object{"enabled": true, "existingClaim": "3"},
			"networkPolicy": object{"enabled": true, "clients": []object{}, "monitoring": []object{}},
			"image":         object{"tag": 20260101, "pullSecrets": []string{"4"}},
		},
		long + "a": {
			"tls":            object{"enabled": true},
			"auth":           object{"enabled": true, "existingSecret": "no", "passwordKey": "5"},
			"backup":         object{"enabled": true, "className": "6"},
			"serviceMonitor": object{"enabled": true, "labels": object{"release": "7"}},
			"storage":        object{"className": "8"},
		},
		long + "b": {
			"tls":               object{"enabled": true, "certManager": object{"issuerRef": object{"name": "9", "kind": "ClusterIssuer"}}},
			"tolerations":       []object{{"operator": "Exists"}},
			"nodeSelector":      object{"disk": "true"},
			"extraEnv":          []object{{"name": "D_ENGINE_LOG", "value": "debug"}},
			"extraVolumes":      []object{{"name": "keys", "configMap": object{"name": "keys"}}},
			"extraVolumeMounts": []object{{"name": "keys", "mountPath": "/keys"}},
		},
	} {
		r.helmName, r.values, values["insecure"] = name, values, true
		objects := r.render()
		r.apply(objects, "--dry-run=server")
		names[text(find(t, objects, "StatefulSet"), "metadata", "name")] = true
	}
	if len(names) != 5 {
		t.Errorf("two releases share a name: %v", names)
	}
}

func testChoice(t *testing.T, k *kubernetes) {
	const credentials = "--set=tls.enabled=true,tls.clientAuth=required"
	for flags, renders := range map[string]bool{
		"":                       false,
		"--set=tls.enabled=true": false,
		"--set=tls.enabled=true,tls.clientAuth=optional":                 false,
		"--set=tls.clientAuth=required":                                  false,
		"--set=auth.enabled=true,auth.existingSecret=a":                  false,
		"--set=insecure=true":                                            true,
		credentials:                                                      true,
		"--set=tls.enabled=true,auth.enabled=true,auth.existingSecret=a": true,
		// A cluster without cert-manager.
		credentials + " --api-versions=apps/v1/StatefulSet":                      false,
		credentials + ",tls.existingSecret=a --api-versions=apps/v1/StatefulSet": true,
	} {
		manifests, err := k.tool("helm", "", append([]string{"template", "db", chart}, strings.Fields(flags)...)...)
		namesTheWays := err != nil && strings.Contains(err.Error(), "d-engine init --kubernetes db-d-engine.default") &&
			strings.Contains(err.Error(), "cert-manager") && strings.Contains(err.Error(), "insecure=true")
		if renders && err != nil || !renders && !namesTheWays {
			t.Errorf("%q: %v", flags, err)
		}
		if strings.Contains(manifests, "D_ENGINE_INSECURE") != (flags == "--set=insecure=true") {
			t.Errorf("%q: D_ENGINE_INSECURE is wrong in\n%s", flags, manifests)
		}
	}
	if _, err := k.kubectl("", "kustomize", manifestDirectory); !strings.Contains(fmt.Sprint(err), "init-OR-cert-manager-OR-insecure") {
		t.Errorf("Kustomize: %v", err)
	}
}

const manifestDirectory = "../../../../deploy/kubernetes"

// Sets the components of a copy of the manifests.
func chooseComponents(t *testing.T, directory string, components ...string) {
	original := must(os.ReadFile(filepath.Join(manifestDirectory, "kustomization.yaml")))(t)
	chosen := regexp.MustCompile("CHOOSE.*").ReplaceAll(original, []byte(strings.Join(components, "\n  - ")))
	check(t, os.WriteFile(filepath.Join(directory, "kustomization.yaml"), chosen, 0o600))
}

func testQuoting(t *testing.T, k *kubernetes) {
	const typed = "a: \"b\" # {{ .c }}\n- $(POD_NAME) \\ é"
	r := newRelease(t, k, "quoting", "db", object{
		"podAnnotations":    object{"note": typed},
		"podLabels":         object{"app.kubernetes.io/component": "other"},
		"priorityClassName": typed,
		"config":            object{"access.jwt_audience": typed, "store": object{"max_bytes": 5_000_000_000}},
	})
	template := field(find(t, r.render(), "StatefulSet"), "spec", "template")
	environment := map[string]string{}
	for _, variable := range field(template, "spec", "containers", 0, "env").([]any) {
		environment[text(variable, "name")] = text(variable, "value")
	}
	for _, pair := range [][2]string{
		{text(template, "metadata", "annotations", "note"), typed},
		{text(template, "metadata", "labels", "app.kubernetes.io/component"), "server"},
		{text(template, "spec", "priorityClassName"), typed},
		{environment["D_ENGINE__ACCESS__JWT_AUDIENCE"], strings.ReplaceAll(typed, "$", "$$")},
		{environment["D_ENGINE__STORE__MAX_BYTES"], "5000000000"},
	} {
		if pair[0] != pair[1] {
			t.Errorf("%q became %q", pair[1], pair[0])
		}
	}
}

func testSchema(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "schema", "db", object{})
	for setting, named := range map[string]string{
		"replicas=0": "replicas", "replicas=2": "replicas", "replicaCount=3": "replicaCount", "backup.keep=14": "keep",
		"auth.enabled=true": "existingSecret", "storage.size=10GB": "size", "fullnameOverride=A.b": "fullnameOverride",
	} {
		_, err := r.helm("template", "--set", setting)
		if _, reason, _ := strings.Cut(fmt.Sprint(err), "schema(s)"); !strings.Contains(reason, named) {
			t.Errorf("%s: %v", setting, err)
		}
	}
}

func testMemoryRequest(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "memory", "db", object{})
	for limit, wanted := range map[any]any{"512Mi": "512Mi", "1.5Gi": "1.5Gi", "2G": "2G", 1e9: 1e9, "3000Mi": "2Gi", nil: "2Gi"} {
		r.values["resources"] = object{"limits": object{"memory": limit}}
		container := field(find(t, r.render(), "StatefulSet"), "spec", "template", "spec", "containers", 0)
		if request := field(container, "resources", "requests", "memory"); request != wanted {
			t.Errorf("with a limit of %v, the request is %v", limit, request)
		}
	}
}

func testSecretMode(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "mode", "db", object{"tls": object{"enabled": true}, "podSecurityContext": object{"fsGroup": nil}})
	for api, wanted := range map[string]float64{"v1": 0o444, "security.openshift.io/v1": 0o440} {
		set := find(t, r.parse(must(r.helm("template", "--api-versions", api))(t)), "StatefulSet")
		if mode := field(set, "spec", "template", "spec", "volumes", 0, "secret", "defaultMode"); mode != wanted {
			t.Errorf("with %s, the mode is %v", api, mode)
		}
	}
}

func testAppProtocol(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "protocol", "db", object{})
	for enabled, wanted := range map[string]int{"true": 2, "false": 0} {
		manifests := must(r.helm("template", "--set=tls.enabled="+enabled))(t)
		if found := strings.Count(manifests, "port: 9081\n      appProtocol: tls\n"); found != wanted {
			t.Errorf("with tls.enabled=%s, %d Services declare TLS", enabled, found)
		}
	}
}

// Also shows that the chart's archive contains the alerts, and not a link to them.
func testAlerts(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "alerts", "db", object{})
	_, archive, _ := strings.Cut(must(k.tool("helm", "", "package", chart, "--destination", t.TempDir()))(t), "saved it to: ")
	manifests := must(k.tool("helm", "", "template", "db", strings.TrimSpace(archive), "--namespace=alerts", "--set=insecure=true,serviceMonitor.enabled=true"))(t)
	rules := field(find(t, r.parse(manifests), "PrometheusRule"), "spec", "groups", 0, "rules").([]any)
	source := string(must(os.ReadFile("../../../../deploy/monitoring/alerts.yaml"))(t))
	if len(rules) != strings.Count(source, "- alert: ") {
		t.Errorf("the chart has %d rules", len(rules))
	}
	const scope = `,namespace="alerts",service="db-d-engine"`
	for _, rule := range rules {
		expression := text(rule, "expr")
		isScoped := strings.Count(expression, scope) == strings.Count(expression, "job=")
		if !isScoped || !strings.Contains(source, "expr: "+strings.ReplaceAll(expression, scope, "")+"\n") {
			t.Errorf("the expression is %s", expression)
		}
		if summary := text(rule, "annotations", "summary"); !strings.Contains(source, summary) {
			t.Errorf("the summary is %s", summary)
		}
	}
}

// Both describe the same pod and the same Services. They differ in labels, in the memory limit, and in how the
// cluster is bootstrapped.
func testKustomize(t *testing.T, k *kubernetes) {
	r := newRelease(t, k, "kustomize", "d-engine", object{})
	build := func(components ...string) []object {
		directory := t.TempDir()
		check(t, os.CopyFS(directory, os.DirFS(manifestDirectory)))
		chooseComponents(t, directory, components...)
		manifests := r.parse(must(k.kubectl("", "kustomize", directory))(t))
		r.apply(manifests, "--dry-run=server")
		return manifests
	}
	build("init", "allow-plain")
	compareWithChart(r, build("insecure"))
	r.values = object{"tls": object{"enabled": true, "clientAuth": "required"}}
	compareWithChart(r, build("cert-manager"))
}

func compareWithChart(r *release, manifests []object) {
	t := r.t
	rendered := map[string]object{}
	identify := func(o object) string { return text(o, "kind") + " " + text(o, "metadata", "name") }
	for _, o := range r.render() {
		rendered[identify(o)] = o
	}
	for _, manifest := range manifests {
		ours, theirs := sharedFields(rendered[identify(manifest)]["spec"]), sharedFields(manifest["spec"])
		if !reflect.DeepEqual(ours, theirs) {
			t.Errorf("%s: the chart has\n%v\nand Kustomize has\n%v", identify(manifest), ours, theirs)
		}
	}
	list := func(set object, name string) []any {
		return field(set, "spec", "template", "spec", "containers", 0, name).([]any)
	}
	inChart := slices.ContainsFunc(list(rendered["StatefulSet d-engine"], "env"), func(variable any) bool {
		return text(variable, "name") == "D_ENGINE__CLUSTER__SELF_REPLACEMENT" && text(variable, "value") == "true"
	})
	if !inChart || !slices.Contains(list(find(t, manifests, "StatefulSet"), "args"), any("--self-replacement")) {
		t.Error("the chart and Kustomize do not both enable self-replacement")
	}
}

// Returns a copy without the fields that may differ, at any depth. A field that is added later must be the same.
func sharedFields(value any) any {
	mayDiffer := []string{
		"apiVersion", "kind", "labels", "annotations", "selector", "labelSelector", "serviceAccountName", "args", "env", "limits", "memory",
		"dnsNames",
	}
	switch value := value.(type) {
	case object:
		kept := object{}
		for name, inner := range value {
			if !slices.Contains(mayDiffer, name) {
				kept[name] = sharedFields(inner)
			}
		}
		return kept
	case []any:
		var kept []any
		for _, inner := range value {
			kept = append(kept, sharedFields(inner))
		}
		// A patch of Kustomize changes the order.
		slices.SortFunc(kept, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		return kept
	}
	return value
}

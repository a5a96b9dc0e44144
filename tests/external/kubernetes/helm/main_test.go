// Package helm tests the chart in deploy/helm with helm, kubectl, kube-apiserver, kube-controller-manager and d-engine
// from the PATH. The tests stand in for the scheduler, the kubelet, the cluster's DNS and cert-manager.
//
// They run in network, mount and PID namespaces of their own, so no address is shared and no process outlives them.
package helm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	// How long to wait for anything: long, for a busy machine.
	timeout = 4 * time.Minute
	// The pause between two looks at something that is expected to change.
	pace  = 250 * time.Millisecond
	chart = "../../../../deploy/helm"
	// Set once the tests run in their namespaces, to the files with the definitions of custom resources.
	isolated = "HELM_TEST_ISOLATED"
)

func TestMain(m *testing.M) {
	if description := os.Getenv(containerVariable); description != "" {
		fmt.Fprintln(os.Stderr, enterContainer(description))
		os.Exit(127)
	}
	if os.Getenv(isolated) != "" {
		os.Exit(m.Run())
	}
	files, err := downloadDefinitions()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	arguments := []string{"--net", "--mount", "--pid", "--mount-proc", "--kill-child"}
	if os.Getuid() != 0 {
		arguments = append(arguments, "--map-root-user")
	}
	command := exec.Command("unshare", append(append(arguments, "--"), os.Args...)...)
	command.Env = append(os.Environ(), isolated+"="+strings.Join(files, ":"))
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// The tests share one control plane, and each has a Kubernetes namespace.
func TestChart(t *testing.T) {
	cluster := startCluster(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *kubernetes)
	}{
		{"every combination of values is accepted", testValues},
		{"the values must choose TLS and credentials, or insecure", testChoice},
		{"text stays text", testQuoting},
		{"invalid values are rejected", testSchema},
		{"alerts are those of deploy/monitoring", testAlerts},
		{"Kustomize manifests match the chart", testKustomize},
		{"the memory request never exceeds the limit", testMemoryRequest},
		{"Secrets stay readable without an fsGroup", testSecretMode},
		{"the Services declare TLS to a mesh", testAppProtocol},
		{"the released chart is upgraded", testReleasedChart},
		{"a hook may change the owner of the record", testOwnerReference},
		{"IPv6", testIPv6},
		{"every documented command runs", testDocumentation},
		{"applying the template bootstraps once", testTemplate},
		{"volumes of two clusters never serve together", testTwoClusters},
		{"plain", testPlain},
		{"TLS and authentication", testSecure},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, cluster) })
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// For use as must(f())(t).
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		check(t, err)
		return value
	}
}

func await(t *testing.T, what string, attempt func() error) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	for pause := time.Tick(pace); ; <-pause {
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
	}
}

// Returns the standard output of a command. The error includes its standard error.
func output(command *exec.Cmd) (string, error) {
	var problems bytes.Buffer
	command.Stderr = &problems
	printed, err := command.Output()
	if err != nil {
		err = errors.Join(fmt.Errorf("%s: %w", strings.Join(command.Args, " "), err), errors.New(problems.String()))
	}
	return string(printed), err
}

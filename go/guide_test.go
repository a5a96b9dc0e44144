package dengine_test

// Compiles every Go block of docs/guides/go.md, and runs it against a server.

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"go/format"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// The keys that exist before the blocks run.
var guideKeys = map[string]string{"jobs/1": "queued", "settings/theme": "dark", "seats/taken": "not a number"}

// For each block, by heading and position: the patterns of the lines that it prints, and what the test does between.
var guideSteps = map[string][]string{
	"Install and connect 2":       {},
	"Install and connect 3":       {"ready|not ready: .+"}, // A busy machine may take longer than the probe.
	"Read, write and list 1":      {"admin", "users/ada admin"},
	"Read, write and list 2":      {"jobs on this page: [01]"},
	"Read the history of a key 1": {`dark by "" at .+`, `complete after revision \d+`},
	"Change a value safely 1":     {"ada"},
	"Change a value safely 2":     {"saved: true"},
	"Change a value safely 3":     {"ada is the owner: true", "bob is the owner: true"},
	"Change a value safely 4":     {"1"},
	"Follow changes 1":            {"jobs at the start: 1", "DELETE jobs/1", `jobs/1 "" deleted=true`, "SIGTERM"},
	"Follow changes 2":            {"dark"},
	"Register a service 1":        {"services/api/node1 is at 10.0.0.1:80"},
	"Hold a lock 1":               {"writing, with the fencing token .+", "saved: true"},
	"Lead 1":                      {"sending, with the fencing token .+", "SIGTERM"},
	"Handle errors 1":             {"not booked, and safe to repeat: .+"},
	"Test your application 1":     {"PASS"},
	"Test your application 2":     {"PASS"},
}

// What the guide leaves out. All blocks become tests of one binary, because linking is slow.
const guideFrame = `package guide

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func run(t *testing.T, handlesSignals bool, block func(context.Context, *dengine.Client) error) {
	ctx := context.Background()
	if !handlesSignals {
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGTERM)
	}
	client, err := dengine.New(dengine.Config{CallTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := block(ctx, client); err != nil && !errors.Is(err, ctx.Err()) {
		fmt.Fprintln(os.Stderr, err)
		t.Fail()
	}
}
`

const guideBlock = `
func %s(t *testing.T) {
	run(t, %t, func(ctx context.Context, client *dengine.Client) error {
		%s
		return nil
	})
}
`

func TestGuideBlocksRun(t *testing.T) {
	directory := t.TempDir()
	secureAddress := startSecureNode(t, directory)
	tests := buildGuide(t, directory, secureAddress)
	cluster := denginetest.Start(t)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute})
	for key, value := range guideKeys {
		put(t, client, key, value)
	}
	for name, steps := range guideSteps {
		t.Run(name, func(t *testing.T) {
			if tests[name] == "" {
				t.Fatal("the guide has no such block")
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			block := exec.CommandContext(ctx, filepath.Join(directory, "guide"), "-test.run=^"+tests[name]+"$")
			block.Dir, block.Stderr = directory, os.Stderr
			block.Env = append(os.Environ(), "D_ENGINE_ENDPOINTS="+cluster.Endpoints[0], "BILLING_PASSWORD=secret")
			output, err := block.StdoutPipe()
			succeeds(t, err)
			succeeds(t, block.Start())
			defer block.Wait()
			defer cancel()
			lines := bufio.NewScanner(output)
			for _, step := range steps {
				if key, ok := strings.CutPrefix(step, "DELETE "); ok {
					_, err := client.Delete(ctx, key)
					succeeds(t, err)
				} else if step == "SIGTERM" {
					succeeds(t, block.Process.Signal(syscall.SIGTERM))
				} else if !lines.Scan() || !regexp.MustCompile("^"+step+"$").MatchString(lines.Text()) {
					t.Fatalf("printed %q, want %q", lines.Text(), step)
				}
			}
			succeeds(t, block.Wait())
		})
	}
}

// Compiles the blocks into the binary "guide", and returns the name of each block's test in it.
func buildGuide(t *testing.T, directory, secureAddress string) map[string]string {
	guide, err := os.ReadFile("../docs/guides/go.md")
	succeeds(t, err)
	source, tests := guideFrame, map[string]string{}
	for _, section := range regexp.MustCompile(`(?m)^##+ `).Split(string(guide), -1) {
		heading, _, _ := strings.Cut(section, "\n")
		for i, match := range regexp.MustCompile("(?ms)^```go\n(.*?)^```").FindAllStringSubmatch(section, -1) {
			name, code := fmt.Sprint(heading, " ", i+1), match[1]
			if formatted, err := format.Source([]byte(code)); err != nil || string(formatted) != code {
				t.Fatalf("%s: gofmt changes or rejects the block: %v", name, err)
			}
			if strings.HasPrefix(code, "package main") {
				continue // The first program, which xtask builds and runs.
			}
			if heading == "Tracing" {
				continue // Only parsed, because the module does not depend on OpenTelemetry.
			}
			code = strings.ReplaceAll(code, "db1.example.org:9081", secureAddress)
			if guideSteps[name] == nil || strings.Contains(code, "example.org") {
				t.Fatalf("%s: the block has no guideSteps, or an unknown host", name)
			}
			if test := regexp.MustCompile(`func (Test\w+)`).FindStringSubmatch(code); test != nil {
				tests[name] = test[1]
				source += code
			} else {
				tests[name] = "Test" + regexp.MustCompile(`\W`).ReplaceAllString(name, "_")
				source += fmt.Sprintf(guideBlock, tests[name], strings.Contains(code, "signal."), code)
			}
		}
	}
	file := filepath.Join(directory, "guide_test.go")
	succeeds(t, os.WriteFile(file, []byte(source), 0o600))
	build := exec.Command("go", "test", "-c", "-vet=off", "-ldflags=-w", "-o", filepath.Join(directory, "guide"), file)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return tests
}

// Starts a node with mutual TLS and the user "billing", whose files are in directory, and returns its address.
func startSecureNode(t *testing.T, directory string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	succeeds(t, err)
	address := listener.Addr().String()
	// The side that closes a connection first keeps its port in TIME_WAIT, so no other test is given this one.
	dialed, err := net.Dial("tcp", address)
	succeeds(t, err)
	accepted, err := listener.Accept()
	succeeds(t, err)
	succeeds(t, cmp.Or(accepted.Close(), dialed.Close(), listener.Close()))

	command := func(arguments string) *exec.Cmd {
		binary := cmp.Or(os.Getenv("D_ENGINE_PROGRAM"), "d-engine")
		command := exec.CommandContext(t.Context(), binary, strings.Fields(arguments)...)
		command.Dir, command.Stdin = directory, strings.NewReader("secret")
		command.Env = append(os.Environ(), "D_ENGINE_ENDPOINTS="+address)
		return command
	}
	cli := func(arguments string) {
		if output, err := command(arguments).CombinedOutput(); err != nil {
			t.Fatalf("d-engine %s: %v\n%s", arguments, err, output)
		}
	}
	cli("init " + address + " --dir .")
	cli("cert client billing --dir .")
	cli("member new-cluster --data-dir n1/data")
	config, err := os.ReadFile(filepath.Join(directory, "n1/node.toml"))
	succeeds(t, err)
	withoutMonitoring, _, _ := strings.Cut(string(config), "[monitoring]") // Its port may be taken.
	succeeds(t, os.WriteFile(filepath.Join(directory, "n1/node.toml"), []byte(withoutMonitoring), 0o600))
	server := command("server --config n1/node.toml")
	succeeds(t, server.Start())
	t.Cleanup(func() { server.Wait() }) // The end of the test's context has killed it.

	const admin = "--timeout 60s --tls-ca admin/peer-ca.pem --tls-cert admin/cert.pem --tls-key admin/key.pem "
	cli(admin + "user add root --no-password --role root")
	cli(admin + "user add billing --new-password-file - --role root")
	cli(admin + "auth enable")
	return address
}

func errOf[T any](_ T, err error) error { return err }

func failWith(t *testing.T, want error, errs ...error) {
	t.Helper()
	for i, err := range errs {
		if !errors.Is(err, want) {
			t.Errorf("call %d returned %v, want %v", i, err, want)
		}
	}
}

func succeeds(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

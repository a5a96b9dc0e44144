package matrix

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Measures libraries whose rounds have the given values, or else the given error.
func run(values map[string][]float64, errs map[string]error, interfaces ...Interface) Results {
	measure := func(l *Library) (Result, error) {
		if err := errs[l.Name]; err != nil {
			return Result{}, err
		}
		value := values[l.Name][0]
		values[l.Name] = values[l.Name][1:]
		return Result{Value: value, Took: time.Duration(value) * time.Second}, nil
	}
	ShareLibraries(interfaces)
	return Results{Cells: Row{Name: "get", Unit: Seconds, Interfaces: interfaces, Measure: measure}.Run(3, time.Minute)}
}

func of(name string, libraries ...string) Interface {
	i := Interface{Name: name}
	for _, library := range libraries {
		i.Libraries = append(i.Libraries, &Library{Name: library, JIT: library == "jit"})
	}
	return i
}

func assertContains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in\n%s", part, text)
		}
	}
}

func TestMedianIsComparedWithTheBestPeer(t *testing.T) {
	values := map[string][]float64{"a": {9, 1, 4}, "jit": {50, 1, 1, 9}, "c": {2, 2, 2}, "fast": {2, 2, 2}, "slow": {100}}
	r := run(values, nil, of("A", "a", "slow", "fast"), of("B", "jit", "fast"), of("C", "c", "fast"))
	path := filepath.Join(t.TempDir(), "results.json")
	saveErr := r.Save(path)
	r, err := Load(path)
	if err := errors.Join(saveErr, err, r.Err()); err != nil {
		t.Fatal(err)
	}
	assertContains(t, r.Summary(), "| A | 0 | 0 | 1 |", "| B | 1 | 0 | 0 |", "| C | 0 | 1 | 0 |", "| get | A 2.0× (4.00 s, fast) |")
}

func TestFailureOfAPeerFailsTheCellAndTheRun(t *testing.T) {
	values := map[string][]float64{"a": {1, 1, 1}, "b": {1, 1, 1}, "slow": {9, 9, 9}}
	errs := map[string]error{"broken": errors.New("no\nleader"), "lacking": ErrUnsupported}
	r := run(values, errs, of("A", "a", "slow", "broken"), of("B", "b", "lacking"), of("C", "lacking", "slow"))
	assertContains(t, r.Summary(), "| **all** | 0 | 0 | 0 | 1 | 1 | 1 |", "| get | A (broken: no leader) |")
	assertContains(t, r.Table(), "| failed |", "| not measured |")
	if r.Err() == nil {
		t.Error("the run has not failed")
	}
}

func TestWorkerIsReplacedAfterItsExit(t *testing.T) {
	script := `while read feature rest; do [ $feature = get ] || exit 3; echo ready; read _; echo 7 0.5; done`
	library := &Library{Worker: []string{"sh", "-c", script}}
	if err := library.Prepare("", Request{Feature: "crash"}); err == nil || !strings.Contains(err.Error(), "exit status 3") {
		t.Fatalf("the error is %v", err)
	}
	if err := library.Prepare("", Request{Feature: "get", Callers: 1}); err != nil {
		t.Fatal(err)
	}
	defer library.worker.Stop()
	if run, err := library.Run(func() {}); err != nil || run.Steps != 7 || run.Elapsed.Seconds() != 0.5 {
		t.Errorf("error %v and the run %v", err, run)
	}
}

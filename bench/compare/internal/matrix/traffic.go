package matrix

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// The counters of d-engine's leader.
type traffic struct {
	commits  float64
	byMethod map[string]float64
}

// CountTraffic runs the library's prepared request, and returns the requests and the commits for each step. They come
// from the metrics of the d-engine leader at the address.
func CountTraffic(address string, library *Library) (Result, error) {
	before, beforeErr := settledTraffic(address)
	run, runErr := library.Run(func() {})
	after, afterErr := settledTraffic(address)
	if err := errors.Join(beforeErr, runErr, afterErr); err != nil {
		return Result{}, err
	}
	steps := float64(run.Steps)
	result := Result{Commits: (after.commits - before.commits) / steps, Methods: map[string]float64{}, Took: run.Elapsed}
	for method, total := range after.byMethod {
		if each := (total - before.byMethod[method]) / steps; each > 0 {
			result.Value, result.Methods[method] = result.Value+each, each
		}
	}
	return result, nil
}

// Waits until the counters stop growing, so that they include what a client sends after its call has returned.
func settledTraffic(address string) (last traffic, err error) {
	const attempts, interval = 50, 10 * time.Millisecond
	for range attempts {
		next, err := readTraffic(address)
		if err != nil || next.commits == last.commits && maps.Equal(next.byMethod, last.byMethod) {
			return next, err
		}
		last = next
		time.Sleep(interval)
	}
	return last, errors.New("the leader's counters keep growing without load")
}

func readTraffic(address string) (traffic, error) {
	response, err := (&http.Client{Timeout: Timeout}).Get("http://" + address + "/metrics")
	if err != nil {
		return traffic{}, err
	}
	defer response.Body.Close()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(response.Body)
	committed, requests := families["d_engine_raft_committed_index"].GetMetric(), families["d_engine_requests_total"].GetMetric()
	if committed == nil || requests == nil {
		return traffic{}, errors.Join(fmt.Errorf("/metrics (%s) lacks the counters", response.Status), err)
	}
	t := traffic{committed[0].GetGauge().GetValue(), map[string]float64{}}
	for _, metric := range requests {
		for _, label := range metric.GetLabel() {
			if label.GetName() == "method" {
				// In OpenMetrics, the type is declared for the name without _total.
				t.byMethod[label.GetValue()] += metric.GetCounter().GetValue() + metric.GetUntyped().GetValue()
			}
		}
	}
	return t, nil
}

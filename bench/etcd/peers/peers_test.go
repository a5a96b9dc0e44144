package main

import (
	"encoding/json"
	"encoding/xml"
	"reflect"
	"strings"
	"testing"
)

// Two rounds, with another best peer in each.
func twoRounds() *report {
	r := newReport([]system{{name: dEngine, version: "d-engine 1"}, {name: etcd, version: "etcd 2"}, {name: natsKV, version: "NATS 3"}})
	for _, round := range [][]float64{{400, 100, 200}, {200, 400, 100}} {
		for i, value := range round {
			r.add(puts, r.systems[i].name, sample{throughput: value, clientCPU: value, failed: float64(i / 2)})
		}
	}
	return r
}

func TestTableComparesWithTheBestPeerOfEachRound(t *testing.T) {
	want := `
### Each system through its own client

| measurement | d-engine | etcd 2 | NATS 3 | d-engine ÷ best peer |
| --- | --- | --- | --- | --- |
| puts/s, 64 connections | 300 | 250 | 150, 2 failed | 1.25× (0.50–2.00) |
| client's CPU per put, 64 connections | 300 µs | 250 µs | 150 µs, 2 failed | 3.00× (2.00–4.00) |
| servers' CPU per put, 64 connections | 0 µs | 0 µs | 0 µs, 2 failed | n/a |
`
	if got := twoRounds().markdown(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestReportKeepsTheReleasedFields(t *testing.T) {
	text, _ := twoRounds().json()
	var entries []map[string]any
	if err := json.Unmarshal(text, &entries); err != nil {
		t.Fatal(err)
	}
	for field, want := range map[string]any{
		"workload": "put", "system": "d-engine", "callers": 64.0,
		"ops_per_s": 300.0, "p50_us": 0.0, "p99_us": 0.0, "rss_mib": 0.0, "cpu_us_per_op": 0.0,
	} {
		if got := entries[0][field]; got != want {
			t.Errorf("%s is %v, not %v", field, got, want)
		}
	}
}

func TestPictureHasABarForEachRatio(t *testing.T) {
	var svg struct {
		Bars []struct{} `xml:"g"`
	}
	if err := xml.Unmarshal([]byte(twoRounds().picture()), &svg); err != nil || len(svg.Bars) != 2 {
		t.Errorf("error %v and %d bars", err, len(svg.Bars))
	}
}

func TestArgumentsSelectSystemsAndWorkloads(t *testing.T) {
	for arguments, want := range map[string][]string{
		"--only fail-over --kills 3 --keys 0":         {dEngine, dEngine + viaEtcdAPI, etcd, "failover"},
		"--only hot --seconds 0.5 -systems etcd":      {etcd, "hot key"},
		"-before c -only eventual,watch":              {dEngine, before, "weakest get", "watch on a follower"},
		"--churn-seconds 9 --only none -systems etcd": {etcd},
		"-systems nats": nil,
		"-only none":    nil,
		"-seconds 0":    nil,
	} {
		var got []string
		s, err := parse(strings.Fields("-d-engine a -etcd b " + arguments))
		if err == nil {
			for _, system := range s.systems {
				got = append(got, system.name)
			}
			for _, step := range s.steps {
				got = append(got, step.workload)
			}
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s selects %q, not %q; error: %v", arguments, got, want, err)
		}
	}
}

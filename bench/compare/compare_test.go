package main

import (
	"context"
	"encoding/xml"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/report"
)

// Describes what the arguments select: the systems, the parts, and the steps.
func selection(command string) string {
	arguments := strings.Fields(command)
	s, err := parse(arguments[0], append([]string{"-d-engine", "a", "-etcd", "b"}, arguments[1:]...))
	if err != nil {
		return "error: " + err.Error()
	}
	return strings.TrimSpace(fmt.Sprint(list(s.inTurn), " ", list(s.parts), " ", workloadNames(s.steps)))
}

func TestArgumentsSelectSystemsAndWorkloads(t *testing.T) {
	for command, want := range map[string]string{
		"peers --only failover --kills 3 --keys 0":          "d-engine,d-engine/etcd-api,etcd peers failover",
		"peers --only hot --seconds 0.5 -systems etcd":      "etcd peers hot key",
		"peers -before c -only weakest,follower":            "d-engine,before peers weakest get, watch on a follower",
		"peers -plain c -only lease,fan-out":                "plain,d-engine,d-engine/etcd-api,etcd peers lease get, watch fan-out",
		"peers --churn-seconds 9 --only none -systems etcd": "etcd churn",
		"peers -rounds 0 -keys 9 -only put -systems etcd":   "etcd many-keys put",
		"shared 5 3 put":                          "d-engine,d-engine/etcd-api,etcd shared put, put until a watch has it",
		"shared -systems etcd 1 1 eventual":       "etcd shared eventual get",
		"growth -only d-engine values=192 leases": "d-engine growth/values,growth/leases",
		"production locks -before c latency":      "d-engine,d-engine/etcd-api,etcd latency,locks",
	} {
		if got := selection(command); got != want {
			t.Errorf("%s selects %q, not %q", command, got, want)
		}
	}
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	for command, want := range map[string]string{
		"peers -systems nats": "unknown system", "peers -only none": "nothing to measure", "peers -seconds 0": "at least 10ms",
		"peers -rounds 0": "nothing to measure", "peers -watchers 0": "at least 1", "peers put": "unexpected argument",
		"shared many": "not a number of rounds", "shared 1 1 kube": "no workload begins", "production -rates 0": "not a number from 1",
		"growth moons": "unknown workload", "growth pods=x": "not a number from 1",
	} {
		if got := selection(command); !strings.HasPrefix(got, "error") || !strings.Contains(got, want) {
			t.Errorf("%s gives %q", command, got)
		}
	}
}

func TestReportedCommandHasNoPaths(t *testing.T) {
	s, err := parse("peers", strings.Fields("-d-engine /a -plain /b -zookeeper /c -picture /d -rounds 2 -seconds 1.5"))
	if want := `PLAIN=… scripts/xtask bench peers -rounds=2 -seconds=1.5`; err != nil || s.command != want {
		t.Errorf("error %v and the command %s", err, s.command)
	}
}

func tableOf(name string, columns ...string) *report.Table {
	table := &report.Table{Name: name}
	for _, column := range columns {
		server, _, _ := strings.Cut(column, "/")
		table.Columns = append(table.Columns, report.Column{Name: column, Version: server + " 1"})
	}
	return table
}

func TestPictureHasABarForEachRatio(t *testing.T) {
	table := tableOf("peers", dEngine, etcd)
	table.Add(puts, dEngine, report.Sample{report.Throughput: 2, report.ClientCPU: 2})
	table.Add(puts, etcd, report.Sample{report.Throughput: 1, report.ClientCPU: 1})
	var svg struct {
		Bars []struct{} `xml:"g"`
	}
	if err := xml.Unmarshal([]byte(drawRatios(nil, table)), &svg); err != nil || len(svg.Bars) != 2 {
		t.Errorf("error %v and %d bars", err, len(svg.Bars))
	}
}

func TestPictureIsValidWithOneRateAndEqualLatencies(t *testing.T) {
	table := tableOf("latency", etcdColumns...)
	for _, operation := range putAndGet {
		median, p99 := latencyLabels(operation, 100)
		for _, column := range etcdColumns {
			table.Add(named(median), column, report.Sample{report.Milliseconds: 10})
			table.Add(named(p99), column, report.Sample{report.Milliseconds: 5000})
		}
	}
	picture := drawLatency(&settings{productionSettings: productionSettings{rates: []int{100}}}, table)
	var svg struct {
		Lines []struct{} `xml:"g>polyline"`
	}
	if err := xml.Unmarshal([]byte(picture), &svg); err != nil || len(svg.Lines) != 4*len(etcdColumns) || strings.Contains(picture, "NaN") {
		t.Errorf("error %v and %d lines in\n%s", err, len(svg.Lines), picture)
	}
}

func TestNATSHasOneResultForItsLeaderOnlyGet(t *testing.T) {
	table := tableOf("peers", natsKV, etcd)
	for _, system := range without(systems, plain, dEngine, before) {
		table.Add(oneGet, system.name, report.Sample{report.P50: 7})
		measureLeaderOnlyGets(&trial{system: system, table: table}, oneLeaseGet)
	}
	if table.Value(oneLeaseGet, natsKV, report.P50) != 7 || table.Samples(oneLeaseGet, etcd) != nil {
		t.Error("NATS must repeat its strongest get, and etcd must have no result")
	}
}

func TestDeliveryWaitsForEveryWatchToHaveTheValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writer, fast, slow := recordingClient{written: make(chan []byte, 1)}, make(chan []byte), make(chan []byte)
		from := func(events chan []byte) watch { return func() ([]byte, error) { return <-events, nil } }
		var delivered atomic.Bool
		go func() {
			new(trial).timeToDeliver(t.Context(), writer, "key", from(fast), from(slow))
			delivered.Store(true)
		}()
		written := <-writer.written
		fast <- written
		slow <- []byte("an earlier value")
		if synctest.Wait(); delivered.Load() {
			t.Fatal("an earlier value counts as delivered")
		}
		slow <- written
		if synctest.Wait(); !delivered.Load() {
			t.Error("the delivery has not ended")
		}
	})
}

type recordingClient struct {
	client.Client
	written chan []byte
}

func (c recordingClient) Put(_ context.Context, _ string, value []byte) error {
	c.written <- value
	return nil
}

package matrix

import (
	"fmt"
	"math"
	"strings"

	"d-engine/bench/compare/internal/report"
)

// Unit is the unit of a row's values.
type Unit string

// The units. A row in Requests has no peer.
const (
	Seconds  Unit = "s"
	Bytes    Unit = "bytes"
	Count    Unit = "count"
	Requests Unit = "requests"
)

const digits = 3

func (u Unit) format(value float64) string {
	switch u {
	case Seconds:
		for _, unit := range []string{"s", "ms", "µs"} {
			if value >= 1 {
				return report.Number(value, digits) + " " + unit
			}
			value *= 1000
		}
		return report.Number(value, digits) + " ns"
	case Bytes:
		return report.Number(value/(1<<20), digits) + " MiB"
	case Requests:
		return fmt.Sprintf("%.1f", value)
	}
	return fmt.Sprint(value)
}

// Cell compares one interface with its best peer in one measurement.
type Cell struct {
	Measurement string `json:"measurement"`
	Interface   string `json:"interface"`
	Unit        Unit   `json:"unit"`
	// Ours and Peer are the median rounds. Each is nil if no library has a result.
	Ours *Result `json:"ours,omitempty"`
	Peer *Result `json:"peer,omitempty"`
	// Failures has a message for each library that failed.
	Failures []string `json:"failures,omitempty"`
}

// Rounds often differ by this much, so a smaller difference is a tie.
const tolerance = 0.2

type verdict string

const (
	won         verdict = "won"
	tied        verdict = "tied"
	lost        verdict = "lost"
	noPeer      verdict = "no peer"
	notMeasured verdict = "not measured"
	// A peer's failure counts too, because that peer might have been the best.
	failed verdict = "failed"
)

func (c Cell) verdict() verdict {
	switch {
	case c.Failures != nil:
		return failed
	case c.Ours == nil:
		return notMeasured
	case c.Peer == nil:
		return noPeer
	case c.Ours.Value > (1+tolerance)*c.Peer.Value:
		return lost
	case c.Ours.Value < (1-tolerance)*c.Peer.Value:
		return won
	}
	return tied
}

// Returns our value divided by the peer's. The cell must have both.
func (c Cell) ratio() string {
	ratio := c.Ours.Value / c.Peer.Value
	if math.IsInf(ratio, 0) || math.IsNaN(ratio) {
		return "n/a"
	}
	return report.Number(ratio, 2) + "×"
}

// String describes the cell in one line.
func (c Cell) String() string {
	if c.Unit == Requests && c.Ours != nil {
		return fmt.Sprintf("%s: %s: %.1f requests, %.1f commits", c.Interface, c.Measurement, c.Ours.Value, c.Ours.Commits)
	}
	text := fmt.Sprintf("%s: %s: %s", c.Interface, c.Measurement, c.verdict())
	for _, result := range []*Result{c.Ours, c.Peer} {
		if result != nil {
			text += fmt.Sprintf(", %s %s", result.Library, c.Unit.format(result.Value))
		}
	}
	return strings.Join(append([]string{text}, c.Failures...), "; ")
}

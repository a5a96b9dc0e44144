package matrix

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Result is one round of one library. Lower is better.
type Result struct {
	Library string `json:"library"`
	// Value is in the row's unit.
	Value float64 `json:"value"`
	// ClientCPU and ServerCPU are the seconds of CPU time that went into Value, if that is a time.
	ClientCPU float64 `json:"client_cpu_s,omitempty"`
	ServerCPU float64 `json:"server_cpu_s,omitempty"`
	// Commits and Methods, the requests by method, accompany a Value in [Requests].
	Commits float64            `json:"commits,omitempty"`
	Methods map[string]float64 `json:"methods,omitempty"`
	// Took counts against the budget of the library's rounds.
	Took time.Duration `json:"-"`
}

// Row is a measurement.
type Row struct {
	Name       string
	Unit       Unit
	Interfaces []Interface
	// RoundsFactor multiplies the rounds of a short measurement. The default is 1.
	RoundsFactor int
	// Measure runs one round. It may return [ErrUnsupported].
	Measure func(*Library) (Result, error)
}

// The rounds of one library. The first error ends them.
type rounds struct {
	results []Result
	took    time.Duration
	err     error
}

// Run measures the libraries in turns, and returns a cell for each interface. A library gets no further round once its
// rounds have taken as long as the budget.
func (r Row) Run(count int, budget time.Duration) (cells []Cell) {
	count *= max(r.RoundsFactor, 1)
	order, measured := Libraries(r.Interfaces), map[*Library]*rounds{}
	for _, library := range order {
		measured[library] = &rounds{}
	}
	// Round 0 is the warm-up.
	for round := range count + 1 {
		for _, library := range order {
			m := measured[library]
			if round == 0 && !library.JIT || m.err != nil || m.took >= budget {
				continue
			}
			var result Result
			result, m.err = r.Measure(library)
			result.Library = library.Name
			// A round that exhausts the budget is long enough to be its own warm-up.
			if round > 0 || result.Took >= budget {
				m.results, m.took = append(m.results, result), m.took+result.Took
			}
		}
		// A drift in the machine's speed then favours no library.
		slices.Reverse(order)
	}
	for _, each := range r.Interfaces {
		cells = append(cells, r.cell(each, measured))
	}
	return cells
}

func (r Row) cell(of Interface, measured map[*Library]*rounds) Cell {
	cell := Cell{Measurement: r.Name, Interface: of.Name, Unit: r.Unit}
	for i, library := range of.Libraries {
		m := measured[library]
		if m.err != nil {
			if m.err != ErrUnsupported {
				cell.Failures = append(cell.Failures, fmt.Sprintf("%s: %s", library.Name, strings.Join(strings.Fields(m.err.Error()), " ")))
			}
			continue
		}
		slices.SortFunc(m.results, func(a, b Result) int { return cmp.Compare(a.Value, b.Value) })
		if median := &m.results[(len(m.results)-1)/2]; i == 0 {
			cell.Ours = median
		} else if cell.Peer == nil || median.Value < cell.Peer.Value {
			cell.Peer = median
		}
	}
	return cell
}

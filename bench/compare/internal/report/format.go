package report

import (
	"fmt"
	"math"
	"slices"
	"strconv"
)

// Metric is the name of a number in the JSON report. It also determines the unit.
type Metric string

// The servers' CPU time, memory and disk use are sums over the members.
const (
	Throughput Metric = "ops_per_s"
	P50        Metric = "p50_us"
	P99        Metric = "p99_us"
	ServerCPU  Metric = "cpu_us_per_op"
	ClientCPU  Metric = "client_cpu_us_per_op"
	CPUSeconds Metric = "cpu_s"
	Resident   Metric = "rss_mib"
	Anonymous  Metric = "anonymous_mib"
	FileBacked Metric = "file_mib"
	Peak       Metric = "peak_mib"
	Disk       Metric = "disk_mib"
	Read       Metric = "read_mib"
	Fetched    Metric = "fetched_mib"
	Written    Metric = "written_mib"
	Elections  Metric = "elections"

	// For workloads whose name says what is measured.
	Milliseconds Metric = "ms"
	Seconds      Metric = "s"
	Cores        Metric = "cores"
	Kibibytes    Metric = "kib"
	Count        Metric = "count"

	// Failed is the number of failed requests.
	Failed Metric = "failed"
	// LowerBound is 1 if the [Seconds] ended before the event that the measurement waited for.
	LowerBound Metric = "lower_bound"
)

// Format returns a count exactly, and any other value with that many significant digits and its unit.
func (m Metric) Format(value float64, digits int) string {
	unit := " " + string(m)
	switch m {
	case Count, Elections:
		return strconv.FormatFloat(value, 'f', -1, 64)
	case Throughput:
		unit = "/s"
	case P50, P99:
		if unit = " µs"; value >= 40 {
			value, unit = value/1000, " ms"
		}
	case ServerCPU, ClientCPU:
		if unit = " µs"; value >= 3000 {
			value, unit = value/1000, " ms"
		}
	case CPUSeconds:
		unit = " s"
	case Kibibytes:
		unit = " KiB"
	case Resident, Anonymous, FileBacked, Peak, Disk, Read, Fetched, Written:
		unit = " MiB"
	}
	return Number(value, digits) + unit
}

// Number returns a value with that many significant digits.
func Number(value float64, digits int) string {
	if value == 0 {
		return "0"
	}
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(value, 'e', digits-1, 64), 64)
	text := strconv.FormatFloat(rounded, 'f', max(0, digits-1-int(math.Floor(math.Log10(math.Abs(rounded))))), 64)
	if rounded >= 10_000 {
		for end := len(text) - 3; end > 0; end -= 3 {
			text = text[:end] + " " + text[end:]
		}
	}
	return text
}

// FormatRatios returns the median of the rounds' ratios, and their range.
func FormatRatios(ratios []float64, digits int) string {
	switch len(ratios) {
	case 0:
		return "n/a"
	case 1:
		return Number(ratios[0], digits) + "×"
	}
	return fmt.Sprintf("%s× (%s–%s)", Number(Median(ratios), digits), Number(slices.Min(ratios), digits), Number(slices.Max(ratios), digits))
}

// Median sorts the values and returns their median. There must be at least one.
func Median(values []float64) float64 {
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

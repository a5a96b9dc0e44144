package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"

	"d-engine/bench/compare/internal/report"
)

// The layout of the chart, in pixels. Each panel is a plot with margins for its title and axes.
const (
	panelWidth, panelHeight = 450, 300
	plotLeft, plotRight     = 65, panelWidth - 25
	plotTop, plotBottom     = 35, panelHeight - 50
	legendHeight            = 40
)

// One for each column. They are distinguishable with colour-blindness.
var colours = []string{"#0072b2", "#56b4e9", "#d55e00"}

// Draws latency against offered load as an SVG, with a panel for the median and the p99 of each operation.
func drawLatency(s *settings, t *report.Table) string {
	rates := s.rates
	const width, height = 2 * panelWidth, 2*panelHeight + legendHeight
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="13">
<title>Latency against offered load</title>
<rect width="%[1]d" height="%[2]d" fill="white"/>
`, width, height)
	for i, system := range t.Measured() {
		x := plotLeft + 210*i
		fmt.Fprintf(&svg, `<rect x="%d" y="14" width="14" height="14" fill="%s"/>`+"\n", x, colours[i])
		drawText(&svg, float64(x+20), 26, `text-anchor="start"`, system.Heading())
	}
	for line, operation := range putAndGet {
		var medians, p99s []string
		for _, rate := range rates {
			median, p99 := latencyLabels(operation, rate)
			medians, p99s = append(medians, median), append(p99s, p99)
		}
		name := map[string]string{"put": "Put", "get": "Linearizable get"}[operation]
		top := legendHeight + line*panelHeight
		drawPanel(&svg, 0, top, name+", median", t, rates, medians)
		drawPanel(&svg, panelWidth, top, name+", p99", t, rates, p99s)
	}
	svg.WriteString("</svg>\n")
	return svg.String()
}

// Draws one line for each system. Each row has the latencies at the rate with the same index.
func drawPanel(svg *strings.Builder, left, top int, title string, t *report.Table, rates []int, rows []string) {
	columns := t.Measured()
	lines := make([][]float64, len(columns))
	for i, system := range columns {
		for _, row := range rows {
			lines[i] = append(lines[i], t.Value(named(row), system.Name, report.Milliseconds))
		}
	}
	all := slices.Concat(lines...)
	// The scale is logarithmic, because the latency of an overloaded system is hundreds of times that of the others.
	ticks := logarithmicTicks(slices.Min(all), slices.Max(all))
	y := func(latency float64) float64 {
		return plotBottom - (plotBottom-plotTop)*math.Log(latency/ticks[0])/math.Log(ticks[len(ticks)-1]/ticks[0])
	}
	x := func(rate int) float64 {
		return plotLeft + (plotRight-plotLeft)*float64(rate)/float64(slices.Max(rates))
	}

	const centred = `text-anchor="middle"`
	fmt.Fprintf(svg, `<g transform="translate(%d %d)">`+"\n", left, top)
	drawText(svg, (plotLeft+plotRight)/2, plotTop-14, centred+` font-weight="bold"`, title)
	drawText(svg, (plotLeft+plotRight)/2, plotBottom+38, centred, "offered load (requests/s)")
	drawText(svg, -(plotTop+plotBottom)/2, 18, centred+` transform="rotate(-90)"`, "latency (ms, log scale)")
	for _, tick := range ticks {
		fmt.Fprintf(svg, `<path d="M%d %.1fH%d" stroke="#ddd"/>`+"\n", plotLeft, y(tick), plotRight)
		drawText(svg, plotLeft-8, y(tick)+4, `text-anchor="end"`, fmt.Sprintf("%.6g", tick))
	}
	for _, rate := range rates {
		drawText(svg, x(rate), plotBottom+18, centred, fmt.Sprint(rate))
	}
	for i, line := range lines {
		var points []string
		for j, latency := range line {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(rates[j]), y(latency)))
			fmt.Fprintf(svg, `<circle cx="%.1f" cy="%.1f" r="3.5" fill="%s"/>`+"\n", x(rates[j]), y(latency), colours[i])
		}
		fmt.Fprintf(svg, `<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`+"\n", strings.Join(points, " "), colours[i])
	}
	svg.WriteString("</g>\n")
}

func drawText(svg *strings.Builder, x, y float64, attributes, text string) {
	fmt.Fprintf(svg, `<text x="%.1f" y="%.1f" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

// Returns at least two numbers of the series 1, 2, 5, 10 that enclose the range, whose bounds must be positive.
func logarithmicTicks(least, most float64) (ticks []float64) {
	for power := math.Pow(10, math.Floor(math.Log10(least))); ; power *= 10 {
		for _, tick := range []float64{power, 2 * power, 5 * power} {
			if tick <= least {
				ticks = ticks[:0]
			}
			if ticks = append(ticks, tick); tick >= most && len(ticks) > 1 {
				return ticks
			}
		}
	}
}

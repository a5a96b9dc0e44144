package main

import (
	"fmt"
	"math"
	"strings"

	"d-engine/bench/compare/internal/report"
)

// Draws the ratios as an SVG, on a logarithmic scale. A bar points to the right where the subject is better.
func drawRatios(_ *settings, table *report.Table) string {
	const lineHeight, parity, perDoubling, mostDoublings = 24, 520, 60, 3
	var body strings.Builder
	y := lineHeight
	for _, c := range table.Comparable(ratios) {
		fmt.Fprintf(&body, `<text x="10" y="%d" font-weight="bold">%s (right is better)</text>`+"\n", y, c.Heading)
		for _, row := range peersRows {
			ratios := table.Ratios(c, row)
			if ratios == nil {
				continue
			}
			y += lineHeight
			gain := min(max(math.Log2(report.Median(ratios)), -mostDoublings), mostDoublings)
			if row.Metrics[0] != report.Throughput {
				gain = -gain
			}
			fmt.Fprintf(&body, `<g transform="translate(0 %d)"><text x="10">%s</text><text x="710">%s</text>`, y, row.Label, report.FormatRatios(ratios, printedDigits))
			fmt.Fprintf(&body, `<path d="M%d -5h%.1f" stroke="steelblue" stroke-width="14"/>`, parity, gain*perDoubling)
			fmt.Fprintf(&body, `<path d="M%d -17v%d" stroke="black"/></g>`+"\n", parity, lineHeight)
		}
		y += 2 * lineHeight
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="860" height="%d" font-family="sans-serif" font-size="13">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, y, &body)
}

package main

import (
	"bytes"
	"fmt"
	"slices"
)

const (
	plotWidth  = 640
	plotHeight = 120
	plotMargin = 60
)

var memberColours = [memberCount]string{"#0072b2", "#d55e00", "#009e73"}

// plot returns an SVG image with a chart for each resource. The judged half is shaded.
func plot(samples []sample) []byte {
	svg := new(bytes.Buffer)
	fmt.Fprintf(svg, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" `,
		plotWidth+2*plotMargin, len(resources)*(plotHeight+plotMargin)+plotMargin)
	svg.WriteString(`font-size="12"><rect width="100%" height="100%" fill="white"/>`)
	for i, colour := range memberColours {
		fmt.Fprintf(svg, `<text x="%d" y="20" fill="%s">member %d</text>`, plotMargin+80*i, colour, i+1)
	}
	for i, r := range resources {
		fmt.Fprintf(svg, `<g transform="translate(%d %d)">`, plotMargin, plotMargin+i*(plotHeight+plotMargin))
		plotResource(svg, r, samples)
		svg.WriteString("</g>\n")
	}
	svg.WriteString("</svg>\n")
	return svg.Bytes()
}

func plotResource(svg *bytes.Buffer, r resource, samples []sample) {
	lines := r.lines(samples)
	top := 1.1 * slices.Max(slices.Concat(lines...))
	minutes := samples[len(samples)-1].Minute
	fmt.Fprintf(svg, `<text y="-8" font-weight="bold">%s</text>`, r.name)
	fmt.Fprintf(svg, `<rect x="%d" width="%d" height="%d" fill="#eee"/>`, plotWidth/2, plotWidth/2, plotHeight)
	fmt.Fprintf(svg, `<rect width="%d" height="%d" fill="none" stroke="#888"/>`, plotWidth, plotHeight)
	for _, share := range []float64{0, 0.5, 1} {
		fmt.Fprintf(svg, `<text x="-6" y="%.0f" text-anchor="end">%.1f</text>`, plotHeight*(1-share)+4, top*share)
		fmt.Fprintf(svg, `<text x="%.0f" y="%d" text-anchor="middle">%.1f min</text>`,
			plotWidth*share, plotHeight+18, minutes*share)
	}
	for i, values := range lines {
		colour := "black"
		if len(lines) > 1 {
			colour = memberColours[i]
		}
		fmt.Fprintf(svg, `<polyline fill="none" stroke="%s" points="`, colour)
		for n, value := range values {
			fmt.Fprintf(svg, "%.1f,%.1f ", plotWidth*samples[n].Minute/minutes, plotHeight*(1-value/top))
		}
		svg.WriteString(`"/>`)
	}
}

package main

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"slices"
)

// The size of the picture, and its margins at the left and at the top, in pixels.
const plotWidth, plotHeight, plotLeft, plotTop = 720, 420, 60, 30

var plotColours = []string{"#0b6e4f", "#c1121f", "#1d4e89", "#e09f3e", "#7b2cbf", "#555555"}

// plot is an SVG picture of the percentage allocated, over the percentage requested.
type plot struct {
	svg                   bytes.Buffer
	firstAsked, lastAsked float64 // the horizontal axis
	leastGiven            float64 // the vertical axis, which ends at 100
}

// plotCurves draws the curves as SVG, with the published results as points.
func plotCurves(resource string, lines, known []allocationCurve) []byte {
	p := newPlot(slices.Concat(lines, known))
	p.printf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">`,
		plotWidth, plotHeight)
	p.printf(`<rect width="%d" height="%d" fill="white"/>`, plotWidth, plotHeight)

	p.drawAxes(resource)
	for i, curve := range lines {
		p.drawLine(i, curve)
	}
	for i, curve := range known {
		p.drawPoints(i, curve)
	}

	p.printf("</svg>")
	return p.svg.Bytes()
}

// newPlot chooses axes that show all curves from 80 percent requested, up to the end of the first curve.
func newPlot(curves []allocationCurve) *plot {
	least := 80.0
	for _, curve := range curves {
		for asked, given := range curve.allocated {
			if asked >= 80 && !math.IsNaN(given) {
				least = min(least, math.Floor(given))
			}
		}
	}

	last := float64(len(curves[0].allocated) - 1)
	return &plot{firstAsked: min(least, last), lastAsked: last, leastGiven: least}
}

func (p *plot) x(asked float64) float64 {
	return plotLeft + (asked-p.firstAsked)/max(p.lastAsked-p.firstAsked, 1)*(plotWidth-plotLeft-20)
}

func (p *plot) y(given float64) float64 {
	return plotTop + (100-given)/(100-p.leastGiven)*(plotHeight-plotTop-50)
}

// printf adds one line to the picture.
func (p *plot) printf(format string, args ...any) {
	fmt.Fprintf(&p.svg, format, args...)
	p.svg.WriteByte('\n')
}

func (p *plot) drawAxes(resource string) {
	for given := math.Ceil(p.leastGiven/5) * 5; given <= 100; given += 5 {
		p.printf(`<path d="M%d %.1fH%d" stroke="#ddd"/><text x="%d" y="%.1f" text-anchor="end">%.0f</text>`,
			plotLeft, p.y(given), plotWidth-20, plotLeft-6, p.y(given)+4, given)
	}

	for asked := math.Ceil(p.firstAsked/10) * 10; asked <= p.lastAsked; asked += 10 {
		p.printf(`<text x="%.1f" y="%d" text-anchor="middle">%.0f</text>`, p.x(asked), plotHeight-32, asked)
	}

	p.printf(`<text x="%d" y="%d" text-anchor="middle">%% of %s asked for</text><text x="%d" y="%d">%% given</text>`,
		plotWidth/2, plotHeight-12, html.EscapeString(resource), plotLeft, plotTop-12)
}

// drawLine draws the i-th curve of this run, and its name.
func (p *plot) drawLine(i int, curve allocationCurve) {
	var path []byte
	command := "M" // move to the first point, and draw lines to the others
	for asked, given := range curve.allocated {
		if float64(asked) >= p.firstAsked && given >= p.leastGiven {
			path = fmt.Appendf(path, "%s%.1f %.1f", command, p.x(float64(asked)), p.y(given))
			command = "L"
		}
	}

	colour := plotColours[i%len(plotColours)]
	p.printf(`<path fill="none" stroke-width="2" stroke="%s" d="%s"/><text x="%d" y="%d" fill="%s">%s</text>`,
		colour, path, plotWidth-200, plotHeight-70-16*i, colour, html.EscapeString(curve.name))
}

// drawPoints draws the i-th published curve, and its name.
func (p *plot) drawPoints(i int, curve allocationCurve) {
	colour := plotColours[(i+2)%len(plotColours)]
	name := html.EscapeString(curve.name)

	for asked, given := range curve.allocated {
		if !math.IsNaN(given) && float64(asked) <= p.lastAsked {
			p.printf(`<circle cx="%.1f" cy="%.1f" r="3" fill="%s"><title>%s: %.2f</title></circle>`,
				p.x(float64(asked)), p.y(given), colour, name, given)
		}
	}

	p.printf(`<text x="%d" y="%d" fill="%s">● %s</text>`, plotLeft+20, plotHeight-70-16*i, colour, name)
}

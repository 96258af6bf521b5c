package main

import (
	"fmt"
	"strings"
)

// A plot is a row of panels, each with one line per contender.
const (
	panelWidth            = 260
	plotLeft, plotTop     = 40, 62 // of the first panel's axes
	axisWidth, axisHeight = 200, 120
)

// plotStyle includes colours for dark mode.
const plotStyle = `<style>
text { font: 10.5px system-ui, sans-serif; fill: #57606a }
.title { font-weight: 600; fill: #1f2328 }
.grid { stroke: #d0d7de; stroke-width: 1 }
polyline { fill: none; stroke-width: 2 }
.c0 { stroke: #0969da } .d0 { fill: #0969da }
.c1 { stroke: #bc4c00 } .d1 { fill: #bc4c00 }
.c2 { stroke: #6e7781; stroke-dasharray: 5 3 } .d2 { fill: #6e7781 }
@media (prefers-color-scheme: dark) {
  text { fill: #9198a1 } .title { fill: #f0f6fc } .grid { stroke: #3d444d }
  .c0 { stroke: #58a6ff } .d0 { fill: #58a6ff }
  .c1 { stroke: #f0883e } .d1 { fill: #f0883e }
  .c2 { stroke: #9198a1 } .d2 { fill: #9198a1 }
}
</style>
`

func wrapSVG(title string, wide, high int, body string) string {
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%d" height="%d" role="img">`+
		"\n", wide, high, wide, high) +
		"<title>" + title + "</title>\n" + plotStyle + body + "</svg>\n"
}

// drawLegendEntry names the line of contender p.
func drawLegendEntry(b *strings.Builder, p int, name string) {
	x := plotLeft + p*170
	fmt.Fprintf(b, `<polyline class="c%d" points="%d,16 %d,16"/><text class="title" x="%d" y="20">%s</text>`+"\n", p, x,
		x+22, x+28, name)
}

// drawGrid draws a panel's title and its vertical scale, from 0 to most.
func drawGrid(b *strings.Builder, x, y int, title string, most float64) {
	fmt.Fprintf(b, `<text class="title" x="%d" y="%d">%s</text>`+"\n", x, y-10, title)
	for i := range 3 {
		at := y + axisHeight*i/2
		fmt.Fprintf(b,
			`<line class="grid" x1="%d" y1="%d" x2="%d" y2="%d"/><text x="%d" y="%d" text-anchor="end">%s</text>`+"\n",
			x, at, x+axisWidth, at, x-5, at+4, formatFigure(most*float64(2-i)/2))
	}
}

// drawTick labels position x of the horizontal axis of the panel whose top is at y.
func drawTick(b *strings.Builder, x float64, y, value int) {
	fmt.Fprintf(b, `<text x="%.0f" y="%d" text-anchor="middle">%d</text>`+"\n", x, y+axisHeight+15, value)
}

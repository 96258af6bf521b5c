package main

import (
	"bytes"
	_ "embed"
	"encoding/csv"
	"fmt"
	"html"
	"io"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// allocationCurve is a policy's result: the percentage allocated, indexed by the percentage requested.
type allocationCurve struct {
	name      string
	allocated []float64
	took      time.Duration // per run; 0 for published results
}

// replayRun is what all results of replay have in common.
type replayRun struct {
	Policy   string  `json:"policy"`
	Resource string  `json:"resource"`
	Nodes    int     `json:"nodes"`
	Pods     int     `json:"pods"`
	Seconds  float64 `json:"seconds"` // that one run took
}

func (tr *trace) describeRun(policy string, took time.Duration) replayRun {
	return replayRun{policy, tr.resource, len(tr.nodes), len(tr.pods), took.Seconds()}
}

// curveResult is the JSON form of an allocationCurve.
type curveResult struct {
	replayRun
	Allocated []float64 `json:"allocated"`
}

// timelineResult is the result of replay -clock.
type timelineResult struct {
	replayRun
	PeakPercent float64 `json:"peakPercent"`
	Waited      int     `json:"waited"`
	MedianWait  float64 `json:"medianWaitSeconds"`
	LongestWait float64 `json:"longestWaitSeconds"`
	Unplaced    int     `json:"unplaced"`
	Tries       int     `json:"tries"`
}

func (r *timelineResult) String() string {
	duration := func(seconds float64) time.Duration {
		return time.Duration(seconds * float64(time.Second)).Round(time.Microsecond / 10)
	}
	text := fmt.Sprintf("at most %.1f %% of %s held at once; %d pods waited", r.PeakPercent, r.Resource, r.Waited)
	if r.Waited > 0 {
		text += fmt.Sprintf(", half of them more than %v, one %v", duration(r.MedianWait), duration(r.LongestWait))
	}
	return text + fmt.Sprintf("; %d never found room\n%d tries, %v each",
		r.Unplaced, r.Tries, duration(r.Seconds/float64(max(1, r.Tries))))
}

// published.csv has the results of Weng et al., Beware of Fragmentation, USENIX ATC 2023.
//
//go:embed published.csv
var publishedCSV string

// publishedCurves returns the published results for a pod list, which is recognized by its file name.
func publishedCurves(pods string) (lines []allocationCurve) {
	list, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(pods), "openb_pod_list_"), ".")
	rows, err := csv.NewReader(strings.NewReader(publishedCSV)).ReadAll()
	if err != nil {
		panic(err) // the file is embedded
	}

	for _, r := range rows[1:] {
		if r[0] != list {
			continue
		}

		l := allocationCurve{name: r[1] + " (published)", allocated: make([]float64, 131)}
		for i := range l.allocated {
			l.allocated[i] = math.NaN()
		}

		for i, v := range r[3:] {
			l.allocated[80+10*i], _ = strconv.ParseFloat(v, 64)
		}

		lines = append(lines, l)
	}

	return lines
}

// printCurves prints the allocation from 80 percent requested, in steps of 10, like the published results.
func printCurves(w io.Writer, lines, known []allocationCurve) error {
	out := tabwriter.NewWriter(w, 0, 8, 2, ' ', tabwriter.AlignRight)
	last := len(lines[0].allocated) - 1
	fmt.Fprint(out, "percent given when asked for\t")

	for p := min(80, last/10*10); p <= last; p += 10 {
		fmt.Fprintf(out, "%d\t", p)
	}

	fmt.Fprintln(out, "a run\t")
	for i, l := range append(lines[:len(lines):len(lines)], known...) {
		fmt.Fprintf(out, "%s\t", l.name)
		for p := min(80, last/10*10); p <= last; p += 10 {
			if p < len(l.allocated) {
				fmt.Fprintf(out, "%.2f", l.allocated[p])
			}
			fmt.Fprint(out, "\t")
		}

		if i < len(lines) {
			fmt.Fprint(out, l.took.Round(time.Millisecond))
		}

		fmt.Fprintln(out, "\t")
	}

	return out.Flush()
}

// plotCurves draws the curves as SVG, with the published results as points.
func plotCurves(of string, lines, known []allocationCurve) []byte {
	const width, height, left, top = 720, 420, 60, 30
	last := float64(len(lines[0].allocated) - 1)

	low := 100.0
	for _, l := range append(lines[:len(lines):len(lines)], known...) {
		for p := 80; p < len(l.allocated); p++ {
			if !math.IsNaN(l.allocated[p]) {
				low = min(low, math.Floor(l.allocated[p]))
			}
		}
	}

	low = min(low, 80)
	from := min(low, last)
	x := func(p float64) float64 { return left + (p-from)/max(last-from, 1)*(width-left-20) }
	y := func(g float64) float64 { return top + (100-g)/(100-low)*(height-top-50) }
	colours := []string{"#0b6e4f", "#c1121f", "#1d4e89", "#e09f3e", "#7b2cbf", "#555555"}
	var b bytes.Buffer
	fmt.Fprintf(
		&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">`+"\n",
		width, height,
	)
	fmt.Fprintf(&b, `<rect width="%d" height="%d" fill="white"/>`+"\n", width, height)

	for g := math.Ceil(low/5) * 5; g <= 100; g += 5 {
		fmt.Fprintf(&b, `<path d="M%d %.1fH%d" stroke="#ddd"/><text x="%d" y="%.1f" text-anchor="end">%.0f</text>`+"\n",
			left, y(g), width-20, left-6, y(g)+4, g)
	}

	for p := math.Ceil(from/10) * 10; p <= last; p += 10 {
		fmt.Fprintf(&b, `<text x="%.1f" y="%d" text-anchor="middle">%.0f</text>`+"\n", x(p), height-32, p)
	}

	fmt.Fprintf(
		&b, `<text x="%d" y="%d" text-anchor="middle">%% of %s asked for</text><text x="%d" y="%d">%% given</text>`+
			"\n", width/2, height-12, html.EscapeString(of), left, top-12,
	)

	for i, l := range lines {
		fmt.Fprintf(&b, `<path fill="none" stroke-width="2" stroke="%s" d="`, colours[i%len(colours)])
		for p, g := range l.allocated {
			if float64(p) >= from && g >= low {
				fmt.Fprintf(&b, "%s%.1f %.1f",
					map[bool]string{true: "M", false: "L"}[b.Bytes()[b.Len()-1] == '"'], x(float64(p)), y(g))
			}
		}
		fmt.Fprintf(&b, `"/><text x="%d" y="%d" fill="%s">%s</text>`+"\n", width-200, height-70-16*i,
			colours[i%len(colours)], html.EscapeString(l.name))
	}

	for i, l := range known {
		for p, g := range l.allocated {
			if !math.IsNaN(g) && float64(p) <= last {
				fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"><title>%s: %.2f</title></circle>`+"\n",
					x(float64(p)), y(g), colours[(i+2)%len(colours)], html.EscapeString(l.name), g)
			}
		}
		fmt.Fprintf(&b, `<text x="%d" y="%d" fill="%s">● %s</text>`+"\n", left+20, height-70-16*i,
			colours[(i+2)%len(colours)], html.EscapeString(l.name))
	}

	b.WriteString("</svg>\n")
	return b.Bytes()
}

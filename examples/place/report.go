package main

import (
	_ "embed"
	"encoding/csv"
	"fmt"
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

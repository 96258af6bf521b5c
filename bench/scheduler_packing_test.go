package main

import (
	"encoding/xml"
	"strings"
	"testing"
)

// A loss in one order, between two columns, shows although the mean hides it.
func TestPackingReport(t *testing.T) {
	var curves allocationCurves
	for p := range curves {
		for load := range curves[p] {
			curves[p][load] = float64(min(load, 96-p))
		}
	}

	r := packingResult{"list", []allocationCurves{curves, curves}, curves}
	r.fileOrder[0][55] -= 0.5
	r.orders[1][0][73] -= 0.25

	table := formatPackingTable([]packingResult{r})
	for _, want := range []string{traceCredit, "| list | BestFit | 50.00 | 60.00 | 70.00 | 80.00 | 90.00 | 94.00 |",
		"| list | least lead in file order | +0.00 | -0.50 | +0.00 | +0.00 |",
		"| list | least lead | +0.00 | +0.00 | +0.00 | -0.25 | +0.00 | +0.00 | +1.00 | +1.00 | +1.00 |\n"} {
		if !strings.Contains(table, want) {
			t.Errorf("no %q in:\n%s", want, table)
		}
	}

	var plot struct {
		Lines []struct {
			Points string `xml:"points,attr"`
		} `xml:"polyline"`
	}

	svg := drawPackingPlot([]packingResult{r})
	err := xml.Unmarshal([]byte(svg), &plot)
	if err != nil || len(plot.Lines) != 2*len(packingPolicies) || !strings.Contains(svg, traceCredit) {
		t.Fatalf("%v in:\n%s", err, svg)
	}

	if bestFit := plot.Lines[0].Points; !strings.HasPrefix(bestFit, "40.0,182.0 ") ||
		!strings.HasSuffix(bestFit, " 240.0,62.0") {
		t.Errorf("BestFit does not run from the lower left corner to the upper right: %s", bestFit)
	}

	empty := packingResult{orders: make([]allocationCurves, 1)}
	if svg := drawPackingPlot([]packingResult{r, empty}); strings.Count(svg, `"end">100<`) != 2 {
		t.Errorf("the panels differ in scale:\n%s", svg)
	}
}

package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// fleetPoint has all figures of a cluster of one size, by step.
type fleetPoint struct {
	fleetSize
	Steps map[string]fleetFigures
}

func fleetPointsPath(dir string) string { return filepath.Join(dir, "fleet.json") }

func readFleetPoints(dir string) (points []fleetPoint, err error) {
	text, err := os.ReadFile(fleetPointsPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err == nil {
		err = json.Unmarshal(text, &points)
	}
	return points, prefixError(fleetPointsPath(dir), err)
}

// recordPoints adds the clusters that were filled. Other sizes, and steps that were not taken, keep their figures.
func (a *fleetArea) recordPoints(dir string) error {
	points, err := readFleetPoints(dir)
	for _, r := range []*fleetRun{&a.small, &a.middle, &a.large, &a.crowded, &a.compared} {
		if fill, ran := r.results["fill"]; !ran || fill.Error != "" || fill.Invalid != "" {
			continue
		}

		i := slices.IndexFunc(points, func(p fleetPoint) bool { return p.fleetSize == r.fleetSize })
		if i < 0 {
			i, points = len(points), append(points, fleetPoint{r.fleetSize, map[string]fleetFigures{}})
		}

		for step, result := range r.results {
			delete(points[i].Steps, step)
			if result.Error == "" && result.Invalid == "" {
				points[i].Steps[step] = result.Figures
			}
		}
	}

	if err != nil || len(points) == 0 {
		return err
	}

	slices.SortStableFunc(points, func(a, b fleetPoint) int { return cmp.Compare(a.Workers, b.Workers) })
	text, _ := json.MarshalIndent(points, "", "\t") // it was JSON
	return os.WriteFile(fleetPointsPath(dir), append(text, '\n'), 0o644)
}

type fleetPanel struct {
	title, step, name string
	scale             float64
}

var fleetPanels = []fleetPanel{
	{"all servers' CPU for a pod, ms", "fill", "serversCPUMillisPerPod", 1},
	{"largest server's memory a pod, KiB", "fill", "serverBytesPerPod", 1.0 / 1024},
	{"pods ready a second", "fill", "podsPerSecond", 1},
	{"all servers when idle, % of a core", "cost", "serversIdleCores", 100},
	{"a worker's memory, MB", "cost", "workerBytes", 1e-6},
	{"a worker receives during churn, B/s", "cost", "receivedBytesPerSecond", 1},
}

// drawFleetPlot draws the full clusters with real agents, against their workers on a logarithmic axis.
func drawFleetPlot(points []fleetPoint) string {
	const columns, panelHeight = 3, axisHeight + 60
	var b strings.Builder
	drawLegendEntry(&b, 0, "3 servers and 30 pods a worker, by the number of workers")

	for _, p := range slices.Backward(points) {
		if p.Pretended > 0 && p.Pretended < p.Workers && p.Pods == 30*p.Workers {
			fmt.Fprintf(&b, `<text x="%d" y="20">%s of the %s are pretended</text>`+"\n", plotLeft+2*panelWidth,
				formatThousands(p.Pretended), formatThousands(p.Workers))
			break
		}
	}

	for i, panel := range fleetPanels {
		panel.draw(&b, plotLeft+i%columns*panelWidth, plotTop+i/columns*panelHeight, points)
	}

	return wrapSVG("Costs and rates against the number of workers",
		columns*panelWidth, plotTop+len(fleetPanels)/columns*panelHeight-30, b.String())
}

func (p fleetPanel) draw(b *strings.Builder, left, top int, points []fleetPoint) {
	byWorkers, most, fewest, widest := map[int]float64{}, 1e-3, 100.0, 10_000.0
	for _, point := range points {
		figure, known := point.Steps[p.step][p.name]
		if known && point.Pretended < point.Workers && point.Pods == 30*point.Workers {
			byWorkers[point.Workers], most = figure*p.scale, max(most, figure*p.scale)
			fewest, widest = min(fewest, float64(point.Workers)), max(widest, float64(point.Workers))
		}
	}

	decade := math.Pow(10, math.Floor(math.Log10(most)))
	most = math.Ceil(most/decade) * decade
	xOf := func(workers int) float64 {
		return float64(left) + axisWidth*math.Log(float64(workers)/fewest)/math.Log(widest/fewest)
	}

	drawGrid(b, left, top, p.title, most)
	for _, workers := range []int{100, 1000, 10_000} {
		drawTick(b, xOf(workers), top, workers)
	}

	var line []string
	for _, workers := range slices.Sorted(maps.Keys(byWorkers)) {
		x, y := xOf(workers), float64(top)+axisHeight*(1-byWorkers[workers]/most)
		fmt.Fprintf(b, `<circle class="d0" cx="%.0f" cy="%.0f" r="3"/>`, x, y)
		line = append(line, fmt.Sprintf("%.0f,%.0f", x, y))
	}

	fmt.Fprintf(b, `<polyline class="c0" points="%s"/>`+"\n", strings.Join(line, " "))
}

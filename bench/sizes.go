package main

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// sizes are the cluster sizes of -sizes, with the number of runs: gossip is random, but large clusters are slow to
// simulate.
var sizes = []struct{ members, rounds int }{{10, 5}, {30, 5}, {100, 3}, {300, 1}, {500, 1}}

var sizePeers = []struct{ who, name string }{{"ours", "ours"}, {"memberlist", bareMemberlist}, {"serf", serfAgent}}

// measures are the figures that -sizes compares, under their names in embedded/gossip.
var measures = []struct {
	what, title string
	unit        float64 // in the units of embedded/gossip
}{
	{"join", "join: time to converge, s", 1000},
	{"update", "update: time to converge, s", 1000},
	{"leave", "leave: time to converge, s", 1000},
	{"crash", "crash: time to converge, s", 1000},
	{"bytes", "idle traffic per member, B/s", 1},
	{"heap", "heap per member, KB", 1},
	{"real", "the whole run in one process, s of real time", 1},
}

// sizeResults are medians indexed by measure, contender and size. The largest sizes may be missing.
type sizeResults [][][]float64

func newSizeResults() sizeResults {
	all := make(sizeResults, len(measures))
	for m := range all {
		all[m] = make([][]float64, len(sizePeers))
	}
	return all
}

// runSizes compares the contenders at all sizes. It writes the results after each size, because the largest take as
// long as all others.
func runSizes(ctx context.Context, dir string) error {
	all := newSizeResults()
	for _, size := range sizes {
		if err := all.measureSize(ctx, size.members, size.rounds); err != nil {
			return err
		}
		if err := all.writeTable(dir); err != nil {
			return err
		}
	}

	fmt.Print(all.formatMarkdown())
	return nil
}

func (all sizeResults) measureSize(ctx context.Context, members, times int) error {
	rounds := make([][]map[string]float64, len(sizePeers))
	for i := range times {
		for p, peer := range sizePeers {
			figures, err := gossipScenario{peer.who, "life", members}.resultOfRound(ctx, i)
			if err != nil {
				return fmt.Errorf("%d members of %s: %w", members, peer.name, err)
			}
			rounds[p] = append(rounds[p], figures)
		}
	}

	for m, measure := range measures {
		for p := range sizePeers {
			var f []float64
			for _, r := range rounds[p] {
				f = append(f, r[measure.what]/measure.unit)
			}
			all[m][p] = append(all[m][p], median(f))
		}
	}

	return nil
}

func (all sizeResults) writeTable(dir string) error {
	return writeRawTable(dir, "membership-sizes", all.formatMarkdown())
}

func (all sizeResults) formatMarkdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "## membership, by size\n\n%s, %s, `cd bench && go run . -sizes`\n\n",
		time.Now().Format(time.DateOnly), describeMachine())
	b.WriteString("| members | |")

	line, done := "|---|---|", sizes[:len(all[0][0])]
	for _, size := range done {
		fmt.Fprintf(&b, " %d |", size.members)
		line += "---|"
	}

	b.WriteString("\n" + line + "\n")
	for m, measure := range measures {
		title := measure.title
		for p, peer := range sizePeers {
			fmt.Fprintf(&b, "| %s | %s |", title, peer.name)
			for _, f := range all[m][p] {
				fmt.Fprintf(&b, " %s |", formatFigure(f))
			}
			b.WriteString("\n")
			title = ""
		}
	}

	b.WriteString("\nReal code in virtual time, so that the machine's load is in the last three rows only. Medians of ")
	for i, size := range done {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprint(&b, size.rounds)
	}

	b.WriteString(" runs. All have the timings of our preset LAN.\n")
	return b.String()
}

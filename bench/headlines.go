package main

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// headlineSpec selects exactly one row of a part's raw tables for the summary.
type headlineSpec struct {
	part, title string
	work, peer  string // a regular expression for the row's work, and a substring of its peer
}

var headlineSpecs = []headlineSpec{
	{"embed", "start 3 nodes, first write", "ready: from", "etcd"},
	{"embed", "binary size, all six parts", "stripped", "etcd"},
	{"raftstore", "puts, 512 clients", "put at the leader, 512", "gRPC"},
	{"raftstore", "puts, 512 clients", "put at the leader, 512", "in process"},
	{"raftstore", "puts, 1 client", "put at the leader, 1 client", "in process"},
	{"raftstore", "linearizable gets, 64 clients", "get at the leader", "in process"},
	{"raftstore", "1,000 watchers of one key", "one client puts", "in process"},
	{"raftstore", "failover after SIGKILL", "leader killed", "etcd"},
	{"membership", "detect a crash, 100 members", "100 members: one crashes", "memberlist"},
	{"membership", "heal a partition, 100 members", "cut off", "serf"},
	{"membership", "heap per member", "heap of", "memberlist"},
	{"membership", "idle traffic per member", "what a member sends", "memberlist"},
	{"scheduler", "5,000 nodes, distinct pods", "all differ", "kube-scheduler"},
	{"scheduler", "5,000 nodes, mixed pods, churn", "1,000 classes", "kube-scheduler"},
	{"service", "full sync, 10,000 services", "10,000 services × 3: full", "kube-proxy"},
	{"service", "replace one endpoint", "one endpoint replaced", "kube-proxy"},
	{"service", "TCP connect, 30,000 services", "VIP of 30,000", "straight"},
	{"dns", "CPU per A query", "^A of", "CoreDNS"},
	{"dns", "CPU per A query", "^A of", "Knot"},
	{"dns", "CPU per cached answer", "cached upstream", "CoreDNS"},
	{"netpolicy", "load 1,000 policies", "load 1,000", "nftables"},
	{"netpolicy", "TCP connect, 10,000 policies", "connect under 10,000", "no policy"},
	{"netpolicy", "TCP connect, stress workload", "stress: TCP", "no policy"},
}

// levelWithin is the factor up to which a difference is reported as level.
const levelWithin = 1.1

// headline is a row of the summary. Its figures are copied verbatim from the raw table.
type headline struct {
	part, title, ours, theirs, peer, ratio string

	advantage float64 // the ratio or its inverse, so that above 1 is in our favour
}

func (s headlineSpec) findRow(rawTables string) (headline, error) {
	work := regexp.MustCompile(s.work)
	var found []headline
	for line := range strings.Lines(rawTables) {
		c := strings.Split(line, " | ") // the columns of tableHeader
		if len(c) != 10 || !work.MatchString(c[1]) || !strings.Contains(c[4], s.peer) {
			continue
		}
		ratio, err := strconv.ParseFloat(strings.NewReplacer(" ×", "", " k", "e3", " M", "e6").Replace(c[5]), 64)
		if err != nil || ratio <= 0 {
			return headline{}, fmt.Errorf("headline %q: invalid ratio %q", s.title, c[5])
		}
		if strings.HasPrefix(c[6], "≤") { // the bar says that lower is better
			ratio = 1 / ratio
		}
		found = append(found, headline{part: s.part, title: s.title, ours: c[2], theirs: c[3], peer: c[4], ratio: c[5], advantage: ratio})
	}
	if len(found) != 1 {
		return headline{}, fmt.Errorf("headline %q matches %d rows, want 1", s.title, len(found))
	}
	return found[0], nil
}

// describeAdvantage returns the comparison in words, and its colour class in plotStyle.
func (h headline) describeAdvantage() (text, class string) {
	switch {
	case h.advantage > levelWithin:
		return formatFigure(h.advantage) + " × better", "d0"
	case h.advantage < 1/levelWithin:
		return formatFigure(1/h.advantage) + " × worse", "d1"
	default:
		return "level", "d2"
	}
}

// renderHeadlines returns the summary page and its chart, by path, as they follow from the raw tables.
func renderHeadlines(docs string) (map[string][]byte, error) {
	var headlines []headline
	var table strings.Builder
	table.WriteString("| part | workload | ours | peer's | peer | ratio | ours is |\n|---|---|---|---|---|---|---|\n")
	for _, spec := range headlineSpecs {
		raw, err := os.ReadFile(rawTablePath(docs, spec.part))
		if err != nil {
			return nil, err
		}
		h, err := spec.findRow(string(raw))
		if err != nil {
			return nil, err
		}
		headlines = append(headlines, h)
		text, _ := h.describeAdvantage()
		fmt.Fprintf(&table, "| %s | %s | %s | %s | %s | %s | %s |\n", h.part, h.title, h.ours, h.theirs, h.peer, h.ratio, text)
	}
	path := filepath.Join(docs, "benchmarks.md")
	page, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return map[string][]byte{
		path: replaceSection(page, "headlines", table.String()),
		filepath.Join(docs, "benchmarks", "headlines.svg"): []byte(drawHeadlineChart(headlines)),
	}, nil
}

func writeHeadlines(docs string) error {
	files, err := renderHeadlines(docs)
	if err != nil {
		return err
	}
	for path, content := range files {
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// drawHeadlineChart returns an SVG with one horizontal bar per headline, on a logarithmic scale.
func drawHeadlineChart(headlines []headline) string {
	const width, top, rowHeight, origin, decadeWidth = 940, 44, 20, 580, 68
	const title = "Ours relative to the peer (logarithmic scale; right is better)"
	height := top + len(headlines)*rowHeight
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" height="%[2]d" role="img">`+"\n", width, height)
	fmt.Fprintf(&b, `<title>%s</title>%s<text class="title" x="8" y="20">%[1]s</text>`+"\n", title, plotStyle)
	for decade := range 5 {
		fmt.Fprintf(&b, `<path class="grid" d="M%d %dV%d"/><text x="%[1]d" y="%[4]d" text-anchor="middle">%.0f ×</text>`+"\n",
			origin+decade*decadeWidth, top, height, top-6, math.Pow10(decade))
	}
	for i, h := range headlines {
		fmt.Fprintf(&b, `<g transform="translate(0 %d)">`, top+i*rowHeight)
		if i == 0 || h.part != headlines[i-1].part {
			fmt.Fprintf(&b, `<path class="grid" d="M8 0H%d"/><text class="title" x="8" y="14">%s</text>`, width-8, h.part)
		}
		text, class := h.describeAdvantage()
		length := decadeWidth * math.Log10(h.advantage)
		fmt.Fprintf(&b, `<text x="92" y="14">%s</text><text x="278" y="14">%s</text>`, h.title, h.peer)
		fmt.Fprintf(&b, `<rect class="%s" x="%.1f" y="4" width="%.1f" height="12"/><text x="%.1f" y="14">%s</text></g>`+"\n",
			class, origin+min(length, 0), math.Abs(length), origin+max(length, 0)+5, text)
	}
	return b.String() + "</svg>\n"
}

package main

import (
	"fmt"
	"math"
	"strings"
	"unicode/utf8"
)

// headlineSpecs choose the rows of the summary. One that names no peer shows our figure alone.
var headlineSpecs = []struct {
	part, title string
	selector
}{
	{"embed", "start 3 nodes, first write", selector{"embed", "ready: from", "etcd"}},
	{"embed", "size of the README's program", selector{"embed", "stripped", "etcd"}},
	{"raftstore", "puts, 512 clients", selector{embeddedArea, "put, 512", "dragonboat"}},
	{"raftstore", "puts, 64 clients", selector{embeddedArea, "put, 64", "dragonboat"}},
	{"raftstore", "puts, 512 clients", selector{"raftstore", "put at the leader, 512", "gRPC"}},
	{"raftstore", "puts, 512 clients", selector{"raftstore", "put at the leader, 512", "in process"}},
	{"raftstore", "puts, 1 client", selector{"raftstore", "put at the leader, 1 client", "in process"}},
	{"raftstore", "linearizable gets, 64 clients", selector{"raftstore", "get at the leader", "in process"}},
	{"raftstore", "1,000 watchers of one key", selector{"raftstore-watch", "one client puts", "in process"}},
	{"raftstore", "failover after SIGKILL", selector{"raftstore-state", "leader killed", "etcd"}},
	{"client", "puts, 512 clients", selector{"raftstore-client", "put, 512", "etcd"}},
	{"client", "linearizable gets, 64 clients", selector{"raftstore-client", "get, 64", "etcd"}},
	{"etcdapi", "puts by etcd's client, 512 clients", selector{"raftstore-etcdapi", "put, 512", "etcd"}},
	{"etcdapi", "start of kube-apiserver", selector{"raftstore-etcdapi", "kube-apiserver", "etcd"}},
	{"membership", "detect a crash, 100 members", selector{"membership", "100 members: one crashes", "memberlist"}},
	{"membership", "heal a partition, 100 members", selector{"membership-serf", "cut off", "serf"}},
	{"membership", "heap per member", selector{"membership", "heap of", "memberlist"}},
	{"membership", "idle traffic per member", selector{"membership", "what a member sends", "memberlist"}},
	{"scheduler", "decisions alone, distinct pods", selector{"scheduler", "all differ", "kube-scheduler"}},
	{"scheduler", "decisions alone, mixed pods, churn", selector{"scheduler", "1,000 classes", "kube-scheduler"}},
	{"service", "full sync, 10,000 services", selector{"service-kube", "10,000 services × 3: full", "kube-proxy"}},
	{"service", "replace one endpoint", selector{"service-kube", "one endpoint replaced", "kube-proxy"}},
	{"service", "TCP connect, 30,000 services", selector{"service", "VIP of 30,000", "straight"}},
	{"gateway", "small requests, one core", selector{"gateway", "32 clients, 100 B", "Caddy"}},
	{"gateway", "small requests, one core", selector{"gateway", "32 clients, 100 B", "nginx"}},
	{"gateway", "peak memory", selector{"gateway", "peak resident", "Caddy"}},
	{"dns", "CPU per A query", selector{"dns", "^A of", "CoreDNS"}},
	{"dns", "CPU per A query", selector{"dns", "^A of", "Knot"}},
	{"dns", "CPU per cached answer", selector{"dns", "cached upstream", "CoreDNS"}},
	{"netpolicy", "load 1,000 policies", selector{"netpolicy", "load 1,000", "nftables"}},
	{"netpolicy", "TCP connect, 10,000 policies", selector{"netpolicy", "connect under 10,000", "no policy"}},
	{"netpolicy", "TCP connect, stress workload", selector{"netpolicy", "stress: TCP", "no policy"}},
	{"cluster", "from Put to a ready process", selector{"cluster", "from the Put", ""}},
	{"cluster", "worst failover, if set to 2 s", selector{"cluster", "Failover 2s", ""}},
	{"cluster", "restart of a node, 100,000 pods", selector{"cluster", "a node restarts", ""}},
	{"cluster", "VIPs avoid a worker without power", selector{"failover-kube", "worker", "Kubernetes"}},
	{"pool", "first output, pool against new pod, on runc", selector{"pool", "from a pool, on runc", "Kubernetes"}},
	{"pool", "first output, empty pool, on runc", selector{"pool", "empty pool, on runc", "Kubernetes"}},
	{"pool", "one command in a pod, on runc", selector{"pool", "one command.*on runc", "Kubernetes"}},
	{"pool", "takes, 64 callers", selector{"pool", "64 callers", "Kubernetes"}},
}

// levelWithin is the factor up to which a difference is reported as level.
const levelWithin = 1.1

// headline is a row of the summary. Its figures are copied verbatim from the raw table.
type headline struct {
	part, title, ours, theirs, peer, ratio string

	advantage float64 // above 1 is in our favour; 0 without a peer
}

func findHeadlines(records []record) (all []headline, err error) {
	for _, spec := range headlineSpecs {
		r, err := spec.findOne(records)
		if spec.area == embeddedArea { // where a peer runs in several configurations
			r, _, err = spec.findLeast(records, record.advantage)
		}
		if err != nil {
			return nil, err
		}

		h := headline{part: spec.part, title: spec.title, ours: r.ours}
		if spec.peer != "" {
			h.theirs, h.peer, h.ratio = r.theirs, r.peer, r.ratio
			h.advantage, err = r.advantage()
			if err != nil {
				return nil, err
			}
		}

		all = append(all, h)
	}

	return all, nil
}

// describeAdvantage returns the comparison in words, and its colour class in plotStyle.
func (h headline) describeAdvantage() (text, class string) {
	switch {
	case h.peer == "":
		return "", ""
	case h.advantage > levelWithin:
		return formatRatio(h.advantage) + " better", "d0"
	case h.advantage < 1/levelWithin:
		return formatRatio(1/h.advantage) + " worse", "d1"
	default:
		return "level", "d2"
	}
}

func formatHeadlines(headlines []headline) string {
	table := formatHeader([]string{"part", "workload", "ours", "peer's", "peer", "ratio", "ours is"})
	for _, h := range headlines {
		text, _ := h.describeAdvantage()
		table += formatLine(h.part, h.title, h.ours, h.theirs, h.peer, h.ratio, text)
	}
	return table
}

// textWidth is enough for a text in plotStyle. The font is the reader's, so this allows for a wide one, DejaVu Sans.
func textWidth(text string) float64 { return 6 * float64(utf8.RuneCountInString(text)) }

// drawHeadlineChart returns an SVG with one horizontal bar per headline, on a logarithmic scale. Each column is as wide
// as its longest label.
func drawHeadlineChart(headlines []headline) string {
	const top, rowHeight, titleX, gap, decadeWidth = 44, 20, 92, 8, 60
	const title = "Ours relative to the peer (logarithmic scale; right is better)"
	barLength := func(h headline) float64 {
		if h.peer == "" {
			return 0
		}
		return decadeWidth * math.Log10(h.advantage)
	}

	var titles, left, right, longestBar float64 // left and right of the origin
	for _, h := range headlines {
		text, _ := h.describeAdvantage()
		titles = max(titles, textWidth(h.title))
		left = max(left, textWidth(h.peer)-min(barLength(h), 0))
		right = max(right, max(barLength(h), 0)+textWidth(text))
		longestBar = max(longestBar, barLength(h))
	}

	peerX := titleX + titles + gap
	origin := math.Ceil(peerX + left + gap)
	width, height := int(origin+right)+2*gap, top+len(headlines)*rowHeight

	var b strings.Builder
	fmt.Fprintf(&b, `<text class="title" x="%d" y="20">%s</text>`+"\n", gap, title)
	for decade := range int(longestBar/decadeWidth) + 1 {
		fmt.Fprintf(&b,
			`<path class="grid" d="M%.0f %dV%d"/><text x="%.0[1]f" y="%[4]d" text-anchor="middle">%s</text>`+
				"\n",
			origin+float64(decade*decadeWidth), top, height, top-6, formatRatio(math.Pow10(decade)))
	}

	for i, h := range headlines {
		fmt.Fprintf(&b, `<g transform="translate(0 %d)">`, top+i*rowHeight)
		if i == 0 || h.part != headlines[i-1].part {
			fmt.Fprintf(&b, `<path class="grid" d="M%d 0H%d"/><text class="title" x="%[1]d" y="14">%[3]s</text>`,
				gap, width-gap, h.part)
		}

		fmt.Fprintf(&b, `<text x="%d" y="14">%s</text>`, titleX, h.title)
		if h.peer == "" {
			fmt.Fprintf(&b, `<text x="%.0f" y="14">no peer: %s</text></g>`+"\n", peerX, h.ours)
			continue
		}

		text, class := h.describeAdvantage()
		length := barLength(h)
		fmt.Fprintf(&b, `<text x="%.0f" y="14">%s</text>`, peerX, h.peer)
		fmt.Fprintf(&b, `<rect class="%s" x="%.1f" y="4" width="%.1f" height="12"/><text x="%.1f" y="14">%s</text></g>`+
			"\n",
			class, origin+min(length, 0), math.Abs(length), origin+max(length, 0)+5, text)
	}

	return wrapSVG(title, width, height, b.String())
}

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// claim is a line of the README's table.
type claim struct {
	part, work string
	comparison string // a format with a %s for each quote
	quotes     []quote
}

// quote takes a figure from the raw tables, and returns the row that has it.
type quote func([]record) (string, record, error)

// worstRound returns our advantage in the round in which it was least. A reader is likely to reproduce that one.
func (r record) worstRound() (float64, error) {
	lowText, highText, _ := strings.Cut(r.spread, "–")
	low, err1 := parseRatio(lowText)
	high, err2 := parseRatio(highText)
	if err1 != nil || err2 != nil || low <= 0 || !strings.HasSuffix(highText, "×") {
		return 0, fmt.Errorf("row %q: the spread %q is not that of a ratio", r.work, r.spread)
	}

	if r.isLowerBetter() {
		return 1 / high, nil
	}
	return low, nil
}

// roundWith keeps two digits of a ratio below 10, and one of a larger ratio, which varies more between machines.
func roundWith(round func(float64) float64, ratio float64) float64 {
	unit := math.Pow10(int(math.Floor(math.Log10(ratio))))
	if ratio < 10 {
		unit /= 10
	}
	return round(roundToDigits(ratio/unit, 6)) * unit // the inner rounding removes the error of the division
}

// timesBetter quotes a row's advantage in its worst round, rounded down.
func timesBetter(area, work, peer string) quote {
	return func(records []record) (string, record, error) {
		r, err := selector{area, work, peer}.findOne(records)
		if err != nil {
			return "", r, err
		}
		advantage, err := r.worstRound()
		return formatRatio(roundWith(math.Floor, advantage)), r, err
	}
}

// timesCostlier quotes our cost over the peer's in the worst round, rounded up.
func timesCostlier(area, work, peer string) quote {
	return func(records []record) (string, record, error) {
		r, err := selector{area, work, peer}.findOne(records)
		if err != nil {
			return "", r, err
		}
		advantage, err := r.worstRound()
		return formatRatio(roundWith(math.Ceil, 1/advantage)), r, err
	}
}

// timesStrongest quotes the worst round among the rows of one workload, and the first word of that row's peer.
func timesStrongest(area, work string) quote {
	return func(records []record) (string, record, error) {
		r, least, err := selector{area, "^" + work + "$", ""}.findLeast(records, record.worstRound)
		if err != nil {
			return "", r, err
		}

		name, _, _ := strings.Cut(r.peer, " ")
		text := formatRatio(roundWith(math.Floor, least)) + " " + name
		if least < 1 {
			text = "**" + text + "**"
		}
		return text, r, nil
	}
}

func ourFigure(area, work, peer string) quote {
	return func(records []record) (string, record, error) {
		r, err := selector{area, work, peer}.findOne(records)
		return r.ours, r, err
	}
}

func peersFigure(area, work, peer string) quote {
	return func(records []record) (string, record, error) {
		r, err := selector{area, work, peer}.findOne(records)
		return r.theirs, r, err
	}
}

// readmeClaims name the strongest peer of each row, and compare only what does the same work with the same means.
// They include the peers that win, in bold.
var readmeClaims = []claim{
	{
		"`raftstore`",
		"puts per second, three nodes, fsync on, all called in process",
		"%s with 512 callers, %s with 64; with one caller, %s and %s etcd; " +
			"**hashicorp/raft with bolt needs %s of memory, and we %s, or %s with the least history**",
		[]quote{
			timesStrongest(embeddedArea, "put, 512 callers"),
			timesStrongest(embeddedArea, "put, 64 callers"),
			timesStrongest(embeddedArea, "put, 1 caller"),
			timesBetter("raftstore", "put at the leader, 1 client", "in process"),
			peersFigure(embeddedArea, "^memory", "hashicorp"),
			ourFigure(embeddedArea, "^memory.*default history", ""),
			ourFigure(embeddedArea, "^memory", "hashicorp"),
		},
	},
	{
		"`raftstore`",
		"the same with 10 ms for each sync, as on a cloud disk",
		"%s with 256 B and 64 callers, %s with 4 KiB and 512, %s with 64 KiB and 64; with 2 ms, %s, %s and %s; " +
			"offered three times its capacity, %s of that succeeds in time, and %s for the best peer",
		[]quote{
			timesStrongest(disksArea, "sync 10 ms: put 256 B, 64 callers"),
			timesStrongest(disksArea, "sync 10 ms: put 4 KiB, 512 callers"),
			timesStrongest(disksArea, "sync 10 ms: put 64 KiB, 64 callers"),
			timesStrongest(disksArea, "sync 2 ms: put 256 B, 64 callers"),
			timesStrongest(disksArea, "sync 2 ms: put 4 KiB, 512 callers"),
			timesStrongest(disksArea, "sync 2 ms: put 64 KiB, 64 callers"),
			ourFigure(disksArea, "^sync 10 ms: goodput", ""),
			peersFigure(disksArea, "^sync 10 ms: goodput", ""),
		},
	},
	{
		"`membership`",
		"speed of convergence, 100 members in virtual time",
		"%s memberlist after kill -9, **%s serf** after a power cut, %s serf after a partition; " +
			"**we send %s as much as memberlist when idle, and need %s its memory**",
		[]quote{
			timesBetter("membership", "100 members: one's process is killed", "memberlist"),
			timesBetter("membership-serf", "one crashes", ""),
			timesBetter("membership-serf", "cut off", ""),
			timesCostlier("membership", "what a member sends", "memberlist"),
			timesCostlier("membership", "heap of", "memberlist"),
		},
	},
	{
		"`scheduler`",
		"pods placed per second on 5,000 nodes, both without an API server: with requests, taints, node affinity, " +
			"spreads or anti-affinity; no volumes, gangs or preemption",
		"%s kube-scheduler; [an API server's writes would hide most of that lead]" +
			"(bench/results/scheduler.md#behind-a-real-api-server)",
		[]quote{timesBetter("scheduler", "1,000 classes", "")},
	},
	{
		"`service`",
		"services programmed into nftables per second, both without an API server",
		"%s kube-proxy for 1,000 services, %s for 10,000",
		[]quote{
			timesBetter("service-kube", "^1,000 services × 3: full", ""),
			timesBetter("service-kube", "10,000 services × 3: full", ""),
		},
	},
	{
		"HTTP gateway",
		"small requests per second on one core, with 300 routes and an access log",
		"**%s nginx**, **%s HAProxy**, %s Caddy",
		[]quote{
			timesBetter("gateway", "core: 32 clients, 100 B", "nginx"),
			timesBetter("gateway", "core: 32 clients, 100 B", "HAProxy"),
			timesBetter("gateway", "core: 32 clients, 100 B", "Caddy"),
		},
	},
	{
		"`dns`",
		"queries per CPU second from four clients, for the names of 10,000 services",
		"%s Knot DNS, %s CoreDNS",
		[]quote{timesBetter("dns", "^A of", "Knot"), timesBetter("dns", "^A of", "CoreDNS")},
	},
	{
		"failover",
		"time until the virtual IPs of all nodes avoid a worker that has lost power, with default settings",
		"%s, and %s for Kubernetes; [measured once](bench/results/failover.md)",
		[]quote{ourFigure("failover-kube", "worker", ""), peersFigure("failover-kube", "worker", "")},
	},
}

// formatClaims dates each line by the oldest of its figures.
func formatClaims(claims []claim, records []record) (string, error) {
	table := formatHeader([]string{"part", "work", "measured on two cores, with the peer in the same run", "date"})
	for _, c := range claims {
		var figures []any
		var dates []string
		for _, quote := range c.quotes {
			figure, source, err := quote(records)
			if err != nil {
				return "", err
			}

			date, _, _ := strings.Cut(source.run, ",")
			figures, dates = append(figures, figure), append(dates, date)
		}
		table += formatLine(c.part, c.work, fmt.Sprintf(c.comparison, figures...), slices.Min(dates))
	}

	return table, nil
}

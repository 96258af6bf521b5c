package main

import (
	"fmt"
	"strings"
)

// claim is a line of the README's table.
type claim struct {
	part, work string
	comparison string // a format with a %s for each quote
	quotes     []quote
}

// quote takes a figure from the raw tables.
type quote func([]record) (string, error)

// timesBetter quotes a row's advantage with two digits.
func timesBetter(area, work, peer string) quote {
	return func(records []record) (string, error) {
		r, err := selector{area, work, peer}.findOne(records)
		if err != nil {
			return "", err
		}
		advantage, err := r.advantage()
		return formatRatio(roundToDigits(advantage, 2)), err
	}
}

// timesStrongest quotes the least advantage among the rows of one workload, and the first word of that row's peer.
func timesStrongest(area, work string) quote {
	return func(records []record) (string, error) {
		r, least, err := selector{area, "^" + work + "$", ""}.findStrongest(records)
		if err != nil {
			return "", err
		}

		name, _, _ := strings.Cut(r.peer, " ")
		return formatRatio(roundToDigits(least, 2)) + " " + name, nil
	}
}

// bothFigures quotes our figure and the peer's.
func bothFigures(area, work, peer string) quote {
	return func(records []record) (string, error) {
		r, err := selector{area, work, peer}.findOne(records)
		return r.ours + " against " + r.theirs, err
	}
}

// readmeClaims name the strongest peer of each row, and compare only what does the same work with the same means.
var readmeClaims = []claim{
	{
		"`raftstore`",
		"puts per second, three nodes, fsync on, all called in process",
		"%s with 512 callers, %s with 64; with one caller, %s and %s etcd",
		[]quote{
			timesStrongest(embeddedArea, "put, 512 callers"),
			timesStrongest(embeddedArea, "put, 64 callers"),
			timesStrongest(embeddedArea, "put, 1 caller"),
			timesBetter("raftstore", "put at the leader, 1 client", "in process"),
		},
	},
	{
		"`membership`",
		"speed of convergence, 100 members in virtual time",
		"%s memberlist after kill -9, %s memberlist after a power cut, %s serf after a partition",
		[]quote{
			timesBetter("membership", "process is killed", "memberlist"),
			timesBetter("membership", "100 members: one crashes", "memberlist"),
			timesBetter("membership-serf", "cut off", ""),
		},
	},
	{
		"`scheduler`",
		"mixed pods placed per second on 5,000 nodes, both without an API server",
		"%s kube-scheduler; [far less behind an API server](bench/results/scheduler.md#behind-a-real-api-server)",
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
		"`dns`",
		"queries per CPU second from four clients, for the names of 10,000 services",
		"%s Knot DNS, %s CoreDNS",
		[]quote{timesBetter("dns", "^A of", "Knot"), timesBetter("dns", "^A of", "CoreDNS")},
	},
	{
		"failover",
		"speed with which the virtual IPs of all nodes avoid a worker that has lost power, with default settings",
		"%s Kubernetes: [%s](bench/results/failover.md), in one round",
		[]quote{timesBetter("failover-kube", "worker", ""), bothFigures("failover-kube", "worker", "")},
	},
	{
		"sandboxes",
		"speed from one client's request to a command's output, both on runc",
		"%s Kubernetes in a new pod, %s in a running pod; %s with a pod from our pool against a new pod of Kubernetes",
		[]quote{
			timesBetter("pool", "empty pool, on runc", ""),
			timesBetter("pool", "one command.*on runc", ""),
			timesBetter("pool", "from a pool, on runc", ""),
		},
	},
}

func formatClaims(claims []claim, records []record) (string, error) {
	table := formatHeader([]string{"part", "work", "measured on two cores, with the peer in the same run"})
	for _, c := range claims {
		var figures []any
		for _, quote := range c.quotes {
			figure, err := quote(records)
			if err != nil {
				return "", err
			}
			figures = append(figures, figure)
		}
		table += formatLine(c.part, c.work, fmt.Sprintf(c.comparison, figures...))
	}

	return table, nil
}

package main

import "fmt"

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

func ourFigure(area, work string) quote {
	return func(records []record) (string, error) {
		r, err := selector{area: area, work: work}.findOne(records)
		return r.ours, err
	}
}

var readmeClaims = []claim{
	{
		"`raftstore`",
		"puts per second from 512 clients, three nodes, fsync on",
		"%s etcd over gRPC, %s etcd called in process",
		[]quote{
			timesBetter("raftstore", "put at the leader, 512", "gRPC"),
			timesBetter("raftstore", "put at the leader, 512", "in process"),
		},
	},
	{"`raftstore/client`, `etcdapi`", "the same puts over loopback", "%s etcd with our client, %s with etcd's client",
		[]quote{
			timesBetter("raftstore-client", "put, 512", "etcd"),
			timesBetter("raftstore-etcdapi", "put, 512", "etcd"),
		}},
	{
		"`membership`",
		"speed of convergence, 100 members in virtual time",
		"%s serf after a partition, %s after a crash, %s after a join",
		[]quote{
			timesBetter("membership-serf", "cut off", ""),
			timesBetter("membership-serf", "one crashes", ""),
			timesBetter("membership-serf", "one joins", ""),
		},
	},
	{"`scheduler`", "mixed pods per second on 5,000 nodes", "%s kube-scheduler for decisions alone; " +
		"[about 2 × behind a real API server](docs/benchmarks/scheduler.md#behind-a-real-api-server) (a prototype, single runs, 300 nodes)",
		[]quote{timesBetter("scheduler", "1,000 classes", "")}},
	{
		"`service/proxy`",
		"services programmed per second, 10,000 at once",
		"%s kube-proxy in nftables mode, without an API server",
		[]quote{timesBetter("service-kube", "10,000 services × 3: full", "")},
	},
	{"`service/gateway`", "small requests per second on one core, with routing and access log", "%s Caddy, %s nginx",
		[]quote{
			timesBetter("gateway", "32 clients, 100 B", "Caddy"),
			timesBetter("gateway", "32 clients, 100 B", "nginx"),
		}},
	{"`dns`", "queries per CPU second", "%s CoreDNS for names of services, %s for cached answers",
		[]quote{timesBetter("dns", "^A of", "CoreDNS"), timesBetter("dns", "cached upstream", "CoreDNS")}},
	{
		"`netpolicy`",
		"policies loaded per second, 1,000 at once",
		"%s our own baseline with a chain per policy; Calico was not measured",
		[]quote{timesBetter("netpolicy", "load 1,000", "")},
	},
	{
		"`cluster/container`",
		"speed of starting 50 pods on one node",
		"%s on crun and %s on runc, against Kubernetes with containerd and runc",
		[]quote{
			timesBetter("container", "50 pods to ready, on crun: time", ""),
			timesBetter("container", "50 pods to ready, on runc: time", ""),
		},
	},
	{
		"pools and sessions",
		"speed from a request to the first command's output, on crun",
		"%s from a pool and %s with an empty pool, against a new pod and an exec on Kubernetes with runc",
		[]quote{timesBetter("pool", "from a pool, on crun", ""), timesBetter("pool", "empty pool, on crun", "")},
	},
	{
		"`cluster/apiserver`",
		"objects created per second by 32 clients",
		"%s kube-apiserver with etcd for ConfigMaps, %s for equal pods, %s for pods that all differ",
		[]quote{
			timesBetter("apiserver", "ConfigMaps", ""),
			timesBetter("apiserver", "pods with one spec", ""),
			timesBetter("apiserver", "no two", ""),
		},
	},
	{"`cluster`", "the job runner above", "a stripped binary of %s",
		[]quote{ourFigure("embed", "stripped")}},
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

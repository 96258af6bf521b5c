package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// outage is how a machine stops serving.
type outage string

const (
	powerCut    outage = "a power cut"
	powerOff    outage = "SIGTERM and power-off"
	termination outage = "SIGTERM"
	kill        outage = "kill -9"
)

// nodeRole says which node of a cluster has the outage.
type nodeRole string

const (
	leaderRole   nodeRole = "the leader"
	followerRole nodeRole = "a follower"
	workerRole   nodeRole = "a worker"
)

// avoidance is how long after an outage the slowest surviving node still led clients to the lost pod.
type avoidance struct{ vip, dns time.Duration }

// requestCount is what the clients of all nodes have sent.
type requestCount struct{ sent, failed int }

// gatewayTraffic is a kind of request. The protocol is that between the gateway and its backends.
type gatewayTraffic struct{ method, protocol string }

var gatewayTraffics = []gatewayTraffic{
	{"GET", "HTTP/1.1"}, {"POST", "HTTP/1.1"}, {"GET", "HTTP/2"}, {"POST", "HTTP/2"},
}

func failoverRows() []row {
	return slices.Concat(
		clusterFailoverRows(),
		[]row{restartRow(termination), restartRow(kill)},
		miniFailoverRows(),
		gatewayFailoverRows(),
		[]row{kubeFailoverRow},
	)
}

// rowWithin compares a time with the limit that the project states. Timers decide that time, not the machine's speed.
func rowWithin[T any](area, work string, limit time.Duration, rounds *sharedRounds[T], took func(T) time.Duration) row {
	return row{
		area: area, work: work, unit: "s", peer: "the stated limit", target: ratioAtMost(1),
		both: rounds.both(func(r T) (float64, float64) { return took(r).Seconds(), limit.Seconds() }),
	}
}

func avoidanceRows(area, event string, limit time.Duration, measure func(context.Context) (avoidance, error)) []row {
	rounds := &sharedRounds[avoidance]{measure: measure}
	return []row{
		rowWithin(area, event+": until VIPs avoid it", limit, rounds, func(a avoidance) time.Duration { return a.vip }),
		rowWithin(area, event+": until DNS avoids it", limit, rounds, func(a avoidance) time.Duration { return a.dns }),
	}
}

func clusterFailoverRows() (rows []row) {
	for _, how := range []outage{powerCut, powerOff} {
		for _, role := range []nodeRole{leaderRole, followerRole, workerRole} {
			limit := 3 * time.Second
			if role == workerRole {
				limit = 4 * time.Second
			}

			measure := func(ctx context.Context) (avoidance, error) { return measureClusterOutage(ctx, role, how) }
			rows = append(rows, avoidanceRows("failover-cluster", fmt.Sprint(how, " of ", role), limit, measure)...)
		}
	}

	return rows
}

func restartRow(how outage) row {
	rounds := &sharedRounds[requestCount]{measure: func(ctx context.Context) (requestCount, error) {
		return measureRestarts(ctx, how)
	}}

	return row{
		area:   "failover-cluster",
		work:   fmt.Sprintf("%s and a restart of the leader, a follower and a worker", how),
		unit:   "failed",
		target: figureAtMost(0),
		ours:   rounds.side(func(c requestCount) float64 { return float64(c.failed) }),
		total: func(_, _ float64) (string, error) {
			sent := 0
			for _, c := range rounds.done {
				sent += c.sent
			}
			return formatThousands(sent) + " requests", nil
		},
	}
}

func miniFailoverRows() (rows []row) {
	limits := map[outage]time.Duration{
		termination: time.Second, powerOff: time.Second, kill: 2 * time.Second, powerCut: 3 * time.Second,
	}

	for _, how := range []outage{termination, powerOff, kill, powerCut} {
		measure := func(ctx context.Context) (avoidance, error) { return measureMiniOutage(ctx, how) }
		event := fmt.Sprint(how, " of ", leaderRole)
		rows = append(rows, avoidanceRows("failover-mini", event, limits[how], measure)...)
	}

	return rows
}

func gatewayFailoverRows() (rows []row) {
	rounds := &sharedRounds[map[gatewayTraffic]time.Duration]{measure: measureGatewayOutage}
	for _, traffic := range gatewayTraffics {
		work := fmt.Sprintf("a power cut of a backend: the longest %s over %s", traffic.method, traffic.protocol)
		longest := func(all map[gatewayTraffic]time.Duration) time.Duration { return all[traffic] }
		rows = append(rows, rowWithin("failover-gateway", work, 5*time.Second, rounds, longest))
	}

	return rows
}

// kubeFailoverRow allows our limit of 4 s, as a share of the least that Kubernetes needs with its default timings.
var kubeFailoverRow = row{
	area:   "failover-kube",
	work:   "a power cut of a worker: until VIPs avoid it",
	unit:   "s",
	peer:   "Kubernetes 1.34.3 with kubelets and kube-proxy",
	target: ratioAtMost(0.1),
	once:   true,
	ours: func(ctx context.Context) (float64, error) {
		took, err := measureClusterOutage(ctx, workerRole, powerCut)
		return took.vip.Seconds(), err
	},
	theirs: measureKubeOutage,
}

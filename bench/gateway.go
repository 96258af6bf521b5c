package main

import (
	"context"
	"fmt"
)

// The contenders of the gateway rows.
const (
	ourGateway   = "ours"
	bareProxy    = "httputil.ReverseProxy, bare and tuned"
	caddyProxy   = "Caddy 2.11.2"
	nginxProxy   = "nginx 1.22"
	haproxyProxy = "HAProxy 2.6"
	noProxy      = "no proxy"
)

// httpLoad is a number of keep-alive clients that each wait for an answer before they ask again.
type httpLoad struct{ clients, bodyBytes int }

const smallBody, largeBody = 100, 100_000

var httpLoads = []httpLoad{{32, smallBody}, {256, smallBody}, {32, largeBody}, {256, largeBody}}

func (l httpLoad) String() string {
	if l.bodyBytes >= 1000 {
		return fmt.Sprintf("%d clients, %d KB", l.clients, l.bodyBytes/1000)
	}
	return fmt.Sprintf("%d clients, %d B", l.clients, l.bodyBytes)
}

// proxyFigures is one round of one contender.
type proxyFigures struct {
	perSecond map[httpLoad]float64
	peakMB    float64

	// The p99 above that without a proxy, in microseconds, at half of the most that Caddy or the contender itself can
	// serve.
	addedAtCaddysHalf, addedAtOwnHalf float64
}

// proxyRound has the contenders that this machine has.
type proxyRound map[string]*proxyFigures

// reloadLatency is the p99 in microseconds.
type reloadLatency struct{ during, without float64 }

// reloadGrowth is what many reloads leave behind.
type reloadGrowth struct{ heapKB, goroutines float64 }

func gatewayRows() []row {
	var rows []row
	proxies := &sharedRounds[proxyRound]{measure: measureProxies}
	compare := func(work, unit, peer string, t target, figure func(*proxyFigures) float64) {
		next := 0
		both := func(ctx context.Context) (float64, float64, error) {
			if !isProxyBuilt(peer) {
				return 0, 0, errNoPeer
			}
			round, err := proxies.resultOfRound(ctx, next)
			if err != nil {
				return 0, 0, err
			}
			next++
			return figure(round[ourGateway]), figure(round[peer]), nil
		}

		rows = append(rows, row{area: "gateway", work: work, unit: unit, peer: peer, target: t, both: both})
	}

	alone := func(work, unit string, t target, measure measureFunc) {
		rows = append(rows, row{area: "gateway", work: work, unit: unit, target: t, ours: measure})
	}

	for _, load := range httpLoads {
		work := fmt.Sprint("300 routes, rate limit and access log, one core: ", load)
		perSecond := func(f *proxyFigures) float64 { return f.perSecond[load] }
		compare(work, "requests/s", bareProxy, ratioAtLeast(0.9), perSecond)
		compare(work, "requests/s", caddyProxy, ratioAtLeast(1.4), perSecond)

		// Matching the proxies in C is no goal. Their target only keeps the distance from growing unnoticed.
		compare(work, "requests/s", nginxProxy, ratioAtLeast(0.3), perSecond)
		compare(work, "requests/s", haproxyProxy, ratioAtLeast(0.3), perSecond)

		// If this is missed, the rows above measure the load generator.
		rows = append(rows, row{
			area:   "gateway",
			work:   fmt.Sprint("the load generator has room: the fastest of the proxies, ", load),
			unit:   "requests/s",
			peer:   noProxy,
			target: ratioAtMost(0.8),
			both: proxies.both(func(round proxyRound) (fastest, direct float64) {
				for name, figures := range round {
					if name != noProxy {
						fastest = max(fastest, perSecond(figures))
					}
				}
				return fastest, perSecond(round[noProxy])
			}),
		})
	}

	compare("peak resident memory under these loads",
		"MB", caddyProxy, ratioAtMost(0.4), func(f *proxyFigures) float64 { return f.peakMB })
	compare("added latency, p99, both at half of the peer's highest rate", "µs", caddyProxy, ratioAtMost(0.7),
		func(f *proxyFigures) float64 { return f.addedAtCaddysHalf })
	compare("added latency, p99, each at half of its own highest rate", "µs", caddyProxy, ratioAtMost(0.7),
		func(f *proxyFigures) float64 { return f.addedAtOwnHalf })

	const large = "10,000 hosts × 10 routes: "
	rows = append(rows, row{
		area:   "gateway",
		work:   large + "match, all in use in random order",
		unit:   "ns",
		peer:   "ours with 100 routes in use",
		target: ratioAtMost(1.6),
		ours:   medianOfTurns("match"),
		theirs: medianOfTurns("match-few"),
	})

	alone(large+"allocations of a match", "allocations", figureAtMost(0), medianOfTurns("match-allocations"))
	alone(large+"replace all routes, one core", "ms", target{}, medianOfTurns("reload"))
	reloads := &sharedRounds[reloadLatency]{measure: measureReloadLatency}
	rows = append(rows, row{
		area:   "gateway",
		work:   large + "p99 while all are replaced, at half load on one core; no request may fail",
		unit:   "µs",
		peer:   "ours without a reload",
		target: ratioAtMost(2),
		both:   reloads.both(func(l reloadLatency) (float64, float64) { return l.during, l.without }),
	})

	growth := &sharedRounds[reloadGrowth]{measure: measureReloadGrowth}
	// 100 KB is 10 bytes a reload: less than any object together with a pointer to it.
	alone("10,000 reloads with requests between: growth of the heap",
		"KB", figureAtMost(100), growth.side(func(g reloadGrowth) float64 { return g.heapKB }))
	alone("10,000 reloads with requests between: growth of goroutines", "goroutines", figureAtMost(0),
		growth.side(func(g reloadGrowth) float64 { return g.goroutines }))
	alone("10,000 idle WebSockets: resident memory of each", "KiB", figureAtMost(40), measureIdleWebSockets)
	return rows
}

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

// gatewayRows share their rounds, each of which runs all proxies.
func gatewayRows() []row {
	proxies := &sharedRounds[proxyRound]{measure: measureProxies}

	var rows []row
	compare := func(work, unit, peer string, t target, figure func(*proxyFigures) float64) {
		both := compareProxies(proxies, peer, figure)
		rows = append(rows, row{area: "gateway", work: work, unit: unit, peer: peer, target: t, both: both})
	}

	for _, load := range httpLoads {
		work := fmt.Sprint("300 routes, rate limit and access log, one core: ", load)
		perSecond := func(f *proxyFigures) float64 { return f.perSecond[load] }
		compare(work, "requests/s", bareProxy, ratioAtLeast(0.9), perSecond)
		compare(work, "requests/s", caddyProxy, ratioAtLeast(1.4), perSecond)

		// Matching the proxies in C is no goal. Their limit only keeps the distance from growing unnoticed.
		compare(work, "requests/s", nginxProxy, ratioAtLeast(0.3).asRegressionLimit(), perSecond)
		compare(work, "requests/s", haproxyProxy, ratioAtLeast(0.3).asRegressionLimit(), perSecond)

		rows = append(rows, generatorRoomRow(proxies, load))
	}

	compare("peak resident memory under these loads", "MB", caddyProxy, ratioAtMost(0.4),
		func(f *proxyFigures) float64 { return f.peakMB })
	compare("added latency, p99, both at half of the peer's highest rate", "µs", caddyProxy, ratioAtMost(0.7),
		func(f *proxyFigures) float64 { return f.addedAtCaddysHalf })
	compare("added latency, p99, each at half of its own highest rate", "µs", caddyProxy, ratioAtMost(0.7),
		func(f *proxyFigures) float64 { return f.addedAtOwnHalf })

	return rows
}

// compareProxies reads one figure of ours and of the peer from each round. It starts no round for a missing peer.
func compareProxies(
	proxies *sharedRounds[proxyRound], peer string, figure func(*proxyFigures) float64,
) measurePairFunc {
	nextRound := proxies.both(func(round proxyRound) (ours, theirs float64) {
		return figure(round[ourGateway]), figure(round[peer])
	})

	return func(ctx context.Context) (float64, float64, error) {
		if !isProxyBuilt(peer) {
			return 0, 0, errNoPeer
		}
		return nextRound(ctx)
	}
}

// generatorRoomRow checks the other rows of a load: if it misses its target, they measure the load generator.
func generatorRoomRow(proxies *sharedRounds[proxyRound], load httpLoad) row {
	return row{
		area:   "gateway",
		work:   fmt.Sprint("the load generator has room: the fastest of the proxies, ", load),
		unit:   "requests/s",
		peer:   noProxy,
		target: ratioAtMost(0.8),
		both: proxies.both(func(round proxyRound) (fastest, direct float64) {
			for name, figures := range round {
				if name != noProxy {
					fastest = max(fastest, figures.perSecond[load])
				}
			}
			return fastest, round[noProxy].perSecond[load]
		}),
	}
}

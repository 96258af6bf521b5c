package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/page"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// trafficRequest is the request between servers for the counters of a gateway. Its reply is followed by a routeCount
// for each route that has been used, and an empty one.
const trafficRequest = "traffic"

const (
	trafficLifetime  = 2 * time.Second // a server is asked no more often
	maxCountedRoutes = 1 << 16
)

type routeCount struct {
	Route        string `json:"route"` // kind/namespace/name
	Requests     uint64 `json:"requests"`
	ServerErrors uint64 `json:"serverErrors"`
}

// countRequests reads ingress.Stats by the names of its fields, since only a program with that addon is to link a
// gateway.
func (w *wiring) countRequests() map[string]routeCount {
	var stats struct {
		Gateway struct{ Routes map[string]routeCount }
	}
	for _, a := range w.attachedAddons() {
		if a.name == "ingress" && a.Stats != nil {
			_ = retry.CatchPanic(func() error { // another addon of that name has no routes
				data, err := json.Marshal(a.Stats())
				return cmp.Or(err, json.Unmarshal(data, &stats))
			})
		}
	}

	counts := map[string]routeCount{}
	for rule, c := range stats.Gateway.Routes {
		parts := strings.Split(rule, "/")
		route := strings.Join(parts[:min(len(parts), 3)], "/")
		if ingress, isRow := strings.CutSuffix(route, schema.RouteIngressSuffix); isRow {
			route = "Route" + strings.TrimPrefix(ingress, "Ingress")
		}

		counts[route] = routeCount{
			route,
			counts[route].Requests + c.Requests,
			counts[route].ServerErrors + c.ServerErrors,
		}
	}

	return counts
}

func (w *wiring) acceptTraffic(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	return func(_ context.Context, c *peer.Conn) error {
		_ = c.SetDeadline(time.Now().Add(usageTimeout))
		for _, count := range w.countRequests() {
			if err := c.SendLine(count); err != nil {
				return err
			}
		}
		return c.SendLine(routeCount{})
	}, nil
}

// trafficSample has the counters of all servers that have answered, and their rates since the sample before.
type trafficSample struct {
	time   time.Time
	counts map[string]map[string]routeCount // by node and route
	rates  map[string]page.Traffic          // by route; nil without an earlier sample
}

// trafficForPage does not wait, like usageForPage.
func (w *wiring) trafficForPage() map[string]page.Traffic {
	select {
	case w.usage.trafficWanted <- struct{}{}:
	default:
	}
	if last := w.usage.traffic.Load(); last != nil && time.Since(last.time) < usageOnPage {
		return last.rates
	}
	return nil
}

func (w *wiring) fetchTraffic(ctx context.Context) {
	last := cmp.Or(w.usage.traffic.Load(), &trafficSample{})
	next := &trafficSample{time: time.Now(), counts: map[string]map[string]routeCount{}}

	window := next.time.Sub(last.time)
	if window < trafficLifetime {
		return
	}

	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(256)

	for _, row := range w.caches.Load().Nodes.All() { // the page asks only once they are loaded
		if node := row.Key; row.Value.Status.State == Up && !row.Value.Status.Worker {
			g.Go(func() error {
				counts := w.askForTraffic(ctx, node)
				mu.Lock()
				defer mu.Unlock()
				next.counts[node] = counts
				return nil
			})
		}
	}

	if _ = g.Wait(); window < usageOnPage {
		next.rates = next.ratesSince(last)
	}

	w.usage.traffic.Store(next)
}

func (s *trafficSample) ratesSince(last *trafficSample) map[string]page.Traffic {
	rates, seconds := map[string]page.Traffic{}, s.time.Sub(last.time).Seconds()
	for node, counts := range s.counts {
		for route, now := range counts {
			// Counters fall when a gateway restarts, or a route loses a rule.
			was, sum := last.counts[node][route], rates[route]
			if last.counts[node] != nil && was.Requests <= now.Requests && was.ServerErrors <= now.ServerErrors {
				sum.Requests += float64(now.Requests-was.Requests) / seconds
				sum.Errors += float64(now.ServerErrors-was.ServerErrors) / seconds
				rates[route] = sum
			}
		}
	}

	return rates
}

// askForTraffic returns nil unless it gets the whole answer.
func (w *wiring) askForTraffic(ctx context.Context, node string) map[string]routeCount {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()

	c, err := w.dialNode(ctx, node, trafficRequest, struct{}{})
	if err != nil {
		return nil
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	for counts := map[string]routeCount{}; len(counts) <= maxCountedRoutes; {
		var count routeCount
		if c.ReceiveLine(&count) != nil {
			break
		} else if count.Route == "" {
			return counts
		}
		counts[count.Route] = count
	}

	return nil
}

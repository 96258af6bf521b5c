package usage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// TrafficRequest is the name under which a node serves [TrafficHandler]. The reply is followed by a line with a
// routeCount for each route that has been used, and by an empty routeCount.
const TrafficRequest = "traffic"

const (
	trafficLifetime = 2 * time.Second // a node is asked no more often
	maxRoutes       = 1 << 16         // in one node's answer
)

// Traffic is what all gateways serve on one route, per second.
type Traffic struct {
	Requests float64 `json:"requests"`
	Errors   float64 `json:"errors"` // responses with a status of 500 or more
}

type routeCount struct {
	Route        string `json:"route"` // kind/namespace/name
	Requests     uint64 `json:"requests"`
	ServerErrors uint64 `json:"serverErrors"`
}

// TrafficHandler returns the handler of [TrafficRequest]. ingressStats returns the node's ingress.Stats, or nil.
func TrafficHandler(ingressStats func() any) peer.Handler {
	serve := func(_ context.Context, c *peer.Conn) error {
		_ = c.SetDeadline(time.Now().Add(answerTimeout))
		for _, count := range sumByRoute(readRules(ingressStats())) {
			if err := c.SendLine(count); err != nil {
				return err
			}
		}

		return c.SendLine(routeCount{})
	}

	return func(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) { return serve, nil }
}

// readRules returns the counters of a gateway's rules. It reads ingress.Stats by the names of its fields, so that only
// a program with that addon links a gateway.
func readRules(ingressStats any) map[string]routeCount {
	var stats struct {
		Gateway struct{ Routes map[string]routeCount }
	}

	_ = retry.CatchPanic(func() error { // another addon of the same name has no routes
		data, err := json.Marshal(ingressStats)
		if err != nil {
			return err
		}
		return json.Unmarshal(data, &stats)
	})

	return stats.Gateway.Routes
}

// sumByRoute adds up the counters of the rules of each route. The name of a rule begins with that of its route.
func sumByRoute(rules map[string]routeCount) map[string]routeCount {
	counts := map[string]routeCount{}
	for rule, c := range rules {
		parts := strings.Split(rule, "/")
		route := strings.Join(parts[:min(len(parts), 3)], "/")
		if ingress, isRow := strings.CutSuffix(route, schema.RouteIngressSuffix); isRow {
			route = "Route" + strings.TrimPrefix(ingress, "Ingress")
		}

		sum := counts[route]
		sum.Route = route
		sum.Requests += c.Requests
		sum.ServerErrors += c.ServerErrors
		counts[route] = sum
	}

	return counts
}

// trafficSample has the counters of all nodes that have answered, and their rates since the previous sample.
type trafficSample struct {
	time   time.Time
	counts map[string]map[string]routeCount // by node and route
	rates  map[string]Traffic               // by route; nil without a previous sample
}

func (c *Collector) fetchTraffic(ctx context.Context) {
	last := cmp.Or(c.traffic.Load(), &trafficSample{})
	next := &trafficSample{time: time.Now(), counts: map[string]map[string]routeCount{}}

	window := next.time.Sub(last.time)
	if window < trafficLifetime {
		return
	}

	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(maxConcurrent)

	for _, node := range c.cfg.Gateways(ctx) {
		g.Go(func() error {
			counts := c.askForTraffic(ctx, node)

			mu.Lock()
			defer mu.Unlock()
			next.counts[node] = counts
			return nil
		})
	}

	_ = g.Wait() // none fails
	if window < maxAnswerAge {
		next.rates = next.ratesSince(last)
	}

	c.traffic.Store(next)
}

func (s *trafficSample) ratesSince(last *trafficSample) map[string]Traffic {
	rates := map[string]Traffic{}
	seconds := s.time.Sub(last.time).Seconds()

	for node, counts := range s.counts {
		if last.counts[node] == nil {
			continue
		}

		for route, now := range counts {
			was := last.counts[node][route]
			if was.Requests > now.Requests || was.ServerErrors > now.ServerErrors {
				continue // counters fall when a gateway restarts, or a route loses a rule
			}

			sum := rates[route]
			sum.Requests += float64(now.Requests-was.Requests) / seconds
			sum.Errors += float64(now.ServerErrors-was.ServerErrors) / seconds
			rates[route] = sum
		}
	}

	return rates
}

// askForTraffic returns nil unless it gets the whole answer.
func (c *Collector) askForTraffic(ctx context.Context, node string) map[string]routeCount {
	counts := map[string]routeCount{}
	err := c.ask(ctx, node, TrafficRequest, func(conn *peer.Conn) error { return receiveRoutes(conn, counts) })
	if err != nil {
		return nil
	}

	return counts
}

func receiveRoutes(conn *peer.Conn, counts map[string]routeCount) error {
	for len(counts) <= maxRoutes {
		var count routeCount
		if err := conn.ReceiveLine(&count); err != nil {
			return err
		}
		if count.Route == "" {
			return nil
		}
		counts[count.Route] = count
	}

	return errors.New("the answer has too many routes")
}

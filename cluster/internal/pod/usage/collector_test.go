package usage

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// collectFrom returns a Collector for a cluster in which only n1 is up, has the pod default/a, and answers with the
// handlers. It also returns the number of requests so far.
func collectFrom(t *testing.T, handlers map[string]peer.Handler) (*Collector, *atomic.Int32) {
	requests := new(atomic.Int32)
	node := &peer.Endpoint{Node: "n1"}
	node.Relay = func(context.Context, string) (net.Conn, error) {
		requests.Add(1)
		near, far := net.Pipe()
		go node.ServeConnection(t.Context(), far, handlers)
		return near, nil
	}

	return NewCollector(Config{
		Dial: func(ctx context.Context, to, request string, args any) (*peer.Conn, error) {
			return node.Dial(ctx, to, netip.AddrPort{}, request, args)
		},
		IsUp:     func(node string) bool { return node == "n1" },
		NodeOf:   func(key string) string { return map[string]string{"default/a": "n1", "default/b": "n2"}[key] },
		Gateways: func(context.Context) []string { return []string{"n1"} },
		Logger:   slog.New(slog.DiscardHandler),
	}), requests
}

// answerWith sends the lines after a delay, and then the end of the answer.
func answerWith(delay time.Duration, lines ...workload.Usage) map[string]peer.Handler {
	serve := func(ctx context.Context, c *peer.Conn) error {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}

		for _, u := range append(lines, workload.Usage{}) {
			if err := c.SendLine(u); err != nil {
				return err
			}
		}
		return nil
	}

	return map[string]peer.Handler{
		Request: func(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) { return serve, nil },
	}
}

func runningPod(name, node string, placement uint64) *workload.Pod {
	p := &workload.Pod{Status: workload.PodStatus{Node: node, Placement: placement, Phase: workload.Running}}
	p.Namespace, p.Name = "default", name
	return p
}

func TestCollectorBelievesANodeOnlyAboutItsOwnPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := collectFrom(t, answerWith(0,
			workload.Usage{Pod: "default/a", Node: "n2", Placement: 1, CPU: -5, Memory: 1 << 60},
			workload.Usage{Pod: "default/b", Node: "n2", Placement: 1, CPU: 5},
		))

		pods := []*workload.Pod{runningPod("a", "n1", 1), runningPod("b", "n2", 1), runningPod("b", "n1", 1)}
		want := []workload.Usage{{Pod: "default/a", Node: "n1", Placement: 1, Memory: maxMemory}}
		if got := c.Fetch(t.Context(), pods); !slices.Equal(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}

		if got := c.Fetch(t.Context(), []*workload.Pod{runningPod("a", "n1", 2)}); len(got) != 0 {
			t.Errorf("a later placement has the usage %+v of an earlier one", got)
		}
	})
}

func TestCollectorSharesAndExpiresAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, requests := collectFrom(t, answerWith(time.Second, workload.Usage{Pod: "default/a", Placement: 1}))
		pods := []*workload.Pod{runningPod("a", "n1", 1)}

		fetchConcurrently := func(wantRequests int32) {
			t.Helper()

			var wg sync.WaitGroup
			for range 5 {
				wg.Go(func() {
					if got := c.Fetch(t.Context(), pods); len(got) != 1 {
						t.Errorf("got %+v, want one pod", got)
					}
				})
			}
			wg.Wait()

			if got := requests.Load(); got != wantRequests {
				t.Errorf("%d requests, want %d", got, wantRequests)
			}
		}

		fetchConcurrently(1)
		time.Sleep(answerLifetime - time.Second)
		fetchConcurrently(1)
		time.Sleep(time.Second)
		fetchConcurrently(2)

		time.Sleep(maxAnswerAge + time.Second)
		if got := c.Cached(pods); len(got) != 0 {
			t.Errorf("an old answer is shown: %+v", got)
		}
	})
}

func TestCollectorGivesUpOnASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := collectFrom(t, answerWith(time.Hour, workload.Usage{Pod: "default/a", Placement: 1}))

		began := time.Now()
		got := c.Fetch(t.Context(), []*workload.Pod{runningPod("a", "n1", 1)})
		if took := time.Since(began); len(got) != 0 || took != answerTimeout {
			t.Errorf("got %+v after %v, want nothing after %v", got, took, answerTimeout)
		}
	})
}

func TestTrafficIsTheRateOfEachRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ingressStats := func() any {
			seconds := uint64(time.Since(began) / time.Second)
			return map[string]any{"Gateway": map[string]any{"Routes": map[string]routeCount{
				"HTTPRoute/default/web/0":                 {Requests: 10 * seconds, ServerErrors: seconds},
				"HTTPRoute/default/web/1":                 {Requests: 5 * seconds},
				"Ingress/default/shop.route.clusterparts": {Requests: seconds},
				"HTTPRoute/default/restarted/0":           {Requests: 100 - seconds},
			}}}
		}
		c, _ := collectFrom(t, map[string]peer.Handler{TrafficRequest: TrafficHandler(ingressStats)})

		c.fetchTraffic(t.Context())
		if got := c.CachedTraffic(); got != nil {
			t.Errorf("one sample gives the rates %v", got)
		}

		time.Sleep(4 * time.Second)
		c.fetchTraffic(t.Context())

		want := map[string]Traffic{
			"HTTPRoute/default/web": {Requests: 15, Errors: 1},
			"Route/default/shop":    {Requests: 1},
		}
		if got := c.CachedTraffic(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

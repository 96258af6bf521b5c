package page

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/browsertest"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// largeCluster has only rows: workers, and their pods in sets of 100. Those have what the cache needs to pack them.
func largeCluster(t testing.TB, nodes, pods int) Sources {
	store := raftstoretest.New(t, 1).Leader()
	tables := state.NewTables(state.Config{Store: store})
	for from := 0; from < pods; from += 500 {
		_, err := store.Update(t.Context(), func(tx *raftstore.Tx) error {
			put := func(key string, row any) { data, _ := json.Marshal(row); tx.Put(key, data) }
			for i := from; i < min(from+500, pods); i++ {
				p := workload.Pod{
					Namespace: "big",
					Name:      fmt.Sprintf("app%d-%d", i/100, i%100),
					Owner:     fmt.Sprint(workload.Prefix, "sets/big/app", i/100),
					Image:     fmt.Sprint("app", i/100),
					Requests:  map[string]int64{"cpu": 100, "memory": 1 << 27},
					Origin: workload.Origin{
						Kind:     workload.Deployment,
						Created:  1,
						Template: "0123456789",
						Number:   i % 100,
					},
					Status: workload.PodStatus{
						Created: time.Now().UTC(),
						Node:    fmt.Sprint("w", i%nodes),
						Phase:   workload.Running,
						Ready:   true,
					},
				}

				put(tables.Pods.Prefix()+p.Key(), p)
				if i%100 == 0 {
					put(workload.Statuses(store).Prefix()+p.Owner, workload.Status{
						Kind:     workload.Deployment,
						State:    workload.Complete,
						Replicas: 100,
					})
				}

				if i < nodes {
					node := state.NodeInfo{
						Name:   p.Status.Node,
						Status: state.NodeStatus{State: state.Up, Worker: true, RunsPods: true},
					}
					node.Status.Resources = map[string]int64{"cpu": 8000, "memory": 1 << 34}
					put(tables.Nodes.Prefix()+node.Name, node)
				}
			}

			return nil
		})

		if err != nil {
			t.Fatal(err)
		}
	}

	v, err := view.Open(t.Context(), store, &tables)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { v.Close() })

	return Sources{
		Node:          "n1",
		Store:         store,
		Tables:        &tables,
		View:          func() *view.View { return v },
		Loaded:        func() (bool, bool) { return true, true },
		Leader:        func() string { return "" },
		Health:        func() Health { return Health{} },
		Events:        func() []state.Event { return nil },
		WaitEndpoints: func(context.Context, uint64) error { return nil },
		Usage:         func([]*workload.Pod) map[string]workload.Usage { return nil },
	}
}

func TestEveryNodeCanBeFoundAndFewAreAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, asked := &sources{largeCluster(t, 500, 1000), t.Context()}, map[string]bool{}
		n.Usage = func(pods []*workload.Pod) map[string]workload.Usage {
			for _, p := range pods {
				asked[p.Status.Node] = true
			}
			return nil
		}

		s := n.takeSnapshot(n.View())
		p := s.describeState(query{nodeFilter: "w499"})
		if len(p.Nodes.Items) != 1 || p.Load.Running != 1000 || len(asked) != maxMeasuredNodes {
			t.Errorf("%d nodes are found, and %d asked: %+v", len(p.Nodes.Items), len(asked), p.Load)
		}

		if p := s.describeState(query{kind: "node", name: "w499"}); p.Detail.Node == nil || p.Pods.Total != 2 ||
			!asked["w499"] {
			t.Errorf("%+v", p)
		}
	})
}

func BenchmarkTenThousandNodes(b *testing.B) {
	h := NewHandler(b.Context(), largeCluster(b, 10_000, 300_000))
	s := h.node.takeSnapshot(h.node.View())
	b.Run("snapshot", func(b *testing.B) {
		for b.Loop() {
			b.StopTimer()
			runtime.GC() // otherwise the pods are still unpacked
			b.StartTimer()
			h.node.takeSnapshot(h.node.View())
		}
	})

	for name, q := range map[string]query{
		"overview": {},
		"filter":   {filter: "app2999"},
		"node":     {kind: "node", name: "w9999"},
		"set":      {kind: "set", name: "big/app7"},
	} {
		b.Run(name, func(b *testing.B) {
			var body []byte
			for b.Loop() {
				body, _ = json.Marshal(s.describeState(q))
			}
			b.ReportMetric(float64(len(body)), "bytes")
		})
	}

	b.Run("drawing", func(b *testing.B) {
		browser, server := browsertest.Start(b), httptest.NewServer(h)
		defer server.Close()
		browser.EmulateScreen(1440, 900, "light")
		browser.Call("Page.navigate", nil, "url", server.URL)
		browser.AwaitText("#summary", "10,000 of 10,000 up", "300,000 of 300,000 ready")
		browser.Evaluate(`hooks.fetchState = () => undefined`)
		for b.Loop() {
			browser.Expect(`drawState(shown); document.body.offsetHeight > 0`)
		}
	})
}

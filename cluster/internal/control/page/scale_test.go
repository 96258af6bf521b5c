package page

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// largeCluster has only rows: workers, and their pods in sets, each with a service. The pods have what the cache needs
// to pack them.
func largeCluster(t testing.TB, nodes, sets, pods int) Sources {
	perSet := pods / sets
	store := raftstoretest.New(t, 1).Leader()
	tables := state.NewTables(state.Config{Store: store})
	for from := 0; from < pods; from += 500 {
		_, err := store.Update(t.Context(), func(tx *raftstore.Tx) error {
			put := func(key string, row any) { data, _ := json.Marshal(row); tx.Put(key, data) }
			for i := from; i < min(from+500, pods); i++ {
				p := workload.Pod{
					Namespace: "big",
					Name:      fmt.Sprintf("app%d-%d", i/perSet, i%perSet),
					Owner:     fmt.Sprint(workload.Prefix, "sets/big/app", i/perSet),
					Image:     fmt.Sprint("app", i/perSet),
					Requests:  map[string]int64{"cpu": 100, "memory": 1 << 27},
					Origin: workload.Origin{
						Kind:     workload.Deployment,
						Created:  1,
						Template: "0123456789",
						Number:   i % perSet,
					},
					Status: workload.PodStatus{
						Created: time.Now().UTC(),
						Node:    fmt.Sprint("w", i%nodes),
						Phase:   workload.Running,
						Ready:   true,
						Addrs:   []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})},
					},
				}

				put(tables.Pods.Prefix()+p.Key(), p)
				if i%perSet == 0 {
					put(workload.Statuses(store).Prefix()+p.Owner, workload.Status{
						Kind:     workload.Deployment,
						State:    workload.Complete,
						Replicas: perSet,
					})

					service := clusterparts.Service{
						Namespace: "big",
						Name:      p.Image,
						Ports:     []clusterparts.ServicePort{{Port: 80}},
					}
					put(tables.Services.Prefix()+service.Key(), service)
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
		n, asked := &sources{largeCluster(t, 500, 10, 1000), t.Context()}, map[string]bool{}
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

// allViews are those of an administrator, who sees most.
func allViews() map[string]query {
	admin := Viewer{Name: "admin", MayList: func(string, string) bool { return true }}.scope()
	return map[string]query{
		"overview": {scope: admin},
		"filter":   {scope: admin, filter: "READY 10.0.1.", nodeFilter: "w9"},
		"nothing":  {scope: admin, filter: "nosuch"},
		"node":     {scope: admin, kind: "node", name: "w9"},
		"set":      {scope: admin, kind: "set", name: "big/app7"},
		"pod":      {scope: admin, kind: "pod", name: "big/app7-7"},
	}
}

// Both clusters have more pods than are shown or measured. The views of a node and of a set have twice the pods of
// their own in the larger one, and those cost what they cost anywhere.
func TestTheCostOfAViewDoesNotGrowWithThePods(t *testing.T) {
	scale.Gate(t)

	const nodes, sets, pods = 150, 100, 2 * maxMeasuredPods
	measure := func(pods int) map[string]int64 {
		costs := map[string]int64{}
		synctest.Test(t, func(t *testing.T) {
			n := &sources{largeCluster(t, nodes, sets, pods), t.Context()}
			for name, q := range allViews() {
				var before, after runtime.MemStats
				synctest.Wait()
				runtime.GC() // otherwise pods are still unpacked
				runtime.ReadMemStats(&before)
				n.takeSnapshot(n.View()).describeState(q)
				runtime.ReadMemStats(&after)
				costs[name] = int64(after.TotalAlloc - before.TotalAlloc)
			}
		})

		return costs
	}

	small, large := measure(pods), measure(2*pods)
	for name := range small {
		allowed := int64(40 * pods) // for noise; a list of the further pods would take more
		if name == "node" || name == "set" {
			allowed += pods / sets * 8 << 10
		}

		t.Logf("%s: %d bytes, and %d with twice the pods", name, small[name], large[name])
		if large[name]-small[name] > allowed || large[name] > 20e6 {
			t.Errorf("%s costs too much", name)
		}
	}
}

func TestFirstPodsAreFoundInAnyOrder(t *testing.T) {
	var all []podRef
	first := firstPods{limit: 7}
	for i := range 100 {
		all = append(all, podRef{key: fmt.Sprint(i * 37 % 100), state: podState(i % 3)})
		first.offer(all[i])
	}

	slices.SortFunc(all, comparePods)
	if got := first.sorted(); !slices.Equal(got, all[:7]) {
		t.Errorf("%v; want %v", got, all[:7])
	}
}

// Each view includes a snapshot of its own, so B/op is all that a request can cost.
func BenchmarkTenThousandNodes(b *testing.B) {
	h := NewHandler(b.Context(), largeCluster(b, 10_000, 3000, 300_000))
	for name, q := range allViews() {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			var body []byte
			for b.Loop() {
				b.StopTimer()
				runtime.GC() // otherwise pods are still unpacked
				states := stateCache{turn: make(chan struct{}, 1)}
				b.StartTimer()
				body, _ = states.encodeState(b.Context(), h.node, q)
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

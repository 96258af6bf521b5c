package feed

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// withIndex calls test with an empty store, and a server that has no worker yet.
func withIndex(t *testing.T, mode state.NetworkMode, test func(*world, *Index)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, ctx: t.Context(), mode: mode, store: raftstoretest.New(t, 1).Any()}
		w.tables = state.NewTables(state.Config{Store: w.store, SecretKey: make([]byte, 32)})
		pods := must(w.tables.Pods.OpenCache(w.ctx))
		defer pods.Close()

		x, stop := w.startIndex("0", pods)
		defer stop()

		test(w, x)
	})
}

func (w *world) putRow(key string, row any) {
	must(w.store.Put(w.ctx, key, must(json.Marshal(row))))
}

func (w *world) putRunningPod(namespace, name, node string, labels clusterparts.Labels) {
	addrs := []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	w.putRow(schema.Pods+namespace+"/"+name, workload.Pod{
		Namespace: namespace,
		Name:      name,
		Labels:    labels,
		Status:    workload.PodStatus{Node: node, Phase: workload.Running, Addrs: addrs},
	})
}

// The worker has no pod in kube-system, and has not asked for that namespace.
func TestAWorkerFollowsTheRolloutOfAUsersDNSServer(t *testing.T) {
	withIndex(t, state.Namespaces, func(w *world, x *Index) {
		w.putRunningPod("a", "client", "w0", nil)
		w.putRow(schema.Services+schema.DNSService, clusterparts.Service{
			Namespace: schema.SystemNamespace,
			Name:      schema.DNSServiceName,
			Selector:  clusterparts.Labels{"app": "coredns"},
			Ports:     []clusterparts.ServicePort{{Port: 53}},
		})

		feed := x.Subscribe("w0", Interest{Services: true}, Digest{})
		defer feed.Close()

		var share Share
		for _, version := range []string{"old", "new"} {
			labels := clusterparts.Labels{"app": "coredns", "version": version}
			w.putRunningPod(schema.SystemNamespace, version, "w1", labels)
			if u, ok := w.receive(feed); ok {
				share.Apply(u)
			}

			if _, err := share.Get(w.ctx, schema.Pods+schema.SystemNamespace+"/"+version); err != nil {
				w.Errorf("the worker lacks the %s endpoint: %v", version, err)
			}
		}
	})
}

func TestAWorkerGetsAPolicyThatDoesNotDecode(t *testing.T) {
	rows := map[string]string{
		schema.Policies + "a/p": `{"metadata":{"namespace":"a","name":"p"},"spec":{"podSelector":{"later":1}}}`,
		schema.ClusterPolicies + "p": `{"metadata":{"name":"p"},"spec":{"tier":"Admin","priority":1,
			"subject":{"later":{}},"ingress":[{"action":"Deny","from":[{"namespaces":{}}]}]}}`,
	}

	withIndex(t, state.Namespaces, func(w *world, x *Index) {
		w.putRunningPod("a", "database", "w0", nil)
		for key, row := range rows {
			w.putRow(key, json.RawMessage(row))
		}

		feed := x.Subscribe("w0", Interest{Policies: true}, Digest{})
		defer feed.Close()

		var share Share
		if u, ok := w.receive(feed); ok {
			share.Apply(u)
		}

		for key := range rows {
			if _, err := share.Get(w.ctx, key); err != nil {
				w.Errorf("the worker lacks %s: %v", key, err)
			}
		}
	})
}

// In the loopback network, a worker of another server would otherwise take a new pod for an address without policies.
func TestAnIsolatedPodConcernsTheWorkersOfOtherServers(t *testing.T) {
	for mode, want := range map[state.NetworkMode]bool{state.Loopback: true, state.Namespaces: false} {
		withIndex(t, mode, func(w *world, x *Index) {
			all := must(clusterparts.NewSelector(nil))
			w.putRow(schema.Policies+"a/closed", netpolicy.NetworkPolicy{
				Namespace:   "a",
				Name:        "closed",
				PodSelector: all,
			})
			w.putRunningPod("a", "database", "n1", nil)
			must(0, x.WaitRevision(w.ctx, w.store.Revision()))

			if isNamed, _ := x.DescribePolicies("a/database"); isNamed != want {
				w.Errorf("in the mode %s, the pod's start waits for workers: %v", mode, isNamed)
			}
		})
	}
}

func TestWorkersGetFurtherAddrsOnlyWhileAPolicyNeedsThem(t *testing.T) {
	withIndex(t, state.Namespaces, func(w *world, x *Index) {
		w.putRunningPod("a", "box", "w0", nil)

		other := state.NodeInfo{Name: "w1"}
		other.Status.FurtherAddrs = []netip.Addr{netip.MustParseAddr("203.0.113.5")}
		w.putRow(schema.Nodes+"w1", other)

		feed := x.Subscribe("w0", Interest{Policies: true}, Digest{})
		defer feed.Close()

		var share Share
		all := new(clusterparts.Selector)
		denyNodes := netpolicy.ClusterRule{Action: netpolicy.Deny, Peers: []netpolicy.ClusterPeer{{Nodes: all}}}
		for _, isWhole := range []bool{false, true, false} {
			w.putRow(schema.ClusterPolicies+"p", netpolicy.ClusterPolicy{
				Name:        "p",
				Annotations: clusterparts.Labels{netpolicy.AnnotationWholeNodes: strconv.FormatBool(isWhole)},
				Tier:        netpolicy.Admin,
				Subject:     netpolicy.ClusterPeer{Namespaces: all},
				Egress:      []netpolicy.ClusterRule{denyNodes},
			})
			if u, ok := w.receive(feed); ok {
				share.Apply(u)
			}

			row := must(share.Get(w.ctx, schema.Nodes+"w1")).Value
			if bytes.Contains(row, []byte("203.0.113.5")) != isWhole {
				w.Errorf("with whole nodes %t, the worker has %s", isWhole, row)
			}
		}
	})
}

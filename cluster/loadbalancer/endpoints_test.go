package loadbalancer

import (
	"errors"
	"maps"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
)

func TestSuspicionMovesNoAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, err := service.NewTracker(service.TrackerConfig{})
		if err != nil {
			t.Fatal(err)
		}

		labels := clusterparts.Labels{"app": "web"}
		podOn := func(node, addr string, isReady bool) clusterparts.Pod {
			return clusterparts.Pod{
				Namespace: "default", Name: node, Node: node, Labels: labels, Ready: isReady,
				Addrs: []netip.Addr{netip.MustParseAddr(addr)},
			}
		}

		endpoints := &localEndpoints{changed: func(string) {}}
		go func() { _ = endpoints.follow(t.Context(), tracker.Watch) }()

		wantNodes := func(want map[string]bool, errs ...error) {
			t.Helper()
			synctest.Wait()
			got, err := endpoints.nodesOf("default/web"), errors.Join(errs...)
			if err != nil || !maps.Equal(got, want) {
				t.Fatalf("the nodes are %v, with the error %v; want %v", got, err, want)
			}
		}

		both := map[string]bool{"a": true, "b": true}
		wantNodes(both,
			tracker.SetService(clusterparts.Service{
				Namespace: "default", Name: "web", Selector: labels,
				Type: clusterparts.TypeLoadBalancer, ExternalPolicy: clusterparts.PolicyLocal,
				VIPs:  []netip.Addr{netip.MustParseAddr("10.96.0.10")},
				Ports: []clusterparts.ServicePort{{Port: 80}},
			}),
			tracker.SetPod(podOn("a", "10.1.0.1", true)), tracker.SetPod(podOn("b", "10.1.0.2", true)), tracker.Sync(1))

		tracker.SetSuspects([]string{"a"})
		wantNodes(both)

		draining := podOn("a", "10.1.0.1", true)
		draining.Terminating = true
		wantNodes(map[string]bool{"a": false, "b": true}, tracker.SetPod(draining))

		wantNodes(map[string]bool{"b": true}, tracker.SetPod(podOn("a", "10.1.0.1", false)))
		wantNodes(nil, tracker.DeletePod("default/a"), tracker.DeletePod("default/b"))
	})
}

package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// followTracker returns a tracker with the service shop/web, which the gateway follows. It is not synced.
func (l *lab) followTracker(s clusterparts.Service) *service.Tracker {
	tracker := must(service.NewTracker(service.TrackerConfig{}))
	s.Namespace, s.Name, s.Selector = "shop", "web", clusterparts.Labels{"app": "web"}
	expect(l, "error", tracker.SetService(s), nil)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- l.gateway.Follow(ctx, tracker.Watch) }()

	l.Cleanup(func() {
		cancel()
		expect(l, "result of Follow", <-done, nil)
	})

	return tracker
}

func (l *lab) webPod(host string) clusterparts.Pod {
	return clusterparts.Pod{
		Namespace: "shop", Name: host, Node: "n", Labels: clusterparts.Labels{"app": "web"}, Ready: true,
		Addrs: []netip.Addr{l.net.Host(host).Addr(), l.net.Host(host).Addr6()},
	}
}

func TestRequestsFollowTheTrackersPods(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{}, "a b")
		tracker := l.followTracker(clusterparts.Service{
			Ports: []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}},
		})

		answersAfter := func(what string, err error, want string) {
			l.Helper()
			expect(l, what, err, nil)
			synctest.Wait()
			expect(l, what, fmt.Sprint(l.tallyVerdicts(20, "/")), "map["+want+":20]")
		}

		a, b := l.webPod("a"), l.webPod("b")
		answersAfter("before the first sync", tracker.SetPod(a), "503")
		expect(l, "ready", l.gateway.Ready(), false)
		answersAfter("sync", tracker.Sync(1), "a")
		expect(l, "ready", l.gateway.Ready(), true)
		b.Ready = false
		answersAfter("a pod that is not ready", tracker.SetPod(b), "a")
		a.Terminating = true
		answersAfter("a terminating pod as the last resort", tracker.SetPod(a), "a")

		f.holdRequests(1)
		b.Ready = true
		answersAfter("its successor", tracker.SetPod(b), "b")
		expect(l, "the terminating one", f.stateOf("a"), gateway.EndpointState{
			Backend: "shop/web", Addr: a.Addrs[0].String() + ":8080", Draining: true, InFlight: 1, Requests: 61,
		})
		answersAfter("a pod that is gone", tracker.DeletePod(a.Key()), "b")
		expect(l, "endpoints", len(l.gateway.Endpoints()), 1)
		f.releaseAll()
		answersAfter("a service that is gone", tracker.DeleteService("shop/web"), "503")
	})
}

func TestServicePortChoosesEndpointsFamilyAndProtocol(t *testing.T) {
	for _, families := range [][]clusterparts.Family{
		{clusterparts.IPv4, clusterparts.IPv6},
		{clusterparts.IPv6, clusterparts.IPv4},
		{clusterparts.IPv6},
	} {
		inLab(t, func(l *lab) {
			l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
				io.WriteString(w, fmt.Sprint(r.Proto, " ", r.Context().Value(http.LocalAddrContextKey)))
			})

			l.serve()
			tracker, pod := l.followTracker(clusterparts.Service{Families: families, Ports: []clusterparts.ServicePort{
				{Name: "dns", Port: 80, TargetPort: 53, Protocol: clusterparts.UDP},
				{Name: "web", Port: 80, TargetPort: 8080},
				{Name: "rpc", Port: 81, TargetName: "own", AppProtocol: "kubernetes.io/h2c"},
			}}), l.webPod("a")

			pod.Ports = []clusterparts.PodPort{{Name: "own", Port: 8080}}
			expect(l, "error", errors.Join(tracker.SetPod(pod), tracker.Sync(1)), nil)
			synctest.Wait()

			addr := netip.AddrPortFrom(pod.Addrs[0], 8080).String()
			if families[0] == clusterparts.IPv6 {
				addr = netip.AddrPortFrom(pod.Addrs[1], 8080).String()
			}

			for _, c := range []struct {
				backend gateway.Backend
				want    string
			}{
				{gateway.Backend{Port: 80}, "HTTP/1.1 " + addr},
				{gateway.Backend{PortName: "rpc"}, "HTTP/2.0 " + addr},
				{gateway.Backend{Port: 81, Protocol: gateway.HTTP1}, "HTTP/1.1 " + addr},
				{gateway.Backend{}, "503"},
				{gateway.Backend{Port: 8080}, "503"},
				{gateway.Backend{PortName: "dns"}, "503"},
			} {
				c.backend.Service = "shop/web"
				l.setSpec(gateway.Spec{Routes: []gateway.Route{{Name: "r", Backends: []gateway.Backend{c.backend}}}})
				expect(l, fmt.Sprintf("%v %+v", families, c.backend), l.get("/").verdict(), c.want)
				expect(l, "a pod counts at most once", len(l.gateway.Endpoints()) <= 1, true)
			}
		})
	}
}

func TestRefusedServiceLeavesTheLastGoodOne(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{}, "a")
		f.listEndpoints("a")
		err := l.gateway.SetService(clusterparts.Service{
			Namespace: "shop",
			Name:      "web",
			Ports:     []clusterparts.ServicePort{{Port: 0, TargetPort: 1}},
		})

		expectFaults(l, err, "", "spec.ports[0].port")
		expect(l, "answer", l.get("/").verdict(), "a")
		expect(l, "RefusedServices", l.gateway.Stats().RefusedServices, 1)
		f.listEndpoints("a")
		expect(l, "RefusedServices once it is mended", l.gateway.Stats().RefusedServices, 0)

		l.gateway.Close()
		for _, err := range []error{
			l.gateway.SetService(clusterparts.Service{}),
			l.gateway.DeleteService("shop/web"),
			l.gateway.Sync(1),
		} {
			expect(l, "closed", errors.Is(err, clusterparts.ErrClosed), true)
		}
	})
}

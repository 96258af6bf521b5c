package ingress_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// putBox puts a pod that answers with text.
func (l *lab) putBox(key, text string) {
	l.Helper()
	l.check(l.n.Pods.Put(l.ctx, key, workload.Pod{
		Labels: clusterparts.Labels{"version": text},
		Ports:  []clusterparts.PodPort{{Name: "http", Port: 8080}, {Name: "game", Port: 7, Protocol: clusterparts.UDP}},
	}))
}

func (l *lab) countExposedRows() (n int) {
	for kv, err := range l.n.Store.Range(l.ctx, raftstore.Range{Prefix: workload.Prefix, KeysOnly: true}) {
		l.check(nil, err)
		if strings.Contains(kv.Key, "/exposed-") {
			n++
		}
	}
	return n
}

func (l *lab) admits(from netip.Addr, to workload.Pod, port uint16) bool {
	at := netip.AddrPortFrom(to.Status.Addrs[0], port)
	return l.n.Policy.Admit(l.ctx, netip.AddrPortFrom(from, 0), at, clusterparts.TCP) == nil
}

func TestExposeOpensOnePortToTheGatewaysAndGoesWithThePod(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{PolicyNamespace: "edge"}, func(l *lab) {
		key := "default/" + strings.Repeat("long.", 45) + "box"
		l.putBox(key, "mine")
		l.putBox("default/other", "other")
		for range 2 {
			l.check(l.n.Expose(l.ctx, key, state.ExposeOptions{Host: "a.test"}))
			l.expectEverywhere("http://a.test/", "200 mine")
		}

		box, err := l.n.Pods.Wait(l.ctx, key)
		l.check(nil, err)
		other, err := l.n.Pods.Wait(l.ctx, "default/other")
		l.check(nil, err)
		if !l.admits(other.Status.Addrs[0], box, 9000) {
			l.Error("Expose has isolated the pod")
		}

		// A port that the pod has not declared, under a policy that denies all.
		network := l.Node(box.Status.Node).Config().PodNetwork.Network
		listener, err := network.Listen(l.ctx, "tcp", net.JoinHostPort(box.Status.Addrs[0].String(), "3000"))
		l.check(nil, err)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, "undeclared")
		})}
		go server.Serve(listener)
		defer server.Close()

		l.check(l.n.Policies.Put(l.ctx, "default/deny", netpolicy.NetworkPolicy{PodSelector: &clusterparts.Selector{}}))
		l.check(l.n.Expose(l.ctx, key, state.ExposeOptions{Host: "b.test", Port: "3000"}))
		l.expectEverywhere("http://b.test/", "200 undeclared")
		l.expectEverywhere("http://a.test/", "200 mine")

		node, err := l.n.Nodes.Get(l.ctx, "n2")
		l.check(nil, err)
		gateway := node.Value.Status.GatewayAddrs()[0]
		if l.admits(gateway, box, 9000) || l.admits(gateway, other, 8080) ||
			l.admits(other.Status.Addrs[0], box, 8080) {
			l.Error("Expose has admitted more than the gateways to the ports of one pod")
		}

		l.check(l.n.Expose(l.ctx, key, state.ExposeOptions{Host: "b.test", Port: "http"}))
		l.expectEverywhere("http://b.test/", "200 mine")

		l.check(l.n.Unexpose(l.ctx, "default/other", "a.test"))
		rev, err := l.n.Unexpose(l.ctx, key, "b.test")
		l.check(nil, errors.Join(err, l.n.WaitRevision(l.ctx, rev)))
		l.expectEverywhere("http://b.test/", "404")
		if n := l.countExposedRows(); n != 3 {
			l.Errorf("one host has %d rows", n)
		}

		l.check(l.n.Pods.Delete(l.ctx, key))
		l.eventually("its rows are gone", func() bool { return l.countExposedRows() == 0 })
	})
}

func TestExposeGivesAHostToOnePod(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		keys := []string{"a/box1", "a/box2", "b/box1", "b/box2"}
		for _, key := range keys {
			l.putBox(key, strings.ReplaceAll(key, "/", "-"))
			l.check(l.n.Pods.Wait(l.ctx, key))
		}

		winners := make(chan string)
		for i, key := range keys {
			go func() {
				_, err := l.Nodes()[i%3].Expose(l.ctx, key, state.ExposeOptions{Host: "a.test"})
				if errors.Is(err, state.ErrHostTaken) {
					key = ""
				} else if err != nil {
					l.Error(err)
				}
				winners <- key
			}()
		}

		winner := <-winners + <-winners + <-winners + <-winners
		l.expectEverywhere("http://a.test/", "200 "+strings.ReplaceAll(winner, "/", "-"))

		// The host is free as soon as its pod is being deleted.
		heir := winner + "-heir"
		l.putBox(heir, "heir")
		l.check(l.n.Pods.Wait(l.ctx, heir))
		l.check(l.n.Pods.Delete(l.ctx, winner))
		l.check(l.n.Expose(l.ctx, heir, state.ExposeOptions{Host: "a.test"}))
		time.Sleep(time.Second)
		l.expectEverywhere("http://a.test/", "200 heir")

		l.apply(fmt.Sprintf(anIngress, "web", "", "nginx"))
		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{Hosts: []string{"shop.test"}, Service: "web"}))
		for _, host := range []string{"web.test", "shop.test"} {
			if _, err := l.n.Expose(l.ctx, heir, state.ExposeOptions{Host: host}); !errors.Is(err, state.ErrHostTaken) {
				l.Errorf("%s: %v", host, err)
			}
		}

		// The gateways hold a host for its last namespace.
		l.check(l.n.Pods.Delete(l.ctx, heir))
		l.putBox("c/late", "late")
		soon, cancel := context.WithTimeout(l.ctx, 3*time.Second)
		defer cancel()

		status, err := l.n.Expose(soon, "c/late", state.ExposeOptions{Host: "a.test"})
		if err == nil || !strings.Contains(err.Error(), "namespace") {
			l.Errorf("the host of another namespace: %+v, %v", status, err)
		}
	})
}

func TestExposeWithSharedAddressesAndBadOptions(t *testing.T) {
	local := cluster.LocalConfig{Nodes: 1, InMemory: true, Configure: func(c *cluster.Config) {
		c.PodNetwork = cluster.PodNetwork{Mode: cluster.SharedAddress}
	}}

	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute)
		run(t, local, ingress.Config{}, func(l *lab) {
			l.putBox("default/box", "mine")
			for _, opts := range []state.ExposeOptions{
				{}, {Host: "*.a.test"}, {Host: "A.test"}, {Host: "192.0.2.1"}, {Host: "a.test", Secret: "a b"},
				{Host: "a.test", Port: "0"}, {Host: "a.test", Port: "65536"}, {Host: "a.test", Port: "game"},
				{Host: "a.test", Port: "3000"},
			} {
				_, err := l.n.Expose(l.ctx, "default/box", opts)
				if _, ok := errors.AsType[*clusterparts.FieldError](err); !ok || l.countExposedRows() > 0 {
					l.Errorf("%+v: %v", opts, err)
				}
			}

			good := state.ExposeOptions{Host: "a.test"}
			if _, err := l.n.Expose(l.ctx, "default/none", good); !errors.Is(err, raftstore.ErrNotFound) {
				l.Errorf("a missing pod: %v", err)
			}

			l.check(l.n.Expose(l.ctx, "default/box", good))
			l.expectEverywhere("http://a.test/", "200 mine")
		})
	})
}

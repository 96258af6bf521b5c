package loadbalancer_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/service"
)

// simulateWorkers has the service web, of the ExternalPolicy Local, with a pod on each of two workers. Both call
// themselves "edge".
func simulateWorkers(t *testing.T, configure func(node string) loadbalancer.Config, test func(lab)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		edge, web := clusterparts.Labels{"edge": "true"}, clusterparts.Labels{"app": "web"}
		c, err := cluster.Local(t.Context(), cluster.LocalConfig{
			Nodes:    1,
			Workers:  2,
			InMemory: true,
			Node:     cluster.Config{Token: cluster.NewCluster},
			Configure: func(c *cluster.Config) {
				cfg := configure(c.Name)
				if cfg.Workers == nil {
					cfg.Workers, _ = clusterparts.NewSelector(edge)
				}
				c.Addons = []cluster.Addon{loadbalancer.Addon(cfg)}
				if c.Name != "n1" {
					c.Labels = edge
					c.Run = func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
				}
			},
		})

		l := lab{t, c}
		l.check(nil, err)
		defer c.Close()

		l.check(l.Node("n1").Sets.Put(l.Context(), "default/web", workload.Set{
			Kind: workload.DaemonSet,
			Pod:  workload.Pod{Labels: web},
		}))
		l.check(l.Node("n1").Services.Put(l.Context(), "default/web", clusterparts.Service{
			Type:           clusterparts.TypeLoadBalancer,
			ExternalPolicy: clusterparts.PolicyLocal,
			Selector:       web,
			Ports:          []clusterparts.ServicePort{{Port: 80}},
		}))

		test(l)
	})
}

func (l lab) labelEdge(worker, value string) {
	l.check(l.Node("n1").Nodes.Update(l.Context(), worker, func(n *cluster.NodeInfo) error {
		n.Labels = clusterparts.Labels{"edge": value}
		return nil
	}))
}

func TestSelectedWorkersAnnounceTheirServices(t *testing.T) {
	scale.Gate(t)

	var announcers sync.Map
	simulateWorkers(t, smallPool(func(node string, addrs []netip.Addr) {
		announcers.Store(node, len(addrs) > 0)
	}), func(l lab) {
		expect := func(want string) {
			l.Helper()
			time.Sleep(2 * failover)
			if s := l.status("web"); s.Node != want {
				l.Fatalf("%+v; want %q", s, want)
			}

			for node, announces := range announcers.Range {
				if announces != (node == want) {
					l.Errorf("%s announces: %v", node, announces)
				}
			}
		}

		expect("")
		l.labelEdge("w1", "true")
		expect("w1")
		l.labelEdge("w2", "true")
		l.Partition("w1")
		expect("w2")
		l.Heal()
		expect("w2")
		l.labelEdge("w2", "false")
		expect("w1")
		l.labelEdge("w2", "true")
		l.check(nil, l.Node("w1").Shutdown(l.Context()))
		expect("w2")
		if s, _ := l.put("other", ""); s.Node != "n1" {
			l.Errorf("a service without pods on the worker has %+v", s)
		}
	})
}

func TestAWorkerWithoutSettingsAnnouncesWhatItsServersGiveIt(t *testing.T) {
	var announcers sync.Map
	withPool := smallPool(func(node string, addrs []netip.Addr) { announcers.Store(node, len(addrs) > 0) })
	configure := func(node string) loadbalancer.Config {
		cfg := withPool(node)
		if node != "n1" {
			cfg = loadbalancer.Config{Announce: cfg.Announce, Workers: new(clusterparts.Selector)}
		}
		return cfg
	}

	simulateWorkers(t, configure, func(l lab) {
		n := l.Node("n1")
		l.check(n.Nodes.Update(l.Context(), "n1", func(n *cluster.NodeInfo) error {
			n.Labels = clusterparts.Labels{loadbalancer.LabelExclude: ""}
			return nil
		}))

		// No worker has a pod in that namespace.
		db := clusterparts.Service{
			Annotations: map[string]string{service.AnnotationAllowSharedIP: "databases"},
			Type:        clusterparts.TypeLoadBalancer,
			Ports:       []clusterparts.ServicePort{{Port: 5432}},
		}
		l.check(n.Services.Put(l.Context(), "shop/db", db))

		time.Sleep(2 * failover)
		for _, worker := range []string{"w1", "w2"} {
			if _, wasCalled := announcers.Load(worker); wasCalled {
				l.Errorf("%s has offered itself, although the server does not select it", worker)
			}
		}

		l.labelEdge("w2", "true")
		time.Sleep(2 * failover)

		status, err := loadbalancer.Statuses(n.Store).Get(l.Context(), "shop/db")
		l.check(nil, err)
		if announces, _ := announcers.Load("w2"); status.Value.Node != "w2" || announces != true {
			l.Errorf("the status is %+v; w2 announces: %v", status.Value, announces)
		}
		l.check(l.Node("w2").Share.Services.Get(l.Context(), "shop/db"))

		// This service brings the worker no new address.
		db.Ports = []clusterparts.ServicePort{{Port: 3306}}
		db.RequestedLoadBalancerIP = status.Value.Addrs[0].String()
		l.check(n.Services.Put(l.Context(), "blog/db", db))

		time.Sleep(2 * failover)
		l.check(l.Node("w2").Share.Services.Get(l.Context(), "blog/db"))
	})
}

type addonNetwork struct {
	clusterparts.Network
	worker *cluster.Node
}

func (n addonNetwork) DialContext(ctx context.Context, _, _ string) (net.Conn, error) {
	return n.worker.DialAddon(ctx, "", "loadbalancer")
}

func TestWorkerWritesOnlyItsOffer(t *testing.T) {
	simulateWorkers(t, smallPool(func(string, []netip.Addr) {}), func(l lab) {
		c, err := client.Open(client.Config{
			Servers:     []string{"server:1"},
			OnlyServers: true,
			Network:     addonNetwork{worker: l.Node("w1")},
		})

		l.check(nil, err)
		defer c.Close()

		expectDenial := func(_ any, err error) {
			l.Helper()
			if !errors.Is(err, raftstore.ErrDenied) {
				l.Errorf("%v; want ErrDenied", err)
			}
		}

		expectDenial(loadbalancer.Statuses(c).Get(l.Context(), "default/web"))
		expectDenial(c.Grant(l.Context(), time.Minute))
		l.labelEdge("w1", "true")
		lease, err := c.Grant(l.Context(), time.Minute)
		l.check(nil, err)
		const offer = "/cluster/loadbalancer/announcers/w1"
		l.check(c.Put(l.Context(), offer, []byte("{}"), raftstore.OnLease(lease.ID())))
		expectDenial(c.Put(l.Context(), offer, []byte("{}")))
		expectDenial(c.Put(l.Context(), offer, []byte("{}"), raftstore.TTL(time.Minute)))
		expectDenial(c.Add(l.Context(), offer, 1, raftstore.OnLease(lease.ID())))
		expectDenial(c.Put(l.Context(), offer+"0", []byte("{}"), raftstore.OnLease(lease.ID())))
		expectDenial(loadbalancer.Statuses(c).Put(l.Context(), "default/web", loadbalancer.Status{Node: "w1"}))
		expectDenial(c.Get(l.Context(), "/cluster/nodes/n1"))
	})
}

func TestProviderGetsTheSelectedWorkersThatHaveEndpoints(t *testing.T) {
	var given atomic.Value
	provider := &loadbalancer.Provider{
		Ensure: func(
			_ context.Context, _ clusterparts.Service, nodes []clusterparts.Node,
		) (loadbalancer.Provided, error) {
			names := ""
			for _, n := range nodes {
				names += n.Name
			}
			given.Store(names)
			return loadbalancer.Provided{}, nil
		},
		Release: func(context.Context, string) error { return nil },
	}

	simulateWorkers(t, func(string) loadbalancer.Config {
		return loadbalancer.Config{Provider: provider}
	}, func(l lab) {
		l.labelEdge("w2", "true")
		time.Sleep(failover)
		if given.Load() != "n1w2" {
			l.Error("the provider has", given.Load())
		}

		l.check(l.Node("n1").Sets.Delete(l.Context(), "default/web"))
		time.Sleep(2 * failover)
		if given.Load() != "n1" {
			l.Error("without pods, the provider has", given.Load())
		}
	})
}

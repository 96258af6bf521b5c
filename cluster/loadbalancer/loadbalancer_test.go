package loadbalancer_test

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const failover = 5 * time.Second // that of Local

type lab struct {
	*testing.T
	*cluster.LocalCluster
}

func simulate(t *testing.T, configure func(node string) loadbalancer.Config, test func(lab)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		c, err := cluster.Local(t.Context(), cluster.LocalConfig{InMemory: true, Configure: func(c *cluster.Config) {
			c.Addons = []cluster.Addon{loadbalancer.Addon(configure(c.Name))}
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		test(lab{t, c})
	})
}

// put returns a service's status and LoadBalancerIPs a while after it was put.
func (l lab) put(name, requested string) (loadbalancer.Status, []netip.Addr) {
	n, key := l.Node("n1"), "default/"+name
	s := clusterparts.Service{
		Type:                    clusterparts.TypeLoadBalancer,
		RequestedLoadBalancerIP: requested,
		Ports:                   []clusterparts.ServicePort{{Port: 80}},
	}
	if _, err := n.Services.Put(l.Context(), key, s); err != nil {
		l.Fatal(err)
	}

	time.Sleep(failover)
	status, _ := loadbalancer.Statuses(n.Store).Get(l.Context(), key)
	row, _ := n.Services.Get(l.Context(), key)
	return status.Value, row.Value.LoadBalancerIPs
}

func TestOneNodeAtATimeAnnouncesAnAddress(t *testing.T) {
	var mu sync.Mutex
	announcers := map[netip.Addr]string{}
	announcerOf := func(addr netip.Addr) string { mu.Lock(); defer mu.Unlock(); return announcers[addr] }
	simulate(t, func(node string) loadbalancer.Config {
		return loadbalancer.Config{
			Pool: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/28")},
			Announce: func(_ context.Context, addrs []netip.Addr) error {
				mu.Lock()
				defer mu.Unlock()

				for addr, by := range announcers {
					if by == node {
						delete(announcers, addr)
					} else if slices.Contains(addrs, addr) {
						t.Errorf("%s and %s announce %v", by, node, addr)
					}
				}

				for _, addr := range addrs {
					announcers[addr] = node
				}

				return nil
			},
		}
	}, func(l lab) {
		status, addrs := l.put("web", "")
		if len(addrs) != 1 || !slices.Equal(addrs, status.Addrs) || status.Node == "" ||
			announcerOf(addrs[0]) != status.Node {
			t.Fatalf("%+v, %v", status, addrs)
		}

		if rival, got := l.put("a", addrs[0].String()); len(got) > 0 || rival.Problem == "" {
			t.Errorf("a service that asks for the same address has %+v", rival)
		}

		l.Partition(status.Node)
		time.Sleep(failover)

		successor := announcerOf(addrs[0])
		if successor == "" || successor == status.Node {
			t.Errorf("with %s cut off, %q announces", status.Node, successor)
		}

		l.Heal()
		time.Sleep(4 * failover)
		if again, _ := l.put("web", ""); again.Node != successor || !slices.Equal(again.Addrs, addrs) {
			t.Errorf("after the partition: %+v", again)
		}
	})
}

func TestAProviderIsAskedUntilItHasReleased(t *testing.T) {
	scale.Gate(t)

	var isBroken, exists atomic.Bool
	provided := []netip.Addr{netip.MustParseAddr("198.51.100.7")}
	provider := &loadbalancer.Provider{
		Ensure: func(
			_ context.Context, s clusterparts.Service, nodes []clusterparts.Node,
		) (loadbalancer.Provided, error) {
			exists.Store(true)
			if isBroken.Load() || len(nodes) != 3 || s.Ports[0].NodePort == 0 {
				return loadbalancer.Provided{}, errors.New("over quota")
			}
			return loadbalancer.Provided{Addrs: provided, Direct: true}, nil
		},
		Release: func(context.Context, string) error { exists.Store(false); return nil },
	}

	simulate(t, func(string) loadbalancer.Config { return loadbalancer.Config{Provider: provider} }, func(l lab) {
		isBroken.Store(true)
		if status, addrs := l.put("web", ""); !strings.Contains(status.Problem, "over quota") || len(addrs) > 0 {
			t.Errorf("%+v, %v", status, addrs)
		}

		isBroken.Store(false)
		time.Sleep(time.Minute)
		if status, addrs := l.put("web", ""); status.Problem != "" || !slices.Equal(addrs, provided) {
			t.Errorf("%+v, %v", status, addrs)
		}

		n := l.Node("n1")
		_, err := n.Services.Delete(l.Context(), "default/web")
		time.Sleep(failover)

		_, gone := loadbalancer.Statuses(n.Store).Get(l.Context(), "default/web")
		if err != nil || gone == nil || exists.Load() {
			t.Errorf("after the deletion: %v, %v, %v", err, gone, exists.Load())
		}
	})
}

// smallPool has the addresses 192.0.2.8 and 192.0.2.9, and tells announced of each call.
func smallPool(announced func(node string, addrs []netip.Addr)) func(string) loadbalancer.Config {
	return func(node string) loadbalancer.Config {
		return loadbalancer.Config{
			Pool:     []netip.Prefix{netip.MustParsePrefix("192.0.2.8/32"), netip.MustParsePrefix("192.0.2.9/32")},
			Announce: func(_ context.Context, addrs []netip.Addr) error { announced(node, addrs); return nil },
		}
	}
}

func (l lab) check(_ any, err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l lab) status(name string) loadbalancer.Status {
	time.Sleep(failover)
	row, _ := loadbalancer.Statuses(l.Nodes()[0].Store).Get(l.Context(), "default/"+name)
	return row.Value
}

func TestAddressGoesToTheNextServiceWhenItsOwnChangesType(t *testing.T) {
	simulate(t, smallPool(func(string, []netip.Addr) {}), func(l lab) {
		first, _ := l.put("a", "")
		l.put("b", "")
		if status, addrs := l.put("c", ""); status.Problem == "" || len(addrs) > 0 {
			t.Errorf("the pool is used up, and the third has %+v", status)
		}

		l.check(l.Node("n1").Services.Update(l.Context(), "default/a", func(s *clusterparts.Service) error {
			s.Type = clusterparts.TypeClusterIP
			return nil
		}))

		heir := l.status("c")
		a, _ := l.Node("n1").Services.Get(l.Context(), "default/a")
		if len(a.Value.LoadBalancerIPs) > 0 || !slices.Equal(heir.Addrs, first.Addrs) || heir.Problem != "" {
			t.Errorf("the first has %v, and the third %+v", a.Value.LoadBalancerIPs, heir)
		}
	})
}

func TestAddressThatWasSetByHandStays(t *testing.T) {
	simulate(t, smallPool(func(string, []netip.Addr) {}), func(l lab) {
		n := l.Node("n1")
		for _, addr := range []string{"192.0.2.8", "192.0.2.9"} { // one of them is the pool's first choice
			s := clusterparts.Service{
				Type:  clusterparts.TypeLoadBalancer,
				Ports: []clusterparts.ServicePort{{Port: 80}},
			}

			old := s
			old.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr(addr)}
			l.check(n.Store.Update(l.Context(), func(tx *raftstore.Tx) error {
				return errors.Join(n.Services.PutTx(tx, "default/new", s), n.Services.PutTx(tx, "default/old", old))
			}))

			if status := l.status("old"); !slices.Equal(status.Addrs, old.LoadBalancerIPs) {
				t.Errorf("it had %s, and has %+v", addr, status)
			}

			l.check(n.Services.Delete(l.Context(), "default/new"))
			l.check(n.Services.Delete(l.Context(), "default/old"))
			time.Sleep(failover)
		}
	})
}

func TestAddressIsHandedOverAtAShutdown(t *testing.T) {
	var announcer atomic.Value
	simulate(t, smallPool(func(node string, addrs []netip.Addr) {
		if len(addrs) > 0 {
			announcer.Store(node)
		}
	}), func(l lab) {
		before, _ := l.put("web", "")
		l.check(nil, l.Node(before.Node).Shutdown(l.Context()))
		time.Sleep(failover / 50)
		if announcer.Load() == before.Node { // far less than its lease
			t.Error("no other node announces")
		}
		if after := l.status("web"); !slices.Equal(after.Addrs, before.Addrs) || after.Node != announcer.Load() {
			t.Errorf("%+v became %+v", before, after)
		}
	})
}

func TestLocalServiceIsAnnouncedWhereItsEndpointIs(t *testing.T) {
	simulate(t, smallPool(func(string, []netip.Addr) {}), func(l lab) {
		n := l.Node("n1")
		l.check(n.Services.Put(l.Context(), "default/web", clusterparts.Service{
			Type:           clusterparts.TypeLoadBalancer,
			ExternalPolicy: clusterparts.PolicyLocal,
			Ports:          []clusterparts.ServicePort{{Port: 80}},
		}))

		status := l.status("web")
		if len(status.Addrs) != 1 || status.Node != "" || !strings.Contains(status.Problem, "Local") {
			t.Errorf("without an endpoint: %+v", status)
		}

		for _, node := range []string{"n3", "n2"} {
			l.check(n.Slices.Put(l.Context(), "default/web", clusterparts.EndpointSlice{
				Service: "web", Ports: []clusterparts.EndpointPort{{Port: 80}},
				Endpoints: []clusterparts.Endpoint{
					{Addr: netip.MustParseAddr("198.51.100.1"), Node: node, Ready: true, Serving: true},
				},
			}))
			if status := l.status("web"); status.Node != node || status.Problem != "" {
				t.Errorf("with an endpoint on %s: %+v", node, status)
			}
		}
	})
}

package loadbalancer_test

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	anywhere = "192.0.2.8" // of the service shop/anywhere
	onlyN2   = "192.0.2.9" // of the service shop/local, whose only endpoint is on n2
)

// standbyLab has three servers, the selected worker w1, and the worker w2.
type standbyLab struct {
	lab

	mu        sync.Mutex
	announced map[string][]netip.Addr // by node
	standby   map[string][]netip.Addr
	dropped   []string // nodes that have ceased to announce an address without standing by for it
}

func simulateStandby(t *testing.T, test func(*standbyLab)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		l := &standbyLab{announced: map[string][]netip.Addr{}, standby: map[string][]netip.Addr{}}

		c, err := cluster.Local(t.Context(), cluster.LocalConfig{Workers: 2, InMemory: true, Configure: l.configure})
		l.lab = lab{t, c}
		l.check(nil, err)
		defer c.Close()

		l.labelEdge("w1", "true")
		l.putServices()
		time.Sleep(2 * failover)

		test(l)
	})
}

func (l *standbyLab) configure(c *cluster.Config) {
	node := c.Name
	l.recordStandby(node, nil) // a new announcer has no addresses

	cfg := smallPool(l.recordAnnounced)(node)
	cfg.Workers, _ = clusterparts.NewSelector(clusterparts.Labels{"edge": "true"})
	c.Addons = []cluster.Addon{loadbalancer.AddonWithStandby(cfg, func(_ context.Context, addrs []netip.Addr) error {
		l.recordStandby(node, addrs)
		return nil
	})}
}

func (l *standbyLab) recordAnnounced(node string, addrs []netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, addr := range l.announced[node] {
		if !slices.Contains(addrs, addr) && !slices.Contains(l.standby[node], addr) {
			l.dropped = append(l.dropped, node)
		}
	}
	l.announced[node] = addrs
}

func (l *standbyLab) recordStandby(node string, addrs []netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.standby[node] = addrs
}

func (l *standbyLab) putServices() {
	n := l.Node("n1")
	s := clusterparts.Service{
		Type:                    clusterparts.TypeLoadBalancer,
		RequestedLoadBalancerIP: anywhere,
		Ports:                   []clusterparts.ServicePort{{Port: 80}},
	}
	l.check(n.Services.Put(l.Context(), "shop/anywhere", s))

	s.RequestedLoadBalancerIP, s.ExternalPolicy = onlyN2, clusterparts.PolicyLocal
	l.check(n.Services.Put(l.Context(), "shop/local", s))
	l.check(n.Slices.Put(l.Context(), "shop/local", clusterparts.EndpointSlice{
		Service: "local",
		Ports:   []clusterparts.EndpointPort{{Port: 80}},
		Endpoints: []clusterparts.Endpoint{
			{Addr: netip.MustParseAddr("198.51.100.1"), Node: "n2", Ready: true, Serving: true},
		},
	}))
}

// expectStandby also checks that no address had a gap.
func (l *standbyLab) expectStandby(node string, want ...string) {
	l.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()

	if got := l.standby[node]; fmt.Sprint(got) != fmt.Sprint(want) {
		l.Errorf("%s stands by for %v; want %v", node, got, want)
	}
	if len(l.dropped) > 0 {
		l.Errorf("%v have dropped an address", l.dropped)
	}
}

func (l *standbyLab) closeNodes(names ...string) {
	for _, name := range names {
		l.check(nil, l.Node(name).Close())
	}
}

func (l *standbyLab) startNodes(names ...string) {
	for _, name := range names {
		l.check(l.Start(name))
	}
}

func (l *standbyLab) savedPath(node string) string {
	return filepath.Join(l.Node(node).Config().Dir, "loadbalancer", "addresses")
}

func TestNodesStandByWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	simulateStandby(t, func(l *standbyLab) {
		for _, n := range l.Nodes() {
			l.expectStandby(n.Name())
		}

		l.closeNodes("n1", "n3")
		time.Sleep(time.Minute)
		l.expectStandby("n2", anywhere, onlyN2)
		l.expectStandby("w1", anywhere)
		l.expectStandby("w2")

		l.startNodes("n1")
		time.Sleep(time.Minute)
		for _, n := range l.Nodes() {
			l.expectStandby(n.Name())
		}
	})
}

func TestAnExcludedServerDoesNotStandBy(t *testing.T) {
	scale.Gate(t)

	simulateStandby(t, func(l *standbyLab) {
		l.check(l.Node("n1").Nodes.Update(l.Context(), "n3", func(n *cluster.NodeInfo) error {
			n.Labels = clusterparts.Labels{loadbalancer.LabelExclude: ""}
			return nil
		}))
		time.Sleep(failover)

		l.mu.Lock()
		l.dropped = nil // n3 may have had an address
		l.mu.Unlock()

		l.Partition("n3")
		time.Sleep(time.Minute)
		l.expectStandby("n3")
	})
}

func TestANodeStandsByDuringItsShutdown(t *testing.T) {
	simulateStandby(t, func(l *standbyLab) {
		l.check(nil, l.Node("n2").Shutdown(l.Context())) // no other node can have onlyN2
		l.expectStandby("n2", anywhere, onlyN2)
	})
}

func TestAWorkerStandsByAfterARestartWithoutServers(t *testing.T) {
	scale.Gate(t)

	simulateStandby(t, func(l *standbyLab) {
		l.closeNodes("n1", "n2", "n3", "w1")
		l.startNodes("w1", "n1")
		time.Sleep(time.Minute)
		l.expectStandby("w1", anywhere)
		l.expectStandby("n1") // it has no rules in a kernel

		l.startNodes("n2")
		time.Sleep(time.Minute)
		l.labelEdge("w1", "false")
		time.Sleep(time.Minute)

		l.expectStandby("w1")
		if _, err := os.Stat(l.savedPath("w1")); err == nil {
			l.Error("a worker that is no longer selected keeps its file")
		}
	})
}

func TestSavedAddressesCountOnlyInTheirBootAndFormat(t *testing.T) {
	scale.Gate(t)

	format1, err := os.ReadFile("testdata/addresses-v1")
	if err != nil {
		t.Fatal(err)
	}
	ofThisBoot := bytes.Replace(format1, []byte("an-earlier-boot"), []byte(bootid.Read()), 1)

	simulateStandby(t, func(l *standbyLab) {
		l.closeNodes("n1", "n2", "n3")

		restartWith := func(content []byte) {
			l.closeNodes("w1")
			l.check(nil, os.MkdirAll(filepath.Dir(l.savedPath("w1")), 0o700))
			l.check(nil, os.WriteFile(l.savedPath("w1"), content, 0o600))
			l.startNodes("w1")
			time.Sleep(failover)
		}

		restartWith(ofThisBoot)
		l.expectStandby("w1", "192.0.2.77", "2001:db8::77")

		ofALaterFormat := bytes.Replace(ofThisBoot, []byte(`"version":1`), []byte(`"version":2`), 1)
		for _, content := range [][]byte{format1, ofALaterFormat, ofThisBoot[:20]} {
			restartWith(content)
			l.expectStandby("w1")
		}
	})
}

func TestANodeThatLeavesDeletesItsAddresses(t *testing.T) {
	scale.Gate(t)

	simulateStandby(t, func(l *standbyLab) {
		l.check(os.Stat(l.savedPath("n3")))
		l.check(nil, l.Node("n3").Leave(l.Context()))

		if _, err := os.Stat(filepath.Dir(l.savedPath("n3"))); err == nil {
			l.Error("the addon's directory stays")
		}
	})
}

package main

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
	"golang.org/x/sync/errgroup"
)

const (
	origin = "cluster.local."
	port   = 8080 // of the service and of its pods
)

// node is one of the programs that make the cluster: all six parts, wired together.
type node struct {
	name    string
	machine *machine

	store          *raftstore.Store
	members        *membership.Members
	serviceTracker *service.Tracker
	policyTracker  *netpolicy.Tracker
	zone           *dns.Zone
	dnsServer      *dns.Server
	proxy          *proxy.Proxy        // nil on nodes without a data plane
	enforcer       *netpolicy.Enforcer // nil in user space, where the proxy checks the policy
	podAddrs       *service.Pool       // of the machine's pods
	pods           *table.Table[Pod]
	services       *table.Table[clusterparts.Service]
	policies       *table.Table[netpolicy.NetworkPolicy]

	stop      context.CancelFunc
	wiring    sync.WaitGroup
	wiringErr error // why the wiring ended; read after wiring.Wait
	closers   []func() error
}

// nodeConfig says what a node is.
type nodeConfig struct {
	name    string
	cluster string
	dir     string
	seeds   []string
	voter   bool
	cpu     int64 // for pods, in thousandths of a core; 0: it runs none
	labels  clusterparts.Labels
	machine *machine
	proxied bool // it has a data plane: every worker in the kernel, one of them in user space
}

// openNode opens all parts of a node and wires them. On an error nothing is left open.
func openNode(cfg nodeConfig) (_ *node, err error) {
	n := &node{name: cfg.name, machine: cfg.machine}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	role := "worker"
	if cfg.voter {
		role = "voter"
	}
	labels := clusterparts.Labels{"role": role}
	maps.Copy(labels, cfg.labels)
	attrs := membership.Attributes{Labels: labels}
	if cfg.cpu > 0 {
		attrs.Resources = map[string]int64{"cpu": cfg.cpu, "pods": 16}
	}

	sc := raftstore.Config{Name: cfg.name, Dir: filepath.Join(cfg.dir, "store"), Cluster: cfg.cluster, Learner: true}
	if cfg.voter {
		sc.Learner, sc.BootstrapExpect = false, 3
	}
	if n.store, err = raftstore.Open(sc); err != nil {
		return nil, err
	}
	n.closers = append(n.closers, n.store.Close)
	attrs.Offers = map[string]netip.AddrPort{"store": n.store.Advertised()}
	gossip := membership.Config{Name: cfg.name, Cluster: cfg.cluster, Seeds: cfg.seeds, Attributes: attrs,
		ProbeInterval: 100 * time.Millisecond, ProbeTimeout: 50 * time.Millisecond, GossipInterval: 20 * time.Millisecond}
	if n.members, err = membership.Open(gossip); err != nil {
		return nil, err
	}
	n.closers = append(n.closers, n.members.Close)
	if n.serviceTracker, err = service.NewTracker(service.TrackerConfig{}); err != nil {
		return nil, err
	}
	if n.policyTracker, err = netpolicy.NewTracker(netpolicy.TrackerConfig{}); err != nil {
		return nil, err
	}
	if n.podAddrs, err = service.NewPool(service.PoolConfig{Prefixes: []netip.Prefix{cfg.machine.testbed.podNetwork(cfg.machine.index)}}); err != nil {
		return nil, err
	}
	if n.zone, err = dns.NewZone(dns.ZoneConfig{Origin: origin}); err != nil {
		return nil, err
	}
	if n.dnsServer, err = dns.Open(dns.Config{Routes: map[string]dns.Source{origin: n.zone}}); err != nil {
		return nil, err
	}
	n.closers = append(n.closers, n.dnsServer.Close)
	if err := n.openDataPlane(cfg); err != nil {
		return nil, err
	}
	n.pods = table.New[Pod](n.store, "/pods/")
	n.services = table.New[clusterparts.Service](n.store, "/services/")
	n.policies = table.New[netpolicy.NetworkPolicy](n.store, "/policies/")
	n.wireParts()
	return n, nil
}

// openDataPlane opens the proxy and the policy enforcer. In user space one proxy serves all machines and checks the policy
// before each connection.
func (n *node) openDataPlane(cfg nodeConfig) (err error) {
	if !cfg.proxied {
		return nil
	}
	pc := proxy.Config{Node: n.name, NetNS: n.machine.namespacePath(), Mode: proxy.NFTables, OnClose: proxy.Keep}
	if !n.machine.testbed.kernel {
		pc.Mode, pc.OnClose, pc.ClientAddress = proxy.Userspace, proxy.Remove, true
		pc.Admit = netpolicy.AdmitFunc[proxy.Flow](n.policyTracker)
	}
	if n.proxy, err = proxy.Open(pc); err != nil {
		return err
	}
	n.closers = append(n.closers, n.proxy.Close)
	if !n.machine.testbed.kernel {
		return nil
	}
	n.enforcer, err = netpolicy.Open(netpolicy.Config{Node: n.name, NetNS: n.machine.namespacePath(), OnClose: netpolicy.Keep})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.enforcer.Close)
	return nil
}

// wireParts wires the parts: these lines are what makes them a cluster.
func (n *node) wireParts() {
	running, stop := context.WithCancel(context.Background())
	n.stop = stop
	g, ctx := errgroup.WithContext(running)
	g.Go(func() error { return n.store.Discover(ctx, clusterparts.Map(n.members.Watch, storePeer)) })
	g.Go(func() error {
		return clusterparts.Follow(ctx, n.serviceTracker.Sync,
			clusterparts.In(n.services.Watch, n.serviceTracker.SetService, n.serviceTracker.DeleteService),
			clusterparts.In(clusterparts.Map(n.pods.Watch, netPod), n.serviceTracker.SetPod, n.serviceTracker.DeletePod),
			clusterparts.In(clusterparts.Map(n.members.Watch, netNode), n.serviceTracker.SetNode, n.serviceTracker.DeleteNode))
	})
	g.Go(func() error {
		return clusterparts.Follow(ctx, n.policyTracker.Sync,
			clusterparts.In(n.policies.Watch, n.policyTracker.SetPolicy, n.policyTracker.DeletePolicy),
			clusterparts.In(clusterparts.Map(n.pods.Watch, netPod), n.policyTracker.SetPod, n.policyTracker.DeletePod))
	})
	g.Go(func() error { return n.zone.Follow(ctx, n.serviceTracker.Watch) })
	if n.proxy != nil {
		g.Go(func() error { return n.proxy.Follow(ctx, n.serviceTracker.Watch) })
	}
	if n.enforcer != nil {
		g.Go(func() error { return n.enforcer.Follow(ctx, n.policyTracker) })
	}
	g.Go(func() error { return n.store.Lead(ctx, "/scheduler", []byte(n.name), n.schedule) })
	g.Go(func() error { return n.runPods(ctx) })
	n.wiring.Go(func() {
		if err := g.Wait(); running.Err() == nil {
			n.wiringErr = err // the part that failed ended the others
		}
	})
}

// schedule places pods for as long as this node leads.
func (n *node) schedule(ctx context.Context, held *raftstore.Held) error {
	move := func(ctx context.Context, key, to string) error {
		_, err := n.pods.Update(ctx, key, func(p *Pod) error {
			p.Node, p.Addr, p.Ready = to, netip.Addr{}, false
			return nil
		}, raftstore.If(held.Fence()))
		if errors.Is(err, raftstore.ErrNotFound) {
			return nil // deleted meanwhile: the watch will say so
		}
		return err
	}
	return loop.Run(ctx, loop.Config{
		Nodes: clusterparts.Map(n.members.Watch, schedNode),
		Pods:  clusterparts.Map(n.pods.Watch, schedPod),

		LostAfter: time.Second, // membership is sure when it says that a node is gone

		Bind: func(ctx context.Context, p scheduler.Placement) error { return move(ctx, p.Pod.String(), p.Node) },
		Evict: func(ctx context.Context, pod scheduler.PodRef, _ string) error {
			return move(ctx, pod.String(), "")
		},
	})
}

// runPods runs the pods that were placed on this node: what a kubelet does.
func (n *node) runPods(ctx context.Context) error {
	mine := clusterparts.Map(n.pods.Watch, func(p Pod) (Pod, bool) { return p, p.Node == n.name })
	return clusterparts.Follow(ctx, nil, clusterparts.In(mine,
		func(p Pod) error { return n.runPod(ctx, p) },
		func(key string) error {
			n.podAddrs.Free(key)
			return n.machine.stopPod(key)
		}))
}

func (n *node) runPod(ctx context.Context, p Pod) error {
	if p.Ready {
		// It runs already, perhaps since before this node was restarted.
		if err := n.podAddrs.TakeAddr(p.Key(), p.Addr); err != nil {
			return err
		}
	}
	addr, err := n.podAddrs.Take(p.Key())
	if err != nil {
		return err
	}
	if n.enforcer != nil { // enforce the policy before the pod's link is up
		isolated, _ := netPod(Pod{Namespace: p.Namespace, Name: p.Name, Labels: p.Labels, Node: n.name, Addr: addr})
		if err := n.enforcer.Add(ctx, isolated); err != nil {
			return err
		}
	}
	if err := n.machine.startPod(ctx, p.Key(), addr, port); err != nil {
		return err
	}
	if p.Ready && p.Addr == addr {
		return nil
	}
	_, err = n.pods.Update(ctx, p.Key(), func(p *Pod) error {
		if p.Node == n.name {
			p.Addr, p.Ready = addr, true
		}
		return nil
	})
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

// shutdown stops the node gracefully: the others expect it back, and its pods keep running.
func (n *node) shutdown(ctx context.Context) error {
	n.stop()
	n.wiring.Wait()
	return errors.Join(n.members.Shutdown(ctx), n.store.Shutdown(ctx), n.close())
}

// close stops the node at once; to the others it has crashed. Its error is also the fault that ended the wiring.
func (n *node) close() (err error) {
	if n.stop != nil {
		n.stop()
	}
	for i := len(n.closers) - 1; i >= 0; i-- {
		err = errors.Join(err, n.closers[i]())
	}
	n.closers = nil
	n.wiring.Wait()
	err, n.wiringErr = errors.Join(n.wiringErr, err), nil
	return err
}

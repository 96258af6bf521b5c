package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"golang.org/x/sync/errgroup"
)

// story is the cluster and the state that the steps share.
type story struct {
	*report
	breakStep string        // the step that must fail
	limit     time.Duration // for each step
	kernel    bool
	dashboard net.Listener // nil without -stay

	dir       string
	secret    string // of the cluster
	testbed   *testbed
	configure func(*cluster.Config)    // for sabotage
	nodes     map[string]*cluster.Node // those that run
	vip       netip.AddrPort
	load      *loadClient
	stopped   string // the node that failover stopped
	stoppedID string // the ID of that node's store
	dropped   uint64 // packets that policy dropped in the kernel
	before    resources
	stayed    time.Duration // how long the dashboard was served
}

type step struct {
	name, title string
	run         func(*story, context.Context) error
}

var steps = []step{
	{"gossip", "membership: Five nodes find each other by gossip.", (*story).joinByGossip},
	{"vote", "raftstore: Three nodes vote in Raft; two learners only keep a copy.", (*story).awaitRaftCluster},
	{"place", "scheduler: Pods are placed on n4 and n5, which offer CPU.", (*story).placePods},
	{"service", "service: A service gets a virtual IP and its endpoints.", (*story).createService},
	{"name", "dns: The service's name resolves, on a real socket of each node.", (*story).resolveNames},
	{"reach", "dns and service: A client reaches the pods by name.", (*story).reachService},
	{"deny", "netpolicy: A policy lets the client in and keeps the stranger out.", (*story).applyPolicy},
	{"failover", "raftstore: The leader is stopped, under a client that connects all the time.", (*story).stopLeader},
	{"rejoin", "raftstore: The stopped node comes back from its own directory and catches up.", (*story).rejoinLeader},
	{"restart", "All parts: A node's program is restarted under its pods.", (*story).restartNode},
	{"worker", "All parts: A node crashes, and its pods move.", (*story).crashNode},
	{"close", "Everything is closed, and nothing is left behind.", (*story).closeCluster},
}

const (
	webName  = "web.default.svc.cluster.local."
	podsName = "web-pods.default.svc.cluster.local."

	clientNode = "n5" // where the client and the stranger run
)

// runSteps runs the steps in order and stops at the first one that fails.
func (s *story) runSteps(ctx context.Context) (err error) {
	s.before = listResources()
	s.dir, err = os.MkdirTemp("", "quickstart")
	if err != nil {
		return err
	}

	s.nodes = map[string]*cluster.Node{}
	s.testbed, err = newTestbed(ctx, s.kernel, sortedKeys(roles))
	if err != nil {
		return errors.Join(err, s.cleanUp())
	}

	for _, st := range steps {
		if st.name == "close" && s.dashboard != nil {
			if err := s.serveDashboard(ctx); err != nil {
				return errors.Join(err, s.cleanUp())
			}
		}

		if st.name == s.breakStep {
			st.run = sabotaged(st)
		}

		s.beginStep(st.name, st.title)
		stepCtx, cancel := withLimit(ctx, s.limit)
		err := st.run(s, stepCtx)
		cancel()

		// A stall shows not only as a timeout, but also as a lost leader or a node that counts as dead.
		if err != nil && ctx.Err() == nil && st.name != s.breakStep {
			err = fmt.Errorf("%w (if this machine is slow or busy, try -limit %v)", err, max(2*s.limit, time.Minute))
		}

		s.endStep(err)
		if err != nil {
			return errors.Join(fmt.Errorf("step %s: %w", st.name, err), s.cleanUp())
		}
	}

	return nil
}

// cleanUp closes everything that is open.
func (s *story) cleanUp() (err error) {
	s.stopLoad()

	for name, n := range s.nodes {
		delete(s.nodes, name)
		err = errors.Join(err, n.Close())
	}

	if s.testbed != nil {
		err = errors.Join(err, s.testbed.close())
		s.testbed = nil
	}

	return errors.Join(err, os.RemoveAll(s.dir))
}

func (s *story) startNode(name string) error {
	var join []string
	if len(s.nodes) > 0 {
		join = []string{s.anyNode().Addr().String()}
	}

	m := s.testbed.machines[name]
	n, err := openNode(name, s.secret, join, func(cfg *cluster.Config) {
		cfg.Dir, cfg.Failover = filepath.Join(s.dir, name), max(cfg.Failover, s.leastFailover())
		m.hostNode(cfg)
		if s.configure != nil {
			s.configure(cfg)
		}
	})

	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	s.nodes[name], m.listen = n, n.Addr()
	return nil
}

// leastFailover grows with -limit: on a machine that needs a long one, nodes stall for longer without being dead.
// The default limit gives cluster's default of 30 s. With much less, each stall of a busy machine costs an election.
func (s *story) leastFailover() time.Duration { return min(s.limit/8, time.Minute) }

// connectTimeout is how long a client waits for a pod that is alive.
func (s *story) connectTimeout() time.Duration { return max(s.leastFailover(), briefTimeout) }

func (s *story) eachNode(f func(*cluster.Node) error) (err error) {
	for _, name := range sortedKeys(s.nodes) {
		err = errors.Join(err, f(s.nodes[name]))
	}
	return err
}

func (s *story) joinByGossip(ctx context.Context) error {
	for _, name := range sortedKeys(roles) {
		if err := s.startNode(name); err != nil {
			return err
		}
	}

	if err := s.eachNode(func(n *cluster.Node) error { return n.Members.WaitReady(ctx, 5) }); err != nil {
		return err
	}

	s.printf("each of %s sees all five", strings.Join(sortedKeys(s.nodes), ", "))
	return nil
}

func (s *story) awaitRaftCluster(ctx context.Context) error {
	err := s.eachNode(func(n *cluster.Node) error {
		if err := n.WaitReady(ctx); err != nil {
			return err
		}
		if err := n.Store.WaitReady(ctx); err != nil {
			return fmt.Errorf("waiting for the store of %s: %w", n.Name(), err)
		}

		return nil
	})
	if err != nil {
		return err
	}

	return eventually(ctx, func() error {
		voters, learners := []string{}, []string{}
		for _, p := range s.nodes["n1"].Store.Peers() {
			if p.Learner {
				learners = append(learners, p.Name)
			} else {
				voters = append(voters, p.Name)
			}
		}

		slices.Sort(voters)
		slices.Sort(learners)
		if !slices.Equal(voters, []string{"n1", "n2", "n3"}) || !slices.Equal(learners, []string{"n4", "n5"}) {
			return fmt.Errorf("voters %v, learners %v", voters, learners)
		}

		leader := s.nodes["n1"].Store.Stats().Leader
		if leader == "" {
			return errors.New("no leader")
		}

		s.printf("voters %v, learners %v, leader %s", voters, learners, leader)
		return nil
	})
}

func (s *story) placePods(ctx context.Context) error {
	if err := retryWrite(ctx, func() error { return putPods(ctx, s.nodes["n2"]) }); err != nil {
		return err
	}

	return s.awaitPods(ctx, func(pods map[string]workload.Pod) error {
		on := map[string]int{}
		for key, p := range pods {
			if p.Status.Stop != "" { // it stays ready for a moment
				return fmt.Errorf("%s is stopping", key)
			}
			on[p.Status.Node]++
		}

		if on["n4"] == 0 || on["n5"] == 0 {
			return errors.Join(fmt.Errorf("not on both nodes: %v", on), s.placeOneAgain(ctx, pods))
		}

		for _, name := range sortedKeys(pods) {
			s.printf("%s runs on %s at %v", name, pods[name].Status.Node, pods[name].Status.Addrs[0])
		}

		return nil
	})
}

// placeOneAgain deletes a web server. If this machine has stalled, a node may have been Down just when they were
// placed, and nothing moves a pod that runs.
func (s *story) placeOneAgain(ctx context.Context, pods map[string]workload.Pod) error {
	for key, p := range pods {
		if p.Labels["app"] == "web" {
			_, err := s.anyNode().Pods.Delete(ctx, key)
			return err
		}
	}
	return nil
}

// awaitPods waits until all pods are ready and holds accepts them.
func (s *story) awaitPods(ctx context.Context, holds func(map[string]workload.Pod) error) error {
	return eventually(ctx, func() error {
		pods := map[string]workload.Pod{}
		for row, err := range s.anyNode().Pods.All(ctx) {
			if err != nil {
				return err
			}
			if !row.Value.Status.Ready {
				return fmt.Errorf("%s is not running (node %q)", row.Key, row.Value.Status.Node)
			}
			pods[row.Key] = row.Value
		}

		if len(pods) != 5 {
			return fmt.Errorf("%d pods", len(pods))
		}

		return holds(pods)
	})
}

// anyNode is a node that runs.
func (s *story) anyNode() *cluster.Node { return s.nodes[sortedKeys(s.nodes)[0]] }

func (s *story) createService(ctx context.Context) error {
	if err := retryWrite(ctx, func() error { return putServices(ctx, s.nodes["n1"]) }); err != nil {
		return err
	}

	row, err := s.nodes["n1"].Services.Get(ctx, "default/web")
	if err != nil {
		return err
	}

	s.vip = netip.AddrPortFrom(row.Value.VIPs[0], port)
	return s.eachNode(func(n *cluster.Node) error {
		return eventually(ctx, func() error {
			services, err := clusterparts.Collect(ctx, n.Endpoints.Watch)
			if err != nil {
				return err
			}

			use, _ := services["default/web"].For("http", false, n.Name(), "", clusterparts.ToVIP)
			if len(use) != 3 {
				return fmt.Errorf("%s: %d endpoints", n.Name(), len(use))
			}
			if n.Name() == "n1" {
				s.printf("%v has %d endpoints: %s", s.vip, len(use), formatTargets(use))
			}

			return nil
		})
	})
}

func formatTargets(use []clusterparts.Target) string {
	var all []string
	for _, t := range use {
		all = append(all, netip.AddrPortFrom(t.Addr, t.Port).String())
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

// resolverFrom asks a node's DNS server, from its machine or from one of its pods.
func resolverFrom(dial func(context.Context, string, string) (net.Conn, error), n *cluster.Node) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return dial(ctx, network, n.DNS.Addr().String())
	}}
}

func (s *story) resolver(n *cluster.Node) *net.Resolver {
	return resolverFrom(s.testbed.machines[n.Name()].network.DialContext, n)
}

func (s *story) resolveNames(ctx context.Context) error {
	err := s.eachNode(func(n *cluster.Node) error {
		return eventually(ctx, func() error {
			got, err := s.resolver(n).LookupHost(ctx, webName)
			if err != nil {
				return err
			}
			if !slices.Equal(got, []string{s.vip.Addr().String()}) {
				return fmt.Errorf("%s: %s is %v", n.Name(), webName, got)
			}
			return nil
		})
	})

	if err != nil {
		return err
	}

	s.printf("%s is %v on all %d nodes", webName, s.vip.Addr(), len(s.nodes))
	_, srv, err := s.resolver(s.anyNode()).LookupSRV(ctx, "http", "tcp", webName)
	if err != nil || len(srv) != 1 || srv[0].Port != port {
		return fmt.Errorf("SRV of %s: %v %w", webName, srv, err)
	}

	s.printf("_http._tcp.%s is port %d of %s", webName, srv[0].Port, srv[0].Target)
	return s.awaitEndpointNames(ctx)
}

// awaitEndpointNames waits until the headless service's name stands for the pods that run, on every node.
func (s *story) awaitEndpointNames(ctx context.Context) error {
	return s.awaitPods(ctx, func(pods map[string]workload.Pod) error {
		var want []string
		for _, p := range pods {
			if p.Labels["app"] == "web" {
				want = append(want, p.Status.Addrs[0].String())
			}
		}

		slices.Sort(want)
		err := s.eachNode(func(n *cluster.Node) error {
			got, err := s.resolver(n).LookupHost(ctx, podsName)
			slices.Sort(got)
			if err != nil || !slices.Equal(got, want) {
				return fmt.Errorf("%s: %s is %v, want %v: %w", n.Name(), podsName, got, want, orNone(err))
			}
			return nil
		})

		if err == nil {
			s.printf("%s is %s", podsName, strings.Join(want, ", "))
		}

		return err
	})
}

// process is the client or the stranger.
func (s *story) process(pod string) *process {
	return s.testbed.machines[clientNode].findProcess("default/" + pod)
}

// resolveService looks the service up from a pod.
func (s *story) resolveService(ctx context.Context, from *process) (netip.AddrPort, error) {
	got, err := resolverFrom(from.DialContext, s.nodes[clientNode]).LookupNetIP(ctx, "ip4", webName)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(got[0].Unmap(), port), nil
}

// connectByName resolves the service's name and connects to it from a pod.
func (s *story) connectByName(ctx context.Context, pod string) (string, error) {
	to, err := s.resolveService(ctx, s.process(pod))
	if err != nil {
		return "", err
	}
	return s.process(pod).fetchName(ctx, to, s.connectTimeout())
}

func (s *story) reachService(ctx context.Context) error {
	for _, pod := range []string{"client", "stranger"} {
		answers := map[string]int{}
		err := eventually(ctx, func() error {
			who, err := s.connectByName(ctx, pod)
			if err != nil {
				return err
			}
			answers[who]++
			if len(answers) < 3 {
				return fmt.Errorf("only %v answered", answers)
			}
			return nil
		})

		if err != nil {
			return fmt.Errorf("%s: %w", pod, err)
		}

		s.printf("the %s was answered by %s", pod, strings.Join(sortedKeys(answers), ", "))
	}

	return nil
}

func (s *story) applyPolicy(ctx context.Context) error {
	if err := retryWrite(ctx, func() error { return putPolicy(ctx, s.nodes["n3"]) }); err != nil {
		return err
	}

	for range 10 {
		if _, err := s.connectByName(ctx, "client"); err != nil {
			return fmt.Errorf("the client is denied: %w", err)
		}
	}

	if err := s.checkStrangerDenied(ctx); err != nil {
		return err
	}

	target := s.anyWebPod()
	for _, pod := range []string{"client", "stranger"} {
		d := s.nodes[clientNode].Policy.Policies().Allowed(netpolicy.Flow{
			Src: netip.AddrPortFrom(s.process(pod).addr, 0),
			Dst: target,
		})
		s.printf("the %s: allowed %v, %v", pod, d.Allow, d.Ingress)
	}

	if !s.kernel {
		s.printf("checked, not enforced: only Linux's kernel stops a pod that connects past its node")
	}

	err := errors.Join(s.reportCounters(ctx, s.nodes["n4"]), s.reportCounters(ctx, s.nodes["n5"]))
	if err == nil && s.kernel && s.dropped == 0 {
		return errors.New("no kernel has counted a packet that policy dropped")
	}

	return err
}

// checkStrangerDenied tries several times at once: in the kernel a denied packet is dropped, and each connect waits for
// an answer that does not come. The name resolves all the same: it is the connect that must fail.
func (s *story) checkStrangerDenied(ctx context.Context) error {
	to, err := s.resolveService(ctx, s.process("stranger"))
	if err != nil {
		return err
	}

	// On a busy machine, the time may be up before a packet has left.
	for patience := 300 * time.Millisecond; ; patience *= 2 {
		if err := s.connectAsStranger(ctx, to, patience); err != nil {
			return err
		}
		if !s.kernel || patience > s.connectTimeout() || s.hasDroppedPackets(ctx) {
			return nil
		}
	}
}

func (s *story) connectAsStranger(ctx context.Context, to netip.AddrPort, patience time.Duration) error {
	var g errgroup.Group
	for range 5 {
		g.Go(func() error {
			who, err := s.process("stranger").fetchName(ctx, to, patience)
			if err == nil {
				return fmt.Errorf("the stranger was answered by %s", who)
			}
			return nil
		})
	}

	return g.Wait()
}

// anyWebPod is the address of one of the service's pods.
func (s *story) anyWebPod() netip.AddrPort {
	for row, err := range s.anyNode().Pods.All(context.Background()) {
		if err == nil && row.Value.Labels["app"] == "web" && row.Value.Status.Ready {
			return netip.AddrPortFrom(row.Value.Status.Addrs[0], port)
		}
	}
	return netip.AddrPort{}
}

package scenarios

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// expectWait checks the error of waiting for a pod for some seconds.
func (s *simulation) expectWait(pods *workload.Pods, key string, want error, words string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
	defer cancel()

	_, err := pods.Wait(ctx, key)
	isWanted := errors.Is(err, want)
	if ended, ok := errors.AsType[*workload.PodEndedError](want); ok {
		isWanted = errors.As(err, &ended)
	}

	if !isWanted || !strings.Contains(err.Error(), words) {
		s.t.Errorf("waiting for %s: %v; want %q", key, err, words)
	}
}

func TestWaitSaysWhyAPodIsNotReady(t *testing.T) {
	run := func(ctx context.Context, r cluster.Running) error {
		if r.Name == "fails" {
			return exitCode(3)
		}
		return stopAfter(10*time.Second)(ctx, r)
	}

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		s.expectWait(n.Pods, "a/none", raftstore.ErrNotFound, "a/none")

		must(n.Pods.Put(s.ctx, "a/fails", workload.Pod{Restart: workload.Never, Ports: webSet(1, "").Pod.Ports}))(t)
		s.expectWait(n.Pods, "a/fails", &workload.PodEndedError{}, "code 3")

		must(n.Pods.Put(s.ctx, "a/p", workload.Pod{NodeSelector: clusterparts.Labels{"no": "such"}}))(t)
		s.expectWait(n.Pods, "a/p", context.DeadlineExceeded, "selector (no=such)")

		time.AfterFunc(time.Second, func() {
			n.Pods.Delete(s.ctx, "a/p")
			n.Pods.Put(s.ctx, "a/p", workload.Pod{})
		})
		s.expectWait(n.Pods, "a/p", raftstore.ErrNotFound, "removed")
		time.Sleep(time.Second)

		first := must(n.Pods.Wait(s.ctx, "a/p"))(t)
		must(n.Pods.Evict(s.ctx, "a/p", "a test"))(t)
		if p := must(n.Pods.Wait(s.ctx, "a/p"))(t); !p.Status.Ready || p.Status.Placement == first.Status.Placement {
			t.Errorf("after an eviction: %+v", p.Status)
		}

		must(n.Pods.Delete(s.ctx, "a/p"))(t)
		s.expectWait(n.Pods, "a/p", &workload.PodEndedError{}, "is being deleted")
	})
}

func TestClientWaitsForAPodAndExposesIt(t *testing.T) {
	scale.Gate(t)

	withClients(t, func(s *site, admin, dev, viewer *remote.Client) {
		must(dev.Pods.Put(s.ctx, "a/q", webSet(1, "1").Pod))(s.t)
		if p := must(viewer.Pods.Wait(s.ctx, "a/q"))(s.t); !p.Status.Ready {
			s.t.Errorf("%+v", p.Status)
		}

		must(dev.Pods.Put(s.ctx, "a/gated", workload.Pod{Gates: []string{"example.com/gate"}}))(s.t)
		s.expectWait(viewer.Pods, "a/gated", context.DeadlineExceeded, "it has no node")

		ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		defer cancel()

		opts := state.ExposeOptions{Host: "a.test"}
		if _, err := dev.Expose(ctx, "a/q", opts); err == nil || ctx.Err() != nil {
			s.t.Errorf("without the permission: %v", err)
		}
		if _, err := admin.Expose(ctx, "a/q", opts); err == nil || !strings.Contains(err.Error(), "no gateway") {
			s.t.Errorf("without a gateway: %v", err)
		}
		if _, err := admin.Expose(s.ctx, "a/p", opts); !errors.Is(err, state.ErrHostTaken) {
			s.t.Errorf("for another pod: %v", err)
		}
	})
}

// putOwningPod puts the pod a/p together with a service, a route and both kinds of policy.
func (s *simulation) putOwningPod(n *cluster.Node, p workload.Pod) {
	owner := workload.Pod{Namespace: "a", Name: "p"}.OwnerKey()
	must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
		return errors.Join(
			n.Pods.PutTx(tx, "a/p", p),
			n.Policies.PutTx(tx, "a/owned", netpolicy.NetworkPolicy{Owner: owner}),
			n.ClusterPolicies.PutTx(tx, "owned", netpolicy.ClusterPolicy{Owner: owner, Tier: netpolicy.Admin}),
			n.Services.PutTx(tx, "a/owned", clusterparts.Service{Owner: owner, Headless: true}),
			n.Routes.PutTx(tx, "a/owned", workload.Route{Owner: owner, Service: "owned"}))
	}))(s.t)
}

func (s *simulation) countOwnedRows(n *cluster.Node) (count int) {
	for kv, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: workload.Prefix}) {
		check(s.t, err)
		if strings.HasSuffix(kv.Key, "/owned") {
			count++
		}
	}
	return count
}

func TestPoliciesOfAPodSelectOnlyItAndStayUntilItHasStopped(t *testing.T) {
	onOneNode(t, cluster.Config{Run: stopAfter(10 * time.Second)}, func(s *simulation, n *cluster.Node) {
		s.putOwningPod(n, workload.Pod{})
		selector := must(n.Policies.Get(s.ctx, "a/owned"))(t).Value.PodSelector
		subject := must(n.ClusterPolicies.Get(s.ctx, "owned"))(t).Value.Subject.Pods

		// A copy does not get the label, and a Put that moves the pod does not take the label away.
		must(n.Pods.Put(s.ctx, "a/copy", workload.Pod{Labels: must(n.Pods.Wait(s.ctx, "a/p"))(t).Labels}))(t)
		must(n.Pods.Put(s.ctx, "a/p", workload.Pod{WorkDir: "/"}))(t)
		for key, want := range map[string]bool{"a/p": true, "a/copy": false} {
			labels := must(n.Pods.Wait(s.ctx, key))(t).Labels
			if selector.Matches(labels) != want || subject.Matches(labels) != want {
				t.Errorf("%s has %v; the policies select %v and %v", key, labels, selector, subject)
			}
		}

		p := s.pod(n, "a/p")
		_, foreign := n.Policies.Put(s.ctx, "b/x", netpolicy.NetworkPolicy{Owner: p.OwnerKey()})
		_, missing := n.Policies.Put(s.ctx, "a/x", netpolicy.NetworkPolicy{Owner: p.OwnerKey() + "x"})
		_, copies := n.Sets.Put(s.ctx, "a/x", workload.Set{Pod: workload.Pod{Labels: p.Labels}})
		if foreign == nil || copies == nil || !errors.Is(missing, raftstore.ErrNotFound) {
			t.Errorf("another namespace: %v; no pod: %v; a template: %v", foreign, missing, copies)
		}

		must(n.Pods.Delete(s.ctx, "a/p"))(t)
		time.Sleep(9 * time.Second)
		if count := s.countOwnedRows(n); count != 4 {
			t.Errorf("a pod that is stopping has %d rows", count)
		}
		s.within(3*time.Second, "its rows are gone", func() bool { return s.countOwnedRows(n) == 0 })
	})
}

// The pod is replaced while no leader collects garbage.
func TestLaterPodWithTheSameKeyInheritsNothing(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		s.within(failover, "a node leads", func() bool { return s.Node("n1").Leader() != "" })
		leader := s.Node("n1").Leader()
		n, gated := s.otherThan(leader), workload.Pod{Gates: []string{"example.com/gate"}}
		s.putOwningPod(n, gated)

		s.Partition(leader)
		must(n.Pods.Delete(s.ctx, "a/p"))(t)
		must(n.Pods.Put(s.ctx, "a/p", gated))(t)
		selector := must(n.Policies.Get(s.ctx, "a/owned"))(t).Value.PodSelector
		if selector.Matches(s.pod(n, "a/p").Labels) {
			t.Error("the policy selects the later pod")
		}

		s.within(3*failover, "the rows are gone", func() bool { return s.countOwnedRows(n) == 0 })
	})
}

func TestHostPortOfZeroWithoutNamespaces(t *testing.T) {
	scale.Gate(t)

	restarting := func(ctx context.Context, r cluster.Running) error {
		go servePodName(ctx, r)
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Second):
		}
		return nil
	}

	for _, mode := range []state.NetworkMode{cluster.Loopback, cluster.SharedAddress} {
		cfg := cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Run: restarting}}
		cfg.Node.PodNetwork.Mode = mode

		simulate(t, cfg, func(s *simulation) {
			n, set := s.Node("n1"), webSet(20, "1")
			set.Pod.HostPorts = []scheduler.HostPort{{}}
			s.rollOut(n, "a/web", set)

			pods := must(n.Sets.Pods(s.ctx, "a/web"))(t)
			time.Sleep(15 * time.Second)
			for _, p := range pods {
				name, err := fetchName(s.ctx, n.Config().PodNetwork.Network, p.HostAddr("").String())
				now := s.pod(n, p.Key())
				if name != p.Name || now.Status.Restarts == 0 || now.HostAddr("") != p.HostAddr("") {
					t.Errorf("%s: %s at %v answers %q, %v; %+v", mode, p.Name, p.HostAddr(""), name, err, now.Status)
				}
			}
		})
	}
}

func TestHostPortOfZeroFromAPodAndFromAnAnnotation(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		p := webSet(1, "1").Pod
		p.HostPorts = []scheduler.HostPort{{}}
		must(n.Pods.Put(s.ctx, "a/p", p))(t)
		must(n.Pods.Wait(s.ctx, "a/p"))(t)

		set := []byte(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: d},
  spec: {selector: {matchLabels: {a: b}},
  template: {metadata: {labels: {a: b}, annotations: {clusterparts.github.io/host-ports: "80"}},
    spec: {containers: [{name: c, image: i, ports: [{containerPort: 80}]}]}}}}`)
		_, _, err := n.Apply(s.ctx, set)
		check(t, err)
		must(n.Manifests.Wait(s.ctx, "Deployment/default/d"))(t)
		if made := must(n.Manifests.Pods(s.ctx, "Deployment/default/d"))(t)[0]; !made.HostAddr("80").IsValid() {
			t.Errorf("%+v", made)
		}

		if !s.pod(n, "a/p").HostAddr("").IsValid() {
			t.Errorf("%+v", s.pod(n, "a/p").Status)
		}
	})
}

func TestHostPortOfZeroInGoAndInManifests(t *testing.T) {
	const udp = clusterparts.UDP
	good := workload.Pod{
		Namespace: "a", Name: "p", Image: "i",
		Ports: []clusterparts.PodPort{
			{Port: 80}, {Port: 81}, {Port: 82}, {Name: "game", Port: 80, Protocol: udp},
		},
		HostPorts:    []scheduler.HostPort{{Port: 80}, {Protocol: udp}, {}},
		PortMappings: []workload.PortMapping{{Pod: 82}},
	}
	want := []clusterparts.PodPort{{Port: 80, Protocol: "TCP"}, good.Ports[3], {Port: 82, Protocol: "TCP"}}

	manifest := workload.PodToManifest(good)
	read, _, err := workload.PodFromManifest(manifest)
	check(t, errors.Join(err, good.Validate(), read.Validate()))
	if !reflect.DeepEqual(good.HostPortTargets(), want) || !reflect.DeepEqual(read.HostPortTargets(), want) {
		t.Errorf("%v, and %v from %s", good.HostPortTargets(), read.HostPortTargets(), manifest)
	}
	if good.HostAddr("game") != (netip.AddrPort{}) {
		t.Error("a pod without a node has an address")
	}

	for name, spoil := range map[string]func(*workload.Pod){
		"no port":         func(p *workload.Pod) { p.Ports = p.Ports[:3] },
		"SCTP":            func(p *workload.Pod) { p.HostPorts = []scheduler.HostPort{{}, {Protocol: "SCTP"}} },
		"host network":    func(p *workload.Pod) { p.HostNetwork = true },
		"undeclared port": func(p *workload.Pod) { p.PortMappings = []workload.PortMapping{{Pod: 99}} },
		"two mappings":    func(p *workload.Pod) { p.PortMappings = []workload.PortMapping{{Pod: 81}, {Pod: 82}} },
		"too many":        func(p *workload.Pod) { p.HostPorts = make([]scheduler.HostPort, 10000) },
	} {
		p := good
		spoil(&p)
		if _, ok := errors.AsType[*clusterparts.FieldError](p.Validate()); !ok {
			t.Errorf("%s: %v", name, p.Validate())
		}
	}

	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		_, _, err := n.Apply(s.ctx, []byte(strings.Replace(string(manifest), "82/TCP", "gmae", 1)))
		if err == nil || !strings.Contains(err.Error(), "gmae") {
			t.Errorf("a mistyped port: %v", err)
		}

		_, _, err = n.Apply(s.ctx, []byte(`{apiVersion: v1, kind: Pod, metadata: {name: p},
  spec: {containers: [{name: c, image: i, ports: [{containerPort: 80, hostPort: 0}]}]}}`))
		if err != nil || len(s.pod(n, "default/p").HostPorts) > 0 {
			t.Errorf("hostPort: 0 is a host port, or %v", err)
		}
	})
}

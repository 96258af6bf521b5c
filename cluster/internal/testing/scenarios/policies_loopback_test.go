package scenarios

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// isolateApp returns a policy that lets nothing into the pods of an app.
func isolateApp(t *testing.T, app string) netpolicy.NetworkPolicy {
	return netpolicy.NetworkPolicy{PodSelector: must(clusterparts.ParseSelector("app=" + app))(t)}
}

func podOfApp(app string, command ...string) workload.Pod {
	return workload.Pod{Labels: clusterparts.Labels{"app": app}, Command: command}
}

func bypassesPolicy(s workload.PodStatus) bool {
	return slices.Contains(s.Unenforced, workload.GuardNetworkPolicy)
}

// runAsProgram declares what the runners of processes and containers do.
func runAsProgram(ctx context.Context, r cluster.Running) error {
	r.Agent.HoldProbes()
	r.Agent.IgnoresNetwork()
	if err := r.Agent.Enforces(nil, nil); err != nil {
		return err
	}

	r.Agent.Started(nil)
	<-ctx.Done()
	return nil
}

func TestPolicyIsAGuardInLoopback(t *testing.T) {
	idle := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
	for name, c := range map[string]struct {
		cfg              cluster.Config
		starts, reported bool
	}{
		"program":     {cluster.Config{Run: runAsProgram}, false, false},
		"waived":      {cluster.Config{Run: runAsProgram, Waive: []string{"networkPolicy"}}, true, true},
		"function":    {cluster.Config{Run: cluster.Goroutines{"": idle}.Run}, true, false},
		"a plain Run": {cluster.Config{Run: idle}, true, false},
	} {
		onOneNode(t, c.cfg, func(s *simulation, n *cluster.Node) {
			must(n.Policies.Put(s.ctx, "default/db", isolateApp(t, "db")))(t)
			must(n.Pods.Put(s.ctx, "default/db", podOfApp("db")))(t)
			must(n.Pods.Put(s.ctx, "default/web", podOfApp("web")))(t)
			time.Sleep(5 * time.Second)

			db, web := s.pod(n, "default/db").Status, s.pod(n, "default/web").Status
			saysWhy := strings.Contains(db.Message, "networkPolicy") && strings.Contains(db.Message, "Loopback")
			if db.Ready != c.starts || saysWhy == c.starts || bypassesPolicy(db) != c.reported {
				t.Errorf("%s: the isolated pod has %+v", name, db)
			}
			if !web.Ready || bypassesPolicy(web) {
				t.Errorf("%s: the other pod has %+v", name, web)
			}

			must(n.Policies.Delete(s.ctx, "default/db"))(t)
			s.within(time.Minute, "the pod runs without a report", func() bool {
				db := s.pod(n, "default/db").Status
				return db.Ready && !bypassesPolicy(db)
			})
		})
	}
}

func TestRunningProgramStaysUnderANewPolicy(t *testing.T) {
	onOneNode(t, cluster.Config{Run: runAsProgram}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/db", podOfApp("db")))(t)
		before := must(n.Pods.Wait(s.ctx, "default/db"))(t).Status

		must(n.Policies.Put(s.ctx, "default/db", isolateApp(t, "db")))(t)
		time.Sleep(time.Minute)
		got := s.pod(n, "default/db").Status
		if !got.Ready || !got.Started.Equal(before.Started) || !bypassesPolicy(got) {
			t.Errorf("under the policy: %+v", got)
		}

		isWarning := func(e cluster.Event) bool { return strings.Contains(e.Message, "bypasses a network policy") }
		if !slices.ContainsFunc(n.Events(), isWarning) {
			t.Errorf("no event warns of it: %v", n.Events())
		}

		check(t, n.Close())
		n = must(s.Start("n1"))(t)
		check(t, n.WaitReady(s.ctx))
		time.Sleep(5 * time.Second)
		got = s.pod(n, "default/db").Status
		if got.Ready || bypassesPolicy(got) || !strings.Contains(got.Message, "networkPolicy") {
			t.Errorf("at its next start: %+v", got)
		}
	})
}

func echoOnPodPort(_ context.Context, r cluster.Running) error {
	l, err := r.Listen("echo")
	if err != nil {
		return err
	}

	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go io.Copy(c, c)
	}
}

func isEchoed(c net.Conn) bool {
	_, writeErr := c.Write([]byte("x"))
	_, readErr := c.Read(make([]byte, 1))
	return writeErr == nil && readErr == nil
}

func TestConnectionsOfFunctionsObeyNewPolicies(t *testing.T) {
	networks := make(chan clusterparts.Network, 1)
	run := cluster.Goroutines{
		"echo": echoOnPodPort,
		"client": func(ctx context.Context, r cluster.Running) error {
			networks <- r.Network
			<-ctx.Done()
			return nil
		},
	}.Run

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		addrs := map[string]string{}
		for _, app := range []string{"db", "web"} {
			pod := podOfApp(app, "echo")
			pod.Ports = []clusterparts.PodPort{{Name: "echo", Port: 7}}
			must(n.Pods.Put(s.ctx, "default/"+app, pod))(t)
			addrs[app] = netip.AddrPortFrom(must(n.Pods.Wait(s.ctx, "default/"+app))(t).Status.Addrs[0], 7).String()
		}

		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/db", clusterparts.Service{
			Selector: clusterparts.Labels{"app": "db"}, Ports: []clusterparts.ServicePort{{Port: 7}},
		}))(t)))
		must(n.Pods.Put(s.ctx, "default/client", podOfApp("client", "client")))(t)
		network := <-networks

		dial := func(protocol, address string) net.Conn {
			c := must(network.DialContext(s.ctx, protocol, address))(t)
			t.Cleanup(func() { c.Close() })
			return c
		}
		direct, byService, other := dial("tcp", addrs["db"]), dial("tcp", "db.default.svc:7"), dial("tcp", addrs["web"])
		datagrams := dial("udp", addrs["db"])
		if _, ok := datagrams.(net.PacketConn); !ok {
			t.Errorf("a UDP connection is a %T", datagrams)
		}

		inForce := func(rev uint64, err error) { check(t, err); check(t, n.WaitRevision(s.ctx, rev)) }
		expectHeld := func(why string) {
			for _, c := range []net.Conn{direct, byService} {
				check(t, c.SetDeadline(time.Now().Add(time.Second)))
				if _, err := c.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("denied by %s, a write returns %v", why, err)
				}
				check(t, c.SetDeadline(time.Time{}))
			}
		}

		inForce(n.Policies.Put(s.ctx, "default/db", isolateApp(t, "db")))
		expectHeld("a policy")
		inForce(n.Policies.Delete(s.ctx, "default/db"))
		time.Sleep(time.Minute)
		if !isEchoed(direct) || !isEchoed(byService) {
			t.Error("a brief denial has closed a connection")
		}

		fromClient := isolateApp(t, "db")
		clients := must(clusterparts.ParseSelector("app=client"))(t)
		fromClient.Ingress = []netpolicy.Rule{{Peers: []netpolicy.Peer{{Pods: clients}}}}
		inForce(n.Policies.Put(s.ctx, "default/db", fromClient))
		if !isEchoed(direct) {
			t.Error("an allowed connection is held")
		}

		inForce(n.Pods.Put(s.ctx, "default/client", podOfApp("stranger", "client")))
		expectHeld("a label")
		time.Sleep(4 * time.Second)
		inForce(n.Policies.Delete(s.ctx, "default/db"))
		if isEchoed(direct) || isEchoed(byService) {
			t.Error("a connection has outlasted a long denial")
		}
		if !isEchoed(other) {
			t.Error("an allowed connection is closed")
		}
	})
}

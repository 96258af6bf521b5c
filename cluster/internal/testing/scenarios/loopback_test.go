package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/scheduler"
)

// These tests use real sockets, on a machine whose only loopback address is 127.0.0.1.

// withSingleLoopback gives test a context with a deadline that only a hang misses.
func withSingleLoopback(t *testing.T, test func(context.Context, *testing.T)) {
	t.Parallel()
	loopbacktest.WithSingle(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		test(ctx, t)
	})
}

func openLocal(
	ctx context.Context, t *testing.T, nodes int, run func(context.Context, cluster.Running) error,
) *cluster.Node {
	cfg := cluster.Config{Run: run, Failover: time.Minute}
	c := must(cluster.Local(ctx, cluster.LocalConfig{Nodes: nodes, Node: cfg}))(t)
	t.Cleanup(func() { check(t, c.Close()) })
	return c.Node("n1")
}

func openAlone(ctx context.Context, t *testing.T, cfg cluster.Config) *cluster.Node {
	cfg.Name, cfg.Dir = "n1", t.TempDir()
	n := must(cluster.Open(cfg))(t)
	t.Cleanup(func() { check(t, n.Close()) })
	check(t, n.WaitReady(ctx))
	return n
}

// greetClients tells each client a name, until the listener is closed.
func greetClients(l net.Listener, name string) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		fmt.Fprint(c, name)
		c.Close()
	}
}

func greetOnPodPort(_ context.Context, r cluster.Running) error {
	l, err := r.Listen("http")
	if err != nil {
		return err
	}
	return greetClients(l, r.Name)
}

type contextDialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

func readGreeting(ctx context.Context, t *testing.T, from contextDialer, address string) string {
	t.Helper()
	c := must(from.DialContext(ctx, "tcp", address))(t)
	defer c.Close()
	return string(must(io.ReadAll(c))(t))
}

func greeterPod() workload.Pod {
	return workload.Pod{
		Labels: clusterparts.Labels{"app": "web"},
		Ports:  []clusterparts.PodPort{{Name: "http", Port: 8080}},
	}
}

// putGreeterService returns the address of the service "web".
func putGreeterService(ctx context.Context, t *testing.T, n *cluster.Node) string {
	web := clusterparts.Service{Selector: greeterPod().Labels, Ports: []clusterparts.ServicePort{{Port: 8080}}}
	rev := must(n.Services.Put(ctx, "default/web", web))(t)
	check(t, n.WaitRevision(ctx, rev))

	vip := must(n.Services.Get(ctx, "default/web"))(t).Value.VIPs[0]
	return netip.AddrPortFrom(vip, 8080).String()
}

func runGreeters(ctx context.Context, t *testing.T, n *cluster.Node, replicas int, pod workload.Pod) []workload.Pod {
	must(n.Sets.Put(ctx, "default/web", workload.Set{Replicas: replicas, Pod: pod}))(t)
	must(n.Sets.Wait(ctx, "default/web"))(t)
	return must(n.Sets.Pods(ctx, "default/web"))(t)
}

// awaitAdvice waits until the status of a pod has a text.
func awaitAdvice(ctx context.Context, t *testing.T, n *cluster.Node, key, text string) {
	t.Helper()
	for {
		status := must(n.Pods.Get(ctx, key))(t).Value.Status
		if strings.Contains(status.Message, text) || status.Exit != nil && strings.Contains(status.Exit.Message, text) {
			return
		}
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			t.Fatalf("the status lacks %q: %+v", text, status)
		}
	}
}

func TestLocalWithSingleLoopback(t *testing.T) {
	withSingleLoopback(t, func(ctx context.Context, t *testing.T) {
		clients := make(chan clusterparts.Network, 1)
		n := openLocal(ctx, t, 2, cluster.Goroutines{
			"": greetOnPodPort,
			"client": func(ctx context.Context, r cluster.Running) error {
				clients <- r.Network
				return waitForStop(ctx, r)
			},
		}.Run)

		pod := greeterPod()
		pod.HostPorts = []scheduler.HostPort{{Port: 0}}
		pods := runGreeters(ctx, t, n, 3, pod)
		vip := putGreeterService(ctx, t, n)

		must(n.Pods.Put(ctx, "default/client", workload.Pod{Command: []string{"client"}}))(t)
		client := <-clients

		for _, p := range pods {
			own := netip.AddrPortFrom(p.Status.Addrs[0], 8080).String()
			got := []string{
				readGreeting(ctx, t, client, own),
				readGreeting(ctx, t, n.Dialer, own),
				readGreeting(ctx, t, &net.Dialer{}, p.HostAddr("http").String()),
			}
			if got[0] != p.Name || got[1] != p.Name || got[2] != p.Name {
				t.Errorf("%s is greeted by %q", p.Name, got)
			}
		}

		for _, from := range []contextDialer{client, n.Dialer} {
			for _, address := range []string{vip, "web.default:8080"} {
				if got := readGreeting(ctx, t, from, address); !strings.HasPrefix(got, "web-") {
					t.Errorf("%s greets with %q", address, got)
				}
			}
		}

		denyAll := netpolicy.NetworkPolicy{
			PodSelector: must(clusterparts.NewSelector(pod.Labels))(t),
			Types:       []netpolicy.Direction{netpolicy.Ingress},
		}
		check(t, n.WaitRevision(ctx, must(n.Policies.Put(ctx, "default/deny", denyAll))(t)))
		if _, err := client.DialContext(ctx, "tcp", vip); !errors.As(err, new(*netpolicy.DeniedError)) {
			t.Errorf("against a policy: %v", err)
		}
	})
}

func TestLocalWithSingleLoopbackAdvisesAPodThatCannotListen(t *testing.T) {
	withSingleLoopback(t, func(ctx context.Context, t *testing.T) {
		n := openLocal(ctx, t, 1, func(_ context.Context, r cluster.Running) error {
			_, err := net.Listen("tcp", netip.AddrPortFrom(r.Status.Addrs[0], 8080).String())
			return err
		})

		must(n.Pods.Put(ctx, "default/p", greeterPod()))(t)
		awaitAdvice(ctx, t, n, "default/p", "use Running.Listen")
	})
}

func TestOpenWithSingleLoopback(t *testing.T) {
	withSingleLoopback(t, func(ctx context.Context, t *testing.T) {
		n := openAlone(ctx, t, cluster.Config{Run: greetOnPodPort})
		runGreeters(ctx, t, n, 2, greeterPod())
		vip := putGreeterService(ctx, t, n)

		if problems := n.Proxy.Problems(); len(problems) > 0 {
			t.Errorf("the proxy has the problems %+v", problems)
		}

		for _, from := range []contextDialer{n.Dialer, n.Config().PodNetwork.Network} {
			if got := readGreeting(ctx, t, from, vip); !strings.HasPrefix(got, "web-") {
				t.Errorf("the service greets with %q", got)
			}
		}
	})
}

func TestModeLoopbackWithSingleLoopbackAdvisesAnotherMode(t *testing.T) {
	withSingleLoopback(t, func(ctx context.Context, t *testing.T) {
		network := cluster.PodNetwork{Mode: cluster.Loopback}
		n := openAlone(ctx, t, cluster.Config{Run: greetOnPodPort, PodNetwork: network})

		must(n.Pods.Put(ctx, "default/p", greeterPod()))(t)
		awaitAdvice(ctx, t, n, "default/p", "use the mode SharedAddress")
	})
}

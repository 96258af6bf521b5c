package scenarios

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/relay"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

func TestClientReadsLogsAsANodeDoes(t *testing.T) {
	scale.Gate(t)

	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()

		network := memnet.New(memnet.Config{})
		defer time.Sleep(2 * time.Minute) // the timers of raft and memberlist run out
		defer network.Close()

		s := &site{
			simulation: &simulation{t: t, ctx: ctx},
			dir:        dir,
			authority:  must(certs.NewAuthority("ca", 48*time.Hour))(t),
		}
		tlsOf := func(name string) *tls.Config {
			s.certify(name, 24*time.Hour)
			return must(raftstore.LoadTLS(s.path(name+".crt"), s.path(name+".key"), s.path("ca.crt"), nil))(t)
		}

		addrOf := func(name string) string { return network.Host(name).Addr().String() + ":7000" }
		permissions := raftstore.Permissions{
			{Name: "n1", Write: []string{""}},
			{Name: "n2", Write: []string{""}},
			{Name: "tool", Write: []string{workload.Prefix + "pods/a/"}, ClientOnly: true},
			{ // as in docs/cluster/README.md
				Name: "ci", Write: []string{"/cluster/manifests/Job/ci/"}, ClientOnly: true,
				Read: []string{"/cluster/status//cluster/manifests/Job/ci/", "/cluster/pods/ci/"},
			},
		}

		run := func(ctx context.Context, r cluster.Running) error {
			fmt.Fprintf(r.Log, "first\non %s\n", r.Status.Node)
			if r.Namespace != "ci" {
				<-ctx.Done()
			}
			return nil
		}

		nodes := map[string]*cluster.Node{}
		for _, name := range []string{"n1", "n2"} {
			nodes[name] = must(cluster.Open(cluster.Config{
				Name:            name,
				Dir:             s.path(name),
				Listen:          addrOf(name),
				Join:            []string{addrOf("n1"), addrOf("n2")},
				BootstrapExpect: 2,
				TLS:             tlsOf(name),
				Run:             run,
				Network:         network.Host(name),
				Tune: func(p *cluster.Parts) {
					p.Proxy, p.DNS, p.Pressure, p.Store.Permissions = nil, nil, nil, permissions
				},
			}))(t)
			defer nodes[name].Close()
		}

		n := nodes["n1"]
		check(t, errors.Join(n.WaitReady(ctx), nodes["n2"].WaitReady(ctx), n.Cordon(ctx, "n1")))
		outside, toolTLS := network.Host("outside"), tlsOf("tool")
		c := must(remote.Open(client.Config{
			Servers:     []string{addrOf("n1")},
			OnlyServers: true,
			TLS:         toolTLS,
			Network:     outside,
		}))(t)
		defer c.Close()

		network.Cut("outside", "n2")
		expect := func(what string, err, want error) {
			t.Helper()
			if !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", what, err, want)
			}
		}

		follow := func(node string) io.ReadCloser {
			t.Helper()
			stream := must(c.Logs(ctx, "a/p", state.LogOptions{Follow: true}))(t)
			lines := bufio.NewReader(stream)
			if got := must(lines.ReadString('\n'))(t) + must(lines.ReadString('\n'))(t); got != "first\non "+node+"\n" {
				t.Errorf("the log has %q", got)
			}
			return stream
		}

		must(c.Pods.Put(ctx, "a/p", workload.Pod{}))(t)
		must(n.Pods.Put(ctx, "b/secret", workload.Pod{}))(t)
		stream := follow("n2")
		defer stream.Close()

		tail := must(c.Logs(ctx, "a/p", state.LogOptions{Tail: 1}))(t)
		defer tail.Close()

		if got := string(must(io.ReadAll(tail))(t)); got != "on n2\n" {
			t.Errorf("the tail is %q", got)
		}

		_, err := c.Logs(ctx, "a/none", state.LogOptions{})
		expect("a missing pod", err, raftstore.ErrNotFound)
		_, err = c.Logs(ctx, "b/secret", state.LogOptions{})
		expect("a pod whose row it may not read", err, raftstore.ErrDenied)
		if _, err = c.Logs(ctx, "a/p", state.LogOptions{Tail: -1}); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("a negative Tail: %v", err)
		}

		ci := must(remote.Open(client.Config{
			Servers:     []string{addrOf("n1")},
			OnlyServers: true,
			TLS:         tlsOf("ci"),
			Network:     outside,
		}))(t)
		defer ci.Close()

		_, _, err = ci.Apply(ctx, []byte(`{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"namespace": "ci", "name": "build"},
			"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}}`))
		check(t, err)
		must(ci.Manifests.Wait(ctx, "Job/ci/build"))(t)
		check(t, must(ci.Logs(ctx, must(ci.Manifests.Pods(ctx, "Job/ci/build"))(t)[0].Key(), state.LogOptions{}))(t).
			Close())

		// The node checks that itself, also if the client calls itself a node.
		dial := func() (net.Conn, error) { return outside.DialContext(ctx, "tcp", addrOf("n1")) }
		ask := func(q relay.LogQuery) error {
			conn := must(new(peer.ClientConns).Ask(ctx, "n1", dial, toolTLS, relay.Logs, q))(t)
			defer conn.Close()
			_, err := relay.Receive(ctx, conn, func() {})
			return err
		}

		expect("past the client's check",
			ask(relay.LogQuery{Cluster: c.Store.Stats().Cluster, Pod: "b/secret"}), raftstore.ErrDenied)
		expect("for another cluster", ask(relay.LogQuery{Cluster: "other", Pod: "a/p"}), raftstore.ErrCluster)
		_, err = new(peer.ClientConns).Ask(ctx, "n1", dial, toolTLS, "later", json.RawMessage("{}"))
		expect("an unknown request", err, peer.ErrUnknownRequest)
		port := must(peer.Listen(outside, outside.Addr().String()+":7000", nil))(t)
		defer port.Close()

		asNode := peer.Endpoint{Port: port, Cluster: "cluster", Node: "tool", TLS: toolTLS, DialTimeout: time.Second}
		if _, err := asNode.Dial(ctx, "n1", netip.MustParseAddrPort(addrOf("n1")), podlog.Request,
			podlog.Query{Pod: "b/secret"}); err == nil {
			t.Error("a client's certificate passes for a node's")
		}

		ended := make(chan error)
		go func() { _, err := io.ReadAll(stream); ended <- err }()
		time.Sleep(15 * time.Second) // a pod may be silent for longer than a node
		check(t, errors.Join(n.Uncordon(ctx, "n1"), n.Drain(ctx, "n2")))
		expect("a pod that moves", <-ended, cluster.ErrPodMoved)
		stream = follow("n1")
		defer stream.Close()

		unread := follow("n1")
		defer unread.Close()

		network.Cut("n1", "outside")
		_, err = io.ReadAll(stream)
		expect("a silent server", err, io.ErrUnexpectedEOF)
		check(t, c.Close())
		_, err = io.ReadAll(unread)
		expect("after Close", err, clusterparts.ErrClosed)
	})
}

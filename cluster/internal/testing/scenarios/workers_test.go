package scenarios

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/raftstore/wal"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// withWorkers adds workers to a cluster, and keeps the pods off its servers.
func withWorkers(n int, cfg cluster.LocalConfig) cluster.LocalConfig {
	own := cfg.Configure
	cfg.Workers, cfg.Configure = n, func(c *cluster.Config) {
		if !strings.HasPrefix(c.Name, "w") {
			c.Run = nil
		}
		if own != nil {
			own(c)
		}
	}

	return cfg
}

func (s *simulation) serverOf(worker string) string { return s.Node(worker).Stats().Worker.Server }

func TestWorkersRunPodsBehindServices(t *testing.T) {
	scale.Gate(t)

	simulate(t, withWorkers(3, cluster.LocalConfig{}), func(s *simulation) {
		n, w := s.Node("n1"), s.Node("w1")
		if !w.IsWorker() || n.IsWorker() || w.Store != nil || w.Members != nil || w.Addr().Port() != 0 ||
			!s.nodeStatus(n, "w1").Worker {
			t.Fatalf("%+v", s.nodeStatus(n, "w1"))
		}

		s.rollOut(n, "default/web", webSet(6, "1"))
		s.rollOut(n, "default/web", webSet(6, "2"))
		check(t, w.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))

		for _, from := range s.Nodes() {
			seen := map[string]bool{}
			for range 200 {
				seen[must(fetchName(s.ctx, from.Dialer, "web.default:http"))(t)] = true
			}
			if len(seen) != 6 {
				t.Errorf("%s reaches %v", from.Name(), seen)
			}
		}

		check(t, w.Leave(s.ctx))
		check(t, s.Node("w2").Shutdown(s.ctx))
		s.within(time.Second, "the pods have moved", func() bool { return s.runsByNode()["w3"] == 6 })
		check(t, must(s.Start("w2"))(t).WaitReady(s.ctx))
		if _, err := n.Nodes.Get(s.ctx, "w1"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the row of the worker that has left: %v", err)
		}
	})
}

func permitWorkers(write ...string) func(*cluster.Parts) {
	return func(p *cluster.Parts) {
		p.Workers.Permissions = func(cluster.NodeInfo) (_, _ []string) { return nil, write }
	}
}

func pinnedTo(node string, p workload.Pod) workload.Pod {
	p.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: node}
	return p
}

// startPod puts a pod on a node, and returns its run once it is ready.
func (s *simulation) startPod(key, node string, p workload.Pod) cluster.Running {
	s.t.Helper()
	must(s.Nodes()[0].Pods.Put(s.ctx, key, pinnedTo(node, p)))(s.t)
	s.within(time.Second, key+" is ready", func() bool { return s.pod(s.Nodes()[0], key).Status.Ready })
	return s.runs()[slices.IndexFunc(s.runs(), func(r cluster.Running) bool { return r.Key() == key })]
}

func (s *simulation) lookUp(n *cluster.Node, name string) []mdns.RR {
	c := &mdns.Conn{Conn: must(n.Config().Network.DialContext(s.ctx, "tcp", n.DNS.Addrs()[0].String()))(s.t)}
	defer c.Close()
	check(s.t, c.WriteMsg(new(mdns.Msg).SetQuestion(name, mdns.TypeA)))
	return must(c.ReadMsg())(s.t).Answer
}

func TestEachServerReachesAWorkersPods(t *testing.T) {
	scale.Gate(t)

	run := func(ctx context.Context, r cluster.Running) error {
		r.Agent.Started(func(_ context.Context, e runner.Exec) error {
			_, err := io.Copy(e.Stdout, e.Stdin)
			return err
		})
		fmt.Fprint(r.Log, "hello")
		return servePodName(ctx, r)
	}

	greet := func(as string) func(context.Context, string, net.Conn) {
		return func(_ context.Context, from string, c net.Conn) { fmt.Fprint(c, as, from) }
	}

	addon := cluster.Addon{Name: "greeter", Open: func(*cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{Serve: greet("node "), ServeWorker: greet("worker ")}, nil
	}}

	simulate(t, withWorkers(2, cluster.LocalConfig{Node: cluster.Config{Run: run, Addons: []cluster.Addon{addon}}}),
		func(s *simulation) {
			s.startPod("default/p", "w1", workload.Pod{Ports: httpPort})
			readAll := func(c net.Conn, err error) string {
				check(t, err)
				defer c.Close()
				return string(must(io.ReadAll(c))(t))
			}

			for _, n := range s.Nodes()[:4] {
				in, out := strings.Repeat("more than a window ", 1<<16), new(strings.Builder)
				check(t, n.Exec(s.ctx, "default/p", cluster.ExecOptions{
					Command: []string{"cat"},
					Stdin:   strings.NewReader(in),
					Stdout:  out,
				}))

				got := []string{
					s.readLog(n, "default/p", cluster.LogOptions{}),
					readAll(n.DialPod(s.ctx, "default/p", 8080)),
					readAll(n.DialAddon(s.ctx, "w1", "greeter")),
				}
				if out.String() != in || !slices.Equal(got, []string{"hello", "p", "node " + n.Name()}) {
					t.Errorf("%s gets %q, and %d of %d bytes", n.Name(), got, out.Len(), len(in))
				}
			}

			w := s.Node("w2")
			if got := readAll(w.DialAddon(s.ctx, "", "greeter")); got != "worker w2" {
				t.Errorf("its server says %q", got)
			}

			for _, to := range [][2]string{{"w1", "greeter"}, {"n1", "greeter"}, {"", "other"}} {
				if _, err := w.DialAddon(s.ctx, to[0], to[1]); !errors.Is(err, raftstore.ErrDenied) {
					t.Errorf("a worker dials %q: %v", to, err)
				}
			}

			if _, err := w.Logs(s.ctx, "default/p", cluster.LogOptions{}); err == nil {
				t.Error("a worker reads the log of another's pod")
			}

			for _, path := range []string{"/", "/state.json", "/metrics", "/readyz"} {
				answer := httptest.NewRecorder()
				s.Node("w1").Handler().ServeHTTP(answer, httptest.NewRequest("GET", path, nil))
				if answer.Code != 200 {
					t.Errorf("%s: %d %s", path, answer.Code, answer.Body)
				}
			}
		})
}

func TestAWorkerHearsOnlyOfServicesInItsScope(t *testing.T) {
	scale.Gate(t)

	cfg := withWorkers(4, cluster.LocalConfig{Configure: func(c *cluster.Config) {
		if c.Name == "w4" {
			c.Tune = func(p *cluster.Parts) { p.Worker.Namespaces = []string{"*"} }
		}
	}})

	simulate(t, cfg, func(s *simulation) {
		n, w := s.Node("n1"), s.Node("w1")
		s.startPod("default/client", "w1", workload.Pod{})
		time.Sleep(time.Second)
		before, set := w.Stats().Worker.ReceivedBytes, webSet(3, "1")
		set.Pod = pinnedTo("w2", set.Pod)
		must(n.Services.Put(s.ctx, "shop/web", webService()))(t)
		s.rollOut(n, "shop/web", set)
		s.rollOut(n, "default/unselected", set)
		time.Sleep(time.Minute)
		if w.Stats().Worker.ReceivedBytes != before || s.Node("w4").Stats().Dialer.Services != 1 {
			t.Errorf("w1 has got %d bytes of what others do; w4 has %+v",
				w.Stats().Worker.ReceivedBytes-before, s.Node("w4").Stats().Dialer)
		}

		must(fetchName(s.ctx, w.Dialer, "web.shop:http"))(t)
		if addrs := s.lookUp(s.Node("w3"), "web.shop.svc.cluster.local."); len(addrs) != 1 {
			t.Errorf("the name has %v", addrs)
		}

		for i := range 2000 {
			_, err := fetchName(s.ctx, w.Dialer, fmt.Sprintf("web.made-up-%d.svc:http", i))
			if !errors.Is(err, proxy.ErrNoService) {
				t.Fatal(err)
			}
		}

		must(n.Services.Put(s.ctx, "later/web", webService()))(t)
		s.rollOut(n, "later/web", set)
		time.Sleep(time.Second)
		must(fetchName(s.ctx, w.Dialer, "web.later:http"))(t)
	})
}

func TestAWorkersCallsHaveItsPermissions(t *testing.T) {
	scale.Gate(t)

	tune := func(p *cluster.Parts) {
		p.Workers.Permissions = func(i cluster.NodeInfo) (read, write []string) {
			if i.AllLabels()["trusted"] != "" {
				return []string{"/rooms/"}, []string{"/rooms/" + i.Name + "/"}
			}
			return nil, nil
		}
	}

	cfg := cluster.Config{Tune: tune, Labels: clusterparts.Labels{"trusted": "by-itself"}}
	simulate(t, withWorkers(2, cluster.LocalConfig{Node: cfg}), func(s *simulation) {
		n, w := s.Node("n1"), s.Node("w1")
		r := s.startPod("default/p", "w1", workload.Pod{})
		expect := func(want error, key string) {
			t.Helper()
			_, err := table.NewOn[int](r.KV, "/rooms/").Put(s.ctx, key, 1, raftstore.If(r.Fence))
			if !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", key, err, want)
			}
		}

		expect(raftstore.ErrDenied, "w1/a")
		check(t, n.WaitRevision(s.ctx,
			must(n.Nodes.Put(s.ctx, "w1", cluster.NodeInfo{Labels: clusterparts.Labels{"trusted": "yes"}}))(t)))
		expect(nil, "w1/a")
		expect(raftstore.ErrDenied, "w2/a")

		rooms := must(clusterparts.Collect(s.ctx, table.NewOn[int](w.KV, "/rooms/").Watch))(t)
		if len(rooms) != 1 || r.Store != nil {
			t.Errorf("%v", rooms)
		}

		must(w.Pods.Get(s.ctx, "default/p"))(t)
		if _, err := w.Sets.Put(s.ctx, "default/web", webSet(1, "1")); !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("it puts a set: %v", err)
		}

		check(t, n.Drain(s.ctx, "w1"))
		check(t, s.Node(s.serverOf("w1")).Close())
		time.Sleep(failover)
		expect(raftstore.ErrConflict, "w1/a")
	})
}

func TestAWorkerKeepsItsTaintsAndGetsNoProtectedLabels(t *testing.T) {
	cfg := cluster.Config{
		Taints: []scheduler.Taint{{Key: "edge", Effect: scheduler.NoSchedule}},
		Labels: clusterparts.Labels{
			"gpu":                        "yes",
			clusterparts.LabelZone:       "a",
			"node-role.kubernetes.io/db": "",
			"corp.example/pci":           "yes",
		},
		Tune: func(p *cluster.Parts) { p.Workers.ProtectedLabels = []string{"corp.example/"} },
	}

	simulate(t, withWorkers(1, cluster.LocalConfig{Nodes: 1, Node: cfg}), func(s *simulation) {
		check(t, s.Node("w1").SetAttributes(func(a *membership.Attributes) { a.Taints, a.Labels["gpu"] = nil, "no" }))
		time.Sleep(time.Second)
		i := must(s.Node("n1").Nodes.Get(s.ctx, "w1"))(t).Value
		labels, refused := i.AllLabels(), i.Status.Warnings[state.LabelsRefused]
		if len(i.ForScheduler().Taints) != 1 || labels["gpu"] != "no" || labels[clusterparts.LabelZone] != "a" ||
			labels["corp.example/pci"] != "" ||
			!strings.HasSuffix(refused, "corp.example/pci, node-role.kubernetes.io/db") {
			t.Errorf("%+v", i)
		}
	})
}

func TestAWorkerIsPromotedAndDemotedUnderItsPods(t *testing.T) {
	scale.Gate(t)

	runtime, token := &containers{}, ""
	configure := func(c *cluster.Config) { c.Token, c.Learner = cmp.Or(token, c.Token), false }
	cfg := withWorkers(1, cluster.LocalConfig{
		Nodes:     2,
		Dir:       t.TempDir(),
		Node:      cluster.Config{Run: runtime.Run},
		Configure: configure,
	})

	simulate(t, cfg, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/a", workload.Set{Replicas: 3})
		reopenAs := func(role state.Role, peers int) {
			t.Helper()
			token = must(n.Credentials.CreateToken(s.ctx, cluster.TokenOptions{Role: role, Name: "w1"}))(t)
			w := must(s.Start("w1"))(t)
			s.within(failover, "it is back", func() bool { return w.Stats().Ready })
			time.Sleep(time.Minute)

			keys := slices.DeleteFunc(must(n.Credentials.List(s.ctx))(t), func(c state.Credential) bool {
				return c.Name != "w1" || c.Token || c.Revoked
			})

			_, created := runtime.counts()
			if created != 3 || len(s.runs()) != 3 || len(n.Store.Peers()) != peers || len(keys) != 1 ||
				keys[0].Role != role {
				t.Errorf("as a %s: %d pods were started; peers %v; keys %v", role, created, n.Store.Peers(), keys)
			}
		}

		check(t, s.Node("w1").Shutdown(s.ctx))
		reopenAs(cluster.ServerRole, 3)
		check(t, s.Node("w1").Demote(s.ctx))
		reopenAs(cluster.WorkerRole, 2)

		for _, name := range []string{"credentials", "secrets.key"} {
			if _, err := os.Stat(filepath.Join(cfg.Dir, "w1", name)); err == nil {
				t.Errorf("the worker still has %s", name)
			}
		}
	})
}

func TestAWorkersConfigIsChecked(t *testing.T) {
	var change func(*cluster.Config)
	configure := func(c *cluster.Config) {
		if change != nil {
			change(c)
		}
	}

	simulate(t, withWorkers(1, cluster.LocalConfig{Nodes: 1, Configure: configure}), func(s *simulation) {
		if _, err := cluster.Open(s.Node("w1").Config()); !errors.Is(err, wal.ErrLocked) {
			t.Errorf("a second worker in the directory: %v", err)
		}

		check(t, s.Node("w1").Close())
		for path, f := range map[string]func(*cluster.Config){
			"Join":                 func(c *cluster.Config) { c.Join = nil },
			"Name":                 func(c *cluster.Config) { c.Name = "w2" },
			"PodNetwork":           func(c *cluster.Config) { c.PodNetwork.Mode = cluster.SharedAddress },
			"PodNetwork.Pods":      func(c *cluster.Config) { c.PodNetwork.Pods = []netip.Prefix{netip.MustParsePrefix("127.32.0.0/16")} },
			"Advertise":            func(c *cluster.Config) { c.Advertise = netip.MustParseAddrPort("127.64.0.9:0") },
			"Worker.Namespaces[0]": func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.Worker.Namespaces = []string{"a/b"} } },
		} {
			change = f
			w, err := s.Start("w1")
			if err == nil {
				err = w.WaitReady(s.ctx)
				w.Close()
			}
			expectField(t, err, path)
		}
	})
}

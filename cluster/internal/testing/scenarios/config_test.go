package scenarios

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
)

func prefixes(texts ...string) (all []netip.Prefix) {
	for _, text := range texts {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

func TestInvalidConfigNamesTheFieldAndLeavesNothing(t *testing.T) {
	leak.Check(t)
	idle := func(context.Context, cluster.Running) error { return nil }
	for path, change := range map[string]func(*cluster.Config){
		"Name":                  func(c *cluster.Config) { c.Name = "Node_1" },
		"Dir":                   func(c *cluster.Config) { c.Dir = "" },
		"Listen":                func(c *cluster.Config) { c.Listen = "7000" },
		"Join[1]":               func(c *cluster.Config) { c.Join = []string{"127.0.0.1:1", "host"} },
		"BootstrapExpect":       func(c *cluster.Config) { c.BootstrapExpect, c.Learner = 3, true },
		"ProbeInterval":         func(c *cluster.Config) { c.ProbeInterval = 10 },
		"Failover":              func(c *cluster.Config) { c.Failover = 10 },
		"TLS":                   func(c *cluster.Config) { c.TLS = &tls.Config{} },
		"spec.taints[0].effect": func(c *cluster.Config) { c.Taints = []scheduler.Taint{{Key: "k"}} },
		"PodNetwork.Mode":       func(c *cluster.Config) { c.PodNetwork.Masquerade = true },
		"PodNetwork.VXLAN.Mode": func(c *cluster.Config) {
			c.PodNetwork = cluster.PodNetwork{Mode: cluster.Namespaces, VXLAN: cluster.VXLAN{Port: 1}}
		},
		"PodNetwork.MTU": func(c *cluster.Config) { c.PodNetwork = cluster.PodNetwork{Mode: cluster.Namespaces, MTU: 576} },
		"PodNetwork.Pods[0]": func(c *cluster.Config) {
			c.PodNetwork = cluster.PodNetwork{Mode: cluster.Loopback, Pods: prefixes("127.96.0.0/12")}
		},
		"PodNetwork.Services[1]": func(c *cluster.Config) { c.PodNetwork.Services = prefixes("127.1.0.0/16", "127.2.0.0/16") },
		"[1].Prefix":             func(c *cluster.Config) { c.Controllers = []workload.Controller{rooms, rooms} },
		"[0]":                    func(c *cluster.Config) { c.Controllers = []workload.Controller{nil} },
		"Addons[0].Name":         func(c *cluster.Config) { c.Addons = []cluster.Addon{attach("a-b", cluster.Attachment{})} },
		"Addons[1].Name": func(c *cluster.Config) {
			c.Addons = slices.Repeat([]cluster.Addon{attach("a", cluster.Attachment{})}, 2)
		},
		"Addons[0].Open": func(c *cluster.Config) { c.Addons = []cluster.Addon{{Name: "a"}} },
		"Steps[0].Name": func(c *cluster.Config) {
			c.Addons = []cluster.Addon{attach("a", cluster.Attachment{Steps: make([]runner.Step, 1)})}
		},
		"WatchOnly": func(c *cluster.Config) { c.Run, c.Tune = idle, func(p *cluster.Parts) { p.WatchOnly = true } },
		"Store":     func(c *cluster.Config) { c.Run, c.Tune = idle, func(p *cluster.Parts) { p.Store = nil } },
		"MaxUDP":    func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.DNS.MaxUDP = 1 } }, // of the last part to open
		"Batch":     func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.Scheduler.Batch = -1 } },

		"Store.Founders":    func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.Store.Founders = []string{"n1"} } },
		"Store.RecoverFrom": func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.Store.RecoverFrom = "n1" } },
	} {
		cfg := cluster.Config{Name: "n1", Dir: t.TempDir()}
		change(&cfg)
		n, err := cluster.Open(cfg)
		if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
			t.Errorf("%s: %v", path, err)
		}
		if err == nil {
			n.Close()
		}
	}
}

// issueTLS returns a function that makes a node's configuration, all with one authority.
func issueTLS(t *testing.T) func(name string) *tls.Config {
	authority := must(certs.NewAuthority("test", 24*time.Hour))(t)
	return func(name string) *tls.Config {
		cert, key, err := authority.Issue(name, 24*time.Hour)
		check(t, err)
		return &tls.Config{
			Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, key))(t)},
			RootCAs:      authority.Pool(),
		}
	}
}

// recordingNetwork keeps all that is written to the connections that it dials.
type recordingNetwork struct {
	clusterparts.SystemNetwork
	mu   sync.Mutex
	sent []*strings.Builder
}

type recordingConn struct {
	net.Conn
	network *recordingNetwork
	sent    strings.Builder
}

func (n *recordingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.SystemNetwork.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	recording := &recordingConn{Conn: c, network: n}
	n.sent = append(n.sent, &recording.sent)
	return recording, nil
}

func (c *recordingConn) Write(b []byte) (int, error) {
	c.network.mu.Lock()
	c.sent.Write(b)
	c.network.mu.Unlock()
	return c.Conn.Write(b)
}

// Three nodes on real sockets: one port each, TLS from one setting, real DNS and a real virtual IP, and nothing left
// after Close.
func TestRealNodesWithTLS(t *testing.T) {
	scale.Gate(t)

	for _, listen := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(listen, func(t *testing.T) {
			leak.Check(t)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()

			issue, wire := issueTLS(t), &recordingNetwork{}
			var nodes []*cluster.Node
			var join []string
			for _, name := range []string{"n1", "n2", "n3"} {
				n := must(cluster.Open(cluster.Config{
					Name:            name,
					Dir:             t.TempDir(),
					Listen:          listen,
					Join:            join,
					BootstrapExpect: 3,
					TLS:             issue(name),
					Run:             servePodName,
					Network:         wire,
					PodNetwork:      cluster.PodNetwork{Network: clusterparts.SystemNetwork{}},
				}))(t)
				defer n.Close()

				nodes, join = append(nodes, n), []string{n.Addr().String()}
			}

			n := nodes[0]
			check(t, nodes[2].WaitReady(ctx))
			must(n.Sets.Put(ctx, "default/web", webSet(3, "secret-version")))(t)
			must(n.Sets.Wait(ctx, "default/web"))(t)
			check(t, n.WaitRevision(ctx, must(n.Services.Put(ctx, "default/web", webService()))(t)))

			resolver := net.Resolver{
				PreferGo: true,
				Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, network, nodes[2].DNS.Addr().String())
				},
			}

			vip := must(resolver.LookupNetIP(ctx, "ip4", "web.default.svc.cluster.local."))(t)[0]
			name := must(fetchName(ctx, &net.Dialer{}, netip.AddrPortFrom(vip, 8080).String()))(t)
			if !strings.HasPrefix(name, "web-") {
				t.Errorf("%q answered", name)
			}

			for _, n := range nodes {
				check(t, n.Close())
			}

			protocols := map[byte]bool{}
			for _, sent := range wire.sent {
				text := sent.String()
				if strings.Contains(text, "secret-version") || strings.Contains(text, `"barrier"`) {
					t.Errorf("in the clear: %q", text)
				} else if text != "" {
					protocols[text[0]] = true
				}
			}

			if len(protocols) != 3 {
				t.Errorf("first bytes of connections: %v", protocols)
			}
		})
	}
}

func TestWaitReadyNamesWhatIsWrong(t *testing.T) {
	scale.Gate(t)

	for want, change := range map[string]func(*cluster.Config){
		"PodNetwork":  func(c *cluster.Config) { c.PodNetwork.NodeBits = 9 },
		"cluster":     func(c *cluster.Config) { c.Cluster, c.Dir = "other", t.TempDir() },
		"certificate": func(c *cluster.Config) { c.TLS = issueTLS(t)(c.Name) },
	} {
		changed := false
		simulate(t, cluster.LocalConfig{Nodes: 4, Configure: func(c *cluster.Config) {
			if changed {
				change(c)
				c.Tune = func(p *cluster.Parts) { p.Store.FS = disk.New() }
			}
		}}, func(s *simulation) {
			check(t, s.Node("n4").Close())
			changed = true
			ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
			defer cancel()
			err := must(s.Start("n4"))(t).WaitReady(ctx)
			if err == nil || !strings.Contains(strings.TrimPrefix(err.Error(), "cluster: "), want) {
				t.Errorf("%v; want it to name %q", err, want)
			}
		})
	}
}

func TestLaterFormatsAreRefusedByTheirNumber(t *testing.T) {
	dir := t.TempDir()
	simulate(t, cluster.LocalConfig{Nodes: 1, Dir: dir}, func(s *simulation) {
		must(s.Node("n1").Store.Put(s.ctx, workload.Prefix+"settings", []byte(`{"version": 2}`)))(t)
		check(t, s.Node("n1").Close())
		n := must(s.Start("n1"))(t)
		<-n.Done()
		if !errors.Is(n.Err(), raftstore.ErrVersion) || !strings.Contains(n.Err().Error(), "version 2") {
			t.Error(n.Err())
		}

		pod := filepath.Join(dir, "n1", "pods", "default_p")
		check(t, errors.Join(os.MkdirAll(pod, 0o700),
			os.WriteFile(filepath.Join(pod, "pod.json"), []byte(`{"version": 3}`), 0o600)))

		_, err := s.Start("n1")
		if !errors.Is(err, raftstore.ErrVersion) || !strings.Contains(err.Error(), "version 3") {
			t.Error(err)
		}
	})
}

func TestNodeStopsWithItsStore(t *testing.T) {
	storage := disk.New()
	onOneNode(t, cluster.Config{Tune: func(p *cluster.Parts) { p.Store.FS = storage }},
		func(s *simulation, n *cluster.Node) {
			s.rollOut(n, "default/web", webSet(1, "1"))
			storage.Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: errors.New("on fire")} })
			n.Store.Put(s.ctx, "k", nil)
			<-n.Done()
			if !errors.Is(n.Err(), raftstore.ErrStorage) || !errors.Is(n.WaitReady(s.ctx), raftstore.ErrStorage) ||
				len(s.runs()) > 0 {
				t.Error(n.Err(), s.runsByNode())
			}

			storage.Intercept(nil)
			s.ignoreCloseError = true
		})
}

func TestPartsCanBeLeftOutOrReplaced(t *testing.T) {
	scale.Gate(t)

	var own *raftstore.Store
	configure := func(c *cluster.Config) {
		c.Tune = func(p *cluster.Parts) {
			p.Scheduler = nil
			switch c.Name {
			case "n2":
				p.Gossip, p.Endpoints, p.Policy = nil, nil, nil
			case "n4":
				p.WatchOnly = true
			case "n5":
				p.Store = nil
			case "n6":
				p.Store.Listen, p.Store.Network = strings.Replace(c.Listen, "7000", "7001", 1), c.Network
				own = must(raftstore.Open(*p.Store))(t)
				p.OwnStore = own
			}
		}

		if c.Name == "n4" || c.Name == "n5" {
			c.Run = nil
		}
	}

	simulate(t, cluster.LocalConfig{Nodes: 6, Configure: configure}, func(s *simulation) {
		defer own.Close()
		n, watcher, gossiper := s.Node("n1"), s.Node("n4"), s.Node("n5")
		must(n.Sets.Put(s.ctx, "default/web", webSet(2, "1")))(t)
		time.Sleep(time.Second)
		if len(s.runs()) > 0 {
			t.Fatal("pods run without a scheduler")
		}

		for i, p := range must(n.Sets.Pods(s.ctx, "default/web"))(t) {
			must(n.Pods.Bind(s.ctx, scheduler.Placement{
				Pod:  scheduler.ParseRef(p.Key()),
				Node: []string{"n2", "n6"}[i],
			}))(t)
		}

		must(n.Sets.Wait(s.ctx, "default/web"))(t)
		check(t, watcher.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		must(fetchName(s.ctx, watcher.Dialer, "web.default:http"))(t)

		stats := s.Node("n2").Stats()
		if stats.Members != nil || stats.DNS != nil || stats.Nodes[cluster.Up] != 4 || stats.ReadyPods != 1 {
			t.Errorf("%+v", stats)
		}

		if err := gossiper.Drain(s.ctx, "n1"); !errors.Is(err, cluster.ErrNoStore) ||
			gossiper.Stats().Members.Alive != 5 {
			t.Errorf("%v, %+v", err, gossiper.Stats().Members)
		}
		if _, _, err := gossiper.Apply(s.ctx,
			[]byte("{apiVersion: v1, kind: Namespace, metadata: {name: a}}")); !errors.Is(err, cluster.ErrNoStore) {
			t.Error(err)
		}

		check(t, errors.Join(s.Node("n6").Shutdown(s.ctx), watcher.Leave(s.ctx), gossiper.Shutdown(s.ctx), own.Err()))
	})
}

func TestServicesGetAndKeepTheirAddresses(t *testing.T) {
	scale.Gate(t)

	network := cluster.PodNetwork{Services: prefixes("127.96.0.0/27", "fd00::/112")}
	simulate(t, cluster.LocalConfig{Node: cluster.Config{PodNetwork: network}}, func(s *simulation) {
		var wg sync.WaitGroup
		for i := range 30 {
			wg.Go(func() {
				svc := webService()
				svc.Type, svc.FamilyPolicy = clusterparts.TypeNodePort, clusterparts.RequireDualStack
				if _, err := s.Nodes()[i%3].Services.Put(s.ctx, fmt.Sprint("default/s", i), svc); err != nil {
					t.Error(err)
				}
			})
		}

		wg.Wait()
		n, claims := s.Node("n1"), map[string]bool{}
		before := must(clusterparts.Collect(s.ctx, n.Services.Watch))(t)
		for _, svc := range before {
			for _, c := range service.ServiceClaims(svc) {
				claims[c.Key()] = true
			}
		}

		_, err := n.Services.Put(s.ctx, "default/more", webService())
		if len(claims) != 90 || !errors.Is(err, service.ErrExhausted) {
			t.Fatalf("%d different claims; one more: %v", len(claims), err)
		}

		must(n.Services.Put(s.ctx, "default/s0", webService()))(t)
		must(n.Services.Delete(s.ctx, "default/s1"))(t)
		must(n.Services.Put(s.ctx, "default/more", webService()))(t)

		after := must(clusterparts.Collect(s.ctx, n.Services.Watch))(t)
		if !slices.Equal(after["default/s0"].VIPs, before["default/s0"].VIPs) ||
			after["default/more"].VIPs[0] != before["default/s1"].VIPs[0] {
			t.Errorf("%v and %v", after["default/s0"].VIPs, after["default/more"].VIPs)
		}

		for _, key := range []string{"web", "default/Web", "a/b/c"} {
			if _, err := n.Services.Put(s.ctx, key, webService()); !errors.As(err, new(*clusterparts.FieldError)) {
				t.Errorf("%s: %v", key, err)
			}
		}
	})
}

func TestPodsThatShareTheirNodesAddress(t *testing.T) {
	cfg := cluster.LocalConfig{
		Nodes: 2,
		Node:  cluster.Config{PodNetwork: cluster.PodNetwork{Mode: cluster.SharedAddress}},
	}
	simulate(t, cfg, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(6, "1"))
		svc := webService()
		svc.Ports = []clusterparts.ServicePort{
			{Name: "by-number", Port: 80, TargetPort: 8080},
			{Name: "by-name", Port: 81, TargetName: "http"},
		}
		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", svc))(t)))

		for _, port := range []string{"80", "81"} {
			answered := map[string]bool{}
			for range 200 {
				answered[must(fetchName(s.ctx, n.Dialer, "web.default:"+port))(t)] = true
			}
			if len(answered) != 6 {
				t.Errorf("port %s: %v", port, answered)
			}
		}

		policy := netpolicy.NetworkPolicy{PodSelector: must(clusterparts.NewSelector(nil))(t)}
		if _, err := n.Policies.Put(s.ctx, "default/deny", policy); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("a policy that cannot hold: %v", err)
		}
	})
}

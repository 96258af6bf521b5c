package scenarios

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// settingsSite has servers with settings that are not the defaults, and a token for workers.
type settingsSite struct {
	*tokenSite
	failover    time.Duration
	podNetwork  cluster.PodNetwork
	externalIPs []netip.Prefix
	token       string
}

func oneRange(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }

func atSettingsSite(t *testing.T, servers []string, test func(*settingsSite)) {
	atTokenSite(t, func(site *tokenSite) {
		s := &settingsSite{tokenSite: site, failover: 8 * time.Second, podNetwork: cluster.PodNetwork{
			Mode: cluster.Loopback, Pods: oneRange("127.32.0.0/16"), Services: oneRange("127.40.0.0/16"), NodeBits: 6,
		}}

		n := s.openServer("n1", cluster.NewCluster)
		for _, name := range servers[1:] {
			token, _ := s.createToken(n, cluster.TokenOptions{Role: cluster.ServerRole})
			s.openServer(name, token, "n1")
		}

		s.token, _ = s.createToken(n, cluster.TokenOptions{Role: cluster.WorkerRole})
		test(s)
	})
}

func (s *settingsSite) openServer(name, token string, join ...string) *cluster.Node {
	cfg := s.config(name, token, join...)
	cfg.Failover, cfg.PodNetwork = s.failover, s.podNetwork
	if s.externalIPs != nil {
		cfg.Tune = func(p *cluster.Parts) { p.Proxy.External, p.DNS, p.Pressure = s.externalIPs, nil, nil }
	}

	n := s.start(cfg)
	check(s.t, n.WaitReady(s.limited(time.Minute)))
	return n
}

// bareWorker sets neither Failover nor PodNetwork.
func (s *settingsSite) bareWorker(name string) cluster.Config {
	cfg := s.config(name, s.token, "n1")
	cfg.Failover = 0
	return cfg
}

func (s *settingsSite) expectServersSettings(w *cluster.Node) {
	s.t.Helper()
	cfg, want := w.Config(), s.podNetwork
	if got := cfg.PodNetwork; cfg.Failover != s.failover || got.Mode != want.Mode || got.NodeBits != want.NodeBits ||
		!slices.Equal(got.Pods, want.Pods) || !slices.Equal(got.Services, want.Services) {
		s.t.Errorf("the worker has %v and %+v", cfg.Failover, got)
	}
}

func TestAWorkerNeedsOnlyAnAddressAndAToken(t *testing.T) {
	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		n, w := s.nodes["n1"], s.start(s.bareWorker("w1"))
		s.expectServersSettings(w)
		must(n.Pods.Put(s.ctx, "default/p", pinnedTo("w1", workload.Pod{})))(t)
		s.within(failover, "its pod is ready", func() bool { return s.pod(n, "default/p").Status.Ready })

		if chans.IsClosed(w.Outdated()) || s.nodeStatus(n, "w1").Failover != s.failover {
			t.Errorf("%+v", s.nodeStatus(n, "w1"))
		}

		s.close("n1", "w1")
		began := time.Now()
		w = s.start(s.bareWorker("w1"))
		s.expectServersSettings(w)
		if waited := time.Since(began); waited > 0 {
			t.Errorf("with saved settings, Open has waited %v for a server", waited)
		}

		s.close("w1")
		file := filepath.Join(s.dir, "w1", "worker", "settings.json")
		check(t, os.WriteFile(file, []byte(`{"version":2}`), 0o600))
		if _, err := cluster.Open(s.bareWorker("w1")); !errors.Is(err, raftstore.ErrVersion) {
			t.Errorf("with the file of a later version: %v", err)
		}

		check(t, os.WriteFile(file, nil, 0o600))
		s.openServer("n1", "")
		s.expectServersSettings(s.start(s.bareWorker("w1")))
	})
}

func TestAWorkerThatStartsBeforeItsServersIsOpenedOnceMore(t *testing.T) {
	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		s.close("n1")
		w := s.start(s.bareWorker("w1"))
		s.openServer("n1", "")

		err := w.WaitReady(s.limited(time.Minute))
		if !errors.Is(err, cluster.ErrOutdated) || !chans.IsClosed(w.Outdated()) {
			t.Fatalf("with the defaults: %v", err)
		}

		s.close("w1")
		w = s.start(s.bareWorker("w1"))
		check(t, w.WaitReady(s.limited(time.Minute)))
		s.expectServersSettings(w)
	})
}

func TestAWorkerFollowsAChangeOfTheServersOnce(t *testing.T) {
	scale.Gate(t)

	atSettingsSite(t, siteNodes, func(s *settingsSite) {
		w := s.start(s.bareWorker("w1"))
		check(t, w.WaitReady(s.soon()))

		restartServer := func(name string) {
			check(t, s.nodes[name].Shutdown(s.ctx))
			s.openServer(name, "", siteNodes...)
			time.Sleep(2 * s.failover)
		}

		s.failover = 10 * time.Second
		s.podNetwork.Pods = oneRange("127.32.0.0/15")
		s.podNetwork.Services = oneRange("127.40.0.0/15")
		restartServer("n1")

		// The worker meets the one server with the new settings, and then only the others.
		s.network.Cut("w1", "n2")
		s.network.Cut("w1", "n3")
		s.within(time.Minute, "the worker is outdated", func() bool {
			return w.Stats().Troubles[state.Outdated] && chans.IsClosed(w.Outdated())
		})

		check(t, w.Shutdown(s.ctx))
		s.network.Heal()
		s.network.Cut("w1", "n1")
		w = s.start(s.bareWorker("w1"))
		check(t, w.WaitReady(s.limited(time.Minute)))

		s.network.Heal()
		restartServer("n2")
		restartServer("n3")
		s.expectServersSettings(w)
		if chans.IsClosed(w.Outdated()) || !w.Stats().Ready {
			t.Errorf("%+v", s.nodeStatus(s.nodes["n1"], "w1"))
		}
	})
}

func TestAWorkersOwnSettingsMustNotContradictItsServers(t *testing.T) {
	scale.Gate(t)

	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		for _, c := range []struct {
			name, field string
			own         cluster.PodNetwork
		}{
			{"mode", "PodNetwork", cluster.PodNetwork{Mode: cluster.SharedAddress}},
			{"bits", "PodNetwork", cluster.PodNetwork{Mode: cluster.Loopback, NodeBits: 7}},
			{"pods", "PodNetwork.Pods", cluster.PodNetwork{Mode: cluster.Loopback, Pods: oneRange("127.32.0.0/17")}},
			{"services", "PodNetwork.Services", cluster.PodNetwork{Services: oneRange("127.41.0.0/16")}},
		} {
			cfg := s.bareWorker(c.name)
			cfg.PodNetwork = c.own
			w := s.start(cfg)
			expectField(t, w.WaitReady(s.soon()), c.field)
			if chans.IsClosed(w.Outdated()) {
				t.Errorf("%s: it asks for an Open that would change nothing", c.name)
			}
		}

		cfg := s.bareWorker("slow")
		cfg.Failover = time.Minute
		w := s.start(cfg)
		check(t, w.WaitReady(s.soon()))
		if w.Config().Failover != time.Minute {
			t.Errorf("its own Failover has become %v", w.Config().Failover)
		}
	})
}

func TestCheckNetworkSeesTheServersRanges(t *testing.T) {
	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		cfg, errOverlap := s.bareWorker("w1"), errors.New("overlap")
		cfg.Tune = func(p *cluster.Parts) {
			p.Worker.CheckNetwork = func(network cluster.PodNetwork) error {
				if slices.Equal(network.Pods, s.podNetwork.Pods) {
					return errOverlap
				}
				return nil
			}
		}

		for range 2 {
			if _, err := cluster.Open(cfg); !errors.Is(err, errOverlap) {
				t.Errorf("got %v", err)
			}
		}
	})
}

// Only the ranges of services differ, for which no server refuses a worker.
func TestCheckNetworkSeesTheRangesOfAServerThatAnswersLate(t *testing.T) {
	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		cfg, errOverlap := s.bareWorker("w1"), errors.New("overlap")
		cfg.PodNetwork = s.podNetwork
		cfg.PodNetwork.Services = nil
		cfg.Tune = func(p *cluster.Parts) {
			p.Proxy, p.DNS, p.Pressure = nil, nil, nil
			p.Worker.CheckNetwork = func(network cluster.PodNetwork) error {
				if slices.Equal(network.Services, s.podNetwork.Services) {
					return errOverlap
				}
				return nil
			}
		}

		s.close("n1")
		w := s.start(cfg)
		s.openServer("n1", "")
		if err := w.WaitReady(s.limited(time.Minute)); !errors.Is(err, errOverlap) || chans.IsClosed(w.Outdated()) {
			t.Fatalf("when the server is back: %v", err)
		}

		s.close("w1")
		if _, err := cluster.Open(cfg); !errors.Is(err, errOverlap) {
			t.Errorf("at the next start: %v", err)
		}
	})
}

func TestAWorkerInheritsExternalIPsOnlyIfItAsksAndHasNone(t *testing.T) {
	scale.Gate(t)

	atSettingsSite(t, siteNodes[:1], func(s *settingsSite) {
		open := func(name string) *cluster.Node {
			cfg := s.bareWorker(name)
			cfg.Tune = func(p *cluster.Parts) {
				p.DNS, p.Pressure = nil, nil
				p.Worker.InheritExternalIPs = name != "default"
				if name == "own" {
					p.Proxy.External = oneRange("198.51.100.0/28")
				}
			}

			w := s.start(cfg)
			check(t, w.WaitReady(s.limited(time.Minute)))
			return w
		}
		heir, others := open("heir"), []*cluster.Node{open("default"), open("own")}

		s.close("n1")
		s.externalIPs = oneRange("192.0.2.0/28")
		s.openServer("n1", "")
		s.within(time.Minute, "the heir is outdated", func() bool { return chans.IsClosed(heir.Outdated()) })

		s.close("heir")
		others = append(others, open("heir"))
		time.Sleep(time.Minute)
		for _, w := range others {
			if chans.IsClosed(w.Outdated()) {
				t.Errorf("%s asks for an Open that would change nothing", w.Name())
			}
		}
	})
}

// The servers take three workers a second, so the last of them is back only after more than three Failovers.
func TestNoWorkerIsHarmedWhileRestartedServersTakeThemBack(t *testing.T) {
	scale.Gate(t)

	const workers, shortFailover = 60, 3 * time.Second
	rate := 0
	node := cluster.Config{Failover: shortFailover, Tune: func(p *cluster.Parts) { p.Workers.ConnectRate = rate }}

	simulate(t, withWorkers(workers, cluster.LocalConfig{Node: node}), func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", webSet(workers, "1"))
		s.startPod("default/room", "w1", workload.Pod{AtMostOne: true})
		for _, name := range siteNodes {
			check(t, s.Node(name).Close())
		}

		const dead = "w2"
		check(t, s.Node(dead).Close())
		placed := map[string]workload.PodStatus{}
		for _, r := range s.runs() {
			placed[r.Key()] = r.Status
		}

		rate = 1
		for _, name := range siteNodes {
			must(s.Start(name))(t)
		}

		n := s.Node("n1")
		check(t, n.WaitReady(s.ctx))

		began, lastWaiting := time.Now(), time.Now()
		for ; s.nodeStatus(n, dead).State.HasLease(); time.Sleep(shortFailover / 4) {
			for _, w := range s.Nodes()[len(siteNodes):] {
				if status := s.nodeStatus(n, w.Name()); !status.State.HasLease() {
					t.Fatalf("after %v, %s is %s", time.Since(began), w.Name(), status.State)
				}
				if !w.Stats().Ready {
					lastWaiting = time.Now()
				}
			}
		}

		queue, found := lastWaiting.Sub(began), time.Since(lastWaiting)
		if queue < 5*shortFailover || found > 2*shortFailover {
			t.Errorf("the queue has lasted %v, and the dead worker is found %v later", queue, found)
		}

		time.Sleep(3 * shortFailover)
		for key, before := range placed {
			if now := s.pod(n, key).Status; now.Placement != before.Placement || !now.Ready {
				t.Errorf("%s has moved from %s: %+v", key, before.Node, now)
			}
		}
	})
}

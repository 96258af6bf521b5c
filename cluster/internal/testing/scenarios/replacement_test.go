package scenarios

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

type stopCall func(*cluster.Node, context.Context) error

func (s *tokenSite) stopTogether(stop stopCall, names ...string) {
	s.t.Helper()
	ctx := s.limited(5 * time.Minute)

	var calls sync.WaitGroup
	errs := make([]error, len(names))
	for i, name := range names {
		calls.Go(func() { errs[i] = stop(s.nodes[name], ctx) })
	}

	calls.Wait()
	check(s.t, errors.Join(errs...))
}

func (s *tokenSite) startTogether(token string, names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.start(s.config(name, token, "n1"))
	}
	s.awaitReady(names...)
}

// leaveGossipFirst is what a program does that runs gossip itself. Either call may find its part closed already.
var leaveGossipFirst stopCall = func(n *cluster.Node, ctx context.Context) error {
	_ = n.Members.Leave(ctx)
	_ = n.Shutdown(ctx)
	return nil
}

func TestServersAreReplacedBlueGreen(t *testing.T) {
	scale.Gate(t)

	blue, green := []string{"n1", "n2", "n3", "n4", "n5"}, []string{"m1", "m2", "m3"}
	for i, c := range []struct {
		name   string
		stop   stopCall
		atOnce int
	}{
		{"GracefulStop", (*cluster.Node).GracefulStop, 5},
		{"GracefulStop", (*cluster.Node).GracefulStop, 1},
		{"Leave", (*cluster.Node).Leave, 5},
		{"Members.Leave", leaveGossipFirst, 5},
	} {
		t.Run(fmt.Sprint(c.name, " of ", c.atOnce), func(t *testing.T) {
			if i > 0 {
				scale.Nightly(t)
			}

			atTokenSite(t, func(s *tokenSite) {
				token := s.openThree()
				s.startTogether(token, "n4", "n5")
				s.within(time.Minute, "five vote", func() bool { return s.nodes["n1"].Store.Stats().Voters == 5 })
				s.rollOut(s.nodes["n1"], "default/web", workload.Set{Replicas: 3})

				s.startTogether(token, green...)
				for names := range slices.Chunk(blue, c.atOnce) {
					s.stopTogether(c.stop, names...)
				}

				m1 := s.nodes["m1"]
				must(m1.Sets.Get(s.soon(), "default/web"))(t)

				time.Sleep(90 * time.Second) // no server is Away any more
				for _, name := range blue {
					check(t, m1.Forget(s.limited(time.Minute), name))
				}

				s.rollOut(m1, "default/web", workload.Set{Replicas: 4})
				if q := s.quorumOf("m1"); len(q.Voters) != 3 || q.FailureTolerance() != 1 {
					t.Errorf("the quorum is %+v", q)
				}
			})
		})
	}
}

func TestServersAreReplacedDuringAnOutage(t *testing.T) {
	scale.Gate(t)

	blue, green := []string{"n1", "n2", "n3"}, []string{"m1", "m2", "m3"}
	for name, groups := range map[string][][]string{"of all": {{"n1"}, {"n2"}, {"n3"}}, "of the new ones": {green}} {
		t.Run(name, func(t *testing.T) {
			atTokenSite(t, func(s *tokenSite) {
				s.startTogether(s.openThree(), green...)
				s.network.Partition(groups...)
				time.AfterFunc(3*failover, s.network.Heal)

				// A server that cannot announce its shutdown says so, and hands over all the same.
				s.stopTogether(func(n *cluster.Node, ctx context.Context) error {
					_ = n.GracefulStop(ctx)
					return nil
				}, blue...)
				check(t, s.nodes["m1"].Store.WaitReady(s.limited(time.Minute)))
			})
		})
	}
}

func TestWholeClusterStopsGracefullyAndStartsWithoutOneServer(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.startTogether(s.openThree(), "n4")

		for _, name := range []string{"n1", "n2", "n3", "n4"} {
			began := time.Now()
			s.stopTogether((*cluster.Node).GracefulStop, name)
			if took := time.Since(began); took > failover {
				t.Errorf("%s has stopped after %v", name, took)
			}
		}

		s.reopen("n1", "n2", "n3")
	})
}

// The servers drain their requests for 20 s before they stop.
func TestServersWaitForAStandbyThatHasLongBeenCutOff(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		green := []string{"m1", "m2", "m3"}
		s.startTogether(s.openThree(), green...)
		s.network.Partition(green)
		time.AfterFunc(40*time.Second, s.network.Heal)

		time.Sleep(20 * time.Second)
		s.stopTogether(func(n *cluster.Node, ctx context.Context) error {
			_ = n.GracefulStop(ctx) // it may be unable to announce its shutdown
			return nil
		}, siteNodes...)
		check(t, s.nodes["m1"].Store.WaitReady(s.limited(time.Minute)))
	})
}

func TestFiveServersWithoutAStandbyKeepTheirVotes(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.startTogether(s.openThree(), "n4", "n5")
		s.within(time.Minute, "five vote", func() bool { return s.nodes["n1"].Store.Stats().Voters == 5 })

		s.stopTogether((*cluster.Node).GracefulStop, "n4", "n5")
		time.Sleep(failover)
		if voters := s.nodes["n1"].Store.Stats().Voters; voters != 5 {
			t.Errorf("%d voters remain", voters)
		}
	})
}

// The later servers know that the standby stops, so they keep their votes. The first must learn that they stop too.
func TestServersStopTogetherBesideAStandby(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		s.startTogether(token, "n4", "n5")
		s.within(time.Minute, "five vote", func() bool { return s.nodes["n1"].Store.Stats().Voters == 5 })
		s.startTogether(token, "n6")
		s.network.SetLinks(memnet.Link{Latency: 10 * time.Millisecond, Jitter: time.Millisecond})

		began := time.Now()
		s.stopTogether(func(n *cluster.Node, ctx context.Context) error {
			if name := n.Store.Stats().Name; name != "n1" && name != "n6" {
				time.Sleep(100 * time.Millisecond)
			}
			_ = n.GracefulStop(ctx) // the last ones have no quorum
			return nil
		}, "n1", "n2", "n3", "n4", "n5", "n6")

		if took := time.Since(began); took > 2*failover {
			t.Errorf("the stops took %v", took)
		}
	})
}

func TestServersRestartPromptlyBesideADeadStandby(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.startTogether(s.openThree(), "n4")
		s.close("n4")
		time.Sleep(time.Minute)

		for _, name := range siteNodes {
			began := time.Now()
			s.stopTogether((*cluster.Node).GracefulStop, name)
			if took := time.Since(began); took > 1500*time.Millisecond {
				t.Errorf("%s has stopped after %v", name, took)
			}
			s.reopen(name)
		}
	})
}

func TestServerIsForgottenAfterTheOthersHaveRestarted(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.startTogether(s.openThree(), "n4")
		s.close("n1", "n2", "n3", "n4")
		s.reopen("n1", "n2", "n4")
		time.Sleep(2 * failover)

		n4 := s.nodes["n4"]
		check(t, n4.Forget(s.soon(), "n3"))
		s.within(failover, "n4 votes", func() bool { return n4.Store.Stats().FailureTolerance == 1 })
	})
}

func TestFoundersWithNewDisksWaitForTheSurvivors(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		s.found(token)
		s.startTogether(token, "n4", "n5")
		s.close(siteNodes...)

		survivor := s.network.Host("n4")
		survivor.Pause()
		time.AfterFunc(30*time.Second, survivor.Resume)

		for _, name := range siteNodes {
			s.remove(name)
			cfg := s.config(name, token, "n1", "n2", "n3", "n4")
			cfg.BootstrapExpect = 3
			s.start(cfg)
		}

		s.expectToWait("n1", "for an answer from "+s.addrsOf("n4")[0])
		s.expectToWait("n1", "exists already at "+s.addrsOf("n4")[0])

		s.close("n4", "n5") // as for a recovery
		time.Sleep(4 * failover)
		if id := s.nodes["n1"].Store.Stats().Cluster; id != "" {
			t.Errorf("cluster %s has formed", id)
		}
	})
}

// expectToWait takes 20 s.
func (s *tokenSite) expectToWait(name, reason string) {
	s.t.Helper()
	if err := s.nodes[name].WaitReady(s.limited(20 * time.Second)); !strings.Contains(fmt.Sprint(err), reason) {
		s.t.Fatalf("WaitReady of %s returns %v; want %q", name, err, reason)
	}
}

func TestBootstrapExpectWaitsForALateSurvivor(t *testing.T) {
	scale.Gate(t)

	for name, tune := range map[string]func(*cluster.Parts){
		"in Join":          func(*cluster.Parts) {},
		"without gossip":   func(p *cluster.Parts) { p.Gossip = nil },
		"a seed of gossip": func(p *cluster.Parts) { p.Store.Join = nil },
	} {
		t.Run(name, func(t *testing.T) {
			atTokenSite(t, func(s *tokenSite) {
				start := func(name string, expect int) {
					cfg := s.config(name, "", "n1", "n2", "n3")
					cfg.BootstrapExpect = expect
					cfg.Tune = func(p *cluster.Parts) {
						p.Proxy, p.DNS, p.Pressure = nil, nil, nil
						tune(p)
					}
					s.start(cfg)
				}

				start("n1", 2)
				start("n2", 2)
				start("n3", 0)
				s.awaitReady(siteNodes...)

				s.close("n1", "n2")
				s.network.Partition([]string{"n3"})
				for _, name := range []string{"n1", "n2"} {
					s.remove(name)
					start(name, 2)
				}
				s.expectToWait("n1", "for an answer from "+s.addrsOf("n3")[0]+", where")

				s.network.Heal()
				s.within(time.Minute, "the founders find the cluster", func() bool {
					return s.nodes["n1"].Store.Stats().Cluster == s.nodes["n3"].Store.Stats().Cluster
				})
			})
		})
	}
}

// Such a server has no certificate until the cluster exists, so neither the store nor gossip hears from it.
func TestFoundersListAServerThatOnlyJoins(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()

		// n1 proposes the cluster, and only n2 knows of n3.
		for name, join := range map[string][]string{"n1": {"n2"}, "n2": siteNodes} {
			cfg := s.config(name, token, join...)
			cfg.BootstrapExpect = 2
			s.start(cfg)
		}
		s.expectToWait("n2", "remove their addresses")

		s.start(s.config("n3", token, siteNodes...))
		s.awaitReady(siteNodes...)
	})
}

func TestRecoveryAdviceNamesTheStepsOfANode(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.close("n2", "n3")
		time.Sleep(failover)

		advice := fmt.Sprint(s.nodes["n1"].Store.WaitReady(s.limited(30 * time.Second)))
		if !strings.Contains(advice, "recover from n1, ") || !strings.Contains(advice, "backup.Recover") ||
			strings.Contains(advice, "RecoverFrom") {
			t.Errorf("the advice is: %s", advice)
		}
	})
}

func TestLeaveLogsNoFailure(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		var log logtest.Buffer
		cfg := s.config("n4", s.openThree(), "n1")
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		n4 := s.start(cfg)
		s.awaitReady("n4")

		s.network.SetLinks(memnet.Link{Latency: 5 * time.Millisecond})
		check(t, n4.Leave(s.limited(time.Minute)))
		if strings.Contains(log.String(), "loop failed") {
			t.Error(log.String())
		}
	})
}

// withoutUDP is a machine whose firewall lets only TCP through.
type withoutUDP struct{ *memnet.Host }

func (h withoutUDP) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	conn, err := h.Host.ListenPacket(ctx, network, addr)
	return droppingConn{conn}, err
}

type droppingConn struct{ net.PacketConn }

func (droppingConn) WriteTo(p []byte, _ net.Addr) (int, error) { return len(p), nil }

func TestServersFailAndLeaveWithoutUDP(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		for _, name := range siteNodes {
			cfg := s.config(name, token, siteNodes...)
			cfg.BootstrapExpect, cfg.Network = 3, withoutUDP{s.network.Host(name)}
			s.start(cfg)
		}

		s.awaitReady(siteNodes...)
		stays, leaves := s.nodes["n1"], s.nodes["n2"]
		s.rollOut(stays, "default/web", workload.Set{Replicas: 3})
		time.Sleep(time.Minute)

		s.close("n3")
		s.within(2*failover, "the pods move", func() bool {
			return stays.Stats().LocalPods+leaves.Stats().LocalPods == 3
		})
		check(t, stays.Forget(s.limited(time.Minute), "n3"))

		// The leader has to hand over to a voter that gossip has doubts about.
		if stays.Store.Stats().Leading {
			stays, leaves = leaves, stays
		}
		check(t, leaves.Leave(s.limited(2*time.Minute)))
		s.rollOut(stays, "default/web", workload.Set{Replicas: 4})
	})
}

func TestLeaveReleasesTheLocksOfLead(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		leads := make(chan struct{})
		go s.nodes["n3"].Store.Lead(s.ctx, "job", nil, func(ctx context.Context, _ *raftstore.Held) error {
			close(leads)
			<-ctx.Done()
			return nil
		}, raftstore.HoldTTL(time.Hour))
		<-leads

		check(t, s.nodes["n3"].Leave(s.limited(time.Minute)))
		must(s.nodes["n1"].Store.Lock(s.soon(), "job"))(t)
	})
}

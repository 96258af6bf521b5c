package scenarios

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// startFounder starts one of any number of equal machines.
func (s *tokenSite) startFounder(name, token string) *cluster.Node {
	s.t.Helper()
	cfg := s.config(name, token, "n1", "n2", "n3")
	cfg.BootstrapExpect = 3
	return s.start(cfg)
}

func (s *tokenSite) awaitReady(names ...string) {
	s.t.Helper()
	for _, name := range names {
		check(s.t, s.nodes[name].WaitReady(s.limited(8*failover)))
	}
}

// found returns once the founding token is no longer the key of the CA.
func (s *tokenSite) found(token string) {
	s.t.Helper()
	for _, name := range []string{"n1", "n2", "n3"} {
		s.startFounder(name, token)
	}

	s.awaitReady("n1", "n2", "n3")
	s.within(time.Minute, "the CA is replaced", func() bool { return s.generations() == 2 })
	time.Sleep(failover) // a server that had no row yet has to ask for the new CA
}

func (s *tokenSite) generations() int {
	row := must(s.nodes["n1"].Store.Get(s.soon(), schema.Authority))(s.t)
	return len(trust.DecodeAuthority(row.Value).Lineage)
}

func TestEqualMachinesStartInAnyOrder(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		forServers, forWorkers := cluster.NewFoundingTokens()
		s.start(s.config("w1", forWorkers, "n1", "n2", "n3"))
		s.start(s.config("n4", forServers, "n1", "n2", "n3")) // it only joins
		s.startFounder("n3", forServers)
		s.startFounder("n1", forServers)

		if s.nodes["n1"].WaitReady(s.limited(4*failover)) == nil {
			t.Fatal("two founders of three are ready")
		}

		s.close("n3")
		s.startFounder("n3", forServers)
		s.startFounder("n2", forServers)
		s.awaitReady("n1", "n2", "n3", "n4", "w1")
		s.expectLogsEverywhere("n1", "n2", "n3", "n4")

		s.close("n1", "n2", "n3", "n4")
		s.reopen("n1", "n2", "n3", "n4")
		s.within(time.Minute, "the CA is replaced once", func() bool { return s.generations() == 2 })
	})
}

func TestFounderWithANewDiskJoinsAndFoundsNothing(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		s.found(token)
		must(s.nodes["n1"].Credentials.RotateAuthority(s.soon()))(t)

		s.close("n2")
		s.remove("n2")
		s.startFounder("n2", token)
		s.awaitReady("n2")

		got, want := s.nodes["n2"].Store.Stats(), s.nodes["n1"].Store.Stats()
		if got.Cluster != want.Cluster || want.Voters != 3 {
			t.Errorf("n2 is in cluster %s; want %s, which has %d voters", got.Cluster, want.Cluster, want.Voters)
		}
	})
}

func TestFoundingTokensCanBeRevoked(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		forServers, forWorkers := cluster.NewFoundingTokens()
		s.found(forServers)

		n1 := s.nodes["n1"]
		for _, token := range []string{forServers, forWorkers} {
			revision := must(n1.Credentials.Revoke(s.soon(), state.TokenID(token)))(t)
			check(t, n1.WaitRevision(s.soon(), revision))
		}

		for _, n := range []*cluster.Node{
			s.startFounder("n4", forServers),
			s.start(s.config("n5", forServers, "n1")),
			s.start(s.config("w1", forWorkers, "n1")),
		} {
			if err := n.WaitReady(s.limited(4 * failover)); !errors.Is(err, state.ErrRevoked) {
				t.Errorf("%s: %v; want ErrRevoked", n.Name(), err)
			}
		}

		saved := must(os.ReadFile(filepath.Join(s.dir, "n4", "credentials", "authority.json")))(t)
		if strings.Contains(string(saved), `"n1"`) {
			t.Error("the refused founder has got the cluster's credentials")
		}

		s.close("n4")
		fresh, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
		s.open("n4", fresh, "n1")
	})
}

func TestFoundersWithDifferentTokensFoundNothing(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		other, _ := cluster.NewFoundingTokens()
		s.startFounder("n1", token)
		s.startFounder("n2", token)

		err := s.startFounder("n3", other).WaitReady(s.limited(4 * failover))
		if err == nil || !strings.Contains(err.Error(), "is not of the cluster") {
			t.Errorf("the founder with another token says %v", err)
		}
		if id := s.nodes["n1"].Store.Stats().Cluster; id != "" {
			t.Errorf("cluster %s has formed", id)
		}

		s.close("n3")
		s.startFounder("n3", token)
		s.awaitReady("n1", "n2", "n3")

		// Another machine with the wrong token only joins.
		check(t, s.startFounder("n4", other).Close())
		s.open("n4", token, "n1")
	})
}

func TestAFoundingTokenWithoutJoinFoundsNothing(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		n, err := cluster.Open(s.config("n1", token))
		if err == nil {
			n.Close()
		}
		expectField(t, err, "Join")
	})
}

func TestServersWithoutBootstrapExpectSayThatItIsMissing(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		hasHint := func(name string) bool {
			err := s.nodes[name].WaitReady(s.limited(2 * failover))
			return err != nil && strings.Contains(err.Error(), "BootstrapExpect")
		}

		s.start(s.config("n1", token, siteNodes...))
		s.start(s.config("n2", token, siteNodes...))
		if hasHint("n1") {
			t.Error("n1 gives the hint, although n3 is down and may have a cluster")
		}

		s.start(s.config("n3", token, siteNodes...))
		for _, name := range siteNodes {
			if !hasHint(name) {
				t.Errorf("%s gives no hint", name)
			}
		}

		s.close(siteNodes...)
		s.found(token)
	})
}

func TestRevokingAFoundingTokenWaitsForNoMissingFounder(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		n1 := s.startFounder("n1", token)
		s.startFounder("n2", token)

		// This voter never writes its key to the store.
		cfg := s.config("n3", token, "n1", "n2", "n3")
		cfg.BootstrapExpect, cfg.Run = 3, nil
		cfg.Tune = func(p *cluster.Parts) { p.Proxy, p.DNS, p.Pressure, p.WatchOnly = nil, nil, nil, true }
		s.start(cfg)
		s.awaitReady("n1", "n2")

		must(n1.Credentials.Revoke(s.soon(), state.TokenID(token)))(t)
		s.within(2*failover, "the CA is replaced", func() bool { return s.generations() == 2 })
	})
}

func TestFirstNodeWithANewDiskFoundsNoSecondCluster(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		first := s.config("n1", cluster.NewCluster)
		s.start(first)
		s.awaitReady("n1")

		forServer := cluster.TokenOptions{Role: cluster.ServerRole}
		token := must(s.nodes["n1"].Credentials.CreateToken(s.soon(), forServer))(t)
		s.start(s.config("n2", token, "n1"))
		s.start(s.config("n3", token, "n1"))
		s.awaitReady("n2", "n3")
		s.within(time.Minute, "three vote", func() bool { return s.nodes["n1"].Store.Stats().FailureTolerance == 1 })

		s.close("n1")
		s.remove("n1")
		for range 2 { // as under a supervisor
			err := s.start(first).WaitReady(s.limited(4 * failover))
			if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Path != "Token" {
				t.Fatalf("WaitReady returns %v", err)
			}
			s.close("n1")
		}

		// The attempts have left nothing in the way.
		s.start(s.config("n1", token, "n2"))
		s.awaitReady("n1")
		if got, want := s.nodes["n1"].Store.Stats().Cluster, s.nodes["n2"].Store.Stats().Cluster; got != want {
			t.Errorf("n1 is in the cluster %s, and n2 in %s", got, want)
		}
	})
}

// The survivor has a later CA than the token, and is not in Join.
func TestSingleFounderWithANewDiskWaits(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := cluster.NewFoundingTokens()
		founder := s.config("n1", token, "n1")
		founder.BootstrapExpect = 1
		s.start(founder)
		s.start(s.config("n2", token, "n1"))
		s.awaitReady("n1", "n2")
		s.within(time.Minute, "the CA is replaced", func() bool { return s.generations() == 2 })
		time.Sleep(failover)

		s.close("n1")
		s.remove("n1")
		err := s.start(founder).WaitReady(s.limited(4 * failover))
		if err == nil || !strings.Contains(err.Error(), "the cluster that has called") {
			t.Errorf("WaitReady returns %v", err)
		}
	})
}

package scenarios

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// expectRefusalChangesNothing calls Leave and Demote on a server that the majority needs.
func (s *tokenSite) expectRefusalChangesNothing(name string) {
	s.t.Helper()
	n := s.nodes[name]
	before := must(n.Nodes.Get(s.soon(), name))(s.t).Value
	pods := n.Stats().LocalPods

	for _, err := range []error{n.Leave(s.soon()), n.Demote(s.soon())} {
		if !errors.Is(err, raftstore.ErrNoMajority) {
			s.t.Fatalf("%s is not refused for the majority: %v", name, err)
		}
	}

	after := must(n.Nodes.Get(s.soon(), name))(s.t).Value
	if after.IsDraining() || after.Status.State != before.Status.State || n.Stats().LocalPods != pods {
		s.t.Errorf("%s has changed from %+v to %+v", name, before, after)
	}

	s.expectRole(name, cluster.ServerRole)
	check(s.t, n.WaitReady(s.soon()))
}

func (s *tokenSite) expectRole(name string, want state.Role) {
	s.t.Helper()
	got := must(cluster.DirRole(filepath.Join(s.dir, name)))(s.t)
	if got != want {
		s.t.Errorf("the directory of %s has the role %q; want %q", name, got, want)
	}
}

func TestLeaveIsRefusedWhileAnotherVoterIsDead(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.rollOut(s.nodes["n1"], "default/web", workload.Set{Replicas: 6})
		s.close("n3")
		time.Sleep(4 * failover)

		// One of the two leads the store, and the other has to ask.
		s.expectRefusalChangesNothing("n1")
		s.expectRefusalChangesNothing("n2")

		s.reopen("n3")
		time.Sleep(failover)
		check(t, s.nodes["n2"].Leave(s.limited(time.Minute)))
		s.expectRole("n2", "")
	})
}

func TestLeaveIsRefusedUntilAnotherServerVotes(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})

		learner := s.config("n3", token, "n1")
		learner.Learner = true
		check(t, s.start(learner).WaitReady(s.limited(4*failover)))
		s.expectRefusalChangesNothing("n1")

		n2 := s.open("n2", token, "n1")
		check(t, n1.Leave(s.limited(time.Minute)))
		s.rollOut(n2, "default/web", workload.Set{Replicas: 1})
	})
}

func TestOnlyServerLeavesAfterItsWorkers(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		server, worker := s.Node("n1"), s.Node("w1")

		err := server.Leave(s.ctx)
		if !errors.Is(err, cluster.ErrNodeInUse) {
			s.t.Fatalf("Leave returns %v while there is a worker", err)
		}
		if must(server.Nodes.Get(s.ctx, "n1"))(s.t).Value.IsDraining() {
			s.t.Error("the refused server drains")
		}

		check(s.t, worker.Leave(s.ctx))
		check(s.t, server.Leave(s.ctx))
	})
}

func TestLeaveEndsItsDrainIfAVoterDiesMeanwhile(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		n1 := s.nodes["n1"]

		// The pod holds up the drain, since it has no other node to go to.
		check(t, n1.Cordon(s.soon(), "n2"))
		check(t, n1.Cordon(s.soon(), "n3"))
		s.rollOut(n1, "default/web", workload.Set{Replicas: 1})

		left := make(chan error, 1)
		ctx := s.limited(5 * time.Minute)
		go func() { left <- n1.Leave(ctx) }()

		isDraining := func() bool { return must(n1.Nodes.Get(s.soon(), "n1"))(t).Value.Draining }
		s.within(failover, "n1 drains", isDraining)
		s.close("n3")
		time.Sleep(4 * failover)
		check(t, n1.Uncordon(s.soon(), "n2"))

		err := <-left
		if !errors.Is(err, raftstore.ErrNoMajority) || isDraining() {
			t.Errorf("Leave returns %v; draining: %t", err, isDraining())
		}

		check(t, n1.WaitReady(s.soon()))
		s.expectRole("n1", cluster.ServerRole)
	})
}

func TestServerThatKeepsItsVoteKeepsItsCredentials(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.close("n1")

		// Leave shuts the addons down after its last check.
		loseVoter := func(context.Context) error {
			s.close("n3")
			time.Sleep(4 * failover)
			return nil
		}

		cfg := s.config("n1", "", siteNodes...)
		cfg.Addons = []cluster.Addon{{Name: "fault", Open: func(*cluster.Node) (cluster.Attachment, error) {
			return cluster.Attachment{Shutdown: loseVoter}, nil
		}}}

		n1 := s.start(cfg)
		check(t, n1.WaitReady(s.limited(4*failover)))
		if err := n1.Leave(s.limited(5 * time.Minute)); !errors.Is(err, raftstore.ErrNoMajority) {
			t.Fatalf("Leave returns %v", err)
		}

		s.reopen("n1")
		s.rollOut(s.nodes["n2"], "default/web", workload.Set{Replicas: 2})
	})
}

func TestLeaveThatIsInterruptedAfterItsRemovalRevokesTheKey(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.close("n3")

		ctx, interrupt := context.WithCancel(s.limited(5 * time.Minute))
		defer interrupt()

		// Leave closes the addons after the server has given up its vote.
		cfg := s.config("n3", "", siteNodes...)
		cfg.Addons = []cluster.Addon{{Name: "fault", Open: func(*cluster.Node) (cluster.Attachment, error) {
			return cluster.Attachment{Close: func() error { interrupt(); return nil }}, nil
		}}}

		n3 := s.start(cfg)
		check(t, n3.WaitReady(s.limited(4*failover)))
		check(t, n3.Leave(ctx))

		for _, key := range must(s.nodes["n1"].Credentials.List(s.soon()))(t) {
			if key.Name == "n3" && !key.Revoked {
				t.Errorf("the key %s is still valid", key.ID)
			}
		}
	})
}

func TestDirRole(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		s.expectRole("n1", "")
		n1 := s.open("n1", cluster.NewCluster)
		s.expectRole("n1", cluster.ServerRole)

		token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole})
		first, later := s.config("w1", token, "n1"), s.config("w1", "", "n1")
		if !first.OpensWorker() || later.OpensWorker() {
			t.Error("before the node has joined, its token does not decide the role")
		}

		worker := s.open("w1", token, "n1")
		if !later.OpensWorker() {
			t.Error("after the node has joined, its directory does not decide the role")
		}

		s.expectRole("w1", cluster.WorkerRole)
		check(t, worker.Leave(s.limited(time.Minute)))
		s.expectRole("w1", "")

		file := filepath.Join(s.dir, "file")
		check(t, os.WriteFile(file, nil, 0o600))
		if _, err := cluster.DirRole(file); err == nil {
			t.Error("a file passes for a directory")
		}
	})
}

func TestServersThatDepartTogetherLeaveTheLastOneRunning(t *testing.T) {
	scale.Gate(t)

	for name, depart := range map[string]func(*cluster.Node, context.Context) error{
		"Leave":  (*cluster.Node).Leave,
		"Demote": (*cluster.Node).Demote,
	} {
		t.Run(name, func(t *testing.T) {
			atTokenSite(t, func(s *tokenSite) {
				s.openThree()
				ctx := s.limited(5 * time.Minute)

				var departures sync.WaitGroup
				errs := make([]error, len(siteNodes))
				for i, name := range siteNodes {
					departures.Go(func() { errs[i] = depart(s.nodes[name], ctx) })
				}
				departures.Wait()

				last := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, cluster.ErrNodeInUse) })
				if last < 0 {
					t.Fatalf("no server is refused as the last one: %v", errs)
				}
				check(t, errors.Join(slices.Delete(errs, last, last+1)...))

				n := s.nodes[siteNodes[last]]
				s.expectRole(n.Name(), cluster.ServerRole)
				if row := must(n.Nodes.Get(s.soon(), n.Name()))(t); row.Value.IsDraining() {
					t.Error("the last server is draining")
				}
				must(n.Store.Put(s.soon(), "/still", nil))(t)
			})
		})
	}
}

package backup_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestRestoreRefusesWhileAServerOfTheBackupAnswers(t *testing.T) {
	atSite(t, func(s *site) {
		saved := s.backUp(s.found("n2", "n3"))
		s.close("n3")
		s.check(os.RemoveAll(s.path("n3", "store")))

		s.expectNoChange("n3", func() {
			_, err := s.restore("n3", saved, backup.RestoreOptions{})
			if !errors.Is(err, backup.ErrServersRun) || !strings.HasSuffix(err.Error(), ": n1, n2") {
				t.Errorf("Restore returns %v", err)
			}
		})

		_, err := s.restore("n3", saved, backup.RestoreOptions{Force: true})
		s.check(err)
	})
}

func (s *site) expectServer(worker *cluster.Node, want string) {
	s.Helper()
	if got := worker.Stats().Worker.Server; worker.Err() != nil || got != want {
		s.Fatalf("the worker has the server %q, and the error %v; want %q", got, worker.Err(), want)
	}
}

// followRestore opens w1 again, once it has stopped for another cluster.
func (s *site) followRestore(join ...string) *cluster.Node {
	s.Helper()
	time.Sleep(3 * s.failover)
	if err := s.nodes["w1"].Err(); !errors.Is(err, raftstore.ErrCluster) {
		s.Fatalf("the worker has the error %v", err)
	}

	return s.open("w1", "", join...)
}

func TestAWorkerStaysWhileAServerOfItsOwnClusterAnswers(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found("n2", "n3")
		worker := s.open("w1", s.token(n1, cluster.WorkerRole), "n1")
		saved := s.backUp(n1)

		s.close("n3")
		s.check(os.RemoveAll(s.path("n3", "store")))
		_, err := s.restore("n3", saved, backup.RestoreOptions{Force: true})
		s.check(err)
		s.open("n3", "")

		// n2 has no majority, so only the twin would take the worker.
		s.close("n1")
		time.Sleep(6 * s.failover)
		s.expectServer(worker, "")

		n1 = s.open("n1", "", "n2")
		time.Sleep(3 * s.failover)
		row, err := n1.Nodes.Get(s.ctx(), "w1")
		s.check(err)

		status := row.Value.Status
		warning := status.Warnings[state.TwinCluster]
		if status.State != cluster.Up || !strings.Contains(warning, "n3 runs another cluster") {
			t.Fatalf("the worker is %s, with the warning %q", status.State, warning)
		}

		s.close("n3")
		s.check(os.RemoveAll(s.path("n3", "store")))
		s.open("n3", "", "n1")
		time.Sleep(2 * time.Minute)
		if stats := worker.Stats(); stats.Troubles[state.TwinCluster] || !stats.Ready {
			t.Errorf("after the cure the worker has %v, and says %q", stats.Troubles, stats.Waiting)
		}
	})
}

func TestAWorkerDoesNotReturnToAClusterThatItHasLeft(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found("n2", "n3")
		s.open("w1", s.token(n1, cluster.WorkerRole), "n1")
		s.close("n1", "n2", "n3")

		_, err := backup.Recover(s.ctx(), s.config("n1"), backup.RecoverOptions{})
		s.check(err)
		s.open("n1", "")
		worker := s.followRestore("n1", "n2")

		// The old majority comes back while the recovered server restarts.
		s.close("n1")
		s.nodes["n3"], err = cluster.Open(s.config("n3"))
		s.check(err)
		s.open("n2", "", "n3")

		time.Sleep(6 * s.failover)
		s.expectServer(worker, "")
		if !worker.Stats().Troubles[state.TwinCluster] {
			t.Errorf("the worker has %v", worker.Stats().Troubles)
		}

		// The worker remembers that across a restart.
		s.close("w1")
		worker, err = cluster.Open(worker.Config())
		s.check(err)
		s.nodes["w1"] = worker

		waiting, cancel := context.WithTimeout(s.ctx(), 3*s.failover)
		defer cancel()
		if err := worker.WaitReady(waiting); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("WaitReady returns %v", err)
		}

		s.open("n1", "")
		time.Sleep(3 * s.failover)
		s.expectServer(worker, "n1")

		// An operator can overrule it.
		s.close("n1")
		s.check(os.Remove(s.path("w1", "worker", "former-clusters")))
		s.followRestore("n2")
	})
}

// expectTwins takes, by node, the servers that its warning is to name, or "" for no warning.
func (s *site) expectTwins(want map[string]string) {
	s.Helper()
	time.Sleep(3 * s.failover)

	for name, twins := range want {
		reason := s.nodes[name].Stats().TroubleReasons[state.TwinCluster]
		if twins == "" && reason != "" || twins != "" && !strings.Contains(reason, "runs on "+twins+", as") {
			s.Errorf("%s warns %q; want the twins %q", name, reason, twins)
		}
	}
}

func TestServersWarnOfATwinAfterARecovery(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		s.found("n2", "n3")
		s.close("n1", "n2", "n3")

		_, err := backup.Recover(s.ctx(), s.config("n1"), backup.RecoverOptions{})
		s.check(err)
		s.open("n1", "")
		s.expectTwins(map[string]string{"n1": ""})

		s.nodes["n3"], err = cluster.Open(s.config("n3")) // it has no majority
		s.check(err)
		s.expectTwins(map[string]string{"n1": "n3", "n3": "n1"})

		s.open("n2", "", "n3")
		s.expectTwins(map[string]string{"n1": "n2, n3", "n2": "n1", "n3": "n1"})

		// An unrelated cluster has the name and the address of n2.
		s.close("n2", "n3")
		s.check(os.RemoveAll(s.path("n2")))
		s.open("n2", cluster.NewCluster)
		s.expectTwins(map[string]string{"n1": "", "n2": ""})
	})
}

func TestServersWarnOfATwinOnAnUnknownMachine(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		saved := s.backUp(s.found())

		_, err := s.restore("new", saved, backup.RestoreOptions{Key: s.keyOf("n1"), Force: true})
		s.check(err)
		s.open("new", cluster.NewCluster)
		s.expectTwins(map[string]string{"n1": "new", "new": "n1"})

		s.close("new")
		s.expectTwins(map[string]string{"n1": ""})
	})
}

package scenarios

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// cloneSite has the worker w1, with the pod of a manifest's StatefulSet. The machine "copy" has a copy of its
// directory. The worker is closed at first.
type cloneSite struct {
	*tokenSite
	runtimes map[string]*containers // by machine
}

func atCloneSite(t *testing.T, test func(*cloneSite)) {
	t.Helper()
	const manifest = `{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
		"selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}}, "spec": {
		"nodeSelector": {"kubernetes.io/hostname": "w1"}, "containers": [{"name": "db", "image": "db"}]}}}}`

	atTokenSite(t, func(site *tokenSite) {
		s := &cloneSite{site, map[string]*containers{"w1": {}, "copy": {}}}
		s.openServers()
		n1 := s.nodes["n1"]

		cfg := s.configOn("w1", siteNodes...)
		cfg.Token, _ = s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole})
		w := s.start(cfg)
		check(s.t, w.WaitReady(s.soon()))

		_, _, err := n1.Apply(s.ctx, []byte(manifest))
		check(s.t, err)
		must(n1.Pods.Put(s.ctx, "default/web", pinnedTo("w1", workload.Pod{StayOnNode: true})))(s.t)
		s.within(failover, "both pods run", func() bool { return w.Stats().ReadyPods == 2 })

		check(s.t, w.Close())
		check(s.t, os.CopyFS(filepath.Join(s.dir, "copy"), os.DirFS(filepath.Join(s.dir, "w1"))))
		test(s)
	})
}

// configOn returns the Config of the worker w1 on a machine.
func (s *cloneSite) configOn(machine string, join ...string) cluster.Config {
	cfg := s.config(machine, "", join...)
	cfg.Name, cfg.Run = "w1", s.runtimes[machine].Run
	return cfg
}

// openServers chooses a mode in which a pod can start on another machine without reporting a new address.
func (s *cloneSite) openServers() {
	open := func(name, token string, join ...string) {
		cfg := s.config(name, token, join...)
		cfg.PodNetwork.Mode = cluster.Loopback
		check(s.t, s.start(cfg).WaitReady(s.soon()))
	}

	open("n1", cluster.NewCluster)
	token, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.ServerRole})
	open("n2", token, "n1")
	open("n3", token, "n1")
}

func (s *cloneSite) startOn(machine string) *cluster.Node {
	s.t.Helper()
	return s.start(s.configOn(machine, siteNodes...))
}

func (s *cloneSite) expectPods(machine string, wantAlive, wantCreated int) {
	s.t.Helper()
	if alive, created := s.runtimes[machine].counts(); alive != wantAlive || created != wantCreated {
		s.t.Errorf("on %s, %d pods run and %d were started; want %d and %d",
			machine, alive, created, wantAlive, wantCreated)
	}
}

// preferServer makes the other servers distant for a machine.
func (s *cloneSite) preferServer(machine, nearest string) {
	for _, server := range siteNodes {
		if server != nearest {
			s.network.SetLink(machine, server, memnet.Link{Latency: 30 * time.Millisecond})
		}
	}
}

func TestACloneOfAWorkerIsRefused(t *testing.T) {
	scale.Gate(t)

	for _, serverOfClone := range []string{"n1", "n2"} {
		atCloneSite(t, func(s *cloneSite) {
			s.preferServer("w1", "n1")
			s.preferServer("copy", serverOfClone)
			n1, original := s.nodes["n1"], s.startOn("w1")
			check(s.t, original.WaitReady(s.soon()))
			session := s.nodeStatus(n1, "w1").Session

			clone := s.startOn("copy")
			for _, force := range []bool{true, false} {
				err := clone.LeaveWith(s.soon(), cluster.RemoveOptions{Force: force})
				if !errors.Is(err, cluster.ErrCloned) {
					s.t.Errorf("Leave on the clone returns %v", err)
				}
			}

			s.expectStop(clone, cluster.ErrCloned)
			time.Sleep(4 * failover)
			s.expectPods("w1", 2, 2)
			s.expectPods("copy", 0, 0)

			status := s.nodeStatus(n1, "w1")
			machines := fmt.Sprintf("%v runs its pods, and %v is refused", original.Addr().Addr(), clone.Addr().Addr())
			if status.Session != session || status.Draining || original.Stats().Worker.Connects != 1 ||
				!strings.Contains(status.Warnings[state.Cloned], machines) {
				s.t.Errorf("the original has %+v, and %+v", status, original.Stats().Worker)
			}

			// The clone does not take over when the original stops, unless an operator says so.
			check(s.t, original.Close())
			if _, err := cluster.Open(s.configOn("copy", "n1")); !errors.Is(err, cluster.ErrCloned) {
				s.t.Fatalf("the clone opens again with %v", err)
			}

			s.remove("copy", "worker", "cloned")
			check(s.t, s.startOn("copy").WaitReady(s.soon()))
		})
	}
}

func TestOneOfTwoClonesThatStartTogetherIsRefused(t *testing.T) {
	scale.Gate(t)

	for _, serverOfClone := range []string{"n1", "n2"} {
		atCloneSite(t, func(s *cloneSite) {
			s.preferServer("w1", "n1")
			s.preferServer("copy", serverOfClone)
			time.Sleep(failover) // the lease ends

			a, b := s.startOn("w1"), s.startOn("copy")
			time.Sleep(4 * failover)

			winner, loser, losingMachine := a, b, "copy"
			if a.Err() != nil {
				winner, loser, losingMachine = b, a, "w1"
			}

			alive, _ := s.runtimes[losingMachine].counts()
			if !winner.Stats().Ready || !errors.Is(loser.Err(), cluster.ErrCloned) || alive > 0 {
				s.t.Errorf("one says %q; the other has %v, and %d pods", winner.Stats().Waiting, loser.Err(), alive)
			}
		})
	}
}

func TestACloneWithoutServersStartsNoPodOfAStatefulSet(t *testing.T) {
	scale.Gate(t)

	atCloneSite(t, func(s *cloneSite) {
		check(s.t, s.startOn("w1").WaitReady(s.soon()))
		s.network.Partition([]string{"copy"})

		clone := s.startOn("copy")
		time.Sleep(4 * failover)
		s.expectPods("copy", 1, 1)

		s.network.Heal()
		s.expectStop(clone, cluster.ErrCloned)
		s.expectPods("copy", 0, 1)
		s.expectPods("w1", 2, 2)
	})
}

func TestAWorkerWithANewAddressRunsItsStatefulSetOnceItHasAServer(t *testing.T) {
	scale.Gate(t)

	atCloneSite(t, func(s *cloneSite) {
		s.network.Partition([]string{"copy"})
		moved := s.startOn("copy")
		time.Sleep(4 * failover)

		s.network.Heal()
		check(s.t, moved.WaitReady(s.soon()))
		time.Sleep(time.Second)
		s.expectPods("copy", 2, 2)
	})
}

func TestAWorkerIsNotTakenForItsOwnCloneAfterAPowerFailure(t *testing.T) {
	scale.Gate(t)

	atCloneSite(t, func(s *cloneSite) {
		w := s.startOn("w1")
		check(s.t, w.WaitReady(s.soon()))

		// Its server does not learn that the connection has ended. The machine comes back with another address.
		s.network.Partition([]string{"w1"})
		check(s.t, w.Close())

		soon, cancel := context.WithTimeout(s.ctx, failover/4)
		defer cancel()
		check(s.t, s.startOn("copy").WaitReady(soon))
	})
}

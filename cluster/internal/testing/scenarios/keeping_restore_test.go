package scenarios

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	backups "github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func withStoreOnDisk(c *cluster.Config) {
	c.Tune = func(p *cluster.Parts) {
		if p.Store != nil {
			p.Store.FS = nil
		}
	}
}

// backUp returns a function that stops all nodes, restores the backup, and starts the server.
func (s *keptSite) backUp() (restore func() backups.Restored) {
	var saved bytes.Buffer
	must(s.n.Store.Backup(s.ctx, &saved))(s.t)

	return func() backups.Restored {
		cfg := s.n.Config()
		check(s.t, errors.Join(s.Node("w1").Close(), s.Node("w2").Close(), s.n.Close()))
		check(s.t, os.RemoveAll(filepath.Join(cfg.Dir, "store")))
		restored := must(backups.Restore(s.ctx, cfg, &saved, backups.RestoreOptions{}))(s.t)

		s.n = must(s.Start("n1"))(s.t)
		check(s.t, s.n.WaitReady(s.ctx))
		return restored
	}
}

func (s *keptSite) rejoin(workers ...string) {
	s.t.Helper()
	for _, name := range workers {
		if worker := must(s.Start(name))(s.t); worker.WaitReady(s.ctx) != nil { // its saved rows are void
			<-worker.Done()
			check(s.t, must(s.Start(name))(s.t).WaitReady(s.ctx))
		}
	}
}

// wakeOn starts the saved pod on one of the two workers.
func (s *keptSite) wakeOn(worker string) {
	s.t.Helper()
	check(s.t, s.n.Cordon(s.ctx, otherWorker(worker)))
	time.Sleep(time.Second)

	s.home = s.restart().Status.Node
	if s.home != worker {
		s.t.Fatalf("the pod is on %s; want %s", s.home, worker)
	}
	check(s.t, s.n.Uncordon(s.ctx, otherWorker(worker)))
}

func otherWorker(name string) string { return map[string]string{"w1": "w2", "w2": "w1"}[name] }

func TestRestoreKeepsTheFilesOfAPodThatWasStartedSince(t *testing.T) {
	for _, c := range []struct {
		name                  string
		isSavedFirst, isMoved bool
	}{
		{"saved in the backup", true, false},
		{"running in the backup", false, false},
		{"on another node in the backup", false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
				if c.isSavedFirst {
					check(s.t, s.n.Pods.Save(s.ctx, s.key))
				}
				restore := s.backUp()

				check(s.t, s.n.Pods.Save(s.ctx, s.key))
				if c.isMoved {
					s.home = otherWorker(s.home)
				}
				s.wakeOn(s.home)
				s.writeWork("days")

				restore()
				s.rejoin(otherWorker(s.home))
				time.Sleep(5 * time.Second)

				// Without the node that has the files, nothing may start the pod with others.
				if s.pod(s.n, s.key).Finished() {
					_, err := s.n.Pods.Restart(s.ctx, s.key, time.Time{})
					if !errors.Is(err, workload.ErrRejoining) || !strings.Contains(err.Error(), s.home) {
						s.t.Fatalf("a restart gives %v; want it to wait for %s", err, s.home)
					}
				}

				s.rejoin(s.home)
				s.await("is saved", workload.Pod.Saved)
				if p := s.restart(); p.Status.Restored != 0 {
					s.t.Errorf("the restarted pod has %+v", p.Status)
				}
				s.expectWork("days")
			}, withStoreOnDisk)
		})
	}
}

func TestRestoredPodStartsOnceTheAbsentNodeIsForgotten(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		s.backUp()()
		s.rejoin(otherWorker(s.home))

		s.awaitHome(cluster.Lost)
		if _, err := s.n.Pods.Restart(s.ctx, s.key, time.Time{}); !errors.Is(err, workload.ErrRejoining) {
			s.t.Fatalf("a restart gives %v, although node %s is only lost", err, s.home)
		}

		must(s.n.Nodes.Delete(s.ctx, s.home))(s.t)
		s.restart()
		s.expectWork("hours")
	}, withStoreOnDisk)
}

func TestRestoreKeepsTheFilesOfAPodThatWasWaitingForANode(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		check(s.t, errors.Join(s.n.Cordon(s.ctx, "w1"), s.n.Cordon(s.ctx, "w2")))
		time.Sleep(time.Second)
		must(s.n.Pods.Restart(s.ctx, s.key, time.Now().Add(time.Hour)))(s.t)
		restore := s.backUp()

		check(s.t, s.n.Uncordon(s.ctx, s.home))
		s.await("is ready", func(p workload.Pod) bool { return p.Status.Ready })
		s.writeWork("days")

		restore()
		check(s.t, s.n.Uncordon(s.ctx, otherWorker(s.home)))
		s.rejoin(otherWorker(s.home))
		time.Sleep(5 * time.Second)
		s.rejoin(s.home)

		s.await("is saved", workload.Pod.Saved)
		s.restart()
		s.expectWork("days")
	}, withStoreOnDisk)
}

func TestRestoredPodIsSavedAtAnExpiryThatMayHaveBeenMoved(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{TTL: time.Minute}, func(s *keptSite) {
		restore := s.backUp()
		must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now().Add(10*time.Hour)))(s.t)
		s.writeWork("days")

		if expiring := restore().Expiring; len(expiring) > 0 {
			s.t.Errorf("these pods will be deleted: %+v", expiring)
		}
		s.rejoin("w1", "w2")
		time.Sleep(failover)
		if p := s.pod(s.n, s.key); !p.Status.Ready {
			s.t.Fatalf("the pod does not run on: %+v", p.Status)
		}

		must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now()))(s.t) // the hour is over
		s.awaitCause(cause.Saved)
		s.restart()
		s.expectWork("days")
	}, withStoreOnDisk)
}

package mover

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

var smallCluster = cluster.LocalConfig{Nodes: 1, Workers: 2}

func TestClaimsOfAPodMoveBetweenAllKindsOfNodes(t *testing.T) {
	scale.Gate(t)

	atSite(t, cluster.LocalConfig{Nodes: 2, Workers: 2}, func(s *site) {
		claim, from := s.deploy("db", "n1", "kept"), "n1"
		for i, to := range []string{"n2", "w1", "w2", "n1"} {
			done, err := Move(s.ctx, s.server(), claim, MoveOptions{To: to})
			s.check(err)

			if len(done.Claims) != 2 || done.Bytes < 2*bulkBytes || done.Sent > 2*bulkBytes*11/10 {
				s.Errorf("the transfer is %+v", done)
			}
			if left := s.listData(from); len(left) > 0 || len(s.listData(to)) != 2 {
				s.Errorf("%s has %v, and %s has %v", from, left, to, s.listData(to))
			}

			s.awaitRunning("db", to)
			if starts := s.database("db").starts; starts != i+2 {
				s.Errorf("after %d moves the pod has started %d times", i+1, starts)
			}
			from = to
		}

		s.check(second(Move(s.ctx, s.server(), claim, MoveOptions{To: "n1"})))
		s.check(second(server{s.server()}.records().Update(s.ctx, s.awaitEnd().ID, func(r *record) error {
			r.Ended = r.Ended.Add(time.Second - keepEnded)
			return nil
		})))

		s.await("the last transfer expires", func() bool {
			all, err := List(s.ctx, s.server())
			return err == nil && len(all) == 0
		})
	})
}

func TestSizedVolumeIsMovedBackedUpAndRestored(t *testing.T) {
	scale.Gate(t)
	need.LoopDisks(t)

	nstest.WithOwnMounts(t, func() {
		atSite(t, cluster.LocalConfig{Nodes: 1, Workers: 1, Dir: t.TempDir()}, func(s *site) {
			const claim = "default/local-sized-db-0"
			s.deploy("db", "w1", workload.SizedClass)

			trap := s.setTrap(moment{opReceive, true, "amid"})
			result := s.moveLater(claim, "n1")
			s.awaitTrap(trap)
			s.check(s.Node("w1").Close())
			close(trap.released)
			s.start("w1")

			s.check(second(result()))
			s.awaitRunning("db", "n1")
			s.awaitData("w1", 0)

			dir := s.database("db").dirs["local-sized-db-0"]
			err := os.WriteFile(filepath.Join(dir, "big"), make([]byte, 17<<20), 0o600)
			if !errors.Is(err, unix.ENOSPC) {
				s.Errorf("the size is not enforced: %v", err)
			}

			s.check(os.Remove(filepath.Join(dir, "big")))
			s.backUp(claim, BackupOptions{Live: true})
			s.scale("db", 0)
			s.restore(claim, s.backUp(claim, BackupOptions{}), RestoreOptions{Force: true})

			if mounts, _ := os.ReadFile("/proc/self/mounts"); strings.Contains(string(mounts), s.dir) {
				s.Errorf("a mount is left:\n%s", mounts)
			}

			s.scale("db", 1)
			s.scale("db", 0)
		})
	})
}

// expectUntouched fails unless the pod runs on in its first run, and nothing has begun.
func (s *site) expectUntouched(name, node string) {
	s.Helper()
	time.Sleep(5 * time.Second)

	row, err := s.server().Nodes.Get(s.ctx, node)
	s.check(err)
	transfers, err := List(s.ctx, s.server())
	s.check(err)

	if d := s.database(name); d.node != node || d.starts != 1 || row.Value.Cordoned || len(transfers) > 0 {
		s.Errorf("the pod is %+v, the node %+v, and the transfers are %+v", d, row.Value, transfers)
	}
}

func TestRefusalsChangeNothing(t *testing.T) {
	scale.Gate(t)

	cfg := cluster.LocalConfig{Nodes: 1, Workers: 4, Configure: func(cfg *cluster.Config) {
		switch cfg.Name {
		case "w2": // as an earlier release
			cfg.Addons = nil
		case "w3":
			cfg.Addons = []cluster.Addon{Addon(Config{Reserve: 1 << 60})}
		}
	}}

	atSite(t, cfg, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		s.check(n.Cordon(s.ctx, "n1"), s.Node("w4").Close())
		s.check(second(n.Claims.Put(s.ctx, "default/new", workload.Claim{})))
		s.check(second(n.Claims.Put(s.ctx, "default/shared", workload.Claim{Shared: true})))
		time.Sleep(10 * time.Second)

		for _, c := range []struct {
			claim, to string
			want      error
			text      string
		}{
			{claim, "n1", ErrNoTarget, "default/db-0 could not run on n1"},
			{claim, "w2", ErrUnavailable, "upgraded"},
			{claim, "w3", ErrNoRoom, "must stay free"},
			{claim, "w4", ErrUnavailable, "not up"},
			{claim, "w5", ErrUnavailable, "no node"},
			{claim, "", ErrNoTarget, "w3"},
			{"default/none", "n1", raftstore.ErrNotFound, "no such claim"},
			{"default/new", "n1", ErrNoData, "no storage yet"},
			{"default/shared", "n1", errors.ErrUnsupported, "shared"},
		} {
			s.expectError(second(Move(s.ctx, n, c.claim, MoveOptions{To: c.to})), c.want, c.text)
		}

		if _, err := Move(s.ctx, n, "../../x", MoveOptions{}); !errors.As(err, new(*clusterparts.FieldError)) {
			s.Error(err)
		}

		s.expectError(second(Move(s.ctx, n, claim, MoveOptions{To: "n1", Adopt: true})), ErrNoData, "is missing")
		s.expectError(second(Move(s.ctx, s.Node("w1"), claim, MoveOptions{})), cluster.ErrNoStore, "")
		s.expectError(Drain(s.ctx, n, "w1", DrainOptions{}), ErrNoTarget, claim)
		s.expectError(Leave(s.ctx, s.Node("w1"), cluster.RemoveOptions{Force: true}), ErrNoTarget, "w1 stays")
		s.expectUntouched("db", "w1")
	})
}

func TestServerOfAnEarlierReleaseStopsAllTransfers(t *testing.T) {
	cfg := cluster.LocalConfig{Nodes: 2, Workers: 1, Configure: func(cfg *cluster.Config) {
		if cfg.Name == "n2" {
			cfg.Addons = nil
		}
	}}

	atSite(t, cfg, func(s *site) {
		claim := s.deploy("db", "w1")
		s.expectError(second(Move(s.ctx, s.Node("n1"), claim, MoveOptions{To: "n1"})), ErrUnavailable, "node n2")
		if transfers, _ := List(s.ctx, s.Node("n1")); len(transfers) > 0 {
			s.Error(transfers)
		}
	})
}

func TestDrainMovesAllClaims(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		s.deploy("a", "w1", "kept")
		s.deploy("b", "w1")
		s.deploy("idle", "w1", "kept")
		s.scale("idle", 0)

		s.check(Drain(s.ctx, s.server(), "w1", DrainOptions{}))
		if left := s.listData("w1"); len(left) > 0 {
			s.Errorf("w1 has %v", left)
		}

		s.scale("idle", 1)
		s.await("all run", func() bool { return s.database("a").node != "" && s.database("b").node != "" })
		s.check(s.Node("w1").Leave(s.ctx))
	})
}

func TestFailedDrainTakesItsCordonBack(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		trap, result := s.setTrap(moment{opReceive, false, "before"}), make(chan error)
		go func() { result <- Drain(s.ctx, n, "w1", DrainOptions{To: "w2"}) }()

		s.awaitTrap(trap)
		s.check(second(Cancel(s.ctx, n, claim)))
		close(trap.released)

		s.expectError(<-result, ErrAbandoned, "cancelled")
		s.awaitRunning("db", "w1")
	})
}

func TestLeaveMovesTheData(t *testing.T) {
	scale.Gate(t)

	isSampled := scale.RaceSample(t, 2)
	for i, name := range []string{"w1", "n1"} {
		if !isSampled(i) {
			continue
		}

		atSite(t, cluster.LocalConfig{Nodes: 3, Workers: 1}, func(s *site) {
			s.deploy("db", name, "kept")
			n := s.server()

			s.check(second(n.PersistentVolumes.Put(s.ctx, "disk", workload.PersistentVolume{
				Path:  "/mnt",
				Node:  name,
				Class: "disks",
				Size:  1,
			})))

			loss, _ := errors.AsType[*cluster.LossError](Leave(s.ctx, s.Node(name), cluster.RemoveOptions{}))
			if loss == nil || len(loss.Claims) > 0 || !slices.Equal(loss.Volumes, []string{"disk"}) {
				s.Fatalf("the loss is %+v", loss)
			}
			s.expectUntouched("db", name)

			s.check(Leave(s.ctx, s.Node(name), cluster.RemoveOptions{Force: true}))
			s.await("the pod runs", func() bool { return s.database("db").node != "" })
			if left := s.listData(name); len(left) > 0 {
				s.Errorf("%s has %v", name, left)
			}
		})
	}
}

func TestServerThatIsRefusedAfterItsMovesIsNotLeftCordoned(t *testing.T) {
	scale.Gate(t)

	atSite(t, cluster.LocalConfig{Nodes: 3}, func(s *site) {
		s.deploy("db", "n2")
		n := s.Node("n1")

		// A volume that cannot move comes to the server once the moves have begun.
		added := make(chan error)
		go func() {
			for ev, err := range n.Nodes.Watch(s.ctx) {
				if err != nil || ev.Key == "n2" && ev.Value.Cordoned {
					break
				}
			}
			disk := workload.PersistentVolume{Path: "/mnt", Node: "n2", Class: "disks", Size: 1}
			added <- second(n.PersistentVolumes.Put(s.ctx, "disk", disk))
		}()

		s.expectError(Leave(s.ctx, s.Node("n2"), cluster.RemoveOptions{}), cluster.ErrNodeInUse, "disk")
		s.check(<-added)

		row, err := n.Nodes.Get(s.ctx, "n2")
		if err != nil || row.Value.Cordoned || row.Value.IsDraining() {
			s.Errorf("the refused server is cordoned or drains: %+v, %v", row.Value, err)
		}
	})
}

func TestMoveWaitsForABudgetAndSurvivesItsCaller(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		_, _, err := n.Apply(s.ctx, []byte(`{"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
			"metadata": {"name": "all"}, "spec": {"selector": {}, "minAvailable": 1}}`))
		s.check(err)
		time.Sleep(time.Second)

		short, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		defer cancel()

		s.expectError(second(Move(short, n, claim, MoveOptions{To: "w2"})), context.DeadlineExceeded, "default/all")
		s.expectError(second(Move(s.ctx, n, claim, MoveOptions{To: "n1"})), raftstore.ErrConflict, "another transfer")
		s.awaitRunning("db", "w1")

		s.check(second(n.Budgets.Delete(s.ctx, "default/all")))
		s.awaitRunning("db", "w2")
	})
}

func TestHeldClaimGetsNoPod(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		trap := s.setTrap(moment{opReceive, false, "after"})
		result := s.moveLater(claim, "w2")
		s.awaitTrap(trap)

		_, err := n.Store.Update(s.ctx, func(tx *raftstore.Tx) error { return n.Claims.BindTx(tx, claim, "w1") })
		if err == nil {
			s.Error("the claim can be bound")
		}

		time.Sleep(time.Second)
		row, _ := n.Pods.Get(s.ctx, "default/db-0")
		if !strings.Contains(row.Value.Status.Message, "moves to node w2") {
			s.Errorf("the pod has %+v", row.Value.Status)
		}

		// As a server of an earlier release would place it.
		_, err = n.Store.Update(s.ctx, func(tx *raftstore.Tx) error { return placeUnchecked(tx, "default/db-0", "w1") })
		s.check(err)
		time.Sleep(5 * time.Second)

		if d := s.database("db"); d.starts != 1 {
			s.Errorf("the pod has started on the old copy: %+v", d)
		}

		close(trap.released)
		s.check(second(result()))
		s.awaitRunning("db", "w2")
	})
}

func TestDirectoryInTheWayIsSetAside(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim := s.deploy("db", "w1")
		s.check(os.MkdirAll(filepath.Join(s.dir, "w2/claims/default_data-db-0/precious"), 0o755))
		s.check(second(Move(s.ctx, s.server(), claim, MoveOptions{To: "w2"})))

		s.awaitRunning("db", "w2")
		if kept, _ := filepath.Glob(filepath.Join(s.dir, "w2/claims/deleted/*/precious")); len(kept) != 1 {
			s.Error("the directory is gone")
		}
	})
}

func TestWorkerGetsNothingByAsking(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim := s.deploy("db", "n1")
		trap := s.setTrap(moment{opInstall, false, "before"})
		result := s.moveLater(claim, "w1")
		s.awaitTrap(trap)

		active, _, err := server{s.server()}.findActive(s.ctx, claim)
		s.check(err)

		ops := []string{opSend, opArchive, opReceive, opExtract, opReplace, opRetire, opReinstate, opClean}
		for _, name := range []string{"w1", "w2"} {
			for _, op := range ops {
				q := request{Op: op, Transfer: active.ID, Place: volume.Place{Claim: claim}, Live: true, Force: true}
				for _, to := range []string{"", "n1"} {
					s.expectError(second(ask(s.ctx, s.Node(name), to, q)), raftstore.ErrDenied, "")
				}
			}

			s.expectError(second(s.Node(name).KV.Delete(s.ctx, "/cluster/transfers/"+active.ID)),
				raftstore.ErrDenied, "")
		}

		if p, err := lookUpFrom(s.Node("w2"))(s.ctx, active.ID); err != nil || p != (progress{}) {
			s.Errorf("w2 learns %+v, %v", p, err)
		}

		// Nor does a node obey a former leader.
		stale := server{s.server()}
		s.expectError(second(stale.askNode(s.ctx, "w1", active.request(opReceive, 0))), errTryAgain, "out of date")
		s.expectError(second(stale.askNode(s.ctx, "n1", active.request(opRetire, 0))), errTryAgain, "out of date")

		close(trap.released)
		s.check(second(result()))
	})
}

func placeUnchecked(tx *raftstore.Tx, key, node string) error {
	return table.NewOn[workload.Pod](nil, schema.Pods).UpdateTx(tx, key, func(p *workload.Pod) error {
		p.Status.Node, p.Status.Placement = node, tx.Revision()
		fence := p.PlacementFence()
		tx.Put(fence.Key, fence.Bytes)
		return nil
	})
}

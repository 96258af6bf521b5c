package mover

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// momentsOfMove are in their order.
var momentsOfMove = []moment{
	{opSend, true, "before"},
	{opReceive, true, "amid"},
	{opReceive, true, "after"},
	{opSend, false, "before"},
	{opReceive, false, "after"},
	{opInstall, false, "before"},
	{opInstall, false, "after"},
	{opFind, false, "before"},
	{opRetire, false, "before"},
	{opRetire, false, "after"},
	{opClean, false, "before"},
}

// isHandedOver reports whether the claim is the target's by then.
func (m moment) isHandedOver() bool { return m.op == opFind || m.op == opRetire || m.op == opClean }

// atEachMoment moves a new database with a directory and a volume from w1 to w2, and lets mishap interrupt that.
func atEachMoment(t *testing.T, servers int, mishap func(s *site, at moment, claim string, release func())) {
	for i, at := range momentsOfMove {
		// Below scale 1, each test has a few of them.
		if scale.Factor() < 1 && (i+len(t.Name()))%scale.ForRace(5, len(momentsOfMove)) != 0 {
			continue
		}

		t.Run(fmt.Sprint(at), func(t *testing.T) {
			t.Parallel()
			cfg := cluster.LocalConfig{Nodes: servers, Workers: 2}
			cfg.Node.Tune = func(p *cluster.Parts) {
				if p.Store != nil { // so that it can be restored
					p.Store.FS = nil
				}
			}

			atSite(t, cfg, func(s *site) {
				claim := s.deploy("db", "w1", "kept")
				trap := s.setTrap(at)
				s.moveLater(claim, "w2")
				s.awaitTrap(trap)
				mishap(s, at, claim, func() { close(trap.released) })
			})
		})
	}
}

func (s *site) awaitEnd() Transfer {
	s.Helper()
	var all []Transfer
	s.await("the transfer ends", func() bool {
		all, _ = List(s.ctx, s.server())
		return len(all) == 1 && all[0].HasEnded()
	})
	return all[0]
}

// expectOnly waits until the database runs on one of the two workers, and the other has nothing of it.
func (s *site) expectOnly(node, other string) {
	s.Helper()
	s.awaitRunning("db", node)
	s.awaitData(other, 0)
	s.awaitData(node, 2)
}

func (s *site) expectMoved() {
	s.Helper()
	if end := s.awaitEnd(); end.Phase != Succeeded {
		s.Fatalf("the transfer is %+v", end)
	}

	s.expectOnly("w2", "w1")
	if received := s.receivedBytes(); received > 2*bulkBytes+bulkBytes*2/3 {
		s.Errorf("the nodes have received %d bytes for %d", received, 2*bulkBytes)
	}
}

func TestMoveSurvivesACrashAtEachStep(t *testing.T) {
	scale.Gate(t)

	for _, name := range []string{"w1", "w2"} {
		t.Run(name, func(t *testing.T) {
			atEachMoment(t, 1, func(s *site, at moment, _ string, release func()) {
				s.check(s.Node(name).Close())
				release()

				// The power is cut too: what is not synced may be garbage.
				staged, _ := filepath.Glob(filepath.Join(s.dir, name, "claims/.transfer-*/new/bulk"))
				if len(staged) > 0 && at.when == "amid" {
					s.check(os.WriteFile(staged[0], slices.Concat([]byte("torn"), bulk[4:bulkBytes/2]), 0o600))
				}

				time.Sleep(time.Minute)
				s.start(name)
				s.expectMoved()
			})
		})
	}
}

func TestMoveSurvivesAChangeOfLeaderAtEachStep(t *testing.T) {
	scale.Gate(t)

	atEachMoment(t, 3, func(s *site, _ moment, _ string, release func()) {
		// The former leader does not know, and its request comes late.
		leader := s.server().Leader()
		s.Partition(leader)
		time.Sleep(20 * time.Second)

		release()
		s.Heal()
		s.expectMoved()
	})
}

func TestMoveIsAbandonedAtEachStep(t *testing.T) {
	scale.Gate(t)

	atEachMoment(t, 1, func(s *site, at moment, claim string, release func()) {
		time.AfterFunc(5*time.Second, release)
		end, err := Cancel(s.ctx, s.server(), claim)
		s.check(err)

		if (end.Phase == Succeeded) != at.isHandedOver() {
			s.Fatalf("the transfer is %+v", end)
		}

		if at.isHandedOver() {
			s.expectOnly("w2", "w1")
		} else {
			s.expectOnly("w1", "w2")
		}
	})
}

func TestDataSurvivesTheLossOfTheTargetUntilTheSourceIsRetired(t *testing.T) {
	scale.Gate(t)

	for name, mishap := range map[string]func(*site, string){
		"forgotten": func(s *site, _ string) { s.check(s.server().Forget(s.ctx, "w2")) },
		"cancelled": func(s *site, claim string) {
			time.Sleep(time.Minute)
			s.check(second(Cancel(s.ctx, s.server(), claim)))
		},
		"emptied": func(s *site, _ string) {
			s.check(os.RemoveAll(filepath.Join(s.dir, "w2/claims")), os.RemoveAll(filepath.Join(s.dir, "w2/volumes")))
			s.start("w2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			atEachMoment(t, 1, func(s *site, at moment, claim string, release func()) {
				if at.op == opRetire || at.op == opClean { // the target has the data, as any node has its own
					release()
					return
				}

				s.check(s.Node("w2").Close())
				release()
				mishap(s, claim)

				owner := map[Phase]string{Succeeded: "w2", Failed: "w1"}[s.awaitEnd().Phase]
				s.awaitRunning("db", owner)
				s.awaitData(owner, 2)
			})
		})
	}
}

func TestRetiredCopyComesBackIfTheTargetIsLost(t *testing.T) {
	atSite(t, smallCluster, func(s *site) {
		claim := s.deploy("db", "w1", "kept")
		trap := s.setTrap(moment{opRetire, false, "after"}) // of the first claim
		result := s.moveLater(claim, "w2")
		s.awaitTrap(trap)

		s.check(s.Node("w2").Close())
		s.check(s.server().Forget(s.ctx, "w2"))
		time.Sleep(5 * time.Second)
		close(trap.released)

		s.expectError(second(result()), ErrAbandoned, "the claims are on w1")
		s.awaitRunning("db", "w1")
		s.awaitData("w1", 2)
	})
}

func TestClaimIsDeletedAtEachStep(t *testing.T) {
	scale.Gate(t)

	atEachMoment(t, 1, func(s *site, _ moment, claim string, release func()) {
		n := s.server()
		s.check(second(n.Sets.Delete(s.ctx, "default/db")), second(n.Claims.Delete(s.ctx, claim)))
		time.Sleep(3 * time.Second)
		release()

		s.awaitEnd()
		s.await("the claim is gone", func() bool {
			return errors.Is(second(n.Claims.Get(s.ctx, claim)), raftstore.ErrNotFound)
		})

		s.await("only the other claim is left", func() bool { return len(s.listData("w1"))+len(s.listData("w2")) == 1 })
		if saved, err := VerifyBackup(s.backUp("default/kept-db-0", BackupOptions{})); err != nil || saved.Files != 2 {
			s.Errorf("the other claim has %+v, %v", saved, err)
		}
	})
}

func (s *site) restoreStore(backup *bytes.Buffer) {
	s.Helper()
	store := raftstore.Config{Name: "n1", Cluster: "cluster", Dir: filepath.Join(s.dir, "n1", "store")}
	s.check(s.Node("w1").Close(), s.Node("w2").Close(), s.Node("n1").Close(), os.RemoveAll(store.Dir))
	s.check(second(raftstore.Restore(store, backup)))
	s.start("n1")

	for _, name := range []string{"w1", "w2"} { // each stops once, when it learns of the restore
		n, err := s.Start(name)
		s.check(err)
		<-n.Done()
		s.start(name)
	}
}

// The pod checks that it never starts on a copy that lacks a row.
func TestStoreIsRestoredToEachStepOfAFinishedMove(t *testing.T) {
	scale.Gate(t)

	atEachMoment(t, 1, func(s *site, _ moment, claim string, release func()) {
		var backup bytes.Buffer
		s.check(second(s.server().Store.Backup(s.ctx, &backup)))
		release()
		s.expectMoved()

		s.restoreStore(&backup)
		s.awaitEnd()
		time.Sleep(10 * time.Second)

		s.check(second(Move(s.ctx, s.server(), claim, MoveOptions{To: "w2", Adopt: true})))
		s.expectOnly("w2", "w1")
	})
}

func TestStoreIsRestoredDuringEachStep(t *testing.T) {
	scale.Gate(t)

	atEachMoment(t, 1, func(s *site, at moment, claim string, release func()) {
		var backup bytes.Buffer
		s.check(second(s.server().Store.Backup(s.ctx, &backup)))
		s.restoreStore(&backup)
		release()

		owner := "w1"
		if at.isHandedOver() {
			owner = "w2"
		}

		s.awaitEnd()
		s.awaitRunning("db", owner)

		if at == (moment{opInstall, false, "after"}) { // the target's copy is stale by now
			s.check(os.MkdirAll(filepath.Join(s.dir, "w2/claims/default_data-db-0"), 0o755))
			_, err := Move(s.ctx, s.server(), claim, MoveOptions{To: "w2", Adopt: true})
			s.expectError(err, ErrNotEmpty, "w1 has data")
		}

		s.check(second(Move(s.ctx, s.server(), claim, MoveOptions{To: "w2"})))
		s.awaitRunning("db", "w2")
	})
}

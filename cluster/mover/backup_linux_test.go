package mover

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (s *site) backUp(claim string, opts BackupOptions) *bytes.Buffer {
	s.Helper()
	saved := new(bytes.Buffer)
	s.check(second(Backup(s.ctx, s.server(), claim, saved, opts)))
	if !IsBackup(bytes.NewReader(saved.Bytes())) {
		s.Error("the backup is taken for another program's archive")
	}
	return saved
}

func (s *site) restore(claim string, saved *bytes.Buffer, opts RestoreOptions) {
	s.Helper()
	s.check(second(Restore(s.ctx, s.server(), claim, bytes.NewReader(saved.Bytes()), opts)))
}

func TestBackupIsRestoredIntoNewClaimsOfEachClass(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		s.expectError(second(Backup(s.ctx, n, claim, io.Discard, BackupOptions{})), ErrInUse, "a pod uses")

		info, err := Backup(s.ctx, n, claim, io.Discard, BackupOptions{Live: true})
		if err != nil || info.Files != 2 || info.Bytes < bulkBytes {
			s.Errorf("%+v, %v", info, err)
		}

		s.scale("db", 0)
		saved, rows := s.backUp(claim, BackupOptions{}), s.database("db").rows
		s.withDatabase("copy-0", func(d *database) { d.rows = rows })

		s.check(second(n.Claims.Put(s.ctx, "default/data-copy-0", workload.Claim{})))
		s.check(second(n.Claims.Put(s.ctx, "default/kept-copy-0", workload.Claim{Class: "kept"})))
		s.restore("default/data-copy-0", saved, RestoreOptions{Node: "n1"})
		s.restore("default/kept-copy-0", saved, RestoreOptions{Node: "n1"})

		s.deploy("copy", "n1", "kept")
		s.awaitData("n1", 2)

		s.check(second(n.Claims.Put(s.ctx, "default/anywhere", workload.Claim{})))
		s.restore("default/anywhere", saved, RestoreOptions{})
	})
}

func TestRestoreDestroysNothingUnforcedOrFromABadBackup(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		whole := s.backUp(claim, BackupOptions{Live: true}).Bytes()
		force, errDisk := RestoreOptions{Force: true}, errors.New("the disk has failed")

		s.expectError(second(Restore(s.ctx, n, claim, bytes.NewReader(whole), RestoreOptions{})), ErrNotEmpty,
			"2 files")
		for _, length := range []int{0, len(whole) / 2, len(whole) - 1} {
			s.expectError(second(Restore(s.ctx, n, claim, bytes.NewReader(whole[:length]), force)), ErrDamaged, "")
		}

		failing := io.MultiReader(bytes.NewReader(whole[:bulkBytes/2]), iotest.ErrReader(errDisk))
		s.expectError(second(Restore(s.ctx, n, claim, failing, force)), errDisk, "")

		s.expectUntouched("db", "w1")
		s.awaitData("w1", 1)
	})
}

func TestRestoreLooksAgainWhenThePodsHaveStopped(t *testing.T) {
	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		saved := s.backUp(claim, BackupOptions{Live: true})
		s.check(second(n.Claims.Put(s.ctx, "default/data-late-0", workload.Claim{})))

		trap, result := s.setTrap(moment{opExtract, false, "amid"}), make(chan error)
		go func() { result <- second(Restore(s.ctx, n, "default/data-late-0", saved, RestoreOptions{Node: "w2"})) }()

		s.awaitTrap(trap)
		s.deploy("late", "w2")
		close(trap.released)

		s.expectError(<-result, ErrNotEmpty, "")
		s.awaitRunning("late", "w2")
	})
}

func TestForcedRestoreSurvivesACrashAtEachStep(t *testing.T) {
	scale.Gate(t)

	isSampled := scale.RaceSample(t, 5)
	for i, c := range []struct {
		at                     moment
		isHalfDone, isCanceled bool
	}{
		{at: moment{opReplace, false, "before"}},
		{at: moment{opReplace, false, "before"}, isHalfDone: true},
		{at: moment{opReplace, false, "before"}, isHalfDone: true, isCanceled: true},
		{at: moment{opReplace, false, "after"}},
		{at: moment{opClean, false, "before"}},
	} {
		if !isSampled(i) {
			continue
		}

		atSite(t, smallCluster, func(s *site) {
			claim, n := s.deploy("db", "w1"), s.server()
			s.scale("db", 0)
			saved, rows := s.backUp(claim, BackupOptions{}), s.database("db").rows
			s.scale("db", 1)

			trap := s.setTrap(c.at)
			go Restore(s.ctx, n, claim, saved, RestoreOptions{Force: true})
			s.awaitTrap(trap)
			s.check(s.Node("w1").Close())

			if !c.isCanceled {
				s.withDatabase("db-0", func(d *database) { d.rows = rows })
			}

			if place := (volume.Place{Claim: claim}); c.isHalfDone { // between the two renames
				stages, _ := filepath.Glob(filepath.Join(s.dir, "w1/claims/.transfer-*"))
				s.check(stage(stages[0]).notePlace(place))
				s.check(os.Rename(place.Dir(filepath.Join(s.dir, "w1")), stage(stages[0]).replaced()))
			}

			time.Sleep(time.Minute)
			if c.isCanceled {
				end, err := Cancel(s.ctx, n, claim)
				if err != nil || !strings.Contains(end.Message, "may have replaced the files") {
					s.Fatalf("%+v, %v", end, err)
				}
			}

			s.start("w1")
			s.awaitRunning("db", "w1")
			s.awaitData("w1", 1)
		})
	}
}

func TestLiveBackupOfAClaimThatMovesAwayFails(t *testing.T) {
	scale.Gate(t)

	atSite(t, smallCluster, func(s *site) {
		claim, n := s.deploy("db", "w1"), s.server()
		s.check(os.WriteFile(filepath.Join(s.dir, "w1/claims/default_data-db-0/a"), bytes.Repeat(bulk, 2), 0o600))

		saved, saving := io.Pipe()
		go func() { saving.CloseWithError(second(Backup(s.ctx, n, claim, saving, BackupOptions{Live: true}))) }()

		s.check(second(saved.Read(make([]byte, 1))))
		s.check(second(Move(s.ctx, n, claim, MoveOptions{To: "w2"})))
		s.expectError(second(io.Copy(io.Discard, saved)), ErrNoData, "")
	})
}

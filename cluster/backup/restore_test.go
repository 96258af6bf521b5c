package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *site) restore(name string, saved []byte, opts backup.RestoreOptions) (backup.Restored, error) {
	return backup.Restore(s.ctx(), s.config(name), bytes.NewReader(saved), opts)
}

func (s *site) expectLocked(name string, saved, key []byte) {
	s.Helper()
	s.expectNoChange(name, func() {
		_, err := s.restore(name, saved, backup.RestoreOptions{Key: key})
		locked, ok := errors.AsType[*backup.LockedError](err)
		if !ok || !slices.Equal(locked.Secrets, []string{secretKey}) || !errors.Is(err, state.ErrSecretLocked) {
			s.Fatalf("Restore returns %v", err)
		}

		for _, remedy := range []string{"secrets.key", "WithoutSecrets"} {
			if !strings.Contains(err.Error(), remedy) {
				s.Errorf("the error does not name %s: %v", remedy, err)
			}
		}
	})
}

func TestRestoreOnANewMachineTriesTheKeyFirst(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found()
		token := s.token(n1, cluster.WorkerRole)
		saved := s.backUp(n1)
		s.close("n1")

		s.expectLocked("new", saved, nil)
		s.expectLocked("new", saved, bytes.Repeat([]byte{1}, 32))

		_, err := s.restore("new", saved, backup.RestoreOptions{Key: s.keyOf("n1")})
		s.check(err)
		s.expectSecret(s.open("new", cluster.NewCluster))
		s.open("w1", token, "new") // so the CA is the backup's
	})
}

func TestRestoreOnAMachineThatHadAClusterOfItsOwn(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found()
		token := s.token(n1, cluster.WorkerRole)
		saved := s.backUp(n1)
		s.open("new", cluster.NewCluster)
		s.close("n1", "new")

		opts := backup.RestoreOptions{Key: s.keyOf("n1")}
		if _, err := s.restore("new", saved, opts); !errors.Is(err, backup.ErrHasStore) {
			t.Fatalf("Restore returns %v", err)
		}

		s.check(os.RemoveAll(s.path("new", "store")))
		s.expectLocked("new", saved, nil)

		_, err := s.restore("new", saved, opts)
		s.check(err)
		s.expectSecret(s.open("new", ""))
		s.open("w1", token, "new")
	})
}

func TestRestoreWithoutSecretsKeepsAllElse(t *testing.T) {
	atSite(t, func(s *site) {
		n1 := s.found()
		_, err := n1.Store.Put(s.ctx(), "/mine", []byte("kept"))
		s.check(err)
		saved := s.backUp(n1)
		s.close("n1")

		restored, err := s.restore("new", saved, backup.RestoreOptions{WithoutSecrets: true})
		if lost := restored.Lost; err != nil || !lost.Authority || !slices.Equal(lost.Secrets, []string{secretKey}) {
			t.Fatalf("Restore returns %+v, %v", restored, err)
		}

		n := s.open("new", cluster.NewCluster)
		if _, err := n.Secrets.Get(s.ctx(), secretKey); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the lost Secret gives %v", err)
		}

		_, err = n.Store.Get(s.ctx(), "/mine")
		s.check(err)
		s.putSecret(n)
		s.expectSecret(n)
	})
}

func TestRestoreRefusesBadInput(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found()
		s.open("w1", s.token(n1, cluster.WorkerRole), "n1")
		saved := s.backUp(n1)
		s.close("w1", "n1")

		if _, err := s.restore("w1", saved, backup.RestoreOptions{}); !errors.Is(err, backup.ErrWorker) {
			t.Errorf("on a worker: %v", err)
		}

		s.expectNoChange("new", func() {
			_, err := s.restore("new", saved, backup.RestoreOptions{Key: []byte("short")})
			if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != "Key" {
				t.Errorf("with a short key: %v", err)
			}

			if _, err := s.restore("new", saved[:len(saved)-1], backup.RestoreOptions{Key: s.keyOf("n1")}); err == nil {
				t.Error("a cut backup is restored")
			}
		})

		// A key from a vault stays off the disk.
		_, err := s.restore("new", saved, backup.RestoreOptions{OwnKey: s.keyOf("n1")})
		if _, missing := os.Stat(s.path("new", "secrets.key")); err != nil || missing == nil {
			t.Errorf("with OwnKey: %v; the key's file gives %v", err, missing)
		}
	})
}

func TestKeyOfAFormerServerOpensNoBackupAfterARotation(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found("n2", "n3")
		stolen := s.keyOf("n3")
		before := n1.Store.Revision()
		s.check(s.nodes["n3"].Shutdown(s.ctx()))

		for _, when := range []string{"has just stopped", "is lost"} {
			if err := n1.RotateKeys(s.ctx(), cluster.RotateOptions{}); !errors.Is(err, cluster.ErrNodeInUse) {
				t.Fatalf("when n3 %s, RotateKeys returns %v", when, err)
			}
			time.Sleep(2 * time.Minute)
		}

		s.check(n1.Forget(s.ctx(), "n3"))
		s.check(n1.RotateKeys(s.ctx(), cluster.RotateOptions{}))
		s.expectSecret(s.nodes["n2"])
		s.expectLocked("thief", s.backUp(n1), stolen)

		// A backup has the history too.
		_, err := n1.Secrets.Get(s.ctx(), secretKey, raftstore.AtRevision(before))
		if !errors.As(err, new(*raftstore.CompactedError)) {
			t.Errorf("the Secret's earlier version gives %v", err)
		}
	})
}

func (s *site) inspect(name string) backup.Recovered {
	s.Helper()
	described, err := backup.Recover(s.ctx(), s.config(name), backup.RecoverOptions{DryRun: true})
	s.check(err)
	return described
}

func TestRecoverMakesTheSurvivorTheOnlyServer(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1 := s.found("n2", "n3")
		worker := s.open("w1", s.token(n1, cluster.WorkerRole), "n1")
		recoverN2 := func() (backup.Recovered, error) {
			return backup.Recover(s.ctx(), s.config("n2"), backup.RecoverOptions{})
		}

		if _, err := recoverN2(); !errors.Is(err, raftstore.ErrDirInUse) {
			t.Fatalf("on a running node: %v", err)
		}

		s.close("n1", "n2")
		before := s.inspect("n2")
		if _, err := recoverN2(); !errors.Is(err, backup.ErrServersRun) || !strings.HasSuffix(err.Error(), ": n3") {
			t.Fatalf("while n3 runs: %v", err)
		}

		left, _ := filepath.Glob(s.path("n2", "store.*"))
		if after := s.inspect("n2"); !reflect.DeepEqual(before, after) || len(left) > 0 {
			t.Errorf("the refusal has changed %+v to %+v, and left %q", before, after, left)
		}

		s.close("n3")
		recovered, err := recoverN2()
		if err != nil || !slices.Equal(recovered.Others, []string{"n1", "n3"}) {
			t.Fatalf("Recover returns %+v, %v", recovered, err)
		}

		n2 := s.open("n2", "", "n1")
		s.expectSecret(n2)

		// The worker was only ever told of n1, which is gone.
		<-worker.Done()
		s.open("w1", "", "n1")

		s.check(os.RemoveAll(s.path("n3", "store")))
		s.open("n3", "", "n2")
		if voters := n2.Store.Stats().Voters; voters != 2 {
			t.Errorf("%d servers vote", voters)
		}
	})
}

func TestRecoverGoesOnAfterAnInterruption(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		s.found("n2")
		s.close("n1", "n2")

		// It has ended between its two renames.
		s.check(os.Rename(s.path("n2", "store"), s.path("n2", "store.before-recovery")))
		s.check(os.Mkdir(s.path("n2", "store.restoring"), 0o700))

		_, err := backup.Recover(s.ctx(), s.config("n2"), backup.RecoverOptions{})
		s.check(err)

		// A repetition keeps the way back.
		kept := s.readTree("n2/store.before-recovery")
		_, err = backup.Recover(s.ctx(), s.config("n2"), backup.RecoverOptions{})
		if err != nil || !reflect.DeepEqual(kept, s.readTree("n2/store.before-recovery")) {
			t.Errorf("the second call returns %v, or has replaced the old store", err)
		}

		s.expectSecret(s.open("n2", "", "n1"))
	})
}

func TestBackupOfAStoppedServerRestores(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		s.found("n2")
		s.close("n1", "n2")

		var saved bytes.Buffer
		info, err := backup.FromDir(s.config("n2"), &saved)
		if err != nil || info.Node != "n2" || info.Keys == 0 {
			t.Fatalf("FromDir returns %+v, %v", info, err)
		}

		_, err = s.restore("new", saved.Bytes(), backup.RestoreOptions{Key: s.keyOf("n2")})
		s.check(err)
		s.expectSecret(s.open("new", cluster.NewCluster))
	})
}

package scenarios

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// withStoringWorkers has one server, whose store can be restored, and the class "kept" for volumes with a row.
func withStoringWorkers(t *testing.T, test func(s *simulation, n *cluster.Node)) {
	onDisk := func(p *cluster.Parts) {
		if p.Store != nil {
			p.Store.FS = nil
		}
	}

	simulate(t, cluster.LocalConfig{
		Nodes:   1,
		Workers: 2,
		Node:    cluster.Config{Token: cluster.NewCluster, Tune: onDisk},
	}, func(s *simulation) {
		must(s.Node("n1").StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Retain: true}))(s.t)
		test(s, s.Node("n1"))
	})
}

// storeOn runs the pod db-0 with the plain claim data-db-0 and the volume of kept-db-0, and returns their directories.
func (s *simulation) storeOn(node string) map[string]string {
	set := databaseOn(node)
	set.Claims = append(set.Claims, workload.Claim{Name: "kept", Class: "kept", Size: 7})
	s.rollOut(s.Node("n1"), "default/db", set)
	time.Sleep(time.Second)
	return s.awaitRun(s.Node("n1"), "db-0").Volumes
}

func TestWorkerMakesAndDeletesItsStorage(t *testing.T) {
	scale.Gate(t)

	withStoringWorkers(t, func(s *simulation, n *cluster.Node) {
		dirs, v := s.storeOn("w1"), s.volumeOf(n, "kept-db-0")
		c := must(n.Claims.Get(s.ctx, "default/data-db-0"))(s.t).Value
		if len(dirs) != 2 || !c.Status.Provisioned || v.Status.Size != 7 {
			s.t.Fatalf("%v, %+v, %+v", dirs, c, v)
		}

		must(n.PersistentVolumes.Update(s.ctx, v.Name, func(v *workload.PersistentVolume) error {
			v.DeleteWithClaim = true
			return nil
		}))(s.t)

		must(n.Sets.Delete(s.ctx, "default/db"))(s.t)
		for claim, dir := range dirs {
			must(os.Stat(dir))(s.t)
			s.deletePodAndClaim(n, claim)
			if _, err := os.Stat(dir); err == nil {
				s.t.Errorf("%s stays", dir)
			}
		}

		if _, err := n.PersistentVolumes.Get(s.ctx, v.Name); err == nil {
			s.t.Error("the volume's row stays")
		}
	})
}

func TestWorkerTakesNoStorage(t *testing.T) {
	scale.Gate(t)

	withStoringWorkers(t, func(s *simulation, n *cluster.Node) {
		s.storeOn("w1")
		own, other, v := s.Node("w1"), s.Node("w2"), s.volumeOf(n, "kept-db-0")
		row := must(n.Store.Get(s.ctx, schema.Claims+"default/data-db-0"))(s.t)
		must(own.KV.Put(s.ctx, row.Key, row.Value, raftstore.IfRevision(row.Mod)))(s.t)

		expectDenial := func(_ uint64, err error) {
			s.t.Helper()
			if !errors.Is(err, raftstore.ErrDenied) {
				s.t.Errorf("%v; want ErrDenied", err)
			}
		}

		expectDenial(own.KV.Put(s.ctx, row.Key, row.Value))
		expectDenial(own.KV.Put(s.ctx, schema.Claims+"default/new", row.Value, raftstore.IfAbsent()))
		expectDenial(own.Claims.Delete(s.ctx, "default/data-db-0"))

		expectDenial(own.PersistentVolumes.Report(s.ctx, v.Name, func(v *workload.PersistentVolume) error {
			v.Secrets = map[string]string{"node-stage": "default/password"}
			return nil
		}))

		expectDenial(other.PersistentVolumes.Report(s.ctx, v.Name, func(v *workload.PersistentVolume) error {
			v.Status.Message = "mine"
			return nil
		}))

		must(n.Claims.Put(s.ctx, "default/waiting", workload.Claim{}))(s.t)
		check(s.t, errors.Join(other.Close(),
			os.MkdirAll(filepath.Join(other.Config().Dir, "claims", "default_waiting"), 0o755)))
		check(s.t, must(s.Start("w2"))(s.t).WaitReady(s.ctx))
		c := must(n.Claims.Get(s.ctx, "default/waiting"))(s.t).Value
		if c.Status.Node != "" || !hasEvent(s.Node("w2"), "Warning", "belongs to no claim on this node") {
			s.t.Errorf("the claim has %+v, or no warning names the directory", c.Status)
		}
	})
}

// restoreUnderWorkers restores n1 while its workers are off, and lets them learn of that, which stops them.
func (s *simulation) restoreUnderWorkers(backup *bytes.Buffer) *cluster.Node {
	store := raftstore.Config{Name: "n1", Cluster: "cluster", Dir: filepath.Join(s.Node("n1").Config().Dir, "store")}
	check(s.t, errors.Join(s.Node("w1").Close(), s.Node("w2").Close(), s.Node("n1").Close(), os.RemoveAll(store.Dir)))
	must(raftstore.Restore(store, backup))(s.t)
	check(s.t, must(s.Start("n1"))(s.t).WaitReady(s.ctx))
	for _, name := range []string{"w1", "w2"} {
		<-must(s.Start(name))(s.t).Done()
	}
	return s.Node("n1")
}

func TestWorkerBringsItsStorageToARestoredStore(t *testing.T) {
	scale.Gate(t)

	withStoringWorkers(t, func(s *simulation, n *cluster.Node) {
		var backup bytes.Buffer
		must(n.Store.Backup(s.ctx, &backup))(s.t)
		before := s.storeOn("w2")
		s.restoreUnderWorkers(&backup)
		must(s.Start("w1"))(s.t)
		must(s.Start("w2"))(s.t)

		after := s.storeOn("")
		for claim, dir := range before {
			if after[claim] != dir || !hasEvent(s.Node("w2"), "Warning", claim) {
				s.t.Errorf("%s had %s and has %s, or no warning names it", claim, dir, after[claim])
			}
		}
	})
}

func TestRestoreDoesNotReplayADeletionOnAWorker(t *testing.T) {
	scale.Gate(t)

	withStoringWorkers(t, func(s *simulation, n *cluster.Node) {
		const claim = "default/data-db-0"
		s.storeOn("w1")
		check(s.t, s.Node("w1").Close())
		must(n.Sets.Delete(s.ctx, "default/db"))(s.t)
		must(n.Claims.Delete(s.ctx, claim))(s.t)
		s.within(time.Minute, "nothing uses the claim", func() bool { return s.countPods(n) == 0 })
		var backup bytes.Buffer
		must(n.Store.Backup(s.ctx, &backup))(s.t)
		must(s.Start("w1"))(s.t)

		s.within(time.Minute, "the claim is gone", func() bool {
			_, err := n.Claims.Get(s.ctx, claim)
			return err != nil
		})

		dir := s.storeOn("w1")["data-db-0"]
		s.SetLatency("n1", 100*time.Millisecond)
		n = s.restoreUnderWorkers(&backup)

		// It has the backup's row, and has yet to object.
		must(must(s.Start("w1"))(s.t).Share.Claims.Get(s.ctx, claim))(s.t)
		s.Partition("w1")
		check(s.t, s.Node("w1").Close())
		must(s.Start("w1"))(s.t)
		time.Sleep(time.Minute)
		s.Heal()
		time.Sleep(time.Minute)
		if _, err := os.Stat(dir); err != nil || must(n.Claims.Get(s.ctx, claim))(s.t).Value.Status.Deleting {
			s.t.Errorf("the second claim is deleted: %v", err)
		}
	})
}

func TestWorkerSetsAsideWhatWasDeletedWithoutIt(t *testing.T) {
	scale.Gate(t)

	withStoringWorkers(t, func(s *simulation, n *cluster.Node) {
		dir := filepath.Join(s.Node("w1").Config().Dir, "claims")
		check(s.t, errors.Join(s.Node("w1").Close(), os.MkdirAll(filepath.Join(dir, "default_c399"), 0o755)))
		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			for i := 100; i < 400; i++ { // more than one reply has
				tx.Put(schema.AbandonedKey("w1", fmt.Sprint("default/c", i)), []byte(n.Store.Stats().Cluster))
			}
			return nil
		}))(s.t)

		check(s.t, must(s.Start("w1"))(s.t).WaitReady(s.ctx))
		aside := must(filepath.Glob(filepath.Join(dir, "deleted", "default_c399.*")))(s.t)

		notes := must(n.Store.Count(s.ctx, raftstore.Range{Prefix: schema.Abandoned}))(s.t)
		if notes > 0 || len(aside) != 1 {
			s.t.Errorf("%d notes stay, and %v is set aside", notes, aside)
		}
	})
}

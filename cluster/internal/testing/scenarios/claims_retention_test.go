package scenarios

import (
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

func retainClaim(t *testing.T, n *cluster.Node, key string) {
	must(n.Store.Update(t.Context(), func(tx *raftstore.Tx) error {
		return n.Claims.SetReclaimPolicyTx(tx, key, workload.ReclaimRetain)
	}))(t)
}

func TestRetainedDirectoryKeepsItsFilesUntilItsVolumeIsDeleted(t *testing.T) {
	scale.Gate(t)

	const key = "default/a"
	for name, protect := range map[string]func(*testing.T, *cluster.Node){
		"by its policy": func(t *testing.T, n *cluster.Node) { retainClaim(t, n, key) },
		"by a change of its class": func(t *testing.T, n *cluster.Node) {
			must(n.StorageClasses.Put(t.Context(), "kept", workload.StorageClass{Retain: true}))(t)
		},
		"after its deletion": func(t *testing.T, n *cluster.Node) {
			must(n.Claims.Delete(t.Context(), key))(t)
			retainClaim(t, n, key)
		},
		"from an earlier server": func(t *testing.T, n *cluster.Node) {
			retainClaim(t, n, key)
			rows := schema.Unchecked[workload.Claim](n.Store, schema.Claims)
			must(rows.Update(t.Context(), key, func(c *workload.Claim) error {
				c.Status.Deleting = true
				return nil
			}))(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
				must(n.StorageClasses.Put(s.ctx, "kept", workload.StorageClass{}))(s.t)
				must(n.Claims.Put(s.ctx, key, workload.Claim{Class: "kept"}))(s.t)
				file := filepath.Join(s.runWithClaims(n, "a", "a").Volumes["a"], "work")
				check(s.t, os.WriteFile(file, nil, 0o644))

				protect(s.t, n)
				must(n.Claims.Delete(s.ctx, key))(s.t)
				time.Sleep(5 * time.Second)
				must(os.Stat(file))(s.t) // its pod still runs
				s.deletePodAndClaim(n, "a")
				time.Sleep(5 * time.Second)

				volume := schema.DirectoryVolume(key)
				must(n.Claims.Put(s.ctx, key, workload.Claim{Volume: volume}))(s.t)
				moved := filepath.Join(s.runWithClaims(n, "a", "a").Volumes["a"], "work")
				must(os.Stat(moved))(s.t)

				must(n.PersistentVolumes.Update(s.ctx, volume, func(v *workload.PersistentVolume) error {
					v.DeleteWithClaim = true
					return nil
				}))(s.t)
				s.deletePodAndClaim(n, "a")
				time.Sleep(5 * time.Second)

				for _, path := range []string{file, moved} {
					if _, err := os.Stat(path); err == nil {
						s.t.Errorf("%s is left", path)
					}
				}
			})
		})
	}
}

func TestRestoreFindsADirectoryThatWasRetainedSince(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		const key = "default/data-later-0"
		n := s.nodes["n1"]
		s.rollOut(n, "default/later", databaseOn("n3"))
		backup := s.backUp()

		retainClaim(s.t, n, key)
		s.deleteDatabase("later")
		retained := must(n.PersistentVolumes.Get(s.ctx, schema.DirectoryVolume(key)))(t).Value
		before := s.readRows(retained)

		s.restoreOnFirstNode(backup)
		s.open("n2")
		s.open("n3")

		v := s.volumeOf(s.nodes["n1"], "data-later-0")
		if v.Handle != retained.Handle || v.DeleteWithClaim || before == "" || len(s.readRows(v)) < len(before) {
			t.Errorf("the claim has %+v with %q, and had %q", v, s.readRows(v), before)
		}
	})
}

func TestRetainedEphemeralDirectoryOutlastsItsRow(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		const key = "default/a-scratch"
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/a", withScratch(workload.Pod{})))(s.t)
		file := filepath.Join(s.awaitRun(n, "a").VolumeDir("scratch"), "work")
		check(s.t, os.WriteFile(file, nil, 0o600))

		retainClaim(s.t, n, key)
		time.Sleep(time.Minute)

		// A restored store lacks both rows.
		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			tx.Delete(schema.Pods + "default/a")
			tx.Delete(schema.Claims + key)
			return nil
		}))(s.t)

		time.Sleep(2 * time.Minute)
		must(os.Stat(file))(s.t)
	})
}

func TestRestoreKeepsAPolicyThatIsNewerThanItsBackup(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n := s.nodes["n1"]
		claimOf := func(name string) string { return "default/data-" + name + "-0" }
		s.rollOut(n, "default/kept", databaseOn("n3"))
		s.rollOut(n, "default/reverted", databaseOn("n3"))
		backup := s.backUp()
		s.rollOut(n, "default/later", databaseOn("n3"))

		wantsData := map[string]bool{"kept": true, "later": true, "reverted": false}
		for name := range wantsData {
			retainClaim(s.t, n, claimOf(name))
		}
		time.Sleep(time.Second)
		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			return n.Claims.SetReclaimPolicyTx(tx, claimOf("reverted"), workload.ReclaimDelete)
		}))(s.t)
		time.Sleep(time.Second)

		s.restoreOnFirstNode(backup)
		s.open("n2")
		s.open("n3")

		for name, want := range wantsData {
			s.deleteDatabase(name)
			row, err := s.nodes["n1"].PersistentVolumes.Get(s.ctx, schema.DirectoryVolume(claimOf(name)))
			if hasData := err == nil && s.readRows(row.Value) != ""; hasData != want {
				s.t.Errorf("the deleted claim of %s has its data: %v; want %v", name, hasData, want)
			}
		}

		if marks, _ := os.ReadDir(s.path("n3", "claims", "retain")); len(marks) > 0 {
			s.t.Errorf("the marks %v are left", marks)
		}
	})
}

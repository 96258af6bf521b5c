package scenarios

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// putRetainingClass makes new claims get a volume with a row of its own.
func (s *site) putRetainingClass() {
	must(s.nodes["n1"].StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Default: true, Retain: true}))(s.t)
}

func (s *site) readRows(v workload.PersistentVolume) string {
	text, _ := os.ReadFile(s.path(v.Node, "volumes", v.Handle, "fs", "data", "rows"))
	return string(text)
}

// deleteDatabase deletes the set of databaseOn with its claim.
func (s *site) deleteDatabase(name string) {
	n, claim := s.nodes["n1"], "default/data-"+name+"-0"
	must(n.Sets.Delete(s.ctx, "default/"+name))(s.t)
	must(n.Claims.Delete(s.ctx, claim))(s.t)
	s.within(siteFailover, "the claim is gone", func() bool { _, err := n.Claims.Get(s.ctx, claim); return err != nil })
	time.Sleep(time.Second)
}

func (s *site) updateVolume(name string, change func(*workload.PersistentVolume)) {
	must(s.nodes["n1"].PersistentVolumes.Update(s.ctx, name, func(v *workload.PersistentVolume) error {
		change(v)
		return nil
	}))(s.t)
}

func TestRunbookVolumesThatTheStoreLacks(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		s.putRetainingClass()
		backup, n := s.backUp(), s.nodes["n1"]
		made := map[string]workload.PersistentVolume{}
		for _, name := range []string{"later", "released", "removed"} {
			s.rollOut(n, "default/"+name, databaseOn("n3"))
			made[name] = s.volumeOf(n, "data-"+name+"-0")
		}

		s.deleteDatabase("released")
		s.deleteDatabase("removed")
		must(n.PersistentVolumes.Delete(s.ctx, made["removed"].Name))(t)
		time.Sleep(time.Second)
		check(t, os.CopyFS(s.path("n3", "volumes", "a-copy"), os.DirFS(s.path("n3", "volumes", made["later"].Handle))))

		s.restoreOnFirstNode(backup)
		n = s.nodes["n1"]
		must(n.Sets.Put(s.ctx, "default/later", databaseOn("")))(t) // as a program does when it starts
		time.Sleep(5 * time.Second)
		s.open("n2", "n3")
		s.expectServing(7)

		v := s.volumeOf(n, "data-later-0")
		if v.Name != made["later"].Name || s.readRows(v) != "++" || !hasEvent(s.nodes["n3"], "Warning", v.Name) {
			t.Errorf("the claim has %+v with %q", v, s.readRows(v))
		}

		if v := must(n.PersistentVolumes.Get(s.ctx,
			made["released"].Name))(t).Value; v.Status.Phase != workload.VolumeReleased {
			t.Errorf("the volume of a deleted claim is %s", v.Status.Phase)
		}
		if _, err := n.PersistentVolumes.Get(s.ctx, made["removed"].Name); err == nil ||
			s.readRows(made["removed"]) != "+" {
			t.Error("a row that was deleted is back, or its data is gone")
		}
	})
}

func TestRestoreGivesAVolumeToNoOtherClaimThanItsLast(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n := s.nodes["n1"]
		check(t, os.MkdirAll(s.path("n3", "volumes", "disk", "fs", "data"), 0o755))
		must(n.PersistentVolumes.Put(s.ctx, "disk", workload.PersistentVolume{
			Class:  "local-directory",
			Size:   1,
			Driver: workload.DirectoryDriver,
			Handle: "disk",
			Node:   "n3",
		}))(t)

		backup := s.backUp()
		s.rollOut(n, "default/later", databaseOn(""))
		time.Sleep(time.Second)

		s.restoreOnFirstNode(backup)
		n = s.nodes["n1"]
		must(n.Sets.Put(s.ctx, "default/other", databaseOn("")))(t)

		s.within(2*siteFailover, "a leader has made its claim", func() bool {
			_, err := n.Claims.Get(s.ctx, "default/data-other-0")
			return err == nil
		})

		time.Sleep(time.Second)
		s.open("n2", "n3")
		s.expectServing(7)
		s.rollOut(n, "default/later", databaseOn(""))
		if v := s.volumeOf(n, "data-later-0"); v.Name != "disk" || s.readRows(v) != "++" {
			t.Errorf("the claim has %+v with %q", v, s.readRows(v))
		}
	})
}

func TestRestoreDoesNotDeleteAVolumeThatWasSavedSince(t *testing.T) {
	scale.Gate(t)

	for _, isClaimGone := range []bool{false, true} { // by the time that the volume's node joins
		atSite(t, func(s *site) {
			s.putRetainingClass()
			n := s.nodes["n1"]
			s.rollOut(n, "default/later", databaseOn("n3"))
			v := s.volumeOf(n, "data-later-0")
			s.updateVolume(v.Name, func(v *workload.PersistentVolume) { v.DeleteWithClaim = true })
			must(n.Claims.Delete(s.ctx, v.Status.Claim))(t) // it stays Deleting while its pod runs
			backup := s.backUp()
			s.updateVolume(v.Name, func(v *workload.PersistentVolume) { v.DeleteWithClaim = false })
			s.deleteDatabase("later")

			s.restoreOnFirstNode(backup)
			s.open("n2")
			if isClaimGone {
				s.within(2*siteFailover, "n3 is lost", func() bool {
					return s.nodeStatus(s.nodes["n1"], "n3").State == cluster.Lost
				})
				s.deleteDatabase("later")
			}

			s.open("n3")
			s.deleteDatabase("later")

			row, err := s.nodes["n1"].PersistentVolumes.Get(s.ctx, v.Name)
			if row.Value.Status.Phase != workload.VolumeReleased || s.readRows(v) == "" ||
				hasEvent(s.nodes["n3"], "Warning", "deletion of a volume is called off") != isClaimGone {
				t.Errorf("the volume is %+v with %q: %v", row.Value, s.readRows(v), err)
			}
		})
	}
}

func TestClaimMadeAgainGetsItsRetainedVolumeByNamingIt(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		must(n.StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Default: true, Retain: true}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{}))(s.t)
		first, v := s.runWithClaims(n, "a", "a"), s.volumeOf(n, "a")
		s.deletePodAndClaim(n, "a")

		must(n.Claims.Put(s.ctx, "default/b", workload.Claim{Volume: v.Name}))(s.t)
		must(n.Pods.Put(s.ctx, "default/b", workload.Pod{Claims: []string{"b"}}))(s.t)
		s.expectPodWaits(n, "b", "is Released, for the claim default/a")
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Volume: v.Name}))(s.t)
		if again := s.runWithClaims(n, "a", "a"); again.Volumes["a"] != first.Volumes["a"] {
			t.Errorf("the claim has %v, and had %v", again.Volumes, first.Volumes)
		}
	})
}

func TestStorageHasOneRow(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		put := func(name, driver, node string) error {
			_, err := n.PersistentVolumes.Put(s.ctx, name, workload.PersistentVolume{
				Size:   1,
				Driver: driver,
				Handle: "h",
				Node:   node,
			})
			return err
		}

		for range 2 {
			check(t, put("a", workload.DirectoryDriver, "n1"))
			check(t, put("b", workload.DirectoryDriver, "n2"))
			check(t, put("c", "disks.example.com", ""))
			check(t, put("d", "tapes.example.com", ""))
		}

		expectFieldError(t, put("e", workload.LoopDriver, "n1"), "handle")
		expectFieldError(t, put("b", workload.DirectoryDriver, "n1"), "handle")
		expectFieldError(t, put("e", "disks.example.com", "n2"), "handle")
	})
}

func TestVolumeOfALostNodeIsDeletedWhenThatIsBack(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Default: true, Retain: true}))(s.t)
		s.rollOut(n, "default/db", databaseOn("n3"))

		old, v := s.runs()[0].Volumes["data-db-0"], s.volumeOf(n, "data-db-0")
		must(n.PersistentVolumes.Update(s.ctx, v.Name, func(v *workload.PersistentVolume) error {
			v.DeleteWithClaim = true
			return nil
		}))(s.t)

		s.Partition("n3")
		must(n.Sets.Delete(s.ctx, "default/db"))(s.t)
		s.deletePodAndClaim(n, "data-db-0")
		s.rollOut(n, "default/db", databaseOn(""))
		must(os.Stat(old))(s.t) // its pod runs on
		s.Heal()

		s.within(time.Minute, "the old volume is gone", func() bool {
			_, err := n.PersistentVolumes.Get(s.ctx, v.Name)
			return err != nil
		})

		now := s.awaitRun(n, "db-0").Volumes["data-db-0"]
		if _, err := os.Stat(filepath.Dir(old)); err == nil || strings.Contains(now, v.Name) {
			t.Errorf("the old directory stays, or the pod has it: %s", now)
		}

		must(os.Stat(now))(s.t)
	})
}

package csi_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"google.golang.org/grpc/codes"
)

func (l *lab) backUp() *bytes.Buffer {
	var backup bytes.Buffer
	l.check(l.n.Store.Backup(l.ctx, &backup))
	return &backup
}

// restore opens only n1. What is mounted stays so.
func (l *lab) restore(backup *bytes.Buffer) {
	for _, name := range slices.Concat(l.servers, l.workers) {
		l.check(0, l.Node(name).Close())
		l.check(0, os.RemoveAll(filepath.Join(l.Node(name).Config().Dir, "store")))
	}
	store := raftstore.Config{Name: "n1", Cluster: "cluster", Dir: filepath.Join(l.n.Config().Dir, "store")}
	_, err := raftstore.Restore(store, backup)
	l.check(0, err)
	l.open("n1")
	l.n = l.Node("n1")
}

func (l *lab) open(names ...string) {
	for _, name := range names {
		n, err := l.Start(name)
		l.check(0, err)
		if err = n.WaitReady(l.ctx); errors.Is(err, raftstore.ErrCluster) && n.Store == nil {
			// A worker has learnt of the restore.
			<-n.Done()
			l.open(name)
			continue
		}
		l.check(0, err)
	}
}

// reboot is for a node that is closed.
func (l *lab) reboot(node string) {
	dirs, _ := filepath.Glob(filepath.Join(l.Node(node).Config().Dir, "csi", "*"))
	for _, dir := range dirs {
		r, err := volume.ReadRecord(dir)
		l.check(0, err)
		r.Boot = "earlier"
		l.check(0, volume.WriteRecord(dir, r))
		notes, _ := filepath.Glob(filepath.Join(dir, "pods", "*", "boot"))
		for _, note := range notes {
			l.check(0, os.WriteFile(note, []byte(r.Boot), 0o600))
		}
	}

	l.loseMounts(node)
}

func (l *lab) loseMounts(node string) {
	l.locked(func() {
		for _, d := range l.disks {
			for path := range d.published[node] {
				os.Remove(path)
			}
			delete(d.published, node)
			delete(d.staged, node)
		}
	})
}

func TestVolumeThatMovedAfterTheBackupIsNotMountedTwice(t *testing.T) {
	scale.Gate(t)

	for _, cannotAttach := range []bool{false, true} {
		simulate(t, func(a *array) { a.cannotAttach, a.storesOnDisk = cannotAttach, true }, func(l *lab) {
			l.putDatabase("n2")
			l.awaitDatabase("n2")
			backup := l.backUp()
			l.moveDatabase("n3")
			l.restore(backup)
			l.open("n2", "n4")

			l.await("the pod waits for n3", func() bool {
				return strings.Contains(l.pod("db-0").Message, "waits for node n3")
			})

			l.open("n3")
			l.awaitDatabase("n2")
			l.deleteAll()
			if l.countCalls("forced") > 0 {
				t.Error("the volume was detached while it was mounted")
			}
		})
	}
}

func TestMountFromBeforeARebootIsNotTrustedAfterARestore(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.cannotAttach, a.storesOnDisk = true, true }, func(l *lab) {
		l.putDatabase("n4")
		l.awaitDatabase("n4")
		backup := l.backUp()
		l.putDatabase("n3")
		l.check(0, l.Node("n4").Close())
		l.reboot("n4")
		time.Sleep(15 * time.Second)
		l.check(0, l.n.Forget(l.ctx, "n4"))
		l.awaitDatabase("n3")
		l.restore(backup)
		l.open("n2", "n4")
		time.Sleep(15 * time.Second)
		l.open("n3")
		l.awaitDatabase("n4")
	})
}

func TestMountThatTheBackupHasStays(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.storesOnDisk = true }, func(l *lab) {
		l.putDatabase("n2")
		l.awaitDatabase("n2")
		l.restore(l.backUp())
		l.open("n2")
		l.await("the pod runs before the other nodes are back", func() bool { return l.readLog() == "n2 n2 " })
		l.open("n3", "n4")
		time.Sleep(time.Minute)
		if l.countCalls("Unpublish") > 0 {
			t.Error("the volume was taken from its pod")
		}
	})
}

func TestMountedVolumeThatTheBackupLacksGoesToItsClaim(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.storesOnDisk = true }, func(l *lab) {
		l.check(l.n.StorageClasses.Update(l.ctx, "disks", func(c *workload.StorageClass) error {
			c.Immediate = true
			return nil
		}))

		backup := l.backUp()
		l.putDatabase("n3")
		l.awaitDatabase("n3")
		l.restore(backup)
		l.putDatabase("n2")
		time.Sleep(10 * time.Second)
		l.open("n2", "n3", "n4")
		l.awaitDatabase("n2")
		if log := l.readLog(); log != "n3 n2 " || l.countCalls("CreateVolume") != 1 || l.countCalls("forced") > 0 {
			t.Errorf("the volume has %q", log)
		}
	})
}

func TestMountedVolumeKeepsARetainThatIsNewerThanTheBackup(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.storesOnDisk = true }, func(l *lab) {
		l.putDatabase("n2")
		l.awaitDatabase("n2")
		name, backup := l.volume().Name, l.backUp()
		l.check(l.n.Store.Update(l.ctx, func(tx *raftstore.Tx) error {
			return l.n.Claims.SetReclaimPolicyTx(tx, claimKey, workload.ReclaimRetain)
		}))
		time.Sleep(time.Second)

		l.restore(backup)
		l.open("n2", "n3", "n4")
		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.check(l.n.Claims.Delete(l.ctx, claimKey))
		time.Sleep(time.Minute)

		row, err := l.n.PersistentVolumes.Get(l.ctx, name)
		if row.Value.Status.Phase != workload.VolumeReleased || l.countCalls("DeleteVolume") > 0 {
			t.Errorf("the volume is %+v, %v", row.Value, err)
		}
	})
}

func TestVolumeIsMountedAgainAfterAReboot(t *testing.T) {
	scale.Gate(t)

	simulate(t, nil, func(l *lab) {
		l.putDatabase("n4")
		l.awaitDatabase("n4")
		l.check(0, l.Node("n4").Close())
		l.reboot("n4")
		l.open("n4")
		l.await("the pod runs again", func() bool { return l.readLog() == "n4 n4 " })
		l.deleteAll()
	})
}

func TestVolumeOfADeletedClaimIsNotHeldByThePodOfTheNext(t *testing.T) {
	simulate(t, nil, func(l *lab) {
		l.putDatabase("n2")
		l.awaitDatabase("n2")
		old := l.volume()
		l.locked(func() { l.fault = failOnly("DeleteVolume") })
		l.check(l.n.Claims.Delete(l.ctx, claimKey))
		l.check(l.n.Pods.Delete(l.ctx, "default/db-0"))

		l.await("the claim has a new volume", func() bool {
			return l.volume().Handle != "" && l.volume().Name != old.Name && l.pod("db-0").Ready
		})

		l.check(l.n.PersistentVolumes.Report(l.ctx, old.Name, func(v *workload.PersistentVolume) error {
			// As if n2 were slow to let go.
			v.Status.Attachments = []workload.VolumeAttachment{
				{Node: "n2", NodeID: "id-n2", Attached: true, InUse: true},
			}
			return nil
		}))

		l.locked(func() { l.fault = nil })
		l.await("the old volume is gone", func() bool {
			_, err := l.n.PersistentVolumes.Get(l.ctx, old.Name)
			return err != nil
		})

		if log := l.readLog(); log != "n2 " {
			t.Errorf("the new volume has %q", log)
		}
	})
}

func failOnly(failing string) func(string) (codes.Code, bool) {
	return func(method string) (codes.Code, bool) {
		if method == failing {
			return codes.Unavailable, false
		}
		return codes.OK, true
	}
}

// Each call takes effect, and the node that has made it is cut off before it can store that.
func TestNewControllerGoesOnInTheMiddleOfEachStep(t *testing.T) {
	scale.Gate(t)

	for _, step := range []string{
		"CreateVolume", "ControllerPublishVolume", "ControllerExpandVolume", "ControllerUnpublishVolume",
		"DeleteVolume",
	} {
		simulate(t, func(a *array) { a.controllers = []string{"n2", "n3"} }, func(l *lab) {
			cutOff := ""
			l.locked(func() {
				l.called = func(node, method string) {
					if method == step && cutOff == "" {
						cutOff = node
						l.Partition(node)
					}
				}
			})

			l.putDatabase("n4")
			l.awaitDatabase("n4")
			l.resize(200)
			l.awaitSize(200)
			l.moveDatabase("n1")
			if log := l.readLog(); log != "n4 n1 " {
				t.Errorf("%s: the volume has %q", step, log)
			}

			l.deleteAll()
			l.locked(func() { l.require(cutOff != "", "%s was never called", step) })
			l.Heal()
			if l.countCalls("forced") > 0 {
				t.Errorf("%s: the volume was detached while it was mounted", step)
			}
		})
	}
}

package container_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// startWithOwnMounts starts the node's program as systemd does with PrivateTmp, so that the keeper does not see what it
// mounts.
func (m *machine) startWithOwnMounts() {
	check(overlay.OnThread(func() error {
		check(errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")))
		m.start()
		return nil
	}))
}

func userOfClaim(claim string) workload.Pod {
	return workload.Pod{
		Security: workload.Security{User: new(1000), FSGroup: new(2000)}, Claims: []string{claim},
		Mounts: []workload.Mount{{Volume: claim, Path: "/all"}, {Volume: claim, Path: "/db", SubPath: "a/b"}},
	}
}

func TestClaimOfAnEnforcedSize(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		needIsolation(m.T, "mkfs.ext4")
		m.require(!userns.Current().Nested && unix.Access("/dev/loop-control", unix.W_OK) == nil,
			"root and loop devices")
		m.start()
		m.put("bystander", idle, workload.Pod{})
		m.awaitPod("bystander", isReady)
		keeper := m.keeper()
		m.stop(unix.SIGTERM)
		check(os.RemoveAll(m.Dir + "/node")) // or the scheduler would wait for the lease of the last program
		m.startWithOwnMounts()

		m.ok(m.Claims.Put(m.ctx(), "default/data", workload.Claim{Class: workload.SizedClass, Size: 16 << 20}))
		m.put("writer",
			"echo rows >/db/table; stat -c '%u %g' /all/a/b/table; head -c 20000000 /dev/zero 2>&- >/db/big || echo full; rm /db/big; touch /shared/written"+
				idle, userOfClaim("data"))
		m.awaitFile("written")
		m.awaitLog("writer", "1000 2000\nfull\n")
		m.equal("the keeper", m.keeper(), keeper)
		m.put("later", idle, workload.Pod{}) // it starts while the volume is mounted, and must not keep that busy
		m.awaitPod("later", isReady)
		m.remove("writer")
		images := must(filepath.Glob(m.Dir + "/node/volumes/*"))
		m.await("the loop device to be free", func() bool { return len(images) == 1 && !hasLoopDevice(images[0]) })

		reader := userOfClaim("data")
		reader.Security = workload.Security{User: new(1234), FSGroup: new(3000)}
		m.run("reader", "echo more >>/db/table; cat /db/table; stat -c %g /db/table", reader, "rows\nmore\n3000\n")
		m.remove("reader")
		m.ok(m.Claims.Delete(m.ctx(), "default/data"))
		m.await("the end of the volume", func() bool { return len(must(filepath.Glob(m.Dir+"/node/volumes/*"))) == 0 })
	})
}

// hasLoopDevice reports whether one has a file in a directory of that name.
func hasLoopDevice(dir string) bool {
	for _, file := range must(filepath.Glob("/sys/block/loop*/loop/backing_file")) {
		if text, _ := os.ReadFile(file); filepath.Base(filepath.Dir(string(text))) == filepath.Base(dir) {
			return true
		}
	}
	return false
}

// The test is the driver: it mounts a volume while the keeper runs, and must be able to unmount it after the pod.
func TestVolumeThatADriverMountsLater(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(ownsNamespaces() && hasUsers(), "the right to mount, and further IDs of users")
		m.start()
		m.put("bystander", idle, workload.Pod{})
		m.awaitPod("bystander", isReady)

		provide := func(name string) {
			m.ok(m.PersistentVolumes.Put(m.ctx(), name, workload.PersistentVolume{
				Size:  1 << 20,
				Path:  m.Dir + "/" + name,
				Claim: "default/" + name,
			}))
			m.ok(m.Claims.Put(m.ctx(), "default/"+name, workload.Claim{}))
		}

		for name, flags := range map[string]uintptr{"disk": 0, "read-only": unix.MS_RDONLY} {
			check(errors.Join(os.Mkdir(m.Dir+"/"+name, 0o755),
				unix.Mount("tmpfs", m.Dir+"/"+name, "tmpfs", flags, "mode=2775,gid=2000")))
			defer unix.Unmount(m.Dir+"/"+name, unix.MNT_DETACH)
			provide(name)
		}

		m.run("writer", "echo rows >/db/table; stat -c %g /all/a/b/table", userOfClaim("disk"), "2000\n")
		m.equal("the driver's file", string(must(os.ReadFile(m.Dir+"/disk/a/b/table"))), "rows\n")
		m.remove("writer")
		m.ok(nil, unix.Unmount(m.Dir+"/disk", 0))
		m.equal("what lies below the mount", len(must(os.ReadDir(m.Dir+"/disk"))), 0)

		check(os.WriteFile(m.Dir+"/file", []byte("text\n"), 0o644))
		provide("file")
		reader := workload.Pod{
			Claims: []string{"read-only", "file"},
			Mounts: []workload.Mount{{Volume: "read-only", Path: "/v"}, {Volume: "file", Path: "/f"}},
		}
		m.run("reader", "touch /v/x 2>&- || echo read-only; cat /f; stat -c %a /f", reader, "read-only\ntext\n644\n")
	})
}

func TestFSGroupLeavesAPathAlone(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasUsers(), "further IDs of users")
		m.start()
		for _, name := range []string{"used", "empty"} {
			check(os.Mkdir(m.Dir+"/"+name, 0o700))
			m.ok(m.PersistentVolumes.Put(m.ctx(), name, workload.PersistentVolume{
				Size:  1 << 20,
				Path:  m.Dir + "/" + name,
				Claim: "default/" + name,
			}))
			m.ok(m.Claims.Put(m.ctx(), "default/"+name, workload.Claim{}))
		}

		check(os.WriteFile(m.Dir+"/used/key", nil, 0o600))
		m.ok(m.Claims.Put(m.ctx(), "default/own", workload.Claim{}))
		m.run("a", "stat -c '%g %a' /used /used/key /empty /own", workload.Pod{
			Security: workload.Security{FSGroup: new(2000)}, Claims: []string{"used", "empty", "own"},
			Volumes: []workload.Volume{{Name: "keys", Claim: "used"}},
			Mounts: []workload.Mount{
				{Volume: "keys", Path: "/used"},
				{Volume: "empty", Path: "/empty", Propagation: "HostToContainer"},
				{Volume: "own", Path: "/own"},
			},
		}, "0 700\n0 600\n0 700\n2000 2777\n")
	})
}

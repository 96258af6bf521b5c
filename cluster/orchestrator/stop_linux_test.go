package orchestrator_test

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// runDiaryPod starts a pod on s1 that notes in its claim each run of its init container, hook and handler of SIGTERM.
// The claim is a sized volume where the kernel has loop devices.
func (m *machine) runDiaryPod() {
	m.t.Helper()
	m.pushBusybox()
	token := m.succeeds("orchestrator token login", "")

	class := ""
	if _, err := os.Stat("/dev/loop-control"); err == nil {
		class = `"storageClassName": "` + workload.SizedClass + `",`
	}
	m.postJSON(token, "persistentvolumeclaims", `{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
		"metadata": {"name": "data"},
		"spec": {`+class+` "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}}`)

	const common = `"image": "registry.cluster.local/busybox:1", "workingDir": "/data",
		"volumeMounts": [{"name": "data", "mountPath": "/data"}]`
	m.postJSON(token, "pods", `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": {
		"nodeSelector": {"kubernetes.io/hostname": "s1"}, "restartPolicy": "OnFailure",
		"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
		"initContainers": [{"name": "init", `+common+`, "command": ["sh", "-c", "echo init >>diary"]}],
		"containers": [{"name": "db", `+common+`,
			"lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", "echo hook >>diary"]}}},
			"command": ["sh", "-c",
				"trap \"echo term >>diary; exit 0\" TERM; echo ran >>diary; echo up; busybox httpd -f & wait"]}]}}`)
	m.awaitDiary("/var/lib/orchestrator", 0)
}

// awaitDiary waits until the pod runs in a directory, and has been stopped in good order so many times.
func (m *machine) awaitDiary(dir string, stops int) {
	m.t.Helper()
	want := "[" + strings.Repeat("init ran hook term ", stops) + "init ran]"
	m.awaits(`echo "[$(find `+dir+` -name diary | xargs cat | xargs)]"`, want)
}

func TestRunbookStopANodeWithItsContainers(t *testing.T) {
	skipUnlessLong(t)
	machines := bootMachines(t, "s1", "s2")
	s1, s2 := machines[0], machines[1]
	before := s1.prepareForUninstall()
	formCluster(s1, s2)
	s1.runDiaryPod()

	states := []func(){
		func() {},
		s1.stopUnit,
		func() { s1.check(s1.node.Signal(syscall.SIGSTOP)) },
		s2.stopUnit, // no majority
	}
	for i, enterState := range states {
		enterState()
		book := openRunbook(t, runbooksPage, "Stop a node with its containers", s1)
		book.followBlock()
		s1.succeeds("orchestrator stop", "is stopped")

		for _, line := range s1.describe() {
			if !slices.Contains(before, line) && !strings.HasPrefix(line, "/var/lib/") {
				t.Errorf("state %d has left: %s", i, line)
			}
		}
		s1.fails("grep /var/lib/orchestrator /proc/self/mounts", "")
		s1.fails("ls -l /proc/[0-9]*/fd /proc/[0-9]*/cwd | grep /var/lib/orchestrator", "")

		if i == len(states)-1 {
			s2.startUnit()
		}
		book.follow()
		s1.awaitDiary("/var/lib/orchestrator", i+1)
	}
}

// bootWithSecondDisk returns a server with runDiaryPod, and an empty file system at /mnt/ssd.
func bootWithSecondDisk(t *testing.T) *machine {
	s1 := bootMachines(t, "s1")[0]
	s1.succeeds("mount -t tmpfs none /mnt && mkdir /mnt/ssd /var/lib/ssd && mount --bind /var/lib/ssd /mnt/ssd", "")
	s1.start("orchestrator up")
	s1.runDiaryPod()
	return s1
}

func TestRunbookMoveTheDirectory(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s1 := bootWithSecondDisk(t)

	s1.fails("orchestrator stop -dir /mnt/ssd/orchestrator", "has no node; check -dir and the setting dir")

	openRunbook(t, runbooksPage, "Move the node's directory to another disk", s1).follow()
	s1.awaitDiary("/mnt/ssd", 1)
	s1.awaits("cat /var/log/pods/default_db_*/db/*.log | grep -c 'F up'", "2")

	s1.stopUnit() // "stop" does not know the stand-in for systemd
	s1.succeeds("orchestrator stop && umount /mnt/ssd", "")
	s1.fails("orchestrator up -existing", "has no node; check -dir and the setting dir")
	s1.fails("orchestrator up -dir /var/lib/orchestrator", "the node has moved to /mnt/ssd/orchestrator")
}

func TestRunbookNodeRefusesACopy(t *testing.T) {
	skipUnlessLong(t)
	s1 := bootWithSecondDisk(t)
	s1.stopUnit()
	s1.succeeds("cp -ax /var/lib/orchestrator /mnt/ssd/ && orchestrator settings set dir /mnt/ssd/orchestrator", "")

	book := openRunbook(t, runbooksPage, "A node refuses a copy of its directory", s1)
	book.followBlock()
	s1.fails("orchestrator up", "still in use after the copy")
	s1.fails("orchestrator doctor", "still in use after the copy")
	book.follow()
	s1.awaitDiary("/mnt/ssd/orchestrator", 1)
}

func TestCopyMountedOverItsOriginal(t *testing.T) {
	skipUnlessLong(t)
	const dir = "/var/lib/orchestrator"
	const mount, unmount = "mount --bind /mnt/ssd/copy " + dir, "umount " + dir + " && rm -r /mnt/ssd/copy"
	s1 := bootWithSecondDisk(t)

	s1.succeeds("orchestrator stop && cp -r "+dir+" /mnt/ssd/copy && "+mount, "")
	s1.fails("orchestrator up", "has lost the owners")

	s1.succeeds(unmount+" && cp -a --sparse=always "+dir+" /mnt/ssd/copy && "+mount, "")
	s1.start("orchestrator up")
	s1.awaitDiary(dir, 1)

	s1.succeeds("orchestrator stop && "+unmount, "")
	s1.fails("orchestrator up", "Mount that disk")
}

package container_test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// operate runs a script in the machine's directory. "swap PATH" puts a copy in the place of a file or directory.
func (m *machine) operate(script string) {
	m.Helper()
	cmd := exec.Command("sh", "-ec", `swap() { cp -a $1 copy; mv $1 original; mv copy $1; }; `+script)
	cmd.Dir = m.Dir
	if output, err := cmd.CombinedOutput(); err != nil {
		m.Fatalf("%s: %v\n%s", script, err, output)
	}
}

func TestContainerIsTakenBackOnlyWithItsDirectories(t *testing.T) {
	scale.Gate(t)

	const claim, hasClaim = "node/claims/default_data", "default/a has its volume data in "
	const hasShared = "default/a has its volume shared in "
	const aged = "sleep 0.1; " // the times of files are coarse
	cases := map[string]struct{ change, newDir, refusal, warning string }{
		"claims linked":    {change: aged + "cp -a node/claims new; mv node/claims old; ln -s ../new node/claims", refusal: hasClaim + "DIR/old/default_data"},
		"claims renamed":   {change: aged + "mv node/claims old; mkdir -p " + claim, refusal: hasClaim + "DIR/old/default_data"},
		"pods copied":      {change: aged + "swap node/pods", refusal: "its volume empty in DIR/original/"},
		"layers copied":    {change: "cp -a containers new", newDir: "new", refusal: "DIR/new is a copy"},
		"killed by a swap": {change: "swap containers; until grep -q gone original/keeper.log; do sleep 0.1; done", refusal: "went on running"},

		"claim copied":       {change: "swap " + claim, warning: hasClaim + "DIR/original, not in DIR/" + claim},
		"claim put aside":    {change: "mv " + claim + " .; mkdir " + claim, warning: hasClaim + "DIR/default_data,"},
		"original deleted":   {change: "swap " + claim + "; rm -r original", warning: hasClaim + "a directory that has been deleted"},
		"subPath":            {change: "swap node/pods/default_a/pod.volumes", warning: "its volume empty in DIR/original/"},
		"hostPath":           {change: "swap shared", warning: hasShared + "DIR/original"},
		"hostPath removed":   {change: "rm -r shared", warning: hasShared + "a directory that has been deleted"},
		"hostPath is a file": {change: "mv shared old; touch shared", warning: hasShared + "DIR/old"},

		"claim renamed and linked": {change: "mv " + claim + " new; ln -s $PWD/new " + claim},
		"host's file replaced":     {change: "swap file"},
		"host's file is a folder":  {change: "rm file; mkdir file"},
		"subPath replaced":         {change: "cd node/pods/default_a/pod.volumes/*/empty; rmdir part; mkdir part"},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "crun")
			m.operate("touch file")
			m.start()
			m.ok(m.Claims.Put(m.ctx(), "default/data", workload.Claim{}))
			m.put("a", "echo ran"+idle, workload.Pod{
				Claims: []string{"data"},
				Volumes: []workload.Volume{
					{Name: "empty"},
					{Name: "file", HostPath: m.Dir + "/file", HostPathType: "File"},
				},
				Mounts: []workload.Mount{
					{Volume: "data", Path: "/data"},
					{Volume: "empty", Path: "/part", SubPath: "part"},
					{Volume: "file", Path: "/file"},
				},
			})
			m.awaitPod("a", isReady)
			m.awaitLog("a", "ran\n")
			first := m.awaitProcess("sleep 3600")
			m.stop(unix.SIGTERM)

			m.operate(c.change)
			m.Runtime.Dir = m.Dir + "/" + cmp.Or(c.newDir, "containers")
			if c.refusal != "" {
				m.wantRefusal(strings.ReplaceAll(c.refusal, "DIR", m.Dir))
				m.ok(nil, container.StopAll(m.ctx(), m.Runtime, time.Minute))
			}

			m.start()
			m.awaitExec("a")
			m.equal("whether the container runs on", listProcesses()[first] != "", c.refusal == "")
			m.awaitReplaced(strings.ReplaceAll(c.warning, "DIR", m.Dir))
		})
	}
}

// awaitReplaced waits until the node's warning has a text or, with "", until the node lacks the warning.
func (m *machine) awaitReplaced(text string) {
	m.Helper()
	m.awaitNil(func() error {
		row, err := m.Nodes.Get(m.ctx(), "n1")
		warning := row.Value.Status.Warnings[state.VolumeReplaced]
		if err == nil && (!strings.Contains(warning, text) || text == "" && warning != "") {
			return fmt.Errorf("the node's warning is %q; want %q", warning, text)
		}
		return err
	})
}

func TestRunningNodeNamesAReplacedVolume(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.putCommandPod("a", workload.Pod{})
	m.operate("swap shared")
	m.awaitReplaced("pod default/a has its volume shared in " + m.Dir + "/original")

	m.remove("a")
	m.awaitReplaced("")
}

func (m *machine) wantRefusal(text string) {
	m.Helper()
	rt, err := container.Open(m.Runtime)
	if err == nil {
		rt.Close()
	}
	if !errors.Is(err, container.ErrMoved) || !strings.Contains(err.Error()+"\n", text) {
		m.Fatalf("Open returns %v; want %q", err, text)
	}
}

func TestCopyOfOnlyTheNodesDirectoryIsRefused(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.putCommandPod("a", workload.Pod{})
	m.stop(unix.SIGTERM)
	m.operate("cp -a node copy")

	rt := must(container.Open(m.Runtime))
	node, err := cluster.Open(cluster.Config{
		Name:       "n1",
		Dir:        m.Dir + "/copy",
		Listen:     m.Listen,
		Insecure:   true,
		PodNetwork: cluster.PodNetwork{Mode: m.Mode},
		Addons:     []cluster.Addon{rt.Addon()},
		Tune:       func(p *cluster.Parts) { p.Forward = nil },
	})
	if err == nil {
		node.Close()
	}
	check(rt.Close())

	if !errors.Is(err, container.ErrMoved) {
		t.Errorf("Open returns %v", err)
	}
	m.start()
}

func TestStopAllEndsContainersInOrder(t *testing.T) {
	scale.Gate(t)

	for name, want := range map[string]string{"with the keeper": "hook\nmain\nside\n", "without": "main\nside\n"} {
		t.Run(name, func(t *testing.T) {
			noting := func(word string) string {
				return "trap 'echo " + word + " >>/shared/order; exit 0' TERM; touch /shared/" + word + idle
			}

			m := newMachine(t, "crun")
			before := takeStock()
			m.start()
			m.put("job", noting("main"), workload.Pod{
				PreStop: &workload.Hook{Command: []string{"sh", "-c", "echo hook >>/shared/order"}},
				Init: []workload.Container{{
					Name:    "side",
					Sidecar: true,
					Image:   busybox,
					Command: shell(noting("side")),
					Mounts:  []workload.Mount{{Volume: "shared", Path: "/shared"}},
				}},
			})
			m.put("deaf", "trap '' TERM; touch /shared/deaf"+idle, workload.Pod{Grace: 100 * time.Millisecond})
			for _, file := range []string{"main", "side", "deaf"} {
				m.awaitFile(file)
			}

			m.stop(unix.SIGTERM)
			if name == "without" {
				m.kill(m.keeper())
			}
			m.ok(nil, container.StopAll(m.ctx(), m.Runtime, time.Hour))
			m.awaitShared("order", want)
			m.wantStock(before)

			// The exit code 0 was not the result of the job's work.
			check(os.Remove(m.shared("main")))
			m.start()
			m.awaitFile("main")
			m.awaitExec("deaf")
		})
	}
}

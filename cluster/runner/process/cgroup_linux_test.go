package process_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"golang.org/x/sys/unix"
)

// makeTestCgroup returns a new cgroup of version 2 that is offered these controllers, or skips the test.
func makeTestCgroup(t *testing.T, controllers ...string) string {
	for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var info unix.Statfs_t
		if unix.Statfs(root, &info) != nil || info.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}

		dir, err := os.MkdirTemp(root, "clusterparts-test")
		if err != nil {
			t.Skip(err)
		}
		t.Cleanup(func() { check(t, os.Remove(dir)) }) // it fails if the cgroup of a pod is left

		offered := strings.Fields(string(must(os.ReadFile(dir + "/cgroup.controllers"))(t)))
		if slices.ContainsFunc(controllers, func(name string) bool { return !slices.Contains(offered, name) }) {
			t.Skipf("%s offers only the controllers %v; .ci/old-kernel runs this test", root, offered)
		}

		return dir
	}

	t.Skip("no cgroup of version 2 is mounted")
	return ""
}

func TestCgroupCatchesDaemons(t *testing.T) {
	t.Parallel()
	parent := makeTestCgroup(t)
	h := startLocalProcesses(t, cluster.LocalConfig{Node: cluster.Config{Run: cluster.Processes{Cgroup: parent}.Run}})
	const daemon = `setsid sh -c 'echo $$ >>$SHARED/$POD_NAME; exec sleep 600' & until [ -s $SHARED/$POD_NAME ]; do sleep 0.01; done;`
	h.putPod("ends", shellJob(daemon+"grep ^0:: /proc/self/cgroup"))
	h.awaitExit("ends")

	log := h.readLog("ends")
	if isProcessAlive(h.awaitPIDs("ends", 1)[0]) || !strings.Contains(log, filepath.Base(parent)+"/default_ends_") {
		t.Errorf("its daemon lives on, or it ran in another cgroup: %q", log)
	}

	h.putPod("adopted", shellPod(daemon+"exec sleep 600"))
	pid := h.awaitPIDs("adopted", 1)[0]
	check(t, h.n.Close())
	h.restartNode("n1")
	h.deletePod("adopted")
	h.awaitRemoval("adopted")
	if isProcessAlive(pid) {
		t.Error("the daemon of an adopted pod lives on")
	}
}

func TestCgroupCatchesDaemonsByDefault(t *testing.T) {
	t.Parallel()
	makeTestCgroup(t)
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.putPod("ends",
		shellJob(`setsid sh -c 'echo $$ >>$SHARED/pid; exec sleep 600' >/dev/null 2>&1 & until [ -s $SHARED/pid ]; do sleep 0.01; done`))
	h.awaitExit("ends")
	if isProcessAlive(h.awaitPIDs("pid", 1)[0]) {
		t.Error("its daemon lives on")
	}
}

func TestCgroupEnforcesLimits(t *testing.T) {
	t.Parallel()
	parent := makeTestCgroup(t, "cpu", "memory", "pids")
	h := startLocalProcesses(t, cluster.LocalConfig{Node: cluster.Config{Run: cluster.Processes{Cgroup: parent}.Run}})
	reader := shellJob(
		`cd /sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup) && cat cpu.max cpu.weight memory.max pids.max`,
	)
	reader.Requests = map[string]int64{"cpu": 250}
	reader.Limits = map[string]int64{"cpu": 500, "memory": 64 << 20, "pids": 20}
	h.putPod("reader", reader)
	h.awaitExit("reader")
	if h.readLog("reader") != "50000 100000\n25\n67108864\n20\n" {
		t.Errorf("its settings are %q", h.readLog("reader"))
	}

	hog := shellJob(`head -c 200000000 /dev/zero | tail -n 1 >/dev/null; echo survived`)
	hog.Limits = map[string]int64{"memory": 16 << 20}
	h.putPod("hog", hog)
	if exit := h.awaitExit("hog"); exit.Code != 137 || !strings.HasPrefix(exit.Message, "OOMKilled") {
		t.Errorf("it ended with %+v", exit)
	}

	forker := shellJob(`for i in 1 2 3 4 5 6 7 8; do sleep 600 & done`)
	forker.Limits = map[string]int64{"pids": 4}
	h.putPod("forker", forker)
	if exit := h.awaitExit("forker"); exit.Code == 0 || !strings.Contains(h.readLog("forker"), "fork") {
		t.Errorf("it ended with %+v and %q", exit, h.readLog("forker"))
	}
}

func TestCgroupIsMadeForLimitsByDefault(t *testing.T) {
	t.Parallel()
	const parent = "/sys/fs/cgroup/clusterparts"
	if root, err := os.Open(filepath.Dir(parent)); err == nil { // the plain and the raced run of this test may overlap
		t.Cleanup(func() { root.Close() })
		check(t, unix.Flock(int(root.Fd()), unix.LOCK_EX))
	}

	if _, err := os.Stat(parent); filepath.Dir(makeTestCgroup(t, "pids")) != filepath.Dir(parent) || err == nil {
		t.Skip("the default cgroup cannot be made, or is another's")
	}
	t.Cleanup(func() { check(t, os.Remove(parent)) })

	h := startLocalProcesses(t, cluster.LocalConfig{})
	for name, limits := range map[string]map[string]int64{"limited": {"pids": 10}, "free": nil} {
		job := shellJob("cat /proc/self/cgroup")
		job.Limits = limits
		h.putPod(name, job)
		h.awaitExit(name)
		if strings.Contains(h.readLog(name), "/clusterparts/default_") != (limits != nil) {
			t.Errorf("%s ran in %q", name, h.readLog(name))
		}
	}
}

func TestUnenforcedLimitsAreNamedOnce(t *testing.T) {
	t.Parallel()
	var processes cluster.Processes
	if unix.Access("/sys/fs/cgroup/cgroup.procs", unix.W_OK) == nil { // the default would make a cgroup that stays
		processes.Cgroup = makeTestCgroup(t)
	}

	h := startLocalProcesses(t, cluster.LocalConfig{Node: cluster.Config{Run: processes.Run}})
	for i := range 2 {
		job := shellJob("true")
		job.Limits = map[string]int64{"tokens": 1}
		h.putPod(fmt.Sprint("job", i), job)
		s := h.awaitPod(fmt.Sprint("job", i), "finishes", workload.Pod.Finished).Status
		if s.Exit.Code != 0 || !slices.Equal(s.Unenforced, []string{"limits.tokens"}) {
			t.Errorf("it ended with %+v, and ran without %q", s.Exit, s.Unenforced)
		}
	}

	named := slices.DeleteFunc(h.n.Events(), func(e cluster.Event) bool {
		return !strings.Contains(e.Message, "not enforced")
	})

	if len(named) != 1 || !strings.Contains(named[0].Message, "limit=tokens") {
		t.Errorf("the log says %v", named)
	}
}

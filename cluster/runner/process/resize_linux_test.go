package process_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (h *realTime) resizePod(name string, requests, limits map[string]int64) {
	h.t.Helper()
	to := workload.Size{Containers: []workload.ContainerSize{{Requests: requests, Limits: limits}}}
	must(h.n.Pods.Resize(h.limited(), "default/"+name, to))(h.t)
}

func (h *realTime) awaitResize(name string, holds func(*workload.ResizeStatus) bool) {
	h.t.Helper()
	h.awaitPod(name, "is resized", func(p workload.Pod) bool { return holds(p.Status.Resize) })
}

func TestCgroupFollowsAResize(t *testing.T) {
	t.Parallel()
	parent := makeTestCgroup(t, "cpu", "memory")
	h := startLocalProcesses(t, cluster.LocalConfig{Node: cluster.Config{Run: cluster.Processes{Cgroup: parent}.Run}})

	p := shellPod(`held=$(head -c 20000000 /dev/zero | tr '\0' x); echo $$ >>$SHARED/pid; sleep 600; echo $held`)
	p.Limits = map[string]int64{"memory": 128 << 20}
	h.putPod("p", p)
	pid := h.awaitPIDs("pid", 1)[0]

	expect := func(want string) {
		t.Helper()
		dir := must(filepath.Glob(parent + "/default_p_*"))(t)[0]
		var got string
		for _, file := range []string{"cpu.max", "cpu.weight", "memory.max"} {
			got += string(must(os.ReadFile(filepath.Join(dir, file)))(t))
		}
		if got != want || !isProcessAlive(pid) {
			t.Errorf("its settings are %q, want %q; or it has ended", got, want)
		}
	}

	h.resizePod("p", map[string]int64{"cpu": 250}, map[string]int64{"cpu": 500, "memory": 96 << 20})
	h.awaitResize("p", func(r *workload.ResizeStatus) bool { return r.Report.Applied == 1 })
	expect("50000 100000\n25\n100663296\n")

	h.resizePod("p", nil, map[string]int64{"memory": 8 << 20})
	h.awaitResize("p", func(r *workload.ResizeStatus) bool { return strings.Contains(r.Report.Failure, "uses more") })
	expect("50000 100000\n25\n100663296\n")
}

func TestAResizeSaysWhenALimitWouldNotBeEnforced(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.putPod("p", shellPod(`echo $$ >>$SHARED/pid; exec sleep 600`))
	h.awaitPIDs("pid", 1)

	h.resizePod("p", map[string]int64{"cpu": 100}, nil)
	h.awaitResize("p", func(r *workload.ResizeStatus) bool { return r.Report.Applied == 1 })

	h.resizePod("p", nil, map[string]int64{"memory": 64 << 20})
	h.awaitResize("p", func(r *workload.ResizeStatus) bool { return strings.Contains(r.Report.Failure, "next start") })
}

package container_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"golang.org/x/sys/unix"
)

func TestTerminationMessageAndSysctls(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", "cat /proc/sys/kernel/shm_rmid_forced > /dev/termination-log", workload.Pod{
		Restart:  workload.Never,
		Security: workload.Security{ReadOnlyRoot: true, Sysctls: map[string]string{"kernel.shm_rmid_forced": "1"}},
	})
	m.put("b", "echo last; false", workload.Pod{Restart: workload.Never, TerminationMessageFromLog: true})
	m.equal("the message in the file", m.awaitPod("a", hasSucceeded).Exit.TerminationMessage, "1\n")
	m.equal("the message in the log", m.awaitPod("b", hasFailed).Exit.TerminationMessage, "last\n")
}

func TestContainerForDebugging(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", idle, workload.Pod{})
	m.awaitPod("a", isReady)

	m.ok(m.Store.Update(m.ctx(), func(tx *raftstore.Tx) error {
		return m.Pods.AmendTx(tx, "default/a", func(p *workload.Pod) {
			p.Debug = []workload.Container{
				{Name: "d", Image: p.Image, Command: shell(idle), Env: map[string]string{"WHO": "d"}},
			}
		})
	}))

	s := m.awaitPod("a", func(s workload.PodStatus) bool { return len(s.Debug) == 1 && s.Debug[0].Running })
	m.equal("its variable", m.execIn("a", "d", "echo $WHO"), "d\n")
	m.equal("the pod's restarts", s.Restarts, 0)
}

func TestDebugContainerRunsAtMostOnce(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", "exec sleep 3603", workload.Pod{Restart: workload.Always, Grace: time.Millisecond})
	m.awaitPod("a", isReady)

	powerCut := func() {
		m.stop(unix.SIGKILL)
		m.kill(m.keeper())
		m.kill(findProcess("sleep 3603"))
		m.kill(findProcess("sleep 3604"))
	}

	for i, endNode := range []func(){func() { m.stop(unix.SIGTERM) }, func() { m.stop(unix.SIGKILL) }, powerCut} {
		name := fmt.Sprint("d", i)
		m.ok(m.Store.Update(m.ctx(), func(tx *raftstore.Tx) error {
			return m.Pods.AmendTx(tx, "default/a", func(p *workload.Pod) {
				script := shell("echo ran >>/shared/" + name + "; exec sleep 3604")
				c := workload.Container{Name: name, Image: busybox, Command: script, Mounts: p.Mounts}
				p.Debug = append(p.Debug, c)
			})
		}))
		m.awaitProcess("sleep 3604")

		endNode()
		m.start()
		m.awaitPod("a", func(s workload.PodStatus) bool { return len(s.Debug) > i && s.Debug[i].Exit != nil })
		m.equal("what is left of "+name, findProcess("sleep 3604"), 0)
		m.equal("the runs of "+name, string(must(os.ReadFile(m.shared(name)))), "ran\n")
	}
}

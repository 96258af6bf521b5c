package container_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestTerminationMessageAndSysctls(t *testing.T) {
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

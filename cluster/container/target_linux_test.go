package container_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// debug adds a debug container that runs until it is stopped.
func (m *machine) debug(name string, c workload.Container) {
	m.Helper()
	c.Image, c.Command = busybox, shell(idle)
	m.ok(m.Store.Update(m.ctx(), func(tx *raftstore.Tx) error {
		return m.Pods.AmendTx(tx, "default/"+name, func(p *workload.Pod) { p.Debug = append(p.Debug, c) })
	}))
}

func isDebugged(s workload.PodStatus) bool { return len(s.Debug) > 0 && s.Debug[0].Running }

func TestDebugContainerSeesItsTarget(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		pods := map[string]workload.Security{"plain": {}}
		if userns.Probe(m.Dir, testFirstID) == nil {
			pods["own-users"] = ownUsers
		}

		for name, security := range pods {
			m.put(name, "echo main >/who; await "+name, workload.Pod{
				Security: security,
				Init: []workload.Container{
					{Name: "init", Image: busybox, Command: shell("true"), Security: security},
				},
				Containers: []workload.Container{
					{Name: "side", Image: busybox, Command: shell("echo side >/who" + idle), Security: security},
				},
			})
			m.awaitPod(name, isReady)

			awaitDebug := func(i int, holds func(workload.ContainerStatus) bool) {
				m.Helper()
				m.awaitPod(name, func(s workload.PodStatus) bool { return len(s.Debug) > i && holds(s.Debug[i]) })
			}

			for i, target := range []string{"main", "side"} {
				m.debug(name, workload.Container{Name: "at-" + target, Target: target, Security: security})
				awaitDebug(i, func(s workload.ContainerStatus) bool { return s.Running })
				m.equal("the target's file", m.execIn(name, "at-"+target, "cat /proc/1/root/who"), target+"\n")
			}

			m.debug(name, workload.Container{Name: "late", Target: "init", Security: security})
			awaitDebug(2, func(s workload.ContainerStatus) bool {
				return says("its target, the container init, does not run")(workload.PodStatus{Message: s.Message})
			})

			m.touch(name)
			awaitDebug(0, func(s workload.ContainerStatus) bool { return s.Exit != nil && s.Exit.Code == 137 })
		}
	})
}

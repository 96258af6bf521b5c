package scenarios

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (l resizeLab) addDebug(pod, name string) {
	l.t.Helper()
	must(l.server.Store.Update(l.ctx, func(tx *raftstore.Tx) error {
		return l.server.Pods.AmendTx(tx, "default/"+pod, func(p *workload.Pod) {
			p.Debug = append(p.Debug, workload.Container{Name: name, Image: "tools"})
		})
	}))(l.t)
	time.Sleep(time.Second)
}

func TestDebugContainerEndsWithItsNodeAndItsPlacement(t *testing.T) {
	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{})
		l.addDebug("p", "d")
		l.expectCalls("start main=0, start d=0")

		l.restart("w1")
		time.Sleep(5 * time.Second)
		if s := l.pod(l.server, "default/p").Status.Debug[0]; s.Running || s.Exit == nil {
			t.Errorf("after a restart of its node it has %+v", s)
		}

		must(l.server.Pods.Evict(l.ctx, "default/p", "to move it"))(t)
		time.Sleep(5 * time.Second)
		if calls := l.runner.take(); !strings.Contains(calls, "start main") || strings.Contains(calls, "start d") {
			t.Errorf("the runner was told %q", calls)
		}
	})
}

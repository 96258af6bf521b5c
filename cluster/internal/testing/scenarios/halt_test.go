package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestHaltedPodsWaitForResume(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		s.startPod("default/a", "n1", workload.Pod{})
		s.startPod("default/b", "n1", workload.Pod{})
		expectReady := func(when string, wantA bool) {
			time.Sleep(10 * time.Second)
			if a, b := s.pod(n, "default/a").Status.Ready, s.pod(n, "default/b").Status.Ready; a != wantA || !b {
				s.t.Fatalf("%s, the pods' readiness is %t and %t", when, a, b)
			}
		}

		ctx, cancel := context.WithCancel(s.ctx)
		resume := must(n.Internals().HaltPods(ctx, func(p *workload.Pod) bool { return p.Key() == "default/a" }))(s.t)
		cancel()
		expectReady("after the call's context has ended", false)

		resume()
		expectReady("after resume", true)

		ctx, cancel = context.WithTimeout(s.ctx, time.Millisecond)
		defer cancel()
		_, err := n.Internals().HaltPods(ctx, nil)
		expectError(s.t, "a halt that times out", err, context.DeadlineExceeded)
		expectReady("after a timeout", true)

		check(s.t, n.Close())
		_, err = n.Internals().HaltPods(s.ctx, nil)
		expectError(s.t, "a halt on a closed node", err, clusterparts.ErrClosed)
	})
}

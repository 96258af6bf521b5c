package scenarios

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestForgetSaysWhatToDoAboutAServerWithALease(t *testing.T) {
	simulate(t, cluster.LocalConfig{Node: cluster.Config{Failover: time.Minute}}, func(s *simulation) {
		n := s.Node("n1")
		expectRefusal := func(advice string) {
			err := n.ForgetWith(s.ctx, "n3", cluster.RemoveOptions{Force: true})
			if !errors.Is(err, cluster.ErrNodeInUse) || !strings.Contains(err.Error(), advice) {
				t.Errorf("Forget returns %v; want the advice %q", err, advice)
			}
		}

		expectRefusal("let it leave")
		check(t, s.Node("n3").Shutdown(s.ctx))
		expectRefusal("a little more than 1m0s")

		time.Sleep(90 * time.Second)
		check(t, n.Forget(s.ctx, "n3"))
	})
}

// An operator repeats the command until the cluster has missed the server, so some call meets the end of its lease.
func TestForgetLooksAtThePodsOfAServerWhoseLeaseEndsMeanwhile(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		_, _, err := n.Apply(s.ctx, []byte(`{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
			"spec": {"selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}},
			"spec": {"nodeSelector": {"kubernetes.io/hostname": "n3"}, "containers": [{"name": "db", "image": "db"}]}}}}`))
		check(t, err)
		s.within(failover, "the pod runs", func() bool { return s.pod(n, databasePod).Status.Ready })

		const latency = 10 * time.Millisecond
		s.SetLatency("n1", latency)
		s.SetLatency("n2", latency)
		s.Partition("n3")

		var calls sync.WaitGroup
		for end := time.Now().Add(failover); time.Now().Before(end); time.Sleep(latency) {
			calls.Go(func() { _ = n.Forget(s.ctx, "n3") }) // an election may give other errors than a refusal
		}
		calls.Wait()

		if err := n.Forget(s.ctx, "n3"); !errors.As(err, new(*cluster.LossError)) {
			t.Errorf("the server was forgotten with its pod; one more Forget returns %v", err)
		}
	})
}

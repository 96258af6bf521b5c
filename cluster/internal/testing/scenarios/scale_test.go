package scenarios

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The nightly scale rolls 10,000 pods over 100 nodes.
func TestLargeRolloutTakesSixWritesAPod(t *testing.T) {
	scale.Nightly(t)

	nodes := min(max(scale.N(2), 3), 100)
	pods := min(max(scale.N(200), 300), 10_000)

	// Every node is a full replica in this one process. To fit in memory, the stores keep little history, only the
	// voters track endpoints and policies, and the others have their logs on the real disk.
	dir := t.TempDir()
	slimNode := func(cfg *cluster.Config) {
		isWorker := cfg.Learner
		cfg.Tune = func(p *cluster.Parts) {
			p.Store.HistoryBytes = 16 << 20
			if isWorker {
				p.Endpoints, p.Policy, p.Store.FS, p.Store.Dir = nil, nil, nil, filepath.Join(dir, p.Store.Name)
			}
		}
	}

	simulate(t, cluster.LocalConfig{
		Nodes:     nodes,
		Node:      cluster.Config{Failover: 30 * time.Second},
		Configure: slimNode,
	}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Services.Put(s.ctx, "default/web", webService()))(t)
		s.rollOut(n, "default/web", webSet(pods, "1"))

		from, began := n.Store.Revision(), time.Now()
		var seen atomic.Int64
		go func() { // it ends with the store
			for batch, err := range n.Store.History(s.ctx, raftstore.Range{Prefix: n.Pods.Prefix(), KeysOnly: true},
				from+1) {
				seen.Add(int64(len(batch.Changes)))
				if errors.As(err, new(*raftstore.CompactedError)) {
					t.Error(err)
				}
			}
		}()

		s.rollOut(n, "default/web", webSet(pods, "2"))
		s.within(time.Minute, "the old pods are gone", func() bool { return n.Stats().Pods == pods })
		synctest.Wait()
		to, versions := n.Store.Revision(), int(seen.Load())
		writes := float64(to-from) / float64(pods)
		t.Logf("%d pods on %d nodes in %v: %.2f transactions and %.2f versions of its row a pod",
			pods, nodes, time.Since(began), writes, float64(versions)/float64(pods))
		if writes > 6 || versions > 7*pods || versions < 2*pods { // at least a deletion and a creation
			t.Errorf("want at most 6 transactions a pod, and 2 to 7 versions")
		}

		if runs := s.runs(); len(runs) != pods || runs[0].Image != "2" {
			t.Errorf("%d pods run", len(runs))
		}
	})
}

// The leader unloads a set that is idle. Loading it again must write nothing, and must miss no change.
func TestIdleSetIsLookedAfterAgain(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(3, "1"))
		time.Sleep(time.Minute)

		key := s.runs()[0].Key()
		rev := must(n.Pods.Update(s.ctx, key, func(p *workload.Pod) error {
			p.Annotations = map[string]string{"a": "b"}
			return nil
		}))(t)

		time.Sleep(time.Minute)
		status := must(workload.Statuses(n.Store).Get(s.ctx, n.Sets.Prefix()+"default/web"))(t)
		if status.Revision > rev {
			t.Errorf("its status was written: %+v", status)
		}

		must(n.Pods.Delete(s.ctx, key))(t)
		s.within(time.Second, "the pod is replaced", func() bool {
			return s.startsByPod()[key] == 2 || len(s.startsByPod()) == 4
		})
	})
}

// BenchmarkChangeOneSet scales one set up and down among many sets, and in a set with many pods. Nothing is scheduled,
// so it measures the store, the caches and the controllers.
func BenchmarkChangeOneSet(b *testing.B) {
	for _, size := range []struct{ sets, pods int }{{1, 10}, {10_000, 1}, {1, 10_000}} {
		b.Run(fmt.Sprintf("sets=%d/pods=%d", size.sets, size.pods), func(b *testing.B) {
			ctx := context.Background()
			c := must(cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{
				Failover: time.Minute, Tune: func(p *cluster.Parts) { p.Scheduler = nil },
			}}))(b)
			defer c.Close()

			n := c.Node("n1")
			awaitPods := func(count int) {
				for n.Stats().Pods != count {
					time.Sleep(20 * time.Microsecond)
				}
			}

			for i := range size.sets {
				must(n.Sets.Put(ctx, fmt.Sprint("default/s", i), workload.Set{Replicas: size.pods}))(b)
			}

			awaitPods(size.sets * size.pods)
			for extra := 1; b.Loop(); extra = 1 - extra {
				must(n.Sets.Put(ctx, "default/s0", workload.Set{Replicas: size.pods + extra}))(b)
				awaitPods(size.sets*size.pods + extra)
			}
		})
	}
}

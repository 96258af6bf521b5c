package agent_test

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// feed is all of a cluster that an agent needs, for one pod and without a store.
type feed struct {
	agent.Reports
	pods watch.Set[*workload.Pod]

	mu  sync.Mutex
	pod workload.Pod
	rev uint64
}

func (f *feed) Report(_ context.Context, _ *workload.Pod, change func(*workload.PodStatus)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.pod.Status)
	f.rev++
	f.pods.Put(f.pod.Key(), new(f.pod), f.rev)
	f.pods.Sync(f.rev)
	return nil
}

func (f *feed) Release(context.Context, *workload.Pod, string) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pod.Status, f.rev = workload.PodStatus{}, f.rev+1
	f.pods.Delete(f.pod.Key(), f.rev)
	f.pods.Sync(f.rev)
	return f.rev, nil
}

func (f *feed) sync(context.Context, uint64) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.rev, nil
}

func (f *feed) Everywhere() uint64                           { return 0 }
func (f *feed) WaitEverywhere(context.Context, uint64) error { return nil }

func TestAgentRunsAPodFromAWatchAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, dirs, log := &feed{pod: workload.Pod{Namespace: "default", Name: "p"}}, poddir.Root(t.TempDir()), slog.New(slog.DiscardHandler)
		network, _ := podnet.Open(podnet.Config{PodNetwork: state.PodNetwork{Mode: state.Loopback, NodeBits: 8}, Barrier: f})
		var running atomic.Bool
		a, err := agent.New(agent.Config{
			Node: "w1", Timings: timing.For(time.Minute), Probe: runner.ProbeTCP, Describe: func(*runner.Running) {},
			Run: func(ctx context.Context, _ runner.Running) error {
				running.Store(true)
				defer running.Store(false)
				<-ctx.Done()
				return nil
			},
			Pods: mirror.Source[*workload.Pod]{Watch: f.pods.Watch, Sync: f.sync}, Reports: f, WaitSettled: f.WaitEverywhere,
			LeaseEnd: func() time.Time { return time.Now().Add(time.Second) }, Volumes: func(*workload.Pod) map[string]string { return nil },
			Network: network, Dirs: dirs, Logs: &podlog.Logs{Root: dirs}, Logger: log,
		})
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()
		go a.Follow(t.Context())
		prefix := netip.MustParsePrefix("127.64.1.0/24")
		a.Start([]netip.Prefix{prefix})

		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
		synctest.Wait()
		if s := f.pod.Status; !running.Load() || !s.Ready || !prefix.Contains(s.Addrs[0]) || dirs.Count() != 1 {
			t.Fatalf("it is placed, and has the status %+v", s)
		}
		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Stop = workload.Delete })
		synctest.Wait()
		if s := f.pod.Status; running.Load() || s.Node != "" || dirs.Count() != 0 {
			t.Errorf("it is deleted, and has the status %+v", s)
		}
	})
}

package agent_test

import (
	"bytes"
	"context"
	"log/slog"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// feed is all of a cluster that an agent needs, for one pod and without a store.
type feed struct {
	agent.Reports
	pods      watch.Set[*workload.Pod]
	isApplied bool // the store has the pod's manifest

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

func (f *feed) Get(context.Context, string, ...raftstore.ReadOption) (raftstore.KV, error) {
	if !f.isApplied {
		return raftstore.KV{}, raftstore.ErrNotFound
	}
	return raftstore.KV{}, nil
}

func (f *feed) sync(context.Context, uint64) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.rev, nil
}

func (f *feed) Everywhere() uint64                           { return 0 }
func (f *feed) WaitEverywhere(context.Context, uint64) error { return nil }

var prefix = netip.MustParsePrefix("127.64.1.0/24")

// startAgent starts one that follows f and writes to reports. running says whether the pod does.
func startAgent(
	t *testing.T, f *feed, reports agent.Reports, changes ...func(*agent.Config),
) (a *agent.Agent, dirs poddir.Root, running *atomic.Bool) {
	dirs, running = poddir.Root(t.TempDir()), new(atomic.Bool)
	network, _ := podnet.Open(podnet.Config{
		PodNetwork: state.PodNetwork{Mode: state.Loopback, NodeBits: 8},
		Barrier:    f,
	})
	cfg := agent.Config{
		Node:     "w1",
		Timings:  timing.For(time.Minute),
		Probe:    runner.ProbeTCP,
		Describe: func(*runner.Running) {},
		Files:    podfiles.New(podfiles.Config{}),
		Run: func(ctx context.Context, _ runner.Running) error {
			running.Store(true)
			defer running.Store(false)
			<-ctx.Done()
			return nil
		},
		Pods:    mirror.Source[*workload.Pod]{Watch: f.pods.Watch, Sync: f.sync},
		Reports: reports,
		WaitSettled: func(ctx context.Context, rev uint64, _ string, _ bool) error {
			return f.WaitEverywhere(ctx, rev)
		},
		LeaseEnd:        func() time.Time { return time.Now().Add(time.Second) },
		Volumes:         func(*workload.Pod) map[string]string { return nil },
		WriteConditions: func(context.Context) error { return nil },
		Network:         network,
		Dirs:            dirs,
		Logs:            &podlog.Logs{Root: dirs},
		Logger:          slog.New(slog.DiscardHandler),
	}
	cfg.IsBareManifest = func(ctx context.Context, p *workload.Pod) (bool, error) {
		return podorigin.IsBareManifest(ctx, f, p)
	}
	for _, change := range changes {
		change(&cfg)
	}

	a, err := agent.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)

	go a.Follow(t.Context())
	if rev, _ := f.sync(t.Context(), 0); rev > 0 { // or it would take the pod of an earlier agent for deleted
		if err := a.WaitRevision(t.Context(), rev); err != nil {
			t.Fatal(err)
		}
	}

	a.Start([]netip.Prefix{prefix})
	return a, dirs, running
}

func TestAgentRunsAPodFromAWatchAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &feed{pod: workload.Pod{Namespace: "default", Name: "p"}}
		_, dirs, running := startAgent(t, f, f)

		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
		synctest.Sleep(10 * time.Millisecond) // until the first probe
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

func TestRunningPodHasOnlyTheGoroutineOfItsRunner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &feed{pod: workload.Pod{Namespace: "default", Name: "p"}}
		f.pod.Liveness = &workload.Probe{}
		startAgent(t, f, f)

		count := func() int {
			synctest.Wait()
			stacks := make([]byte, 1<<20)
			return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("synctest bubble"))
		}

		before := count()
		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
		time.Sleep(time.Minute)
		if got := count() - before; got != 1 || !f.pod.Status.Ready {
			t.Errorf("it has %d goroutines and the status %+v", got, f.pod.Status)
		}
	})
}

// slowFeed holds back the next report once hold is set, until the pod is evicted.
type slowFeed struct {
	*feed
	hold    atomic.Bool
	evicted chan struct{}
}

func (f *slowFeed) Report(ctx context.Context, p *workload.Pod, change func(*workload.PodStatus)) error {
	if f.hold.Swap(false) {
		<-f.evicted
	}
	return f.feed.Report(ctx, p, change)
}

func (f *slowFeed) Evict(ctx context.Context, p *workload.Pod, _ string) error {
	defer close(f.evicted)
	return f.feed.Report(ctx, p, func(s *workload.PodStatus) { s.Stop = workload.Move })
}

func (*slowFeed) Release(ctx context.Context, _ *workload.Pod, _ string) (uint64, error) {
	<-ctx.Done() // so that the row can be looked at
	return 0, ctx.Err()
}

func TestLateReportDoesNotUndoAnEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &slowFeed{feed: &feed{pod: workload.Pod{Namespace: "default", Name: "p"}}, evicted: make(chan struct{})}
		a, _, _ := startAgent(t, f.feed, f)
		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
		synctest.Sleep(10 * time.Millisecond) // until the first probe
		f.hold.Store(true)

		// As the leader may; the agent corrects it.
		f.feed.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Ready = false })
		synctest.Wait()
		a.EvictForRoom(t.Context(), a.Evictable()[0].Pod, evictions.Reason{Message: "it has used too much"})
		synctest.Wait()
		if s := f.pod.Status; s.Stop == "" || s.Evictions != 1 || s.Ready {
			t.Errorf("it is evicted, and has the status %+v", s)
		}
	})
}

package leader

import (
	"context"
	"fmt"
	"runtime"
	"runtime/pprof"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

const podsPerSet, podsPerNode = 10, 20

const deploymentFormat = `{"apiVersion": "apps/v1", "kind": "Deployment",
	"metadata": {"name": "app%[1]d", "namespace": "team%[2]d"},
	"spec": {"replicas": %[3]d, "selector": {"matchLabels": {"app": "app%[1]d"}}, "template": {
		"metadata": {"labels": {"app": "app%[1]d"}},
		"spec": {"containers": [{"name": "web", "image": "web", "resources": {"requests": {"cpu": "100m"}}}]}}}}`

// inParallel calls f for each number below n, so that the writes share the store's log entries.
func (p *pretended) inParallel(n int, f func(i int) error) {
	p.Helper()
	var g errgroup.Group
	g.SetLimit(64)
	for i := range n {
		g.Go(func() error { return f(i) })
	}
	p.wrote(0, g.Wait())
}

func (p *pretended) addNodes(prefix string, count int) {
	ctx := p.Context()
	p.inParallel(count, func(i int) error {
		node := state.NodeInfo{Name: fmt.Sprint(prefix, i)}
		node.Status = state.NodeStatus{State: state.Up, ID: "1", Session: 1, RunsPods: true}
		node.Status.Labels = clusterparts.Labels{clusterparts.LabelZone: fmt.Sprint("zone", i%3)}
		node.Status.Resources = map[string]int64{"cpu": 2 * 100 * podsPerNode}
		if _, err := p.store.Put(ctx, schema.Leases+node.Name, nil); err != nil {
			return err
		}
		_, err := table.New[state.NodeInfo](p.store, schema.Nodes).Put(ctx, node.Name, node)
		return err
	})
	time.Sleep(failover)
}

// fill adds the nodes n0, n1 and so on, and Deployments whose pods are spread over them and ready.
func (p *pretended) fill(nodes int) {
	p.endTerm()
	p.scheduler.Scheduler.Objective = scheduler.LeastAllocated
	p.startTerm()
	p.addNodes("n", nodes)

	ctx, pods := p.Context(), nodes*podsPerNode
	p.inParallel(pods/podsPerSet, func(i int) error {
		key := fmt.Sprintf("%smanifests/Deployment/team%d/app%d", workload.Prefix, i/5, i)
		_, err := p.store.Put(ctx, key, fmt.Appendf(nil, deploymentFormat, i, i/5, podsPerSet))
		return err
	})
	time.Sleep(failover)

	rows := p.view.Pods.All()
	if len(rows) != pods {
		p.Fatalf("there are %d pods, want %d", len(rows), pods)
	}
	p.inParallel(pods, func(i int) error {
		_, err := p.Pods.Report(ctx, rows[i].Value, func(s *workload.PodStatus) {
			s.Phase, s.Ready, s.ReadySince = workload.Running, true, time.Now().UTC()
		})
		return err
	})
	time.Sleep(failover)
}

// measure returns the bytes that the process allocates during f, and logs them with its CPU time.
func (p *pretended) measure(what string, pods int, f func()) (bytesPerPod int) {
	read := func() (cpu time.Duration, bytes uint64) {
		var usage syscall.Rusage
		var memory runtime.MemStats
		p.wrote(0, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		runtime.ReadMemStats(&memory)
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), memory.TotalAlloc
	}

	runtime.GC() // so that no pod is still unpacked
	cpuBefore, bytesBefore := read()
	pprof.Do(p.Context(), pprof.Labels("measured", what), func(context.Context) { f() })
	cpu, bytes := read()

	bytesPerPod = int(bytes-bytesBefore) / pods
	p.Logf("%s: %d pods, for each %v of CPU and %d bytes", what, pods, (cpu-cpuBefore)/time.Duration(pods), bytesPerPod)
	return bytesPerPod
}

// measureLoss ends the leases of nodes, and waits until their pods are placed elsewhere.
func (p *pretended) measureLoss(nodes []string) {
	pods := 0
	for _, name := range nodes {
		pods += len(p.view.Pods.By(workload.ByNode, name))
	}

	p.measure("lost nodes", pods, func() {
		for _, name := range nodes {
			p.endLease(name)
		}
		time.Sleep(failover)
	})

	for key, pod := range table.Scan(p.view.Pods) {
		if pod.Status.Node == "" || slices.Contains(nodes, pod.Status.Node) {
			p.Fatalf("pod %s is on the node %q", key, pod.Status.Node)
		}
	}
}

// The sizes follow the scale, and -v shows the costs. In a CPU profile, the new leader has the label "measured".
func TestNewLeaderRewritesNoRowAndMovesThePodsOfLostNodes(t *testing.T) {
	scale.Gate(t)
	pretend(t, func(p *pretended) {
		nodes := max(10, scale.N(scale.ForRace(1000, 100)))
		p.fill(nodes)
		p.endTerm()

		before := p.store.Revision()
		p.measure("a new leader", nodes*podsPerNode, func() {
			p.startTerm()
			time.Sleep(failover)
		})

		if writes := p.store.Revision() - before; writes > 1 {
			t.Errorf("%d writes, want only that of the election", writes)
		}

		var lost []string
		for i := range nodes / 10 {
			lost = append(lost, fmt.Sprint("n", i))
		}
		p.measureLoss(lost)
	})
}

func TestSearchForAnotherNodeCostsNoMoreInALargeCluster(t *testing.T) {
	scale.Gate(t)
	pretend(t, func(p *pretended) {
		p.endTerm() // so that nothing else allocates
		r := nodeReconciler{nodeController: &nodeController{view: p.view}, env: &workload.Env{}}
		const searches = 1000
		search := func() {
			for range searches {
				if !r.newSilentNode(&state.NodeInfo{Name: "lost"}).hasAlternativeFor(&workload.Pod{}) {
					t.Fatal("no other node can run the pod")
				}
			}
		}

		p.addNodes("n", 5)
		small := p.measure("5 nodes", searches, search)
		p.addNodes("more", 195)
		if large := p.measure("200 nodes", searches, search); large > 2*small {
			t.Errorf("a search allocates %d bytes among 5 nodes, and %d among 200", small, large)
		}
	})
}

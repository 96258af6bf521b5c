// Preempt measures the CPU time in which the scheduler's loop starts one preemptor for each of many full nodes. It
// prints the time in ms.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const (
	namespace   = "shop"
	podsPerNode = 4
	podsPerApp  = 10
)

// kinds give preemptor i its constraint, and add the objects that it needs.
var kinds = map[string]func(c *cluster, p *scheduler.Pod, i int){
	"plain": func(*cluster, *scheduler.Pod, int) {},
	"apart": func(_ *cluster, p *scheduler.Pod, _ int) {
		p.Labels["app"] = "high"
		p.PodAntiAffinity = []scheduler.PodTerm{{Selector: selectApp(*p), TopologyKey: clusterparts.LabelHostname}}
	},
	"spread": func(_ *cluster, p *scheduler.Pod, _ int) {
		p.Labels["app"] = "high"
		p.Spread = []scheduler.Spread{{Selector: selectApp(*p), TopologyKey: clusterparts.LabelZone, MaxSkew: 1}}
	},
	"affinity": func(_ *cluster, p *scheduler.Pod, _ int) {
		p.PodAffinity = []scheduler.PodTerm{{Selector: selectApp(*p), TopologyKey: clusterparts.LabelZone}}
	},
	"volumes": func(c *cluster, p *scheduler.Pod, _ int) {
		p.Claims = []string{p.Name}
		c.claims.Put(p.Key(), scheduler.Claim{Namespace: namespace, Name: p.Name, Volume: p.Name}, 0)
		c.volumes.Put(p.Name, scheduler.Volume{Name: p.Name, Claim: p.Key()}, 0)
	},
	"budgets": func(c *cluster, _ *scheduler.Pod, i int) {
		victim := newPod("low", i*podsPerNode)
		b := scheduler.Budget{Namespace: namespace, Name: victim.Labels["app"], Selector: selectApp(victim), Allowed: 5}
		c.budgets.Put(b.Key(), b, 0)
	},
}

// pause lets the loop plan after each pod, as when a controller creates them. One plan for all would hide that cost.
const pause = time.Millisecond

func main() {
	nodes := flag.Int("nodes", 500, "the number of nodes, and of preemptors")
	kind := flag.String("kind", "plain", "plain, apart, spread, affinity, volumes or budgets")
	profile := flag.String("cpuprofile", "", "write a CPU profile of the measured part to this file")
	flag.Parse()

	if err := run(*nodes, *kind, *profile); err != nil {
		fmt.Fprintln(os.Stderr, "preempt:", err)
		os.Exit(1)
	}
}

func run(nodes int, kind, profile string) error {
	constrain := kinds[kind]
	if constrain == nil {
		return fmt.Errorf("unknown kind %q", kind)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()

	c, preemptors := newCluster(nodes), make([]scheduler.Pod, nodes)
	for i := range preemptors {
		preemptors[i] = newPod("high", i)
		preemptors[i].Priority = 10
		constrain(c, &preemptors[i], i)
	}
	go func() { c.stopped <- loop.Run(ctx, c.config()) }()

	// Once a pod without requests is bound, the loop has read the cluster.
	c.putPod(scheduler.Pod{Namespace: namespace, Name: "probe", Priority: 10})
	if err := c.awaitBindings(1); err != nil {
		return err
	}

	runtime.GC() // or the work would pay for the garbage of the preparation in some runs
	if profile != "" {
		file, err := os.Create(profile)
		if err != nil {
			return err
		}
		defer file.Close()

		if err := pprof.StartCPUProfile(file); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

	before := processCPUTime()
	for _, p := range preemptors {
		c.putPod(p)
		time.Sleep(pause)
	}
	if err := c.awaitBindings(nodes); err != nil {
		return err
	}

	fmt.Println((processCPUTime() - before).Seconds() * 1000)
	return nil
}

// cluster binds and evicts at once.
type cluster struct {
	nodes   watch.Set[scheduler.Node]
	pods    watch.Set[scheduler.Pod]
	budgets watch.Set[scheduler.Budget]
	claims  watch.Set[scheduler.Claim]
	volumes watch.Set[scheduler.Volume]

	bound   chan struct{}
	stopped chan error
}

func newCluster(nodes int) *cluster {
	c := &cluster{bound: make(chan struct{}, nodes), stopped: make(chan error, 1)}
	for i := range nodes {
		node := scheduler.Node{
			Name:        fmt.Sprint("node", i),
			Labels:      clusterparts.Labels{clusterparts.LabelZone: fmt.Sprint("zone", i%3)},
			Allocatable: scheduler.Resources{"cpu": podsPerNode},
		}
		c.nodes.Put(node.Name, node, 0)
	}

	for i := range nodes * podsPerNode {
		victim := newPod("low", i)
		victim.Node = fmt.Sprint("node", i/podsPerNode)
		c.putPod(victim)
	}

	c.nodes.Sync(0)
	c.pods.Sync(0)
	c.budgets.Sync(0)
	c.claims.Sync(0)
	c.volumes.Sync(0)
	return c
}

func newPod(prefix string, i int) scheduler.Pod {
	return scheduler.Pod{
		Namespace: namespace, Name: fmt.Sprint(prefix, i),
		Labels: clusterparts.Labels{"app": fmt.Sprint(prefix, i/podsPerApp)}, Requests: scheduler.Resources{"cpu": 1},
	}
}

func selectApp(p scheduler.Pod) *clusterparts.Selector {
	s, _ := clusterparts.NewSelector(p.Labels) // the labels are valid
	return s
}

func (c *cluster) putPod(p scheduler.Pod) { c.pods.Put(p.Key(), p, 0) }

func (c *cluster) config() loop.Config {
	return loop.Config{
		Nodes: c.nodes.Watch, Pods: c.pods.Watch, Claims: c.claims.Watch, Volumes: c.volumes.Watch,
		Budgets: c.budgets.Watch, Preempt: scheduler.PreemptWithinBudget,
		Bind: func(_ context.Context, to scheduler.Placement) error {
			p, _ := c.pods.Get(to.Pod.String())
			p.Node = to.Node
			c.putPod(p)
			c.bound <- struct{}{}
			return nil
		},
		Evict: func(_ context.Context, ref scheduler.PodRef, _ string) error {
			c.pods.Delete(ref.String(), 0)
			return nil
		},
	}
}

func (c *cluster) awaitBindings(n int) error {
	for range n {
		select {
		case <-c.bound:
		case err := <-c.stopped:
			return errors.Join(errors.New("the loop has stopped before all pods were bound"), err)
		}
	}
	return nil
}

func processCPUTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// Gang measures the CPU time in which the scheduler's loop starts one gang, whose members arrive one by one. It prints
// the time in ms.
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

	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const podsPerNode = 4

// pause lets the loop plan after each pod, as when a controller creates them. One plan for all would hide that cost.
const pause = time.Millisecond

func main() {
	members := flag.Int("members", 500, "the size of the gang; a multiple of 4")
	preempt := flag.Bool("preempt", false, "give each member a full node, on which it needs one victim")
	profile := flag.String("cpuprofile", "", "write a CPU profile of the whole run to this file")
	flag.Parse()

	if err := run(*members, *preempt, *profile); err != nil {
		fmt.Fprintln(os.Stderr, "gang:", err)
		os.Exit(1)
	}
}

func run(members int, preempt bool, profile string) error {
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

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()

	c := newCluster(members, preempt)
	go func() { c.stopped <- loop.Run(ctx, c.config()) }()

	// Once a pod without requests is bound, the loop has read the cluster.
	c.putPod(scheduler.Pod{Namespace: "batch", Name: "probe"})
	if err := c.awaitBindings(1); err != nil {
		return err
	}

	runtime.GC() // or the work would pay for the garbage of the preparation in some runs
	before := processCPUTime()
	for i := range members {
		member := newPod("member", i)
		member.Gang, member.Priority = "job", 10
		c.putPod(member)
		time.Sleep(pause)
	}
	if err := c.awaitBindings(members); err != nil {
		return err
	}

	fmt.Println((processCPUTime() - before).Seconds() * 1000)
	return nil
}

// cluster binds and evicts at once.
type cluster struct {
	nodes watch.Set[scheduler.Node]
	pods  watch.Set[scheduler.Pod]
	gangs watch.Set[scheduler.Gang]

	bound   chan struct{}
	stopped chan error
}

func newCluster(members int, isFull bool) *cluster {
	c := &cluster{bound: make(chan struct{}, members), stopped: make(chan error, 1)}
	nodes := members / podsPerNode
	if isFull {
		nodes = members
		for i := range nodes * podsPerNode {
			victim := newPod("low", i)
			victim.Node = fmt.Sprint("node", i/podsPerNode)
			c.putPod(victim)
		}
	}

	for i := range nodes {
		node := scheduler.Node{Name: fmt.Sprint("node", i), Allocatable: scheduler.Resources{"gpu": podsPerNode}}
		c.nodes.Put(node.Name, node, 0)
	}

	gang := scheduler.Gang{Namespace: "batch", Name: "job", Min: members}
	c.gangs.Put(gang.Key(), gang, 0)

	c.nodes.Sync(0)
	c.pods.Sync(0)
	c.gangs.Sync(0)
	return c
}

func newPod(prefix string, i int) scheduler.Pod {
	return scheduler.Pod{Namespace: "batch", Name: fmt.Sprint(prefix, i), Requests: scheduler.Resources{"gpu": 1}}
}

func (c *cluster) putPod(p scheduler.Pod) { c.pods.Put(p.Key(), p, 0) }

func (c *cluster) config() loop.Config {
	return loop.Config{
		Nodes: c.nodes.Watch, Pods: c.pods.Watch, Gangs: c.gangs.Watch, Preempt: scheduler.PreemptLower,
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

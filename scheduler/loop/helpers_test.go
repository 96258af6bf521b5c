package loop

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestMain(m *testing.M) { leak.Main(m) }

var errRefused = fmt.Errorf("refused: %w", clusterparts.ErrNotWritten)

// fakeCluster stores nodes and pods. It implements Bind and Evict, with failures that a test can inject.
type fakeCluster struct {
	nodes watch.Set[scheduler.Node]
	pods  watch.Set[scheduler.Pod]

	mu      sync.Mutex
	bind    func(scheduler.Placement) error // nil: succeeds
	binds   int
	evicts  []string
	pending map[scheduler.PodRef]string
	hidden  bool // the watch of pods does not show what Bind does
}

func (c *fakeCluster) config() Config {
	return Config{Nodes: c.nodes.Watch, Pods: c.pods.Watch, Bind: c.doBind, Evict: c.doEvict,
		Pending: func(p scheduler.PodRef, why scheduler.Diagnosis) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.pending == nil {
				c.pending = map[scheduler.PodRef]string{}
			}
			c.pending[p] = why.String()
		}}
}

func (c *fakeCluster) doBind(_ context.Context, b scheduler.Placement) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.binds++
	if c.bind != nil {
		if err := c.bind(b); err != nil {
			return err
		}
	}

	p, ok := c.pods.Get(b.Pod.String())
	if !ok || p.Node != "" {
		return fmt.Errorf("pod %s: gone or bound to %q", b.Pod, p.Node)
	}

	p.Node = b.Node
	if !c.hidden {
		c.pods.Put(p.Key(), p, 0)
	}

	return nil
}

func (c *fakeCluster) doEvict(_ context.Context, ref scheduler.PodRef, why string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evicts = append(c.evicts, ref.Name+": "+why)
	p, ok := c.pods.Get(ref.String())
	if ok {
		p.Node = ""
		c.pods.Put(p.Key(), p, 0)
	}
	return nil
}

func (c *fakeCluster) putNode(name string, cpu int64) {
	c.nodes.Put(name, scheduler.Node{Name: name, Allocatable: scheduler.Resources{"cpu": cpu}}, 0)
}

func (c *fakeCluster) putPod(name string, cpu int64) {
	p := scheduler.Pod{Namespace: "d", Name: name, Requests: scheduler.Resources{"cpu": cpu}}
	c.pods.Put(p.Key(), p, 0)
}

func (c *fakeCluster) markSynced() {
	c.nodes.Sync(0)
	c.pods.Sync(0)
}

func (c *fakeCluster) nodeOf(name string) string {
	p, ok := c.pods.Get("d/" + name)
	if !ok {
		return "gone"
	}
	return p.Node
}

func (c *fakeCluster) bindCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.binds
}

func (c *fakeCluster) evicted() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.evicts)
}

func (c *fakeCluster) pendingReason(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending[scheduler.PodRef{Namespace: "d", Name: name}]
}

// runLoop runs a loop until the function returns.
func runLoop(t *testing.T, cfg Config, f func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, cfg) }()
	f()
	cancel()
	if err := <-done; err != nil {
		t.Errorf("Run: %v", err)
	}
}

func advanceTime(d time.Duration) {
	synctest.Sleep(d)
}

package cluster

import (
	"context"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Usage is what a pod takes of its node's CPU and memory.
type Usage = workload.Usage

const (
	usageTimeout  = 3 * time.Second  // for a node's answer
	usageLifetime = 5 * time.Second  // a node is asked no more often
	usageOnPage   = 30 * time.Second // an older answer is not shown
)

// Usage returns what the running pods use whose keys begin with prefix, such as "default/" or "", sorted by key. It
// asks their nodes, or has answers of at most 5 s ago; nothing is written to the store. That takes half a second if a
// node has not measured lately. A pod is left out if its runner does not measure (see Running.MeasureWith), or its node
// does not answer within 3 s.
//
// Errors: ErrNoStore, ctx's error, and those of the store.
func (n *Node) Usage(ctx context.Context, prefix string) ([]Usage, error) {
	return n.wiring.podUsage(ctx, prefix)
}

func (w *wiring) podUsage(ctx context.Context, prefix string) ([]Usage, error) {
	if w.KV == nil {
		return nil, ErrNoStore
	}

	ctx, cancel := w.untilStopped(ctx)
	defer cancel()

	v, err := w.awaitCaches(ctx)
	if err == nil {
		err = v.Pods.WaitRevision(ctx, w.replica.Revision())
	}
	if err != nil {
		return nil, err
	}

	var pods []*workload.Pod
	for _, row := range v.Pods.All() {
		if strings.HasPrefix(row.Key, prefix) {
			pods = append(pods, row.Value)
		}
	}

	all := w.fetchUsage(ctx, pods)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	return all, nil
}

// usageCache has the last answer of each node, which autoscalers, the page and callers share.
type usageCache struct {
	wanted        chan []*workload.Pod // by the page
	trafficWanted chan struct{}
	traffic       atomic.Pointer[trafficSample]

	mu      sync.Mutex
	answers map[string]usageAnswer   // by node
	asking  map[string]chan struct{} // closed when the question to that node has ended
}

type usageAnswer struct {
	time time.Time
	pods map[string]Usage // empty if the node has not answered
}

// fetchUsage keeps the order of the pods.
func (w *wiring) fetchUsage(ctx context.Context, pods []*workload.Pod) []Usage {
	var g errgroup.Group
	g.SetLimit(256)

	asked := map[string]bool{}
	for _, p := range pods {
		if node := p.Status.Node; p.Status.Phase == workload.Running && !asked[node] {
			asked[node] = true
			g.Go(func() error { w.usage.refresh(ctx, node, w.askForUsage); return nil })
		}
	}

	_ = g.Wait() // none fails
	return w.usage.lookUp(pods)
}

func (c *usageCache) refresh(ctx context.Context, node string, ask func(context.Context, string) map[string]Usage) {
	for ctx.Err() == nil {
		c.mu.Lock()
		other, fresh := c.asking[node], time.Since(c.answers[node].time) < usageLifetime
		if other == nil && !fresh {
			c.asking[node] = make(chan struct{})
		}
		c.mu.Unlock()

		switch {
		case fresh:
			return
		case other == nil:
			c.note(ctx, node, ask(ctx, node))
			return
		}

		select {
		case <-other:
		case <-ctx.Done():
		}
	}
}

func (c *usageCache) note(ctx context.Context, node string, pods map[string]Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.asking[node])
	delete(c.asking, node)
	if ctx.Err() == nil { // otherwise it is not the node that has failed
		c.answers[node] = usageAnswer{time.Now(), pods}
	}
}

func (c *usageCache) lookUp(pods []*workload.Pod) (all []Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()

	maps.DeleteFunc(c.answers, func(_ string, a usageAnswer) bool { return time.Since(a.time) > usageOnPage })
	for _, p := range pods {
		u, known := c.answers[p.Status.Node].pods[p.Key()]
		if known && u.Placement == p.Status.Placement && !p.Finished() {
			all = append(all, u)
		}
	}

	return all
}

func (w *wiring) askForUsage(ctx context.Context, node string) map[string]Usage {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()

	v := w.caches.Load() // from which the callers have their pods
	if row, _ := v.Nodes.Get(node); row.Value.Status.State != Up {
		return nil
	}

	pods := map[string]Usage{}
	c, err := w.dialNode(ctx, node, usageRequest, struct{}{})
	if err == nil {
		defer c.Close()
		defer context.AfterFunc(ctx, func() { c.Close() })()
	}

	for lines := 0; err == nil && lines < maxMeasuredPods; lines++ {
		var u Usage
		if err = c.ReceiveLine(&u); u.Pod == "" {
			break
		}
		if row, known := v.Pods.Get(u.Pod); known && row.Value.Status.Node == node { // a worker may say anything
			u.Node, u.CPU, u.Memory = node, min(max(u.CPU, 0), 1<<24), min(max(u.Memory, 0), 1<<48)
			pods[u.Pod] = u
		}
	}

	if err != nil {
		w.log.Debug("a node has not told the usage of its pods", "node", node, "error", err)
	}

	return pods
}

const maxMeasuredPods = 1 << 16 // of one node

// usageForPage does not wait, since the page is to show at once what is wrong with a cluster.
func (w *wiring) usageForPage(pods []*workload.Pod) map[string]Usage {
	select {
	case w.usage.wanted <- pods:
	default:
	}
	known := map[string]Usage{}
	for _, u := range w.usage.lookUp(pods) {
		known[u.Pod] = u
	}
	return known
}

func (w *wiring) fetchUsageForPage(ctx context.Context) {
	for {
		select {
		case pods := <-w.usage.wanted:
			w.fetchUsage(ctx, pods)
		case <-w.usage.trafficWanted:
			w.fetchTraffic(ctx)
		case <-ctx.Done():
			return
		}
	}
}
